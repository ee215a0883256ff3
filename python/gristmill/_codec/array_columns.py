"""Restores the cells of rows that a function over frames has received in another form.

A table holds arrays as lists, on which `*` and `+` mean something else. Polars holds UUIDs as
bytes.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Iterable

from gristmill._codec import arrow, libraries
from gristmill._codec.cells import is_array
from gristmill._codec.numpy_columns import as_arrays
from gristmill._codec.tables import Unsettled, Whole
from gristmill._codec.types import is_uuid

if TYPE_CHECKING:
    import pyarrow as pa


def first_present(cells: Iterable[Any]) -> Any:
    return next((cell for cell in cells if cell is not None), None)


def holds_arrays(cells: Iterable[Any]) -> bool:
    first = first_present(cells)
    return is_array(first) and first.ndim > 0


def first_cells(records: list[Any]) -> dict[Any, Any]:
    """For each field of the first row, the first of its cells that is not None."""
    if not records or type(records[0]) is not dict:
        return {}

    cells = {}
    for name in records[0]:
        cells[name] = first_present(row.get(name) for row in records if type(row) is dict)
    return cells


def uuid_columns(records: list[Any]) -> pa.Schema | None:
    import pyarrow

    names = [name for name, cell in first_cells(records).items() if is_uuid(cell)]
    return pyarrow.schema([(name, pyarrow.uuid()) for name in names]) if names else None


def results_with_arrays(format_: str, batch: Any, results: Iterable[Any]) -> Iterable[Any]:
    """In the rows of a function's results, the columns that were arrays in `batch` are so again.

    A frame of pandas holds the arrays themselves.
    """
    if type(batch) is not list or format_ in ("list", "pandas"):
        return results

    names = [name for name, cell in first_cells(batch).items() if holds_arrays([cell])]
    if not names:
        return results

    restored = (restore_arrays(names, result) for result in results)
    # Callers rely on a tuple being complete.
    return tuple(restored) if type(results) is tuple else restored


def restore_arrays(names: list[str], result: Any) -> Any:
    table = as_unsettled(result.table) if type(result) is Whole else None
    if table is None:
        return result

    lists = [field.name for field in table.batch.schema if "list" in arrow.name_of(field.type)]
    columns = as_arrays(table.batch.select([name for name in names if name in lists]))
    cells = {name: list(column) for name, column in columns.items()}
    return result._replace(table=Unsettled(table.batch, {**table.cells, **cells}))


def as_unsettled(table: Any) -> Unsettled | None:
    if type(table) is Unsettled:
        return table
    # Other tables may be readers, which can be read only once.
    if not hasattr(type(table), "num_rows") and not hasattr(type(table), "to_series"):
        return None

    batches = libraries.batches_of(table, keeps_rows=False)
    batch = None if batches is None else arrow.combined(list(batches))
    return None if batch is None else Unsettled(batch, {})
