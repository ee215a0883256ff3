"""Messages for calls in other interpreters: pieces of records, and replies with outcomes. The journal stores outcomes too.

Each record in a piece is pickled separately, because each attempt needs a fresh copy and each saved call needs a key.
"""

from __future__ import annotations

import marshal
from itertools import chain
from typing import Callable, Iterator, NamedTuple, Sequence

from gristmill._program.context import Tally
from gristmill._program.failures import Failure
from gristmill._program.state import Summary
from gristmill._task.writer import Record

# Bytes of results at which a reply is full. An actor then starts another, and a helper leaves the remaining records to the task.
REPLY_BYTES = 2 << 20
# Maximum bytes of one call's results, for a helper and for the journal.
MAX_RESULT_BYTES = 32 << 20


class Item(NamedTuple):
    """A record for a call."""

    data: bytes
    file: str | None
    # Its key in the journal, or empty.
    key: bytes
    # The positions of the objects that it shares with other records (`copies.Aliases`).
    shared: Sequence[int] = ()
    # The task and the record's index, which seed the call's random numbers.
    position: str = ""


class Outcome(NamedTuple):
    """The results, counters and skipped records of a call. An actor sends large results in several outcomes."""

    results: list[bytes]
    tally: Tally
    # The error of a failed call. Only a `Failure` is sent to another interpreter.
    failure: Failure | BaseException | None = None
    is_last: bool = True
    # The results that were not packed. They are never sent.
    rest: Iterator[Record] | None = None


class Reply(NamedTuple):
    """The next outcomes of a piece."""

    outcomes: list[Outcome]
    # The seconds that their calls took, and the times for the profile.
    seconds: float
    times: list[tuple[str, str, float]]
    # Why the results might differ from those of a plain loop.
    doubt: str | None = None

    def packed(self) -> bytes:
        return marshal.dumps((list(map(tuple, self.outcomes)), *self[1:]))


def reply_of(data: bytes | memoryview) -> Reply:
    outcomes, *others = marshal.loads(data)
    return Reply(list(map(Outcome._make, outcomes)), *others)


class Piece(NamedTuple):
    """Consecutive records of a task."""

    items: list[Item]
    # For helpers, the state of the function in the task.
    state: Summary = {}
    # For actors: all pieces of a lane together have at most `limit` calls in flight.
    lane: tuple[int, ...] = ()
    limit: int = 0

    def packed(self) -> bytes:
        return marshal.dumps((list(map(tuple, self.items)), *self[1:]))


def piece_of(data: bytes | memoryview) -> Piece:
    items, *others = marshal.loads(data)
    return Piece(list(map(Item._make, items)), *others)


def gather(results: Iterator[Record], pack: Callable[[Record], bytes | None], most: int, into: list[bytes]) -> Iterator[Record] | None:
    """Packs each result immediately, because the function may mutate and reuse it.

    Returns the remaining results if one cannot be packed or if they exceed `most` bytes.
    """
    for result in results:
        if (data := pack(result)) is None:
            return chain((result,), results)
        into.append(data)
        if (most := most - len(data)) < 0:
            return results
    return None
