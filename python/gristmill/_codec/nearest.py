"""Turns an Arrow column into the nearest Python values. `inference.arrow_column` is the reverse.

Also has the workarounds for values that Python or a library cannot represent: nanosecond times and
256-bit decimals, even if nested.
"""

from __future__ import annotations

from datetime import datetime, time, timedelta
from typing import TYPE_CHECKING, Any, Callable

from gristmill._codec.arrow import DECIMAL_DIGITS, name_of, types_in
from gristmill._codec.columns import row_builder
from gristmill._codec.origins import is_from_file
from gristmill._codec.tags import MICROSECOND
from gristmill._codec.types import EPOCH, UTC_EPOCH
from gristmill._script.user_warnings import note

if TYPE_CHECKING:
    import pyarrow as pa

Convert = Callable[[Any], Any]
NANOSECONDS = {"s": 10**9, "ms": 10**6, "us": 1000, "ns": 1}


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


def as_rows(batch: pa.RecordBatch | pa.Table) -> list[dict[str, Any]]:
    if not batch.num_columns:
        return [{} for _ in range(len(batch))]

    make_rows = row_builder(batch.num_columns)
    return make_rows(zip(*as_lists(batch)), *batch.schema.names)


def as_lists(batch: pa.RecordBatch | pa.Table) -> list[list[Any]]:
    """The cells that each column has in rows."""
    columns = zip(batch.schema, batch.columns)
    return [as_list(column, is_from_file(field)) for field, column in columns]


def as_list(column: pa.Array | pa.ChunkedArray, from_file: bool = False) -> list[Any]:
    """The values of a column.

    They are pyarrow's, except that times of day keep their nanoseconds, and that UTC is always
    `timezone.utc`. With `from_file`, they are those of the program: see `origins`.
    """
    type_ = column.type
    if not any(differs_from_pyarrow(part, from_file) for part in types_in(type_)):
        return list(column.to_pylist())
    if hasattr(column, "chunks"):
        return [cell for chunk in column.chunks for cell in as_list(chunk, from_file)]

    name = name_of(type_)
    if name == "extension" and from_file:
        return as_list(column.storage, from_file)
    if name == "dictionary":
        return as_list(column.dictionary_decode(), from_file)
    if name == "struct":
        return with_nulls(column, as_dictionaries(column, from_file))
    if name in ("list", "large_list", "fixed_size_list", "map"):
        return with_nulls(column, as_item_lists(column, from_file))
    if name not in ("timestamp", "duration", "time"):
        return list(column.to_pylist())

    convert = time_converter(type_, from_file)
    counts = column.view("int64").to_pylist()
    return [None if count is None else convert(count) for count in counts]


def differs_from_pyarrow(type_: pa.DataType, from_file: bool) -> bool:
    if hasattr(type_, "storage_type"):
        return from_file and type_.extension_name != "arrow.uuid"

    unit = getattr(type_, "unit", None)
    zone = getattr(type_, "tz", None)
    if unit == "ns":
        return from_file or name_of(type_) == "time"
    return zone == "UTC" or (from_file and zone is not None)


def as_dictionaries(column: pa.StructArray, from_file: bool) -> list[Any]:
    fields = [as_list(field, from_file) for field in column.flatten()]
    make_rows = row_builder(len(fields))
    return make_rows(zip(*fields), *(field.name for field in column.type))


def as_item_lists(column: pa.Array, from_file: bool) -> list[Any]:
    offsets: Any
    if name_of(column.type) == "fixed_size_list":
        rows = range(column.offset, column.offset + len(column) + 1)
        offsets = [row * column.type.list_size for row in rows]
    elif len(column):
        offsets = column.offsets.to_pylist()
    else:
        return []

    # The `values` of a slice are those of the whole column.
    first = offsets[0]
    values = column.values.slice(first, offsets[-1] - first)
    if name_of(column.type) == "map":
        keys, cells = (as_list(part, from_file) for part in values.flatten())
        items = list(zip(keys, cells))
    else:
        items = as_list(values, from_file)
    return [items[start - first : end - first] for start, end in zip(offsets, offsets[1:])]


def with_nulls(column: pa.Array, cells: list[Any]) -> list[Any]:
    if not column.null_count:
        return cells
    are_valid = column.is_valid().to_pylist()
    return [cell if is_valid else None for cell, is_valid in zip(cells, are_valid)]


def time_converter(type_: pa.DataType, from_file: bool) -> Convert:
    name = name_of(type_)
    if name == "time" and not from_file:
        return time_of

    factor = NANOSECONDS[type_.unit]
    epoch = UTC_EPOCH if getattr(type_, "tz", None) else EPOCH

    def span(count: int) -> timedelta:
        microseconds, lost = divmod(count * factor, 1000)
        if lost:
            note("cuts the nanoseconds of a Parquet input's times, which Python's own types lack")
        return MICROSECOND * microseconds

    def moment(count: int) -> datetime:
        return epoch + span(count)

    if name == "time":
        return lambda count: moment(count).time()
    return span if name == "duration" else moment


def array_of(values: list[Any], type_: pa.DataType) -> pa.Array:
    """Builds a column of a known type from the values of `as_list`."""
    import pyarrow

    if getattr(type_, "extension_name", None) == "arrow.fixed_shape_tensor":
        return pyarrow.ExtensionArray.from_storage(type_, array_of(values, type_.storage_type))
    if has_nanoseconds(type_):
        values = with_integers(values)
    return pyarrow.array(values, type_)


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
