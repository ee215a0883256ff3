"""What the dispatcher and an interpreter say to each other about calls.

`runners/src/python/calls/wire.rs` documents the bytes, and `dispatch/src/call.rs` their meaning.
"""

from __future__ import annotations

import struct
from enum import auto
from typing import Iterator, NamedTuple

from gristmill._task.frames import Numbered, Topic

ATTEMPT = struct.Struct("<QBB???6I")
MESSAGE = struct.Struct("<QBIdII")
ITEM = struct.Struct("<I?I")
TOPICS = list(Topic)


class Step(Numbered):
    CALL = auto()
    # Call the function's `cost`.
    PRICE = auto()
    # Save the outcomes of a batch that was halved, as those of one call.
    JOIN = auto()


class LastResort(Numbered):
    """What to do about an error that is not retried."""

    FAIL = auto()
    HALVE = auto()
    SKIP = auto()


class Attempt(NamedTuple):
    """One attempt for some rows of an item."""

    call: int
    step: int
    last_resort: int
    may_retry: bool
    # Whether the dispatcher must learn at once that the function is called, and has returned.
    is_timed: bool
    # Whether it was sent during the last call. It must not be made unless that has succeeded.
    is_ahead: bool
    # The rows that its call may skip and go on.
    max_skips: int
    # The earlier attempts for these rows that have raised an error.
    retries: int
    # The index of its first row in the item that the task has submitted, and in `payload`.
    first_row: int
    offset: int
    rows: int
    # A packed `Item`. For a join, packed `Outcome`s follow.
    payload: bytes | memoryview


class Message(NamedTuple):
    topic: Topic
    rows: int = 0
    number: float = 0.0
    first: bytes | memoryview = b""
    second: bytes | memoryview = b""

    def packed(self, call: int) -> bytes:
        topic, rows, number, first, second = self
        head = MESSAGE.pack(call, topic, rows, number, len(first), len(second))
        return b"".join((head, first, second))


def submission(
    rows: int, is_saved: bool, head: bytes, data: bytes | memoryview
) -> list[bytes | memoryview]:
    """The parts of a question that submit one item."""
    return [ITEM.pack(rows, is_saved, len(head) + len(data)) + head, data]


def parse_attempts(data: bytes | memoryview) -> list[Attempt]:
    view = memoryview(data)
    attempts = []
    end = 0
    while end < len(view):
        *fields, length = ATTEMPT.unpack_from(view, end)
        start = end + ATTEMPT.size
        end = start + length
        attempts.append(Attempt._make((*fields, view[start:end])))
    return attempts


def parse_messages(view: memoryview) -> Iterator[Message]:
    end = 0
    while end < len(view):
        _, topic, rows, number, first_length, second_length = MESSAGE.unpack_from(view, end)
        start = end + MESSAGE.size
        middle = start + first_length
        end = middle + second_length
        yield Message(TOPICS[topic], rows, number, view[start:middle], view[middle:end])
