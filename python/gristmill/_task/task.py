"""The state that the operators of a task share: its description, position, counters and limit."""

from __future__ import annotations

import contextlib
import struct
from typing import Callable, Iterable, NamedTuple, Protocol, TypedDict

from gristmill._script import context
from gristmill._script.context import Scope, Skip, Tally
from gristmill._script.failures import Failure
from gristmill._task.figures import Flow
from gristmill._task.frames import Up
from gristmill._task.position import Cursor, Deferring, Position
from gristmill._task.received import Received
from gristmill._task.streams import Streams


class Pass(TypedDict):
    """Mirrors `Pass` in engine/src/graph."""

    step: int
    source: int
    work: str
    writes: str
    reads: list[object]


class Description(NamedTuple):
    """The payload of a `TASK` frame, which `Feeder::new` in runners/src/python/input/feeder.rs
    writes.
    """

    stage: str
    number: int
    maps: int
    parts: int
    map_only: bool
    pass_: Pass | None
    plan: str | None
    # The first input: its name, its size in bytes, the format that the program parses, and whether
    # records are bytes.
    name: str
    size: int
    parsed: str
    is_raw: bool
    # Whether it maps records of the user's files.
    reads_file: bool
    # Whether the job's output is rows, or the pairs of a dataset.
    rows: bool
    pairs: bool
    # The number of records that it may skip.
    skip: int
    # With a limit: the maximum records to write, and whether all of them are needed regardless of
    # what other tasks write.
    room: int | None
    is_exact: bool
    # Whether the task may use helpers, and whether all functions with options run in actors.
    shares: bool
    isolates: bool
    # Whether it calls classes in its own interpreter, unless their options need actors.
    builds_instances: bool
    # Whether the program holds each batch until the task has processed it.
    holds_batches: bool
    # Whether its records are open files, which cannot be sent to an actor.
    opens_files: bool
    # Whether its output is streamed to the calling program. The task then cannot restart.
    delivers: bool
    # On a cluster: the units of the step's concurrency that this task holds, and the total units.
    share: tuple[int, int] | None


class LimitReached(BaseException):
    """Raised to end a task early, once it has all the records that it needs."""


class TooManySkipped(BaseException):
    """Raised to end a task that has skipped too many records.

    The program counts them itself, and fails the job.
    """


class Opening(Protocol):
    """Something that refers to the batches that the program holds, such as an `Open`."""

    def oldest(self) -> int | None:
        """The number of the first batch that the program must still hold."""

    def restore_whole_row(self, error: BaseException) -> None:
        """If a function failed on a narrow row, adds the missing columns to that row for the error
        report.
        """


class Bypassable(Protocol):
    def skip(self, rows: int) -> None:
        """Continues as if it had got so many rows."""


class Limit(Protocol):
    """The operator that ends a task early."""

    remaining: int
    # The computed rows that an earlier operator holds for it.
    held: int
    # Whether waiting for earlier tasks would not lower `remaining`.
    has_turn: bool

    def wait_for_turn(self) -> None:
        """Waits for the earlier tasks, and raises `LimitReached` if they have found enough."""

    def stop(self, failure: Failure | None = None) -> bool:
        """Finishes the output and returns True.

        If there is a `failure` that it cannot defer, it returns False instead.
        """


class Task:
    def __init__(
        self,
        description: Description,
        streams: Streams,
        file: str | None,
        describe: Callable[[BaseException], Failure],
    ) -> None:
        self.description = description
        self.streams = streams
        self.describe = describe
        self.position = Position(description.parsed)
        self.scope = Scope(file)
        self.scope.show = streams.write_status
        self.scope.report = self.skip

        # The committed counters, and the number of committed skipped records.
        self.counts: dict[str, int] = {}
        self.skipped = 0

        # The task's windows and `Open` operators, in reverse chain order.
        self.windows: list[Deferring] = []
        self.openings: list[Opening] = []
        # The operators that the program may apply itself to the first batches, in chain order.
        self.bypassable: list[Bypassable] = []
        self.limit: Limit | None = None
        # Set while it processes a batch whose rows the program holds.
        self.received: Received | None = None
        # Whether it only makes some calls for a task of another interpreter.
        self.is_helper = False
        # For each window of a Dataset: returns what has passed through its functions so far.
        self.flows: list[Callable[[], Iterable[Flow]]] = []

        # Callbacks that run when the task ends, even after an error.
        self.cleanups = contextlib.ExitStack()
        # Callbacks that may fail the task after its last record.
        self.final_checks: list[Callable[[], None]] = []
        # Used only while the chain is being built, back to front: a `Close` sets it, and the
        # matching `Open` clears it.
        self.cursor: Cursor | None = None

    def skip(self, skip: Skip) -> None:
        """Records a skipped record.

        With a limit, it is committed only when the task writes a later record.
        """
        reason, text, offset = skip
        if offset is None:
            offset = self.position.offset()
        self.scope.skips.append((reason, text, offset))

        if not self.limit:
            tally = self.scope.take()
            self.commit(tally)

        total_skipped = self.skipped + len(self.scope.skips)
        if total_skipped > self.description.skip:
            raise TooManySkipped

    def commit(self, tally: Tally) -> None:
        counts, skips = tally
        for name, amount in counts.items():
            context.add(self.counts, name, amount)

        for reason, record, offset in skips:
            reason_bytes = reason.encode("utf-8", "replace")
            head = struct.pack("<QI", offset, len(reason_bytes))
            record_bytes = record.encode("utf-8", "gristmill")
            self.streams.write(Up.BAD, head, reason_bytes, record_bytes)
        self.skipped += len(skips)

    def write_room(self, remaining: int) -> None:
        """Tells the program how many records are still needed. At 0 it stops reading."""
        self.streams.write(Up.ROOM, struct.pack("<Q", remaining))

    def ask_for_turn(self, remaining: int) -> int:
        """Waits for the earlier tasks. Returns how many records are still needed then."""
        self.write_room(remaining)
        return int.from_bytes(self.streams.ask(Up.TURN), "little")
