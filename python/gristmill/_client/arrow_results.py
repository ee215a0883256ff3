"""Reads a job's result as Arrow batches. Stored batches are memory-mapped, not copied."""

from __future__ import annotations

import json
import struct
from concurrent.futures import ThreadPoolExecutor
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

# The header of a frame (length, records and kind), and the alignment of frames in bytes. See
# engine/src/runner/frames.rs.
HEAD = struct.Struct("<QQc")
ALIGNMENT = 64
# The kind of a frame with alternating keys and values. All other frames have an Arrow batch.
PAIRS_FRAME = b"W"
COLUMN_KEY = b"gristmill.column"
INCOMPATIBLE_TYPES = (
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
                offset = 0

            while offset < part.size:
                length, _, kind = HEAD.unpack_from(part, offset)
                content = part.slice(offset + ALIGNMENT, length)
                padding = -length % ALIGNMENT
                offset += ALIGNMENT + length + padding
                if kind == PAIRS_FRAME:
                    items = tags.loads(content.to_pybytes(), width=2)
                    values = unpickled(items[1::2])
                    yield [as_row(self.columns, value) for value in values]
                    continue

                batch = arrow.parsed(content)
                self.merge_metadata(batch.schema.metadata or {})
                if batch.num_columns or len(batch):
                    yield batch.select(self.columns) if self.columns else batch

    def merge_metadata(self, metadata: dict[bytes, bytes]) -> None:
        for key, value in metadata.items():
            agrees = self.metadata.get(key, value) == value
            self.metadata[key] = value if agrees else None

    def filled_pieces(self) -> Iterator[pa.RecordBatch | list[Any]]:
        return (piece for piece in self.pieces() if len(piece))

    def with_metadata(self, table: pa.Table) -> pa.Table:
        """Attaches the merged metadata, like `restored` in engine/src/row/parquet/metadata.rs.

        Call it after reading all pieces.
        """
        import pyarrow

        def restored(field: pa.Field) -> pa.Field:
            field_metadata = field.metadata or {}
            key = field_metadata.get(COLUMN_KEY, COLUMN_KEY)
            metadata = self.metadata.get(key)
            return field.with_metadata(json.loads(metadata)) if metadata else field

        kept = {
            key: value
            for key, value in self.metadata.items()
            if value is not None and not key.startswith(COLUMN_KEY)
        }
        schema = pyarrow.schema(map(restored, table.schema), kept or None)
        if not self.metadata:
            return table
        return pyarrow.Table.from_arrays(table.columns, schema=schema)

    def whole(self) -> pa.Table | list[Any]:
        """The whole result: a table if it has batches and their schemas can be unified, otherwise a
        list of rows.
        """
        pieces = list(self.pieces())
        filled = [piece for piece in pieces if len(piece)]
        # If all are empty, the first one supplies the columns.
        pieces = filled or pieces[:1]

        has_batches = any(type(piece) is not list for piece in pieces)
        if has_batches:
            table = arrow.concatenated(as_batches(pieces))
            if table is not None:
                return self.with_metadata(table)
        return rows_in(pieces)

    def table(self) -> pa.Table:
        import pyarrow

        whole = self.whole()
        if type(whole) is not list:
            return whole

        if not whole:
            return pyarrow.table({name: [] for name in self.columns})
        return pyarrow.Table.from_batches([as_arrow(whole)])

    def frame(self) -> pd.DataFrame:
        """The result as a pandas frame.

        If unifying the Arrow types would change values, it is built from rows instead.
        """
        pieces = list(self.filled_pieces())
        if not can_unify(pieces):
            return as_frame(rows_in(pieces), self.columns or None)

        whole = self.whole()
        if type(whole) is list:
            return as_frame(whole, self.columns or None)

        import pyarrow

        # Most conversions of pyarrow release the interpreter's lock.
        with ThreadPoolExecutor(pyarrow.cpu_count()) as threads:
            return libraries.as_pandas(whole, threads.map)

    def all_batches(self, stacks: bool) -> Iterator[pa.RecordBatch]:
        return (
            as_arrow(piece, stacks) if type(piece) is list else piece for piece in self.pieces()
        )

    def schema(self, stacks: bool = False) -> pa.Schema:
        """The unified schema of all non-empty batches, or of all batches if all are empty.

        Decodes only pieces stored as rows.
        """
        import pyarrow

        distinct = {}
        for batch in self.all_batches(stacks):
            has_rows = len(batch) > 0
            serialised = batch.schema.serialize().to_pybytes()
            distinct[has_rows, serialised] = batch.schema

        schemas = [schema for (has_rows, _), schema in distinct.items() if has_rows]
        if not schemas:
            schemas = list(distinct.values())

        empty_batches = [arrow.empty_batch(schema) for schema in schemas]
        if not empty_batches:
            empty_batches = [pyarrow.record_batch({name: [] for name in self.columns})]

        common = arrow.concatenated(empty_batches)
        if common is None:
            raise TypeError(INCOMPATIBLE_TYPES)
        return self.with_metadata(common).schema

    def reader(self, stacks: bool = False) -> pa.RecordBatchReader:
        """A reader that yields all batches cast to one schema."""
        import pyarrow

        schema = self.schema(stacks)
        return pyarrow.RecordBatchReader.from_batches(schema, self.widened_batches(schema, stacks))

    def widened_batches(self, schema: pa.Schema, stacks: bool) -> Iterator[pa.RecordBatch]:
        for batch in self.all_batches(stacks):
            if len(batch):
                yield from widened(batch, schema)

    def streamed_batches(self, size: int, stacks: bool) -> Iterator[pa.RecordBatch]:
        """Yields batches in a single pass.

        Each has all columns seen so far, with types widened to hold all values so far.
        """
        schema = None
        for kind, run in groupby(self.filled_pieces(), type):
            # The sizes of the lists depend on timing. Regroup the rows into lists of `size`, so
            # that the inferred types are deterministic.
            batches: Any = run
            if kind is list:
                lists = lists_of(chain.from_iterable(batches), size)
                batches = (as_arrow(rows, stacks) for rows in lists)

            for batch in batches:
                wide_batches = [batch] if schema is None else widened(batch, schema)
                for wide in wide_batches:
                    schema = wide.schema
                    yield wide

    def batches(self, size: int, format_: str, drops_last: bool, is_stream: bool) -> Iterator[Any]:
        stacks = format_ == "numpy"
        batches = self.streamed_batches(size, stacks) if is_stream else self.reader(stacks)

        rebatcher = Rebatcher(size)
        for batch in batches:
            for sized in rebatcher.add(batch, may_widen=is_stream):
                yield formatted(sized, format_)

        for last in rebatcher.take():
            if not drops_last:
                yield formatted(last, format_)


def as_batches(pieces: list[Any]) -> Iterator[pa.RecordBatch]:
    """Converts each run of lists to one batch, and passes batches on."""
    for kind, run in groupby(pieces, type):
        if kind is list:
            rows = list(chain.from_iterable(run))
            yield as_arrow(rows)
        else:
            yield from run


def rows_in(pieces: list[Any]) -> list[Any]:
    rows: list[Any] = []
    for piece in pieces:
        rows.extend(formatted(piece, "list"))
    return rows


def widened(batch: pa.RecordBatch, schema: pa.Schema) -> Iterable[pa.RecordBatch]:
    """Adds the columns of `schema` to a batch, and widens the types to hold the values of both."""
    if batch.schema.equals(schema):
        return [batch]
    both = arrow.concatenated([arrow.empty_batch(schema), batch])
    if both is None:
        raise TypeError(INCOMPATIBLE_TYPES)
    return filter(len, both.to_batches())


def can_unify(pieces: list[Any]) -> bool:
    """Whether unifying the types of these pieces preserves their values.

    Unifying can add fields to structs, and digits to decimals.
    """
    types: dict[str, set[str]] = {}
    batches = [piece for piece in pieces if type(piece) is not list]
    for schema, _ in groupby(batch.schema for batch in batches):
        for field in schema:
            if arrow.name_of(field.type) != "null":
                type_names = types.setdefault(field.name, set())
                type_names.add(str(field.type))

    lists = [piece for piece in pieces if type(piece) is list]
    if batches and any(has_fragile_cells(rows) for rows in lists):
        return False

    for type_names in types.values():
        # The name of a nested type has angle brackets, as in `list<item: int64>`.
        has_fragile_type = any("<" in name or "decimal" in name for name in type_names)
        if len(type_names) > 1 and has_fragile_type:
            return False
    return True


def has_fragile_cells(rows: list[dict[str, Any]]) -> bool:
    """Whether the rows have nested values, decimals, or integers beyond 64 bits."""
    for row in rows:
        for cell in row.values():
            if type(cell) in (dict, list, Decimal):
                return True
            if type(cell) is int and cell not in INT64:
                return True
    return False
