"""Sends a table to the program without the columns that the program still holds.

A function over batches often returns most columns as it got them. These are recognised by their
memory, which is read-only. The other side is runners/src/python/output/returned.rs.
"""

from __future__ import annotations

import functools
import struct
import sys
from itertools import chain, count
from typing import TYPE_CHECKING, Iterator, NamedTuple, Optional, Sequence, Tuple

from gristmill._codec import arrow

if TYPE_CHECKING:
    import pyarrow as pa

NO_HELD_COLUMNS = bytes(4)
# Maximum bytes of batches that the program holds only so that their columns need not come back.
MAX_HELD_BYTES = 32 << 20
# The address of each buffer of an array.
Addresses = Tuple[Optional[int], ...]


class Span(NamedTuple):
    """Consecutive rows of the batch that the program holds under `number`."""

    number: int
    start: int
    length: int


def spans_within(spans: Sequence[Span], start: int, length: int) -> list[Span]:
    """The parts of `spans` that hold these of their rows."""
    found = []
    for span in spans:
        first = max(start, 0)
        end = min(start + length, span.length)
        if first < end:
            found.append(Span(span.number, span.start + first, end - first))
        start -= span.length
    return found


def addresses_of(array: pa.Array) -> Addresses:
    return tuple([None if buffer is None else buffer.address for buffer in array.buffers()])


class Received:
    """A batch whose rows the program holds, as these spans."""

    def __init__(self, batch: pa.RecordBatch, spans: Sequence[Span]) -> None:
        self.batch = batch
        self.spans = spans

    @functools.cached_property
    def indexes(self) -> dict[Addresses, int]:
        """The index of each column, except for those whose values lie in no buffer of their own."""
        indexes = {}
        for index, column in enumerate(self.batch.columns):
            addresses = addresses_of(column)
            has_dictionary = "dictionary" in map(arrow.name_of, arrow.types_in(column.type))
            if any(addresses) and not has_dictionary:
                indexes[addresses] = index
        return indexes

    def find(self, field: pa.Field, column: pa.Array) -> tuple[int, int] | None:
        """The index and the first row of the received column that is the same as this one."""
        index = self.indexes.get(addresses_of(column))
        if index is None:
            return None

        own_field = self.batch.field(index).with_name(field.name)
        start = column.offset - self.batch[index].offset
        if not own_field.equals(field, check_metadata=True):
            return None
        if not 0 <= start < start + len(column) <= len(self.batch):
            return None

        # The parts of a nested column may begin elsewhere in the same buffers.
        is_nested = getattr(field.type, "storage_type", field.type).num_fields > 0
        if is_nested and not column.equals(self.batch[index].slice(start, len(column))):
            return None
        return index, start

    def payloads_of(self, batch: pa.RecordBatch) -> Iterator[tuple[bytes, pa.Buffer]]:
        """The frames for a table, each as its head and its stream."""
        import pyarrow

        fields = list(batch.schema)
        columns = batch.columns
        placeholder = pyarrow.nulls(len(batch))
        held = []
        for position, (field, column) in enumerate(zip(fields, columns)):
            found = self.find(field, column)
            if found:
                held.append((position, *found))
                fields[position] = pyarrow.field(field.name, placeholder.type)
                columns[position] = placeholder

        schema = pyarrow.schema(fields, batch.schema.metadata)
        others = pyarrow.RecordBatch.from_arrays(columns, schema=schema)

        # Cut it as if all columns travelled, which they do if a helper has made the call.
        rows = arrow.rows_per_stream(batch)
        for first_row, stream in zip(count(step=rows), arrow.streams_of(others, rows)):
            length = min(rows, len(batch) - first_row)
            head = [len(held)]
            for position, index, start in held:
                spans = spans_within(self.spans, start + first_row, length)
                head += (position, index, len(spans), *chain.from_iterable(spans))
            yield struct.pack(f"<{len(head)}I", *head), stream


class Origins:
    """Follows the rows of received batches while they are regrouped."""

    def __init__(self) -> None:
        # The spans of the last rows that wait, and their schema. The rows before them are unknown.
        self.spans: list[Span] = []
        self.schema: pa.Schema | None = None
        self.unknown_rows = 0
        self.bytes_per_row = 0

    def add(self, batch: pa.RecordBatch, received: Received | None) -> None:
        waiting_rows = sum(span.length for span in self.spans)
        spans = received.spans if received and received.batch is batch else []
        is_too_large = waiting_rows * self.bytes_per_row > MAX_HELD_BYTES
        has_same_schema = self.schema is not None and batch.schema.equals(self.schema, True)
        if not spans or is_too_large or not has_same_schema:
            self.unknown_rows += waiting_rows
            self.spans = []

        self.spans += spans
        self.unknown_rows += 0 if spans else len(batch)
        self.schema = batch.schema
        self.bytes_per_row = batch.get_total_buffer_size() // len(batch)

    def take(self, batch: pa.RecordBatch) -> Received | None:
        """Call it for each new batch, in order. None unless the program holds all its rows."""
        is_known = self.unknown_rows == 0
        known_rows = max(len(batch) - self.unknown_rows, 0)
        self.unknown_rows -= len(batch) - known_rows

        spans = spans_within(self.spans, 0, known_rows)
        self.spans = spans_within(self.spans, known_rows, sys.maxsize)
        return Received(batch, spans) if is_known else None

    def oldest(self) -> int | None:
        return self.spans[0].number if self.spans else None

    def restore_whole_row(self, error: BaseException) -> None:
        """A batch has all its columns."""
