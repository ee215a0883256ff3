"""Converts between Arrow batches and the tables and arrays of pandas, Polars, DuckDB and NumPy.

Each library lacks some Arrow types. When a function returns a column, the column is cast back to
its original type, provided that this changes no value.
"""

from __future__ import annotations

import contextlib
import functools
from itertools import chain
from typing import TYPE_CHECKING, Any, Callable, Iterator, Mapping, NamedTuple, Sequence

from gristmill._codec import tensors
from gristmill._codec.arrow import (
    all_types,
    empty_batch,
    is_installed,
    is_simple,
    is_storable,
    name_of,
    passes,
    types_in,
)
from gristmill._codec.blocks import frame_of
from gristmill._codec.cells import are_same, as_array, is_array, survive_round_trip
from gristmill._codec.inference import arrow_column
from gristmill._codec.nearest import (
    array_of,
    as_list,
    as_lists,
    has_nanoseconds,
    refuse_intervals,
    with_plain_dates,
    with_short_decimals,
)
from gristmill._codec.numpy_columns import column_of_numbers, is_narrow_integer, numbers_of
from gristmill._codec.series import cells_of, is_pandas_array, is_series
from gristmill._codec.tables import Unsettled, distinct_names, is_table, records_of
from gristmill._codec.types import NUMPY_TIME_KINDS
from gristmill._script.failures import UserError
from gristmill._script.values import IMMUTABLE

if TYPE_CHECKING:
    import numpy as np
    import pandas as pd
    import polars as pl
    import pyarrow as pa

# Arrow's `string` has 32-bit offsets, and so holds less than this many bytes.
MAX_STRING_BYTES = 1 << 31
# The columns of saved calls may have this key in their metadata. It has no meaning any more.
OLD_MARK = b"gristmill.from_file"


def batches_of(
    table: Any, keeps_rows: bool, like: pa.Schema | None = None
) -> Iterator[pa.RecordBatch] | None:
    """Converts a table to batches, at least one even if it is empty. Returns None if the table must
    be converted to rows instead.

    With `keeps_rows`, the batches must yield the same rows as `rows_of(table)`. For `like`, see
    `Whole.like`.
    """
    if not is_installed():
        return None

    import pyarrow

    cls = type(table)
    is_pandas = hasattr(cls, "iloc")
    is_duckdb = hasattr(cls, "fetchall")
    is_polars = hasattr(cls, "to_dicts") and not is_duckdb
    is_foreign = is_pandas or is_polars or is_duckdb
    if is_pandas:
        table = from_frame(table, keeps_rows, like)
    elif cls is Unsettled:
        table = settled(table, keeps_rows)
    elif is_polars:
        # Arrow has no equivalent of Python objects or 128-bit integers.
        dtypes = str(table.dtypes)
        if "Object" in dtypes or "128" in dtypes:
            return None
        table = table.to_arrow()
    elif not isinstance(table, (pyarrow.RecordBatch, pyarrow.Table, pyarrow.RecordBatchReader)):
        if not hasattr(cls, "__arrow_c_stream__"):
            return None
        table = pyarrow.RecordBatchReader.from_stream(table)

    if table is None or not distinct_names(table.schema.names):
        return None
    if not all_types(table.schema, is_storable):
        return None

    must_match_library = is_foreign and keeps_rows
    if must_match_library:
        new_fields = [field for field in table.schema if is_duckdb or not has_come_in(like, field)]
        if not all(passes(field.type, converts_identically) for field in new_fields):
            return None

    if isinstance(table, pyarrow.RecordBatch):
        source = [table]
    elif isinstance(table, pyarrow.Table):
        source = table.to_batches()
    else:
        source = table

    non_empty = filter(len, source)
    batches = at_least_one_batch(non_empty, table.schema)
    if is_foreign:
        batches = map(with_short_strings, batches)
        if like is not None:
            batches = map(functools.partial(with_fields_of, like), batches)
    return map(without_old_marks, batches)


def without_old_marks(batch: pa.RecordBatch) -> pa.RecordBatch:
    import pyarrow

    schema = batch.schema
    for index, field in enumerate(batch.schema):
        metadata = field.metadata or {}
        if metadata.pop(OLD_MARK, None) is not None:
            unmarked = field.with_metadata(metadata) if metadata else field.remove_metadata()
            schema = schema.set(index, unmarked)
            batch = pyarrow.RecordBatch.from_arrays(batch.columns, schema=schema)
    return batch


