"""Keeps the arrays of rows from turning into lists when they pass through a function over frames.

A table holds arrays as lists, on which `*` and `+` mean something else.
"""

from __future__ import annotations

from typing import Any

from gristmill._codec import arrow, libraries
from gristmill._codec.cells import is_array
from gristmill._codec.tables import Unsettled, Whole


def holds_arrays(cells: Any) -> bool:
    """Whether the first of these cells that is not None is an array with a dimension."""
    first: Any = next((cell for cell in cells if cell is not None), None)
    return is_array(first) and first.ndim > 0


def with_arrays(format_: str, batch: Any, whole: Whole) -> Whole:
    """In the rows of a function's result, the columns that were arrays in `batch` are so again.

    A frame of pandas holds the arrays themselves.
    """
    has_rows = type(batch) is list and batch and type(batch[0]) is dict
    if not has_rows or format_ in ("list", "pandas") or type(whole.table) is list:
        return whole

    rows = [row for row in batch if type(row) is dict]
    names = [name for name in batch[0] if holds_arrays(row.get(name) for row in rows)]
    table = as_unsettled(whole.table) if names else None
    if table is None:
        return whole

    lists = [field.name for field in table.batch.schema if "list" in arrow.name_of(field.type)]
    columns = libraries.as_arrays(table.batch.select([name for name in names if name in lists]))
    cells = {name: list(column) for name, column in columns.items()}
    return whole._replace(table=Unsettled(table.batch, {**table.cells, **cells}))


def as_unsettled(table: Any) -> Unsettled | None:
    if type(table) is Unsettled:
        return table
    # Other tables may be readers, which can be read only once.
    if not hasattr(type(table), "num_rows") and not hasattr(type(table), "to_series"):
        return None

    batches = libraries.batches_of(table, keeps_rows=False)
    batch = None if batches is None else arrow.combined(list(batches))
    return None if batch is None else Unsettled(batch, {})
