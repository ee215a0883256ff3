"""Draws the inputs of programs: files with different columns, uneven JSON, and inputs without rows."""

from __future__ import annotations

import io
import json
import random
from pathlib import Path
from typing import Any, NamedTuple, Sequence

import gristmill as gm
import pyarrow as pa
import pyarrow.csv
import pyarrow.json
import pyarrow.parquet as pq

from oracle.cells import KINDS

FORMATS = ("parquet", "parquet", "parquet", "arrow", "json", "json", "dictionaries", "csv", "typed_csv")
# Marks a column whose type Gristmill infers from its values. Only its values are compared.
INFERRED = {b"inferred": b""}


class Source(NamedTuple):
    format: str
    # Each column has the name of its kind.
    columns: tuple[str, ...]
    # The number of rows in each file.
    sizes: tuple[int, ...]
    # Whether some files, or some rows, lack some columns.
    is_uneven: bool
    seed: int


def kinds_for(format_: str) -> list[str]:
    if format_ == "csv":
        return ["text", "long_text"]
    if format_ == "typed_csv":
        return ["int", "text", "float", "flag", "day", "naive"]
    if format_ in ("json", "dictionaries"):
        return [name for name, kind in KINDS.items() if kind.is_plain]
    return list(KINDS)


def drawn_source(chance: random.Random, shared: Sequence[str] = ()) -> Source:
    """Draws a source that has at least the `shared` columns."""
    format_ = chance.choice([format_ for format_ in FORMATS if set(shared) <= set(kinds_for(format_))])
    kinds = kinds_for(format_)
    # Plain kinds are frequent, so that the sides of a join have names in common.
    weights = [4 if KINDS[name].is_plain else 1 for name in kinds]
    columns = dict.fromkeys([*shared, *chance.choices(kinds, weights, k=chance.randint(2, 5))])
    sizes = chance.choices([0, 1, 4, 9], [1, 2, 4, 2], k=chance.randint(1, 3))
    return Source(format_, tuple(columns), tuple(sizes), chance.random() < 0.5, chance.getrandbits(32))


def pieces_of(source: Source) -> list[pa.Table]:
    """The table of each file. The first column is in all of them."""
    pieces = []
    for number, size in enumerate(source.sizes):
        columns = {}
        for name in source.columns:
            chance = random.Random(f"{source.seed} {number} {name}")
            is_absent = source.is_uneven and source.format != "arrow" and chance.random() < 0.4
            if columns and is_absent:
                continue

            values = KINDS[name].values
            if source.format == "csv":
                # A column of only such cells would be ordered as numbers, which test_orders.py tests.
                values = pa.array([text.replace("1", "1a") for text in values.to_pylist()], values.type)
            indexes = chance.choices([None, *range(len(values))], k=size)
            columns[name] = values.take(pa.array(indexes, pa.int32()))
        pieces.append(pa.table(columns))
    return pieces


def rows_of(piece: pa.Table, source: Source) -> list[dict[str, Any]]:
    if not source.is_uneven:
        return piece.to_pylist()

    first = source.columns[0]
    return [{name: cell for name, cell in row.items() if cell is not None or name == first} for row in piece.to_pylist()]


def json_of(piece: pa.Table, source: Source) -> bytes:
    return "".join(json.dumps(row) + "\n" for row in rows_of(piece, source)).encode()


def as_inferred(table: pa.Table) -> pa.Table:
    return pa.Table.from_arrays(table.columns, schema=pa.schema(field.with_metadata(INFERRED) for field in table.schema))


def concatenated(pieces: list[pa.Table]) -> pa.Table:
    """Unlike pyarrow, Gristmill's writers may leave out a column that only pieces without rows have."""
    table = pa.concat_tables(pieces, promote_options="default")
    if not len(table):
        return table

    filled = {name for piece in pieces if len(piece) for name in piece.schema.names}
    fields = [field if field.name in filled else field.with_metadata(INFERRED) for field in table.schema]
    return pa.Table.from_arrays(table.columns, schema=pa.schema(fields))


def table_of(source: Source) -> pa.Table:
    """The source as pyarrow reads it."""
    pieces = pieces_of(source)
    if source.format in ("json", "dictionaries"):
        lines = b"".join(json_of(piece, source) for piece in pieces)
        return as_inferred(pyarrow.json.read_json(io.BytesIO(lines))) if lines else pa.table({})

    if source.format == "typed_csv":
        pieces = with_inferred_types([piece for piece in pieces if len(piece)])
    if source.format == "csv":
        pieces = [as_inferred(pa.table({name: piece[name].fill_null("") for name in piece.schema.names})) for piece in pieces if len(piece)]
    if source.format == "parquet":
        pieces = [pq.read_table(io.BytesIO(parquet_of(piece))) for piece in pieces]
    return concatenated(pieces) if pieces else pa.table({})


def with_inferred_types(pieces: list[pa.Table]) -> list[pa.Table]:
    """The pieces as pyarrow reads them from CSV, with the types that it infers from all of them together."""
    if not pieces:
        return []

    def read(table: pa.Table, types: pa.Schema | None) -> pa.Table:
        options = pyarrow.csv.ConvertOptions(column_types=types, strings_can_be_null=True)
        return pyarrow.csv.read_csv(io.BytesIO(typed_csv_of(table)), convert_options=options)

    def as_in_gristmill(type_: pa.DataType) -> pa.DataType:
        if pa.types.is_timestamp(type_):
            return pa.timestamp("us")
        return pa.string() if pa.types.is_null(type_) else type_

    whole = read(pa.concat_tables(pieces, promote_options="default"), types=None)
    types = pa.schema({field.name: as_in_gristmill(field.type) for field in whole.schema})
    return [read(piece, types) for piece in pieces]


def typed_csv_of(piece: pa.Table) -> bytes:
    """All cells are quoted, because a row of only separators would be left out."""
    return csv_of(pa.table({name: piece[name].cast(pa.string()) for name in piece.schema.names}))


def parquet_of(piece: pa.Table) -> bytes:
    file = io.BytesIO()
    pq.write_table(piece, file, row_group_size=5)
    return file.getvalue()


def csv_of(piece: pa.Table) -> bytes:
    file = io.BytesIO()
    if len(piece):
        pyarrow.csv.write_csv(pa.table({name: piece[name].fill_null("") for name in piece.schema.names}), file)
    return file.getvalue()


def dataset_of(source: Source, folder: str) -> gm.Dataset[Any]:
    """Writes the source's files below `folder`, and reads them."""
    pieces = pieces_of(source)
    if source.format == "arrow":
        return gm.from_list(pa.concat_tables(pieces), parts=len(pieces))
    if source.format == "dictionaries":
        return gm.from_list([row for piece in pieces for row in rows_of(piece, source)], parts=len(pieces))

    path = Path(folder, f"in-{source.seed}")
    path.mkdir(parents=True, exist_ok=True)
    for number, piece in enumerate(pieces):
        if source.format == "json":
            content = json_of(piece, source)
        elif source.format == "csv":
            content = csv_of(piece)
        elif source.format == "typed_csv":
            content = typed_csv_of(piece)
        else:
            content = parquet_of(piece)
        (path / f"{number}.{source.format}").write_bytes(content)

    if source.format == "typed_csv":
        return gm.read_csv(str(path), types="infer")
    return getattr(gm, f"read_{source.format}")(str(path))
