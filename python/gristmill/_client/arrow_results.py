"""Reads a job's result as Arrow batches. Stored batches are memory-mapped, not copied."""

from __future__ import annotations

import json
import struct
from decimal import Decimal
from itertools import chain, groupby
from typing import TYPE_CHECKING, Any, Iterable, Iterator, Sequence

from gristmill._client.stored import Stored
from gristmill._codec import arrow, libraries, tags
from gristmill._codec.batches import Rebatcher, formatted, lists_of
from gristmill._codec.cells import INT64
from gristmill._codec.tables import as_arrow, as_frame, as_row
from gristmill._codec.values import unpickled

if TYPE_CHECKING:
    import pandas as pd
    import pyarrow as pa

# The header of a frame (length and kind), and the alignment of frames in bytes. See
# code/src/python/output/outlet.rs.
HEAD = struct.Struct("<Qc")
ALIGNMENT = 64
OF_COLUMN = b"gristmill.column"
UNFIT = (
    "a column has types that do not fit together; convert its values to one type, or use collect"
)


class Results:
    def __init__(self, stored: Stored, columns: Sequence[str]) -> None:
        self.stored = stored
        self.columns = list(columns)
        # Merged metadata of the batches so far. As in the writers, a key maps to None if batches
        # disagree on its value.
        self.metadata: dict[bytes, bytes | None] = {}

    def pieces(self) -> Iterator[pa.RecordBatch | list[Any]]:
        """Yields the result piece by piece. Each piece is an Arrow batch or a list of rows."""
        import pyarrow

        for path in self.stored.files():
            with pyarrow.memory_map(path) as file:
                part = file.read_buffer()
                at = 0

            while at < part.size:
                length, kind = HEAD.unpack_from(part, at)
                content = part.slice(at + ALIGNMENT, length)
                at = at + ALIGNMENT + length + -length % ALIGNMENT
                if kind == b"W":
                    yield [
                        as_row(self.columns, value)
                        for value in unpickled(tags.loads(content.to_pybytes(), 2)[1::2])
                    ]
                    continue

                batch = arrow.parsed(content)
                for key, value in (batch.schema.metadata or {}).items():
                    self.metadata[key] = value if self.metadata.get(key, value) == value else None

                if batch.num_columns or len(batch):
                    yield batch.select(self.columns) if self.columns else batch

    def with_metadata(self, table: pa.Table) -> pa.Table:
        """Attaches the merged metadata, like `restored` in engine/src/row/parquet/metadata.rs.

        Call it after reading all pieces.
        """
        import pyarrow

        def whole(field: pa.Field) -> pa.Field:
            own = self.metadata.get((field.metadata or {}).get(OF_COLUMN, OF_COLUMN))
            return field.with_metadata(json.loads(own)) if own else field

        kept = {
            key: value
            for key, value in self.metadata.items()
            if value is not None and not key.startswith(OF_COLUMN)
        }
        schema = pyarrow.schema(map(whole, table.schema), kept or None)
        return pyarrow.Table.from_arrays(table.columns, schema=schema) if self.metadata else table

    def whole(self) -> pa.Table | list[Any]:
        """The whole result: a table if it has batches and their schemas can be unified, otherwise a
        list of rows.
        """
        pieces = list(self.pieces())
        pieces = list(filter(len, pieces)) or pieces[:1]
        if not all(type(piece) is list for piece in pieces):
            runs = (
                [as_arrow(list(chain(*run)))] if kind is list else list(run)
                for kind, run in groupby(pieces, type)
            )
            if (table := arrow.concatenated(chain.from_iterable(runs))) is not None:
                return self.with_metadata(table)
        return [row for piece in pieces for row in formatted(piece, "list")]

    def table(self) -> pa.Table:
        import pyarrow

        whole = self.whole()
        if type(whole) is not list:
            return whole

        return (
            pyarrow.Table.from_batches([as_arrow(whole)])
            if whole
            else pyarrow.table({name: [] for name in self.columns})
        )

    def frame(self) -> pd.DataFrame:
        """The result as a pandas frame.

        If unifying the Arrow types would change values, it is built from rows instead.
        """
        pieces = list(filter(len, self.pieces()))
        if not are_alike(pieces):
            return as_frame(
                [row for piece in pieces for row in formatted(piece, "list")], self.columns or None
            )

        whole = self.whole()
        return (
            as_frame(whole, self.columns or None)
            if type(whole) is list
            else libraries.as_pandas(whole)
        )

    def all_batches(self, stacks: bool) -> Iterator[pa.RecordBatch]:
        return (
            as_arrow(piece, stacks) if type(piece) is list else piece for piece in self.pieces()
        )

    def schema(self, stacks: bool = False) -> pa.Schema:
        """The unified schema of all non-empty batches, or of all batches if all are empty.

        Decodes only pieces stored as rows.
        """
        import pyarrow

        found = {
            (len(batch) > 0, batch.schema.serialize().to_pybytes()): batch.schema
            for batch in self.all_batches(stacks)
        }
        schemas = [schema for (has_rows, _), schema in found.items() if has_rows] or [
            *found.values()
        ]
        common = arrow.concatenated(
            [*map(arrow.empty_batch, schemas)]
            or [pyarrow.record_batch({name: [] for name in self.columns})]
        )
        if common is None:
            raise TypeError(UNFIT)
        return self.with_metadata(common).schema

    def reader(self, stacks: bool = False) -> pa.RecordBatchReader:
        """A reader that yields all batches cast to one schema."""
        import pyarrow

        schema = self.schema(stacks)
        batches = (
            own
            for batch in self.all_batches(stacks)
            if len(batch)
            for own in widened(batch, schema)
        )
        return pyarrow.RecordBatchReader.from_batches(schema, batches)

    def arriving(self, size: int, stacks: bool) -> Iterator[pa.RecordBatch]:
        """Yields batches in a single pass.

        Each has all columns seen so far, with types widened to hold all values so far.
        """
        schema = None
        for kind, run in groupby(filter(len, self.pieces()), type):
            # The sizes of the lists depend on timing. Regroup the rows into lists of `size`, so
            # that the inferred types are deterministic.
            batches: Any = (
                (as_arrow(rows, stacks) for rows in lists_of(chain.from_iterable(run), size))
                if kind is list
                else run
            )
            for batch in batches:
                for own in [batch] if schema is None else widened(batch, schema):
                    schema = own.schema
                    yield own

    def batches(self, size: int, format_: str, drops_last: bool, is_stream: bool) -> Iterator[Any]:
        sized = Rebatcher(size)
        for batch in (
            self.arriving(size, format_ == "numpy")
            if is_stream
            else self.reader(format_ == "numpy")
        ):
            yield from (formatted(own, format_) for own in sized.add(batch, is_stream))
        yield from (formatted(own, format_) for own in sized.take() if not drops_last)


def widened(batch: pa.RecordBatch, schema: pa.Schema) -> Iterable[pa.RecordBatch]:
    """Adds the columns of `schema` to a batch, and widens the types to hold the values of both."""
    if batch.schema.equals(schema):
        return [batch]
    if (both := arrow.concatenated([arrow.empty_batch(schema), batch])) is None:
        raise TypeError(UNFIT)
    return filter(len, both.to_batches())


def are_alike(pieces: list[Any]) -> bool:
    """Whether unifying the types of these pieces preserves their values.

    Unifying can add fields to structs, and digits to decimals.
    """
    types: dict[str, set[str]] = {}
    batches = [piece for piece in pieces if type(piece) is not list]
    for field in (
        field for batch in batches for field in batch.schema if arrow.name_of(field.type) != "null"
    ):
        types.setdefault(field.name, set()).add(str(field.type))

    cells = (
        cell
        for piece in pieces
        if batches and type(piece) is list
        for row in piece
        for cell in row.values()
    )
    if any(
        type(cell) in (dict, list, Decimal) or (type(cell) is int and cell not in INT64)
        for cell in cells
    ):
        return False

    return not any(
        len(own) > 1 and any("<" in one or "decimal" in one for one in own)
        for own in types.values()
    )