def returned_records(table: Any, like: pa.Schema | None) -> Any:
    """The records of a `Whole`. A column that has only passed through the function has the values
    that it would have had without the function.
    """
    if like is None or not is_table(table):
        return records_of(table)

    cls = type(table)
    is_frame = hasattr(cls, "iloc") or hasattr(cls, "to_dicts")
    if not is_frame:
        # DuckDB has values of its own, and a second read might give another order.
        batches = None if hasattr(cls, "fetchall") else batches_of(table, True, like)
        if batches is None:
            return records_of(table)
        return [row for batch in batches for row in records_of(batch)]

    rows = records_of(table)
    for field in like:
        if field.name not in table.columns:
            continue

        refuse_intervals(field)
        if depends_on_library(field.type):
            batches = batches_of(table[[field.name]], keeps_rows=True, like=like)
            cells = (cell for batch in batches or () for cell in as_lists(batch)[0])
            for row, cell in zip(rows, cells):
                row[field.name] = cell
    return rows


def refuse_lost_order(table: Any, names: Sequence[str]) -> None:
    """Raises if one of these columns has categories in an order that the table's rows will lack."""
    for name in names:
        categories = ordered_categories(table, name)
        if categories != sorted(categories):
            raise UserError(
                f"the categories of the column {name!r} would lose their order, because another "
                "column of the function's result has values that Arrow would change, such as "
                "tuples or new times; add that column with with_column"
            )


def ordered_categories(table: Any, name: str) -> list[str]:
    """The categories of a column of a frame, if they are ordered texts."""
    is_frame = hasattr(type(table), "iloc") or hasattr(type(table), "to_series")
    categories: Any = ()
    if type(table) is Unsettled and name in table.batch.schema.names:
        column = table.batch[name]
        if is_ordered(column.type):
            categories = as_list(column.dictionary)
    elif is_frame and name in table.columns:
        dtype = table[name].dtype
        is_polars_enum = type(dtype).__name__ == "Enum"
        if is_polars_enum or getattr(dtype, "ordered", False):
            categories = dtype.categories
    return [category for category in categories if isinstance(category, str)]


def depends_on_library(type_: pa.DataType) -> bool:
    has_times = any(hasattr(part, "unit") for part in types_in(type_))
    return has_times or not passes(type_, converts_identically)


def has_come_in(like: pa.Schema | None, field: pa.Field) -> bool:
    """Whether a returned column is one of `like`, as far as a library can keep its type."""
    original = type_in(like, field.name)
    return original is not None and may_have_become(original, field.type)


def settled(table: Unsettled, keeps_rows: bool) -> pa.RecordBatch | None:
    """Gives a type to the columns of Python values.

    Returns None if there is no such type or, with `keeps_rows`, if it would change a value.
    """
    batch = table.batch
    for name, cells in table.cells.items():
        holds_arrays = name_of(batch.schema.field(name).type) != "null"
        if holds_arrays and keeps_rows:
            return None
        if holds_arrays:
            continue

        try:
            column = arrow_column(name, cells)
        except (TypeError, ValueError):
            return None

        if keeps_rows and not survive_round_trip(cells) and not are_same(as_list(column), cells):
            return None

        # pyarrow splits a column of more than 2 GiB.
        if hasattr(column, "chunks"):
            return None
        batch = batch.set_column(batch.schema.get_field_index(name), name, column)
    return batch


def unsettled(columns: Mapping[str, pa.Array | list[Any]]) -> Unsettled:
    import pyarrow

    arrays = {}
    cells = {}
    for name, column in columns.items():
        if type(column) is list:
            cells[name] = column
            arrays[name] = pyarrow.nulls(len(column))
        else:
            arrays[name] = column
    return Unsettled(pyarrow.RecordBatch.from_pydict(arrays), cells)


@functools.lru_cache(maxsize=4096)
def converts_identically(type_: pa.DataType) -> bool:
    """Whether all libraries convert a type to the same Python values.

    DuckDB, for example, exports large integers as Decimals, and returns maps as dictionaries.
    """
    if not is_simple(type_):
        return False

    for part in types_in(type_):
        may_be_large_integer = str(part).endswith("(38, 0)")
        if may_be_large_integer or name_of(part) in ("map", "fixed_size_list"):
            return False
    return True


