"""The input and the outcome of a call in another interpreter. The checkpoint stores outcomes too.

Each record is pickled separately, because each attempt needs a fresh copy and each saved call needs
a key. The records of quick calls are pickled in `runs`.
"""

from __future__ import annotations

import marshal
import struct
from itertools import chain
from typing import Any, Callable, Iterator, NamedTuple, Sequence, Tuple

from gristmill._calls.messages import Message
from gristmill._script.context import Tally
from gristmill._script.failures import Failure
from gristmill._task import figures, profile
from gristmill._task.frames import Topic
from gristmill._task.writer import Record

# Bytes of results at which a frame of reports is full. An actor then starts another, whereas a
# helper stops and leaves the remaining records to the task.
REPLY_BYTES = 2 << 20
# Maximum bytes of one call's results that a helper returns or a checkpoint saves.
MAX_RESULT_BYTES = 32 << 20
CHANGES_SHARED_OBJECT = "changes an object that several of its records share"
# The files on which a call depends: see `opened.py`.
Files = Tuple[Tuple[str, str, str], ...]

# The lengths of an item's other fields, and of its data.
ITEM_LENGTHS = struct.Struct("<II")


class Item(NamedTuple):
    """A packed record, batch or run."""

    data: bytes | memoryview
    file: str | None
    # The call's packed `tables.Key`, or empty if the call is not saved.
    key: bytes
    # The indexes in `copies.parts_of(record)` of the objects that the record shares with other
    # records.
    shared: Sequence[int] = ()
    # The task and the record's index, which seed the call's random numbers.
    position: str = ""
    # The rows into which the dispatcher may divide it.
    rows: int = 1
    # Whether `data` is the list of a run's records.
    is_run: bool = False
    # Whether it is a part of a batch that is saved.
    is_saved_part: bool = False

    def head(self) -> bytes:
        """A packed item is this and then `data`, which may be too large to be copied for free."""
        fields: tuple[Any, ...] = self[1:]
        packed_fields = marshal.dumps(fields)
        return ITEM_LENGTHS.pack(len(packed_fields), len(self.data)) + packed_fields


def split_item(payload: bytes | memoryview) -> tuple[Item, memoryview]:
    """The packed item at the start of a payload, and what follows it."""
    view = memoryview(payload)
    fields_length, data_length = ITEM_LENGTHS.unpack_from(view)
    start = ITEM_LENGTHS.size + fields_length
    end = start + data_length
    fields = marshal.loads(view[ITEM_LENGTHS.size : start])
    return Item(view[start:end], *fields), view[end:]


def item_of(payload: bytes | memoryview) -> Item:
    return split_item(payload)[0]


class Outcome(NamedTuple):
    """The results, counters and skipped records of a call.

    An actor sends large results in several outcomes.
    """

    results: list[bytes]
    tally: Tally
    # The error of a failed call. Only a `Failure` is sent to another interpreter.
    failure: Failure | BaseException | None = None
    # An iterator over any results that were not packed. It is never sent to another interpreter.
    rest: Iterator[Record] | None = None
    # For a part of a batch that is saved: the `Table.context` and the files of its call.
    context: str = ""
    files: Files = ()

    def packed(self) -> bytes:
        fields: tuple[Any, ...] = tuple(self)
        return marshal.dumps(fields)


def outcome_of(data: bytes | memoryview) -> Outcome:
    return Outcome._make(marshal.loads(data))


class Remarks(NamedTuple):
    # Why the interpreter's results might differ from those of calls in order.
    evidence_of_state: str | None
    # For how long an actor has had nothing to do before its call.
    idle_seconds: float


def take_remarks(evidence_of_state: str | None = None, idle_seconds: float = 0.0) -> Message:
    """The timings, failures and retries of this interpreter since the last remarks."""
    remarks = profile.take(), figures.take(), evidence_of_state, idle_seconds
    return Message(Topic.REMARKS, first=marshal.dumps(remarks))


def merge_remarks(message: Message) -> Remarks:
    """Adds the timings and failures of another interpreter to this task, and returns the rest."""
    times, incidents, *rest = marshal.loads(message.first)
    profile.merge(times)
    figures.merge(incidents)
    return Remarks(*rest)


def gather(
    results: Iterator[Record],
    pack: Callable[[Record], bytes | None],
    max_bytes: int,
    into: list[bytes],
) -> Iterator[Record] | None:
    """Packs results and appends them to `into`. Each is packed immediately, because the function
    may mutate and reuse it.

    Returns the remaining results if one cannot be packed or if they exceed `max_bytes` bytes.
    """
    free_bytes = max_bytes
    for result in results:
        data = pack(result)
        if data is None:
            return chain((result,), results)

        into.append(data)
        free_bytes -= len(data)
        if free_bytes < 0:
            return results
    return None
