"""Turns an Arrow column into the nearest Python values. `inference.arrow_column` is the reverse.
They are the values that the program gives (engine/src/row/parquet/values.rs).

Also has the workarounds for values that Python or a library cannot represent: nanosecond times and
256-bit decimals, even if nested.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable

from gristmill._codec import moments, tensors
from gristmill._codec.arrow import DECIMAL_DIGITS, name_of, types_in, with_leaves
from gristmill._codec.columns import row_builder
from gristmill._codec.moments import time_of as time_of
from gristmill._script.failures import UserError

if TYPE_CHECKING:
    import pyarrow as pa

# Whether this module converts a type itself. pyarrow converts the others.
IsOwn = Callable[[Any], bool]
# The entry of a field's metadata that marks Parquet's intervals. See
# engine/src/row/parquet/annotations.rs.
INTERVAL = (b"gristmill.parquet_type", b"INTERVAL")


def has_nanoseconds(type_: pa.DataType) -> bool:
    return "time64[ns]" in str(type_) and name_of(type_) not in ("dictionary", "extension")


def differs_from_pyarrow(type_: pa.DataType) -> bool:
    if hasattr(type_, "storage_type"):
        return bool(type_.extension_name != "arrow.uuid")

    has_zone = getattr(type_, "tz", None) is not None
    return has_zone or getattr(type_, "unit", None) == "ns" or str(type_) == "halffloat"


def as_rows(
    batch: pa.RecordBatch | pa.Table, is_own: IsOwn = differs_from_pyarrow
) -> list[dict[str, Any]]:
    if not batch.num_columns:
        return [{} for _ in range(len(batch))]

    make_rows = row_builder(batch.num_columns)
    return make_rows(zip(*as_lists(batch, is_own)), *batch.schema.names)


def as_lists(
    batch: pa.RecordBatch | pa.Table, is_own: IsOwn = differs_from_pyarrow
) -> list[list[Any]]:
    """The cells that each column has in rows."""
    for field in batch.schema:
        refuse_intervals(field)
    return [as_list(column, is_own) for column in batch.columns]


def refuse_intervals(field: pa.Field) -> None:
    if INTERVAL in (field.metadata or {}).items():
        raise UserError(
            f"column {field.name} has intervals, whose months a row cannot hold; drop it"
        )
    for n in range(field.type.num_fields):
        refuse_intervals(field.type.field(n))


def as_list(column: pa.Array | pa.ChunkedArray, is_own: IsOwn = differs_from_pyarrow) -> list[Any]:
    """The values of a column.

    They are pyarrow's, except for times (see `moments`) and extension types.
    """
    type_ = column.type
    if not any(map(is_own, types_in(type_))):
        return list(column.to_pylist())
    if hasattr(column, "chunks"):
        return [cell for chunk in column.chunks for cell in as_list(chunk, is_own)]

    name = name_of(type_)
    if name == "extension" and is_own(type_):
        return as_list(without_extension(column), is_own)
    if name == "dictionary":
        return as_list(column.dictionary_decode(), is_own)
    if name == "struct":
        return with_nulls(column, as_dictionaries(column, is_own))
    if name in ("list", "large_list", "fixed_size_list", "map"):
        return with_nulls(column, as_item_lists(column, is_own))
    if name == "halffloat":
        return list(column.cast("float64").to_pylist())
    if name in ("timestamp", "duration", "time"):
        return with_nulls(column, as_times(column))
    return list(column.to_pylist())


def without_extension(column: pa.Array) -> pa.Array:
    if tensors.is_tensor(column.type):
        return tensors.as_lists(column)
    if column.type.extension_name == "arrow.bool8":
        return column.storage.cast("bool")
    return column.storage


def as_times(column: pa.Array) -> list[Any]:
    """The cells of a column of times of 64 bits. A missing one counts as zero."""
    type_ = column.type
    counts = column.view("int64").fill_null(0).to_pylist()
    factor = moments.NANOSECONDS[type_.unit]
    nanoseconds = [count * factor for count in counts]

    name = name_of(type_)
    if name == "time":
        return list(map(time_of, nanoseconds))
    if name == "duration":
        return list(map(moments.duration_of, nanoseconds))
    zone_name = type_.tz
    return [moments.moment_of(count, zone_name) for count in nanoseconds]


def as_dictionaries(column: pa.StructArray, is_own: IsOwn) -> list[Any]:
    fields = [as_list(field, is_own) for field in column.flatten()]
    make_rows = row_builder(len(fields))
    return make_rows(zip(*fields), *(field.name for field in column.type))


def as_item_lists(column: pa.Array, is_own: IsOwn) -> list[Any]:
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
        keys, cells = (as_list(part, is_own) for part in values.flatten())
        items = list(zip(keys, cells))
    else:
        items = as_list(values, is_own)
    return [items[start - first : end - first] for start, end in zip(offsets, offsets[1:])]


def with_nulls(column: pa.Array, cells: list[Any]) -> list[Any]:
    if not column.null_count:
        return cells
    are_valid = column.is_valid().to_pylist()
    return [cell if is_valid else None for cell, is_valid in zip(cells, are_valid)]


def array_of(values: list[Any], type_: pa.DataType) -> pa.Array:
    """Builds a column of a known type from the values of `as_list`."""
    import pyarrow

    if tensors.is_tensor(type_):
        return tensors.cast(array_of(values, tensors.lists_type(type_)), type_)
    if getattr(type_, "extension_name", None) == "arrow.bool8":
        return type_.wrap_array(pyarrow.array(values, "bool").cast("int8"))
    if has_nanoseconds(type_):
        values = with_integers(values)
    return pyarrow.array(values, type_)


def with_integers(value: Any) -> Any:
    """Replaces each `Time` with its nanoseconds since midnight, which pyarrow accepts for a
    `time64[ns]` column.
    """
    if isinstance(value, moments.Time):
        return moments.since_midnight(value)
    if type(value) is dict:
        return {key: with_integers(item) for key, item in value.items()}
    if type(value) in (list, tuple):
        container = type(value)
        return container(map(with_integers, value))
    return value


def with_plain_dates(column: pa.Array) -> pa.Array:
    """Casts `date64` to `date32`, because NumPy and Polars would take it for a timestamp."""
    import pyarrow

    def plain(type_: pa.DataType) -> pa.DataType:
        return pyarrow.date32() if pyarrow.types.is_date64(type_) else type_

    if "date64" not in str(column.type):
        return column
    return column.cast(with_leaves(column.type, plain))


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