def at_least_one_batch(
    batches: Iterator[pa.RecordBatch], schema: pa.Schema
) -> Iterator[pa.RecordBatch]:
    first = next(batches, None)
    if first is None:
        first = empty_batch(schema)
    return chain([first], batches)


def with_short_strings(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Casts `large_string` columns to `string` if the batch is below 2 GiB. pandas and Polars
    export all text as `large_string`.
    """
    import pyarrow

    is_long = [type_ == pyarrow.large_string() for type_ in batch.schema.types]
    if not any(is_long) or batch.get_total_buffer_size() >= MAX_STRING_BYTES:
        return batch

    arrays = [
        array.cast(pyarrow.string()) if long else array
        for array, long in zip(batch.columns, is_long)
    ]
    fields = [field.with_type(array.type) for field, array in zip(batch.schema, arrays)]
    schema = pyarrow.schema(fields, batch.schema.metadata)
    return pyarrow.RecordBatch.from_arrays(arrays, schema=schema)


def from_frame(
    frame: pd.DataFrame, keeps_rows: bool, like: pa.Schema | None
) -> pa.RecordBatch | None:
    """Converts a data frame to a batch.

    Returns None if Arrow cannot represent its values or, with `keeps_rows`, would change them.
    """
    import pyarrow

    columns = {}
    for name, series in frame.items():
        if type(name) is not str:
            return None
        column = from_series(series, type_in(like, name))
        if isinstance(column, pyarrow.ChunkedArray):
            column = column.combine_chunks()

        # In rows, the new times of a frame are Timestamps of pandas.
        has_times = getattr(series.dtype, "kind", None) in NUMPY_TIME_KINDS
        if keeps_rows and has_times:
            if type(column) is list or not has_come_in(like, pyarrow.field(name, column.type)):
                return None
        columns[name] = column
    return settled(unsettled(columns), keeps_rows)


def from_series(series: pd.Series, like: pa.DataType | None) -> Any:
    """Converts a Series to an Arrow column, or to a list if its cells are Python's objects."""
    import pyarrow

    if has_objects(series):
        cells = cells_of(series)
        is_text = set(map(type, cells)) <= {str, type(None)}
        column = None if like is None or is_text else exact_array(cells, like)
        return cells if column is None else column

    try:
        column = pyarrow.array(series, from_pandas=True)
    except (pyarrow.ArrowException, TypeError, ValueError, OverflowError):
        return cells_of(series)

    # Use 32-bit indices. Batches may have different categories, and the index type must fit all
    # categories of the output file.
    is_categorical = hasattr(series, "cat")
    if is_categorical:
        wide = pyarrow.dictionary(pyarrow.int32(), column.type.value_type, column.type.ordered)
        return column.cast(wide)
    return column


def has_objects(series: pd.Series) -> bool:
    """Whether only pandas has a type for the cells of a Series, or not even pandas."""
    if series.dtype == object:
        return True

    dtype = series.cat.categories.dtype if hasattr(series, "cat") else series.dtype
    is_period = hasattr(dtype, "freq")
    is_interval_or_sparse = hasattr(dtype, "subtype")
    return is_period or is_interval_or_sparse


def type_in(schema: pa.Schema | None, name: str) -> pa.DataType | None:
    if schema is None:
        return None
    index = schema.get_field_index(name)
    return None if index < 0 else schema.field(index).type


def exact_array(values: list[Any], type_: pa.DataType) -> pa.Array | None:
    """Builds an array of type `type_`.

    Returns None if that would change any of the values, or the type of NumPy's numbers.
    """
    import pyarrow

    try:
        dtypes: set[Any] = set()
        values = without_arrays(values, dtypes)
        known_types = list(types_in(type_))
        if not all(pyarrow.from_numpy_dtype(dtype) in known_types for dtype in dtypes):
            return None

        array = array_of(values, type_)
        return array if are_same(as_list(array), values) else None
    except (pyarrow.ArrowException, TypeError, ValueError, OverflowError, RuntimeError):
        return None


def without_arrays(value: Any, dtypes: set[Any]) -> Any:
    """Replaces arrays with lists at any depth, and adds the dtypes of their numbers to `dtypes`."""
    kind = type(value)
    if kind is dict:
        return {key: without_arrays(item, dtypes) for key, item in value.items()}
    if kind is list or kind is tuple:
        if IMMUTABLE.issuperset(map(type, value)):
            return value
        return kind([without_arrays(item, dtypes) for item in value])
    if kind in IMMUTABLE or not is_array(value):
        return value

    array = as_array(value)
    if array.dtype.kind in "iuf":
        dtypes.add(array.dtype)
        return array.tolist()
    return without_arrays(array.tolist(), dtypes)


class ItemsLayout(NamedTuple):
    """The layout of a list, a map or a dictionary."""

    items: object
    fixed_size: int | None = None
    is_dictionary: bool = False


def layout_of(type_: pa.DataType) -> object:
    """Normalises a type for comparison, ignoring what libraries change: item names, unneeded
    widths, and time units.
    """
    name = name_of(type_)
    if name == "struct":
        return [(field.name, layout_of(field.type)) for field in type_]
    if name == "map":
        # A map has the layout of a list of structs.
        fields = [("key", layout_of(type_.key_type)), ("value", layout_of(type_.item_type))]
        return ItemsLayout(fields)
    if name in ("date", "time"):
        return name
    if str(type_).startswith("decimal256"):
        return f"decimal128(38, {type_.scale})"
    if name == "dictionary":
        return ItemsLayout(layout_of(type_.value_type), is_dictionary=True)
    if "list" in name:
        fixed_size = getattr(type_, "list_size", None)
        return ItemsLayout(layout_of(type_.value_type), fixed_size)

    for plain in ("string", "binary"):
        if plain in name:
            return plain

    # Treat the unit of seconds as milliseconds.
    return str(type_).replace("[s", "[ms")


def is_ordered(type_: pa.DataType) -> bool:
    return bool(getattr(type_, "ordered", False))


def has_map(type_: pa.DataType) -> bool:
    return any(name_of(part) == "map" for part in types_in(type_))


def may_have_become(original: pa.DataType, returned: pa.DataType) -> bool:
    """Whether conversion by a library explains any difference between two types."""
    storage_type = getattr(original, "storage_type", original)
    # Polars turns seconds into milliseconds, but no library does the reverse.
    if "[s" in str(returned) and "[s" not in str(storage_type):
        return False

    if tensors.is_tensor(original) and layout_of(returned) == layout_of(
        tensors.lists_type(original)
    ):
        return True

    has_same_layout = original == returned or layout_of(storage_type) == layout_of(returned)
    return has_same_layout and is_ordered(original) == is_ordered(returned)


def with_fields_of(like: pa.Schema, batch: pa.RecordBatch) -> pa.RecordBatch:
    """Restores the type and metadata that each column had in `like`, if the only difference is one
    that library conversion causes.
    """
    import pyarrow

    def restored(field: pa.Field, array: pa.Array) -> tuple[pa.Field, pa.Array]:
        type_ = type_in(like, field.name)
        if type_ is None:
            return field, array

        # A categorical column of pandas without any category comes back as a dictionary of nulls.
        value_type = field.type.value_type if name_of(field.type) == "dictionary" else field.type
        is_null = name_of(value_type) == "null"
        if not is_null and not may_have_become(type_, field.type):
            return field, array

        try:
            # pyarrow cannot cast a list to a map.
            has_changed = type_ != field.type
            has_lost_map = has_changed and has_map(type_)
            if is_null or has_lost_map:
                array = array_of(as_list(array), type_)
            elif has_changed:
                array = tensors.cast(array, type_)
        except (pyarrow.ArrowException, TypeError, ValueError):
            return field, array

        original = like.field(field.name)
        is_nullable = original.nullable or array.null_count > 0
        return original.with_nullable(is_nullable), array

    columns = [restored(field, array) for field, array in zip(batch.schema, batch.columns)]
    fields, arrays = zip(*columns)
    schema = pyarrow.schema(fields, like.metadata)
    return pyarrow.RecordBatch.from_arrays(list(arrays), schema=schema)


def from_arrays(columns: Mapping[str, Any], like: pa.RecordBatch | None) -> Any:
    """Builds a batch, or an `Unsettled` one, from columns.

    `like` is the batch that the function received as arrays, or None.
    """
    arrays = {
        name: from_array(name, column, original_of(name, column, like))
        for name, column in columns.items()
    }
    batch, cells = unsettled(arrays)
    if like is not None:
        batch = with_fields_of(like.schema, batch)
    return Unsettled(batch, cells) if cells else batch


def original_of(name: str, values: Any, like: pa.RecordBatch | None) -> pa.Array | None:
    """The column of `like` from which a function has probably made these values.

    That is the column that they equal, if NumPy lacks its zone or its nulls, or else the column of
    their name.
    """
    if like is None:
        return None

    columns = dict(zip(like.schema.names, like.columns))
    namesake = columns.get(name)
    kind = getattr(getattr(values, "dtype", None), "kind", None)
    if kind not in ("f", "M") or not hasattr(values, "flat"):
        return namesake

    if namesake is not None and is_array_of(namesake, values):
        return namesake

    equal_columns = [column for column in columns.values() if is_array_of(column, values)]
    if not equal_columns:
        return namesake

    # Columns that differ only in their zone or their nulls look the same in NumPy.
    first, *others = equal_columns
    return first if all(map(first.equals, others)) else None


def is_array_of(column: pa.Array, array: np.ndarray) -> bool:
    """Whether an array is what NumPy makes of a column of floats or timestamps."""
    if name_of(column.type) not in ("halffloat", "float", "double", "timestamp"):
        return False

    has_only_numbers = name_of(column.type) != "timestamp" and not column.null_count
    original = numbers_of(column) if has_only_numbers else column.to_numpy(zero_copy_only=False)
    has_same_form = original.dtype == array.dtype and original.shape == array.shape
    return has_same_form and bool(original.tobytes() == array.tobytes())


def from_array(name: str, values: Any, like: pa.Array | None = None) -> Any:
    """Builds a column from a list, array, tensor or Series. Python's objects stay a list.

    Given the original column `like`, reverses the conversion by `as_arrays`.
    """
    import pyarrow

    if is_pandas_array(values):
        import pandas

        values = pandas.Series(values)
    if is_series(values):
        values = from_series(values, like=None)

    if hasattr(values, "to_arrow"):
        values = values.to_arrow()
    if isinstance(values, (pyarrow.Array, pyarrow.ChunkedArray)):
        column = values if isinstance(values, pyarrow.Array) else values.combine_chunks()
        batch = pyarrow.RecordBatch.from_arrays([column], [name])
        return with_short_strings(batch).column(0)

    if like is not None and name_of(like.type) == "dictionary":
        decoded = from_array(name, values, like.dictionary_decode())
        return decoded if type(decoded) is list else in_dictionary(decoded, like)

    if is_array(values):
        values = as_array(values)

    is_numpy = hasattr(values, "flat")
    is_object_vector = is_numpy and values.dtype == object and values.ndim == 1
    if not is_numpy or is_object_vector:
        return from_objects(name, list(values), like)

    if values.ndim > 1:
        like_items = None
        if like is not None and tensors.is_tensor(like.type):
            like = tensors.as_lists(like)
        if like is not None and name_of(like.type) == "fixed_size_list":
            like_items = like.flatten()

        _, list_size, *item_shape = values.shape
        flattened = values.reshape(-1, *item_shape)
        items = from_array(name, flattened, like_items)
        if type(items) is list:
            items = arrow_column(name, items)
        return pyarrow.FixedSizeListArray.from_arrays(items, list_size)

    return column_of_numbers(values) if like is None else from_numbers(values, like)


def from_objects(name: str, values: list[Any], like: pa.Array | None) -> Any:
    """Builds a column from arrays, or from values that fit `like`. Other values stay a list."""
    present = [value for value in values if value is not None]
    column = None
    if present and all(map(is_array, present)):
        import numpy

        classes = set(map(type, values))
        if len(classes) == 1 and isinstance(values[0], numpy.generic):
            return from_array(name, numpy.array(values), like)
        with contextlib.suppress(TypeError, ValueError):
            column = arrow_column(name, values)

    if like is not None:
        has_same_layout = column is not None and layout_of(column.type) == layout_of(like.type)
        exact = None if has_same_layout else exact_array(values, like.type)
        if exact is not None:
            return exact

    # NumPy has received the storage of an extension type, such as the bytes of a UUID.
    if like is not None and column is None and hasattr(like, "storage"):
        storage = exact_array(values, like.storage.type)
        if storage is not None:
            return like.type.wrap_array(storage)
    return values if column is None else column


def from_numbers(array: np.ndarray, like: pa.Array) -> pa.Array:
    """Restores the time zone, the nulls and the width of `like`.

    NumPy has no time zones, and represents missing floats as NaN.
    """
    import numpy
    import pyarrow

    if array.dtype == numpy.int64 and is_narrow_integer(like.type):
        with contextlib.suppress(pyarrow.ArrowInvalid):
            return column_of_numbers(array).cast(like.type)

    has_floats = array.dtype.kind == "f"
    has_timestamps = array.dtype.kind == "M"
    if not has_floats and not has_timestamps:
        return column_of_numbers(array)

    if is_array_of(like, array):
        return like
    if has_floats and not like.null_count:
        return column_of_numbers(array)

    original = like.to_numpy(zero_copy_only=False)
    if original.dtype != array.dtype:
        return pyarrow.array(array)

    if has_timestamps:
        column = pyarrow.array(array)
        zone = getattr(like.type, "tz", None)
        return column.cast(like.type) if zone else column

    nan_count = int(numpy.isnan(original).sum())
    nan_is_null = nan_count == like.null_count
    return pyarrow.array(array, from_pandas=nan_is_null)


def in_dictionary(column: pa.Array, like: pa.Array) -> pa.Array:
    """Dictionary-encodes the column with the categories of `like`.

    Returns it unchanged if it has values outside of those categories.
    """
    import pyarrow
    import pyarrow.compute

    if layout_of(column.type) != layout_of(like.type.value_type):
        return column

    indices = pyarrow.compute.index_in(
        column.cast(like.type.value_type), like.dictionary, skip_nulls=True
    )
    if indices.null_count > column.null_count:
        return column

    return pyarrow.DictionaryArray.from_arrays(
        indices.cast(like.type.index_type), like.dictionary, ordered=like.type.ordered
    )


def as_pandas(
    table: pa.Table | pa.RecordBatch, map_columns: Callable[..., Any] = map
) -> pd.DataFrame:
    """Converts to a data frame.

    Integer columns with nulls stay integers, and nested values are the same Python objects as in
    rows. `map_columns` may convert the columns on several threads.
    """
    import pandas

    def converted(column: pa.Array | pa.ChunkedArray) -> pd.Series | np.ndarray:
        name = name_of(column.type)
        if name in ("int", "uint", "float", "double") and not column.null_count:
            return column.to_numpy()

        is_nested = column.type.num_fields > 0
        if is_nested or name == "extension" or has_nanoseconds(column.type):
            return pandas.Series(as_list(column), dtype=object)
        if name in ("int", "uint") and column.null_count:
            # For example, "uint8" becomes "UInt8".
            nullable_name = str(column.type).replace("u", "U").replace("i", "I")
            dtype = pandas.api.types.pandas_dtype(nullable_name)
            return column.to_pandas(types_mapper=lambda _: dtype)
        return column.to_pandas()

    names = distinct_names(table.schema.names)
    columns = map_columns(converted, table.columns)
    return frame_of(dict(zip(names, columns)))


def as_polars(batch: pa.RecordBatch) -> pl.DataFrame:
    """Converts to a Polars frame.

    Ordered dictionaries become Enums, the only Polars type that keeps the order of categories.
    """
    import polars
    import pyarrow

    types = str(batch.schema.types)
    if "decimal256" in types or "date64" in types:
        columns = []
        for name, array in zip(batch.schema.names, batch.columns):
            if "decimal256" in str(array.type):
                array = with_short_decimals(name, array)
            columns.append(with_plain_dates(array))
        batch = pyarrow.RecordBatch.from_arrays(columns, batch.schema.names)

    frame = polars.from_arrow(batch)
    ordered = {
        name: column
        for name, column in zip(batch.schema.names, batch.columns)
        if is_ordered(column.type) and frame[name].dtype == polars.Categorical
    }
    enums = []
    for name, column in ordered.items():
        strings = frame[name].cast(polars.String)
        categories = as_list(column.dictionary.drop_null().unique())
        enums.append(strings.cast(polars.Enum(categories)))
    return frame.with_columns(enums) if enums else frame
