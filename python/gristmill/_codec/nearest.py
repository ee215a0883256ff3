"""Workarounds for values that Python or a library cannot represent: nanosecond times and 256-bit
decimals, even if nested.
"""

from __future__ import annotations

from datetime import time
from typing import TYPE_CHECKING, Any, Callable

from gristmill._codec.arrow import DECIMAL_DIGITS, name_of

if TYPE_CHECKING:
    import pyarrow as pa


class Time(time):
    """A time of day that also has nanoseconds, like the timestamps of pandas."""

    nanosecond = 0

    def __reduce_ex__(self, _: object) -> tuple[Any, ...]:
        return time_of, (with_integers(self),)


def time_of(nanoseconds: int) -> time:
    seconds, fraction = divmod(nanoseconds, 10**9)
    microsecond, nanosecond = divmod(fraction, 1000)
    fields = (seconds // 3600, seconds // 60 % 60, seconds % 60, microsecond)
    if not nanosecond:
        return time(*fields)

    precise = Time(*fields)
    precise.nanosecond = nanosecond
    return precise


def with_leaves(type_: pa.DataType, leaf: Callable[[pa.DataType], pa.DataType]) -> pa.DataType:
    """Applies `leaf` to each type within `type_` that is not a list, struct or map."""
    import pyarrow

    def converted(field: pa.Field) -> pa.Field:
        return field.with_type(with_leaves(field.type, leaf))

    name = name_of(type_)
    if name == "struct":
        return pyarrow.struct(list(map(converted, type_)))
    if name == "map":
        return pyarrow.map_(
            converted(type_.key_field), converted(type_.item_field), type_.keys_sorted
        )
    if name == "list":
        return pyarrow.list_(converted(type_.value_field))
    if name == "fixed_size_list":
        return pyarrow.list_(converted(type_.value_field), type_.list_size)
    if name == "large_list":
        return pyarrow.large_list(converted(type_.value_field))
    return leaf(type_)


def has_nanoseconds(type_: pa.DataType) -> bool:
    return "time64[ns]" in str(type_) and name_of(type_) not in ("dictionary", "extension")


def as_list(column: pa.Array | pa.ChunkedArray) -> list[Any]:
    """Like `to_pylist`, but keeps the nanoseconds of times."""
    import pyarrow

    if not has_nanoseconds(column.type):
        return list(column.to_pylist())
    if isinstance(column, pyarrow.ChunkedArray):
        column = column.combine_chunks()

    def as_integer(type_: pa.DataType) -> pa.DataType:
        return pyarrow.int64() if str(type_) == "time64[ns]" else type_

    type_ = column.type
    integers = column.view(with_leaves(type_, as_integer))
    return [with_times(type_, value) for value in integers.to_pylist()]


def array_of(values: list[Any], type_: pa.DataType) -> pa.Array:
    """The reverse of `as_list`."""
    import pyarrow

    if has_nanoseconds(type_):
        values = with_integers(values)
    return pyarrow.array(values, type_)


def with_times(type_: pa.DataType, value: Any) -> Any:
    if value is None or not has_nanoseconds(type_):
        return value
    if isinstance(value, int):
        return time_of(value)
    if isinstance(value, dict):
        return {field.name: with_times(field.type, value[field.name]) for field in type_}

    if name_of(type_) == "map":
        return [
            (with_times(type_.key_type, key), with_times(type_.item_type, item))
            for key, item in value
        ]
    return [with_times(type_.value_type, item) for item in value]


def with_integers(value: Any) -> Any:
    """Replaces each `Time` with its nanoseconds since midnight, which pyarrow accepts for a
    `time64[ns]` column.
    """
    if isinstance(value, Time):
        seconds = (value.hour * 60 + value.minute) * 60 + value.second
        return seconds * 10**9 + value.microsecond * 1000 + value.nanosecond
    if type(value) is dict:
        return {key: with_integers(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        container = type(value)
        return container(map(with_integers, value))
    return value


def with_short_decimals(name: str, column: pa.Array) -> pa.Array:
    """Casts 256-bit decimals to 128 bits, because Polars panics on them."""
    import pyarrow

    def shortened(type_: pa.DataType) -> pa.DataType:
        if pyarrow.types.is_decimal256(type_):
            return pyarrow.decimal128(DECIMAL_DIGITS, type_.scale)
        return type_

    try:
        return column.cast(with_leaves(column.type, shortened))
    except (pyarrow.ArrowException, ValueError):
        raise TypeError(
            f"Polars cannot hold the decimals of the column {name!r}; drop it, or use another "
            "format"
        ) from None
