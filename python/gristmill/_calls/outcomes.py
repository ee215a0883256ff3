"""Messages for calls in other interpreters: pieces of records, and replies with outcomes. The
checkpoint stores outcomes too.

Each record in a piece is pickled separately, because each attempt needs a fresh copy and each saved
call needs a key. The records of quick calls are pickled in `runs`.
"""

from __future__ import annotations

import marshal
from itertools import chain
from typing import Callable, Iterator, NamedTuple, Sequence

from gristmill._script.context import Tally
from gristmill._script.failures import Failure
from gristmill._task.figures import Incident
from gristmill._task.writer import Record

# Bytes of results at which a reply is full. An actor then starts another reply, whereas a helper
# stops and leaves the remaining records to the task.
REPLY_BYTES = 2 << 20
# Maximum bytes of one call's results that a helper returns or a checkpoint saves.
MAX_RESULT_BYTES = 32 << 20


class Item(NamedTuple):
    """A packed record, as the input of one call."""

    data: bytes
    file: str | None
    # The call's packed `tables.Key`, or empty if the call is not saved.
    key: bytes
    # The indexes in `copies.parts_of(record)` of the objects that the record shares with other
    # records.
    shared: Sequence[int] = ()
    # The task and the record's index, which seed the call's random numbers.
    position: str = ""
    # Whether `data` is the list of a run's records.
    is_run: bool = False


class Outcome(NamedTuple):
    """The results, counters and skipped records of a call.

    An actor sends large results in several outcomes.
    """

    results: list[bytes]
    tally: Tally
    # The error of a failed call. Only a `Failure` is sent to another interpreter.
    failure: Failure | BaseException | None = None
    is_last: bool = True
    # An iterator over any results that were not packed. It is never sent to another interpreter.
    rest: Iterator[Record] | None = None
    # The number of calls, which is more than one for a run.
    calls: int = 1


def bytes_of_results(outcomes: list[Outcome]) -> int:
    size = 0
    for outcome in outcomes:
        size += sum(map(len, outcome.results))
    return size


class Reply(NamedTuple):
    """The next outcomes of a piece."""

    outcomes: list[Outcome]
    # The total seconds of these calls, and the timings for the profile.
    seconds: float
    times: list[tuple[str, str, float]]
    # If set, the reason why the results might differ from calling the function on each record in
    # order.
    evidence_of_state: str | None = None
    # The failures and retries since the last reply.
    incidents: Sequence[Incident] = ()

    @classmethod
    def empty(cls) -> Reply:
        return cls(outcomes=[], seconds=0.0, times=[])

    def packed(self) -> bytes:
        # marshal accepts only plain tuples.
        outcomes = list(map(tuple, self.outcomes))
        other_fields = self.seconds, self.times, self.evidence_of_state, list(self.incidents)
        return marshal.dumps((outcomes, *other_fields))


def reply_of(data: bytes | memoryview) -> Reply:
    plain_outcomes, *other_fields = marshal.loads(data)
    outcomes = list(map(Outcome._make, plain_outcomes))
    return Reply(outcomes, *other_fields)


class Piece(NamedTuple):
    """Consecutive records of a task."""

    items: list[Item]
    # For actors: the id of a concurrency lane. All pieces of one lane together have at most `limit`
    # calls in flight. On one machine it is empty. On a cluster it has the task's number and its
    # units, or with a rate: a number for the task's attempt, its units, and all units.
    lane: tuple[int, ...] = ()
    limit: int = 0
    # For `max_failures`: the records whose saved calls the job has reused since its last piece.
    reused: int = 0

    def packed(self) -> bytes:
        # marshal accepts only plain tuples.
        items = list(map(tuple, self.items))
        return marshal.dumps((items, self.lane, self.limit, self.reused))


def piece_of(data: bytes | memoryview) -> Piece:
    plain_items, *other_fields = marshal.loads(data)
    items = list(map(Item._make, plain_items))
    return Piece(items, *other_fields)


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
