"""Workarounds for values that Python or a library cannot represent: nanosecond times and 256-bit
decimals, even if nested.
"""

from __future__ import annotations

import functools
from datetime import time
from typing import TYPE_CHECKING, Any, Callable

from gristmill._codec.arrow import name_of

if TYPE_CHECKING:
    import pyarrow as pa


class Time(time):
    """A time of day that also has nanoseconds, like the timestamps of pandas."""

    nanosecond = 0

    def __reduce_ex__(self, _: object) -> tuple[Any, ...]:
        return time_of, (with_integers(self),)


def time_of(nanoseconds: int) -> time:
    seconds, fraction = divmod(nanoseconds, 10**9)
    own = (Time if fraction % 1000 else time)(
        seconds // 3600, seconds // 60 % 60, seconds % 60, fraction // 1000
    )
    if isinstance(own, Time):
        own.nanosecond = fraction % 1000
    return own


def with_leaves(of: pa.DataType, leaf: Callable[[pa.DataType], pa.DataType]) -> pa.DataType:
    """Applies `leaf` to each type within `of` that is not a list, struct or map."""
    import pyarrow

    def own(field: pa.Field) -> pa.Field:
        return field.with_type(with_leaves(field.type, leaf))

    name = name_of(of)
    if name == "struct":
        return pyarrow.struct(list(map(own, of)))
    if name == "map":
        return pyarrow.map_(own(of.key_field), own(of.item_field), of.keys_sorted)
    if name in ("list", "fixed_size_list"):
        return pyarrow.list_(own(of.value_field), getattr(of, "list_size", -1))
    return pyarrow.large_list(own(of.value_field)) if name == "large_list" else leaf(of)


def has_nanoseconds(of: pa.DataType) -> bool:
    return "time64[ns]" in str(of) and name_of(of) not in ("dictionary", "extension")


def as_list(column: pa.Array | pa.ChunkedArray) -> list[Any]:
    """Like `to_pylist`, but keeps the nanoseconds of times."""
    import pyarrow

    if not has_nanoseconds(column.type):
        return list(column.to_pylist())
    column = column.combine_chunks() if isinstance(column, pyarrow.ChunkedArray) else column
    integers = column.view(
        with_leaves(column.type, lambda of: pyarrow.int64() if str(of) == "time64[ns]" else of)
    )
    return list(map(functools.partial(with_times, column.type), integers.to_pylist()))


def array_of(values: list[Any], of: pa.DataType) -> pa.Array:
    """The reverse of `as_list`."""
    import pyarrow

    return pyarrow.array(with_integers(values) if has_nanoseconds(of) else values, of)


def with_times(of: pa.DataType, value: Any) -> Any:
    if value is None or not has_nanoseconds(of):
        return value
    if isinstance(value, int):
        return time_of(value)
    if isinstance(value, dict):
        return {field.name: with_times(field.type, value[field.name]) for field in of}

    if name_of(of) == "map":
        return [
            (with_times(of.key_type, key), with_times(of.item_type, item)) for key, item in value
        ]
    return [with_times(of.value_type, item) for item in value]


def with_integers(value: Any) -> Any:
    """Replaces each `Time` with its nanoseconds since midnight, which pyarrow accepts for a
    `time64[ns]` column.
    """
    if isinstance(value, Time):
        return (
            ((value.hour * 60 + value.minute) * 60 + value.second) * 10**6 + value.microsecond
        ) * 1000 + value.nanosecond
    if type(value) is dict:
        return {key: with_integers(item) for key, item in value.items()}
    return type(value)(map(with_integers, value)) if type(value) in (list, tuple) else value


def with_short_decimals(name: str, column: pa.Array) -> pa.Array:
    """Casts 256-bit decimals to 128 bits, because Polars panics on them."""
    import pyarrow

    try:
        return column.cast(
            with_leaves(
                column.type,
                lambda of: (
                    pyarrow.decimal128(38, of.scale) if pyarrow.types.is_decimal256(of) else of
                ),
            )
        )
    except (pyarrow.ArrowException, ValueError):
        raise TypeError(
            f"Polars cannot hold the decimals of the column {name!r}; drop it, or use another format"
        ) from None
