"""What the operators of a task get beside their records."""

from __future__ import annotations

import struct
from typing import Callable, NamedTuple, Protocol, TypedDict

from gristmill._program import context
from gristmill._program.context import Scope, Skip, Tally
from gristmill._program.failures import Failure
from gristmill._task.frames import Up
from gristmill._task.position import Position, Progress
from gristmill._task.streams import Streams


class Pass(TypedDict):
    """As `Pass` in engine/src/graph."""

    step: int
    source: int
    work: str
    writes: str
    reads: list[object]


class Description(NamedTuple):
    """The payload of a frame `TASK`, from `Feeder::new` in code/src/python/input/feeder.rs."""

    stage: str
    number: int
    maps: int
    parts: int
    map_only: bool
    pass_: Pass | None
    plan: str | None
    # Its first input: the name, the bytes, the format that the program parses, and whether records are bytes.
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
    # The most records that are needed of it, and whether that holds whatever other tasks give.
    room: int | None
    is_exact: bool
    # Whether helpers may take part, and whether all functions with options run in actors.
    shares: bool
    isolates: bool


class Enough(BaseException):
    """Ends the work of a task that has all the records that it needs."""


class TooManySkipped(BaseException):
    """Ends the work of a task. The program counts the skipped records, and fails the job."""


class Deferring(Protocol):
    """An operator that other interpreters owe results."""

    def drain(self) -> None:
        """Passes on the results of all records so far."""

    def oldest(self) -> Progress | None:
        """The progress at the oldest record without a result."""

    def help(self, piece: bytes) -> None:
        """Computes a piece of another task."""


class Limit(Protocol):
    """The operator that ends a task early."""

    left: int

    def stop(self, failure: Failure | None = None) -> bool:
        """Ends the output. With a failure, it does so only if it can defer that, and returns whether it has."""


class Task:
    def __init__(self, told: Description, streams: Streams, file: str | None, describe: Callable[[BaseException], Failure]) -> None:
        self.told, self.streams, self.describe = told, streams, describe
        self.position, self.scope = Position(told.parsed), Scope(file)
        self.scope.show, self.scope.report = streams.write_status, self.skip
        # What has been counted for certain, and the number of skipped records.
        self.counts: dict[str, int] = {}
        self.skipped = 0
        # From the last to the first.
        self.windows: list[Deferring] = []
        self.limit: Limit | None = None

    def skip(self, skip: Skip) -> None:
        """With a limit, a skipped record waits until a later one shows that the task had to get past it."""
        skip = skip[0], skip[1], self.position.offset() if skip[2] is None else skip[2]
        self.scope.skips.append(skip)
        if not self.limit:
            self.commit(self.scope.take())
        if self.skipped + len(self.scope.skips) > self.told.skip:
            raise TooManySkipped

    def commit(self, tally: Tally) -> None:
        for name, amount in tally[0].items():
            context.add(self.counts, name, amount)
        for reason, record, offset in tally[1]:
            cause = reason.encode("utf-8", "replace")
            self.streams.write(Up.BAD, struct.pack("<QI", offset, len(cause)), cause, record.encode("utf-8", "gristmill"))
        self.skipped += len(tally[1])

    def write_room(self, left: int) -> None:
        """The program stops reading when none is left."""
        self.streams.write(Up.ROOM, struct.pack("<Q", left))
