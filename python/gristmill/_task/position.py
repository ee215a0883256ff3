"""Tracks a task's position in its input, to report progress and to locate errors and skipped
records.
"""

from __future__ import annotations

import re
from operator import length_hint
from typing import Callable, Iterator, Protocol, Sequence, Tuple

from gristmill._task.writer import Record, Writer

# The line terminators, as in Hadoop.
LINE_END = re.compile(rb"\r\n?|\n")
# A count of records.
Progress = int
# The source of a view, and the index of a row in it. The source is None for a record that does not
# come from a table.
Place = Tuple[object, int]


class Deferring(Protocol):
    """An operator that waits for results from other interpreters."""

    def drain(self) -> None:
        """Passes on the results of all records so far."""

    def is_idle(self) -> bool:
        """Whether it has passed on the results of all records so far."""

    def oldest(self) -> Progress | None:
        """The task's progress at the oldest record that has no result yet."""

    def takes_selection(self) -> bool:
        """Whether its next calls are quick, and need neither another interpreter nor saving."""

    def needs_whole_rows(self) -> bool:
        """Whether it cannot find its saved calls by narrow rows."""

    def help(self, attempts: bytes) -> None:
        """Makes calls of another task, as a helper."""


class Cursor:
    """Tracks which table row the operators between an `Open` and a `Close` are processing.

    They forward one row at a time, or a selection.
    """

    def __init__(self, close: Writer) -> None:
        # These operators and their windows, in the order of the chain.
        self.operators = [close]
        self.windows: list[Deferring] = []

        # Whether the rows have only the columns that functions read.
        self.is_narrow = False
        # Whether a function may change an object in place, such as a cell that it has returned.
        self.may_change = True
        # Given an operator and its current record, returns that record with all of its columns.
        self.whole_row: Callable[[object, Record], Record] = lambda _, record: record
        # The table that `Open` is writing. `remaining`, `count` and `piece_position` track the
        # position in it, as they do in `Position`.
        self.source: object = None
        self.remaining: Iterator[Record] = iter(())
        self.count = 0
        self.piece_position: Place | None = None
        # The task's position, if that table is the task's current frame.
        self.position: Position | None = None

    def track(self, rows: Sequence[Record]) -> Iterator[Record]:
        """Returns an iterator over the table's next rows. Advancing it advances the cursor."""
        self.count += len(rows)
        self.remaining = self.position.track(rows) if self.position else iter(rows)
        return self.remaining

    def show_progress(self, remaining: Iterator[Record]) -> None:
        """Lets heartbeats see the progress of a function within a selection."""
        if self.position:
            self.position.remaining = remaining

    def move_to(self, number: int) -> None:
        """Makes this row of the table the current one."""
        self.count = number + 1
        self.remaining = iter(())
        if self.position:
            self.position.count = self.count
            self.position.remaining = self.remaining

    def place(self) -> Place:
        if self.piece_position:
            return self.piece_position
        rows_read = self.count - length_hint(self.remaining)
        return self.source, rows_read - 1


class Position:
    def __init__(self, parsed_format: str) -> None:
        # `parsed_format`: what the program parsed, one of "csv", "json", "parquet" or "".
        # `has_files`: whether the task has read more than one file.
        self.parsed_format = parsed_format
        self.has_files = False

        # For errors: the current key or record.
        self.current: Record = None
        # `remaining` iterates over the current list of records. `count` is the number of the
        # frame's records up to the end of that list. Together they give the index of the current
        # record.
        self.remaining: Iterator[Record] | None = None
        self.count = 0

        # The number of records in the whole frame, if that is known before they are decoded.
        self.expected = 0

        # The current frame's size in bytes, and the offsets of its records. If `offsets` is None,
        # they are computed on demand from `lines`.
        self.length = 0
        self.lines = b""
        self.offsets: Sequence[int] | None = None

        # The current list, and a cached function that decodes the frame's records again.
        self.records: Sequence[Record] = ()
        self.originals: Callable[[], Sequence[Record]] | None = None

        # The total records and bytes of all earlier frames.
        self.records_before = 0
        self.bytes_before = 0
        # The first operator that makes batches, and the number of records in its finished batches.
        self.batcher: object = None
        self.batched = 0

        # Set while the results of a piece are being written: the offset of its current record, and
        # the progress at its first record.
        self.piece_position: tuple[int, Progress] | None = None

    def begin_frame(self, length: int, offsets: Sequence[int] | None, lines: bytes = b"") -> None:
        self.length = length
        self.offsets = offsets
        self.lines = lines
        self.count = 0
        self.expected = 0

    def track(self, records: Sequence[Record]) -> Iterator[Record]:
        """Returns an iterator over the frame's next records. Advancing it advances the position."""
        self.records = records
        self.remaining = iter(records)
        self.count += len(records)
        return self.remaining

    def end_frame(self) -> None:
        self.records_before += self.count
        self.bytes_before += self.length

        self.remaining = None
        self.current = None
        self.originals = None
        self.records = ()
        self.count = 0
        self.expected = 0
        self.length = 0

    def index(self) -> int:
        """The number of the current record in its frame."""
        remaining = self.remaining
        if not remaining:
            return 0
        records_read = self.count - length_hint(remaining)
        return max(records_read - 1, 0)

    def can_restore(self, record: Record) -> bool:
        """Whether `record` is the frame's current record, so that `original` can decode a fresh
        copy of it.
        """
        is_within_list = self.remaining and self.records
        if not self.originals or not is_within_list:
            return False

        # `count` reaches to the end of the current list, so this index is negative.
        index_from_end = self.index() - self.count
        return self.records[index_from_end] is record

    def original(self) -> Record:
        assert self.originals, "`can_restore` has said so"
        originals = self.originals()
        return originals[self.index()]

    def offset_of(self, index: int) -> int:
        """The offset of one of the frame's records in the input."""
        if self.offsets is None:
            line_ends = [match.end() for match in LINE_END.finditer(self.lines)]
            self.offsets = [0, *line_ends]
        if index < len(self.offsets):
            return self.bytes_before + self.offsets[index]
        return self.bytes_before

    def offset(self) -> int:
        """The offset of the current record in the input."""
        if self.piece_position:
            offset, _ = self.piece_position
            return offset

        remaining = self.remaining
        # The rows of a table have no offsets.
        if not remaining or not (self.offsets or self.lines):
            return self.bytes_before
        records_read = self.count - length_hint(remaining)
        return self.offset_of(records_read - 1 if records_read > 0 else 0)

    def received(self) -> int:
        """The number of records up to the end of the current frame."""
        return self.records_before + max(self.count, self.expected)

    def progress(self) -> Progress:
        """The number of records before the current one."""
        piece_position = self.piece_position
        if piece_position:
            _, progress = piece_position
            return progress
        return self.batched if self.batcher else self.records_before + self.index()
