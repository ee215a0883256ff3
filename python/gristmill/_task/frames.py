"""The kinds of frames between an interpreter and the program.

`runners/src/python/frame.rs` documents their payloads.
"""

from __future__ import annotations

import struct
from enum import IntEnum, auto
from typing import Sequence

# A frame's header: the length of the payload, and the kind.
HEAD = struct.Struct("<IB")
# A piece's address: the site, the function's number and the piece's number.
ADDRESS = struct.Struct("<BII")
# The first four fields of `Answered` in _calls/window.py.
ANSWER = struct.Struct("<BIII")
TICKET = struct.Struct("<Q")
# The last version of marshal's format that has no references between objects.
MARSHAL_VERSION = 2


class Numbered(IntEnum):
    @staticmethod
    def _generate_next_value_(name: str, start: int, count: int, last_values: Sequence[int]) -> int:
        return count


class Down(Numbered):
    TASK = auto()
    PLAN = auto()
    ACTOR = auto()
    NEXT_FILE = auto()
    LINES = auto()
    RECORDS = auto()
    ROWS = auto()
    COLUMNS = auto()
    BATCH = auto()
    VIEW = auto()
    ECHO = auto()
    PAIRS = auto()
    MATCHES = auto()
    GROUPS = auto()
    GROUPS_IN_RUNS = auto()
    LARGE_GROUP = auto()
    MORE_VALUES = auto()
    GROUP_END = auto()
    PIECE = auto()
    ANSWER = auto()
    END = auto()
    PREPARE = auto()
    MARKS = auto()
    BYPASSED = auto()


class Up(Numbered):
    LOADED = auto()
    BUILT = auto()
    GROUPS = auto()
    PICKLED_GROUPS = auto()
    SHUFFLED = auto()
    PAIRS = auto()
    NUMBERS = auto()
    LINES = auto()
    ROWS = auto()
    BATCH = auto()
    VIEW = auto()
    FETCH = auto()
    READ = auto()
    BAD = auto()
    NOTE = auto()
    WARNING = auto()
    STATUS = auto()
    HEARTBEAT = auto()
    PROCESSED = auto()
    ROOM = auto()
    OFFER = auto()
    ASK = auto()
    RESUME = auto()
    SAVE = auto()
    OUTCOMES = auto()
    DONE = auto()
    FAILED = auto()
    TABLES = auto()
    TAKE = auto()
    SPENT = auto()
    TURN = auto()
    FILE_END = auto()
    OPERATE = auto()


class Site(Numbered):
    HELPERS = auto()
    ACTORS = auto()
    LONE_ACTOR = auto()


class Answer(Numbered):
    NOTHING = auto()
    TAKE_BACK = auto()
    OUTCOMES = auto()
    CRASH = auto()
    FAILURE = auto()
