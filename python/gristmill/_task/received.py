"""Sends a table to the program without the columns that the program still holds.

A function over batches often returns most columns as it got them. These are recognised by their
memory, which is read-only. The other side is runners/src/python/output/returned.rs.
"""

from __future__ import annotations

import functools
import struct
from itertools import count
from typing import TYPE_CHECKING, Iterator, Optional, Tuple

from gristmill._codec import arrow

if TYPE_CHECKING:
    import pyarrow as pa

COUNT = struct.Struct("<I")
NO_HELD_COLUMNS = COUNT.pack(0)
# A column's position in the table, the held batch, the column in that batch, and its first row.
HELD_COLUMN = struct.Struct("<IIII")
# The address of each buffer of an array.
Addresses = Tuple[Optional[int], ...]
# The parts of a frame's payload.
Payload = Tuple[bytes, "pa.Buffer"]


def addresses_of(array: pa.Array) -> Addresses:
    return tuple([None if buffer is None else buffer.address for buffer in array.buffers()])


def payloads_of(batch: pa.RecordBatch) -> Iterator[Payload]:
    """The frames for a table with all its columns."""
    for stream in arrow.streams_of(batch):
        yield NO_HELD_COLUMNS, stream


class Received:
    """The batch of the current frame, which the program holds under `number`."""

    def __init__(self, number: int, batch: pa.RecordBatch) -> None:
        self.number = number
        self.batch = batch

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
        start = column.offset
        if not own_field.equals(field, check_metadata=True):
            return None
        if start + len(column) > len(self.batch):
            return None

        # The parts of a nested column may begin elsewhere in the same buffers.
        is_nested = getattr(field.type, "storage_type", field.type).num_fields > 0
        if is_nested and not column.equals(self.batch[index].slice(start, len(column))):
            return None
        return index, start

    def payloads_of(self, batch: pa.RecordBatch) -> Iterator[Payload]:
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

        if not held:
            yield from payloads_of(batch)
            return

        schema = pyarrow.schema(fields, batch.schema.metadata)
        others = pyarrow.RecordBatch.from_arrays(columns, schema=schema)

        # Cut it as if all columns travelled, which they do if a helper has made the call.
        rows = arrow.rows_per_stream(batch)
        for first_row, stream in zip(count(step=rows), arrow.streams_of(others, rows)):
            entries = [
                HELD_COLUMN.pack(position, self.number, index, start + first_row)
                for position, index, start in held
            ]
            yield COUNT.pack(len(entries)) + b"".join(entries), stream
