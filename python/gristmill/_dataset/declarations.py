"""Checks what a function declares: the columns that it reads, and the types that it returns."""

from __future__ import annotations

from typing import Any, Mapping

from gristmill._calls.function import FLAT
from gristmill._codec import arrow, schemas
from gristmill._codec.declared_results import columns_returned_as
from gristmill._dataset.annotations import marked_type
from gristmill._dataset.arguments import key_names, storable

# The methods whose functions get rows, and those whose functions make rows or a column.
READING = ("map", "filter", "flat_map", "with_column", "map_batches", "map_groups", "foreach")
RETURNING = ("map", "flat_map", "with_column", "map_batches", "map_groups")


def names_read(method: str, reads: Any) -> tuple[str, ...] | None:
    if reads is None:
        return None
    if method not in READING:
        raise TypeError(f"reads names columns, but the function of {method} gets no rows")
    if isinstance(reads, (list, tuple)) and not reads:
        return ()

    try:
        return tuple(key_names(reads))
    except TypeError:
        raise TypeError(f"reads takes the names of columns, not {reads!r}") from None


def columns_returned(method: str, returns: Any, column: str | None) -> schemas.Columns | None:
    """`column` is the name that `with_column` gives to the function's result."""
    if returns is None:
        return None
    if method not in RETURNING:
        raise TypeError(f"returns declares columns, but the function of {method} makes none")
    if not arrow.is_installed():
        raise ModuleNotFoundError("returns needs pyarrow; install it", name="pyarrow")

    import pyarrow

    if column is not None:
        schema = [(column, marked_type(returns))]
    elif isinstance(returns, pyarrow.Schema):
        schema = returns
    else:
        schema = fields_returned(method, returns)
    return columns_returned_as(storable(schema))


def fields_returned(method: str, returns: Any) -> list[Any]:
    type_ = marked_type(returns)
    # A function that returns several records may be annotated as `list[Row]`.
    if method in FLAT and arrow.name_of(type_) == "list":
        type_ = type_.value_type

    is_tuple = arrow.name_of(type_) == "struct" and "_1" in [field.name for field in type_]
    if arrow.name_of(type_) != "struct" or (is_tuple and not isinstance(returns, Mapping)):
        raise TypeError(
            f"returns of {method} takes the type of each column, as in returns={{'label': str}}, "
            f"a class with annotated fields, or a schema of pyarrow, not {returns!r}"
        )
    return list(type_)
