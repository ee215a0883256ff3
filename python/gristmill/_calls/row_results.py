"""Splits what a function returns for a batch into the result of each row, and joins such results.

This serves the option `save="rows"`. A result is a byte for its kind, and a packed value.
Checkpoints hold results, so their format must stay compatible.
"""

from __future__ import annotations

from collections import Counter
from itertools import groupby
from typing import Any, Iterator, Sequence

from gristmill._calls.copies import packed, unpacked
from gristmill._codec import arrow, libraries, series
from gristmill._codec.cells import as_array, is_array
from gristmill._codec.nearest import as_rows
from gristmill._codec.results import (
    length_of,
    results_of_batch,
    schema_to_restore,
    unwrapped,
    values_of,
)
from gristmill._codec.tables import Whole
from gristmill._script.failures import UserError
from gristmill._script.values import PLAIN
from gristmill._task.writer import Record, Table

# The kinds of results: any value of Python, a NumPy array with one item, and a table with one row.
VALUE = b"v"
ARRAY = b"n"
TABLE = b"t"
# The result of a row for which the function has failed.
FAILED = b""
CONTRACT = "with save='rows', a function must return one result for each row, in their order"


def split(format_: str, column: str | None, batch: Record, returned: Any) -> list[bytes]:
    """For the arguments, see `results_of_batch`."""
    if column is None:
        pieces = list(pieces_of_records(format_, batch, returned))
    else:
        pieces = [piece_of_column(column, batch, returned)]

    count = sum(map(len, pieces))
    if count != len(batch):
        raise UserError(f"{CONTRACT}, but it returned {count} for {len(batch)} rows")
    if column is None:
        check_order(batch, pieces)

    results = []
    for piece in pieces:
        if type(piece) is list:
            results += [VALUE + packed(value) for value in piece]
        elif is_array(piece):
            results += [ARRAY + packed(piece[n : n + 1].copy()) for n in range(len(piece))]
        else:
            rows = (piece.slice(n, 1) for n in range(len(piece)))
            results += [TABLE + packed(row, is_batch=True) for row in rows]
    return results


def pieces_of_records(format_: str, batch: Record, returned: Any) -> Iterator[Any]:
    """Yields the results of `map_batches` as lists of records, and as Arrow batches."""
    for result in results_of_batch(format_, None, batch, returned):
        if type(result) is not Whole:
            # Copy it, because a generator may reuse the object.
            yield [unpacked(packed(result))]
            continue

        table, like = result
        batches = None if type(table) is list else libraries.batches_of(table, True, like)
        if batches is None:
            yield list(libraries.returned_records(table, like))
        else:
            yield from batches


def piece_of_column(name: str, batch: Record, returned: Any) -> Any:
    """The cells of `with_column` as a list, a NumPy array, or an Arrow batch with one column."""
    cells = unwrapped(name, returned)
    has_all_cells = length_of(name, cells) == len(batch)
    if series.is_series(cells) and has_all_cells:
        cells = series.aligned_with_batch(name, cells, batch)

    is_pandas = series.is_series(cells) or series.is_pandas_array(cells)
    is_typed = is_pandas or hasattr(cells, "to_arrow") or hasattr(cells, "to_pylist")
    if is_typed and arrow.is_installed():
        import pyarrow

        cells = libraries.from_array(name, cells)
        if type(cells) is not list:
            return pyarrow.RecordBatch.from_arrays([cells], ["cell"])
    return as_array(cells) if is_array(cells) else values_of(cells)


def check_order(batch: Record, pieces: list[Any]) -> None:
    """Raises if the results are evidently those of other rows, as after a sort by length."""
    shared = names_in(batch) & names_in(pieces[0]) if pieces else set()
    for name in sorted(shared, key=str):
        before = cells_in(batch, name)
        after = [cell for piece in pieces for cell in cells_in(piece, name)]
        # Other cells may be too alike to tell a new order from a new value.
        is_key = PLAIN.issuperset(map(type, before + after)) and len(set(before)) == len(before) > 2
        if is_key and before != after and Counter(before) == Counter(after):
            raise UserError(f"{CONTRACT}, but the column {name!r} came back in another order")


def names_in(piece: Any) -> set[Any]:
    if type(piece) is not list:
        return set(piece.schema.names)
    return set(piece[0]) if piece and type(piece[0]) is dict else set()


def cells_in(piece: Any, name: Any) -> list[Any]:
    if type(piece) is not list:
        is_flat = name in piece.schema.names and not piece.schema.field(name).type.num_fields
        piece = as_rows(piece.select([name])) if is_flat else [None] * len(piece)
    return [row.get(name) if type(row) is dict else None for row in piece]


def joined(
    format_: str, column: str | None, batch: Record, results: Sequence[bytes]
) -> Iterator[Record]:
    """What `results_of_batch` gives for the rows with these results. A failed one has a null."""
    pieces = list(pieces_in(results))
    if column is None:
        like = schema_to_restore(format_, batch)
        return (Whole(piece, like) for piece in pieces)

    columns = [piece if type(piece) is list or is_array(piece) else piece[0] for piece in pieces]
    if len(columns) == 1:
        (cells,) = columns
    else:
        cells = [cell for part in columns for cell in values_of(part)]
    return iter(results_of_batch(format_, column, batch, cells))


def pieces_in(results: Sequence[bytes]) -> Iterator[Any]:
    """Joins neighbouring results of one kind, as far as they fit into one array or table."""
    for kind, run in groupby(results, lambda result: result[:1] or VALUE):
        values: list[Any] = [unpacked(result[1:]) if result else None for result in run]
        if kind == VALUE:
            yield values
        elif kind == TABLE:
            yield from tables_of(values)
        else:
            import numpy

            for _, arrays in groupby(values, lambda array: (array.dtype.kind, array.shape)):
                yield numpy.concatenate(list(arrays))


def tables_of(rows: list[Table]) -> list[Table]:
    table = arrow.combined(rows)
    return rows if table is None else [table]
