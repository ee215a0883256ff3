"""The kinds of frames between an interpreter and the program.

`runners/src/python/frame.rs` documents their payloads.
"""

from __future__ import annotations

import struct
from enum import IntEnum, auto
from typing import Sequence

# A frame's header: the length of the payload, and the kind.
HEAD = struct.Struct("<IB")
# The number of a lane or a window, or a length.
NUMBER = struct.Struct("<I")
# Stands for the number of a lane in the reports of an actor or a helper.
NO_LANE = NUMBER.pack(0)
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
    CALLS = auto()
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
    ASK = auto()
    RESUME = auto()
    SAVE = auto()
    REPORTS = auto()
    DONE = auto()
    FAILED = auto()
    TABLES = auto()
    TAKE = auto()
    SPENT = auto()
    TURN = auto()
    FILE_END = auto()
    OPERATE = auto()


class Topic(Numbered):
    STARTED = auto()
    RETURNED = auto()
    STUCK = auto()
    PRICED = auto()
    MORE = auto()
    DONE = auto()
    RETRY = auto()
    HALVES = auto()
    SKIPPED = auto()
    FAILED = auto()
    ENDED = auto()
    REMARKS = auto()
    CRASHED = auto()
    STOPPED = auto()
    OWN = auto()
    LOST = auto()
    LACKS_THREADS = auto()
    BROKEN = auto()
