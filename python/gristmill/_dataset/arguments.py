"""Checks the arguments of the methods of a Dataset."""

from __future__ import annotations

import random
from typing import TYPE_CHECKING, Any, Literal, Sequence, Union

from gristmill._client import argument_types
from gristmill._codec import arrow, tables
from gristmill._codec.batches import FORMATS
from gristmill._plan.captures import FunctionCapture

if TYPE_CHECKING:
    import pyarrow as pa

Names = Union[str, Sequence[str], None]
Tabular = Literal["pyarrow", "pandas", "polars", "numpy"]


def column_names(columns: Sequence[str] | None) -> list[str]:
    if isinstance(columns, str):
        raise TypeError(f"columns must be a list of names, not {columns!r}")
    if columns is None:
        return []
    return tables.distinct_names(argument_types.iterator("columns", "a list of names", columns))


def at_least(minimum: int, value: int, name: str) -> int:
    number = argument_types.integer(name, value)
    if number < minimum:
        raise ValueError(f"{name} must be at least {minimum}, not {value}")
    return number


def known_format(format_: str) -> str:
    if format_ not in FORMATS:
        known = ", ".join(map(repr, FORMATS))
        raise ValueError(f"format must be one of {known}, not {format_!r}")
    return format_


def are_names(values: Sequence[Any]) -> bool:
    """Whether there is at least one value, and all are strings."""
    return bool(values) and all(isinstance(value, str) for value in values)


def names_in(arguments: Sequence[Any], method: str) -> list[str]:
    """Validates column names, given as separate arguments or as a single list."""
    names = arguments
    is_one_list = len(arguments) == 1 and isinstance(arguments[0], (list, tuple))
    if is_one_list and method != "with_column":
        names = arguments[0]
    if not are_names(names):
        raise TypeError(f"{method} takes the names of columns, not {list(names)!r}")
    return column_names(names)


def key_names(key: Names) -> list[str]:
    names = [key] if isinstance(key, str) else key
    if not isinstance(names, (list, tuple)) or not are_names(names):
        raise TypeError(
            f"a key must be a function, the name of a column, or a list of names, not {key!r}"
        )
    return column_names(names)


def storable(schema: Any) -> pa.Schema:
    import pyarrow

    try:
        schema = pyarrow.schema(schema)
    except (TypeError, ValueError) as error:
        raise type(error)(f"cannot make a schema of pyarrow from {schema!r}: {error}") from None

    names = tables.distinct_names(schema.names)
    if not names or not arrow.all_types(schema, arrow.is_storable):
        raise ValueError(f"a schema needs column types that Parquet supports; got {schema.types}")
    return schema


def seed_or_random(seed: int | None) -> int:
    return random.SystemRandom().getrandbits(64) if seed is None else seed


def optional_capture(function: Any, method: str) -> FunctionCapture | None:
    return None if function is None else FunctionCapture(function, method)
