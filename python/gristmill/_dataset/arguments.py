"""Checks the arguments of the methods of a Dataset."""

from __future__ import annotations

import operator
import random
from typing import TYPE_CHECKING, Any, Literal, Sequence, Union

from gristmill._codec import arrow, tables
from gristmill._codec.batches import FORMATS
from gristmill._plan.captures import Given

if TYPE_CHECKING:
    import pyarrow as pa

Names = Union[str, Sequence[str], None]
Tabular = Literal["pyarrow", "pandas", "polars", "numpy"]


def column_names(given: Sequence[str] | None) -> list[str]:
    if isinstance(given, str):
        raise TypeError(f"columns must be a list of names, not {given!r}")
    return tables.distinct_names(() if given is None else given)


def at_least(least: int, given: int, name: str) -> int:
    if operator.index(given) < least:
        raise ValueError(f"{name} must be at least {least}, not {given}")
    return operator.index(given)


def known_format(format_: str) -> str:
    if format_ not in FORMATS:
        raise ValueError(f"format must be one of {', '.join(map(repr, FORMATS))}, not {format_!r}")
    return format_


def names_in(given: Sequence[Any], method: str) -> list[str]:
    """Validates column names, given as separate arguments or as a single list."""
    names = (
        given[0]
        if len(given) == 1 and isinstance(given[0], (list, tuple)) and method != "with_column"
        else given
    )
    if not (names and all(isinstance(name, str) for name in names)):
        raise TypeError(f"{method} takes the names of columns, not {list(names)!r}")
    return column_names(names)


def key_names(given: Names) -> list[str]:
    names = [given] if isinstance(given, str) else given
    if not (
        isinstance(names, (list, tuple)) and names and all(isinstance(name, str) for name in names)
    ):
        raise TypeError(
            f"a key must be a function, the name of a column, or a list of names, not {given!r}"
        )
    return column_names(names)


def storable(schema: Any) -> pa.Schema:
    import pyarrow

    schema = pyarrow.schema(schema)
    if not (tables.distinct_names(schema.names) and arrow.all_types(schema, arrow.is_storable)):
        raise ValueError(f"a schema needs columns of types that Parquet has, unlike {schema.types}")
    return schema


def chosen(seed: int | None) -> int:
    return random.SystemRandom().getrandbits(64) if seed is None else seed


def optional(function: Any, method: str) -> Given | None:
    return None if function is None else Given(function, method)
