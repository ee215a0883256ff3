"""Converts between Arrow batches and the tables and arrays of pandas, Polars, DuckDB and NumPy.

Each library lacks some Arrow types. When a function returns a column, the column is cast back to
its original type, provided that this changes no value.
"""

from __future__ import annotations

import functools
from datetime import date
from decimal import Decimal
from itertools import chain
from typing import TYPE_CHECKING, Any, Iterator, Mapping

from gristmill._codec.arrow import (
    all_types,
    empty_batch,
    is_installed,
    is_simple,
    is_storable,
    name_of,
    types_in,
)
from gristmill._codec.cells import are_same, as_array, is_array
from gristmill._codec.nearest import array_of, as_list, has_nanoseconds, with_short_decimals
from gristmill._codec.tables import arrow_column, distinct_names

if TYPE_CHECKING:
    import numpy as np
    import pandas as pd
    import polars as pl
    import pyarrow as pa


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
    is_foreign = any(hasattr(cls, name) for name in ("iloc", "to_dicts", "fetchall"))
    if hasattr(cls, "iloc"):
        table = of_frame(table, keeps_rows, like)
    elif hasattr(cls, "to_dicts") and not hasattr(cls, "fetchall"):
        table = (
            None
            if "Object" in str(table.dtypes) or "128" in str(table.dtypes)
            else table.to_arrow()
        )
    elif not isinstance(table, (pyarrow.RecordBatch, pyarrow.Table, pyarrow.RecordBatchReader)):
        table = (
            pyarrow.RecordBatchReader.from_stream(table)
            if hasattr(cls, "__arrow_c_stream__")
            else None
        )

    if (
        table is None
        or not distinct_names(table.schema.names)
        or not all_types(table.schema, is_storable)
    ):
        return None

    if is_foreign and keeps_rows and not all_types(table.schema, is_alike):
        return None

    own = (
        [table]
        if isinstance(table, pyarrow.RecordBatch)
        else table.to_batches()
        if isinstance(table, pyarrow.Table)
        else table
    )
    batches = with_first(filter(len, own), table.schema)
    batches = map(with_short_strings, batches) if is_foreign else batches
    return (
        map(functools.partial(with_fields_of, like), batches)
        if is_foreign and like is not None
        else batches
    )


@functools.lru_cache(maxsize=4096)
def is_alike(of: pa.DataType) -> bool:
    """Whether all libraries convert a type to the same Python values.

    DuckDB, for example, exports large integers as Decimals, and returns maps as dictionaries.
    """
    return is_simple(of) and not any(
        name_of(one) in ("map", "fixed_size_list") or str(one).endswith("(38, 0)")
        for one in types_in(of)
    )


def with_first(batches: Iterator[pa.RecordBatch], schema: pa.Schema) -> Iterator[pa.RecordBatch]:
    first = next(batches, None)
    return chain([empty_batch(schema) if first is None else first], batches)


def with_short_strings(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Casts `large_string` columns to `string` if the batch is below 2 GiB. pandas and Polars
    export all text as `large_string`.
    """
    import pyarrow

    is_long = [of == pyarrow.large_string() for of in batch.schema.types]
    if not any(is_long) or batch.get_total_buffer_size() >= 1 << 31:
        return batch

    arrays = [
        array.cast(pyarrow.string()) if long else array
        for array, long in zip(batch.columns, is_long)
    ]
    return pyarrow.RecordBatch.from_arrays(
        arrays,
        schema=pyarrow.schema(
            (f.with_type(a.type) for f, a in zip(batch.schema, arrays)), batch.schema.metadata
        ),
    )


def of_frame(frame: pd.DataFrame, keeps_rows: bool, like: pa.Schema | None) -> pa.Table | None:
    """Converts a data frame to a table.

    Returns None if pyarrow would change its values, or cannot represent them.
    """
    import pyarrow

    columns = {
        name: of_series(series, keeps_rows, type_in(like, name)) if type(name) is str else None
        for name, series in frame.items()
    }
    return None if any(column is None for column in columns.values()) else pyarrow.table(columns)


def of_series(series: pd.Series, keeps_rows: bool, like: pa.DataType | None) -> pa.Array | None:
    import pyarrow

    kind = getattr(series.dtype, "kind", "O")
    if (
        (keeps_rows and kind in "Mm")
        or hasattr(series.dtype, "freq")
        or hasattr(series.dtype, "subtype")
    ):
        return None

    kinds = set(map(type, series.dropna())) if series.dtype == object else set()
    if like is not None and not (
        kinds <= {str, bytes, bool}
        or (keeps_rows and any(hasattr(one, "__array__") for one in kinds))
    ):
        if (column := exactly(series.where(series.notna(), None).tolist(), like)) is not None:
            return column

    are_lists = not keeps_rows and {one.__name__ for one in kinds} <= {"list", "ndarray"}
    if len(kinds) > 1 or not (
        kinds <= {str, bytes, bool, date} or are_lists or (kinds == {Decimal} and not keeps_rows)
    ):
        return None

    try:
        column = pyarrow.array(series, from_pandas=True)
    except (pyarrow.ArrowException, TypeError, ValueError, OverflowError):
        return None

    names = set(map(name_of, types_in(column.type)))
    if (
        kinds
        and are_lists
        and not names <= {"list", "null", "bool", "int", "uint", "float", "double", "string"}
    ):
        return None

    # Use 32-bit indices. Batches may have different categories, and the index type must fit all
    # categories of the output file.
    return (
        column.cast(
            pyarrow.dictionary(pyarrow.int32(), column.type.value_type, column.type.ordered)
        )
        if hasattr(series, "cat")
        else column
    )


def type_in(schema: pa.Schema | None, name: str) -> pa.DataType | None:
    return (
        None
        if schema is None or (at := schema.get_field_index(name)) < 0
        else schema.field(at).type
    )


def exactly(values: list[Any], of: pa.DataType) -> pa.Array | None:
    """Builds an array of type `of`. Returns None if that would change any of the values."""
    import pyarrow

    try:
        values = [value.tolist() if is_array(value) else value for value in values]
        array = array_of(values, of)
        return array if are_same(as_list(array), values) else None
    except (pyarrow.ArrowException, TypeError, ValueError, OverflowError):
        return None


def layout_of(of: pa.DataType) -> object:
    """Normalises a type for comparison, ignoring what libraries change: item names, unneeded
    widths, and time units.
    """
    name = name_of(of)
    if name == "struct":
        return [(field.name, layout_of(field.type)) for field in of]
    if name == "map":
        return False, None, [("key", layout_of(of.key_type)), ("value", layout_of(of.item_type))]
    if name == "time" or str(of).startswith("decimal256"):
        return name if name == "time" else f"decimal128(38, {of.scale})"
    if "list" in name or name == "dictionary":
        return name == "dictionary", getattr(of, "list_size", None), layout_of(of.value_type)

    return next(
        (plain for plain in ("string", "binary") if plain in name), str(of).replace("[s", "[ms")
    )


def is_ordered(of: pa.DataType) -> bool:
    return bool(getattr(of, "ordered", False))


def with_fields_of(like: pa.Schema, batch: pa.RecordBatch) -> pa.RecordBatch:
    """Restores the type and metadata that each column had in `like`, if the only difference is one
    that library conversion causes.
    """
    import pyarrow

    def restored(field: pa.Field, array: pa.Array) -> tuple[pa.Field, pa.Array]:
        of = type_in(like, field.name)
        # A categorical column of pandas without any category comes back as a dictionary of nulls.
        is_null = (
            name_of(field.type.value_type if name_of(field.type) == "dictionary" else field.type)
            == "null"
        )
        if of is None or not (
            is_null
            or of == field.type
            or layout_of(getattr(of, "storage_type", of)) == layout_of(field.type)
        ):
            return field, array

        if is_ordered(of) != is_ordered(field.type) and not is_null:
            return field, array

        try:
            # pyarrow cannot cast a list to a map.
            by_values = is_null or (of != field.type and "map" in map(name_of, types_in(of)))
            array = (
                array_of(as_list(array), of)
                if by_values
                else array
                if of == field.type
                else array.cast(of)
            )
        except (pyarrow.ArrowException, TypeError, ValueError):
            return field, array

        return like.field(field.name).with_nullable(
            like.field(field.name).nullable or array.null_count > 0
        ), array

    fields, arrays = zip(*map(restored, batch.schema, batch.columns))
    return pyarrow.RecordBatch.from_arrays(
        list(arrays), schema=pyarrow.schema(fields, like.metadata)
    )


def of_arrays(columns: Mapping[str, Any], like: pa.RecordBatch | None) -> pa.RecordBatch:
    """Builds a batch from columns.

    `like` is the batch that the function received as arrays, or None.
    """
    import pyarrow

    given = {} if like is None else dict(zip(like.schema.names, like.columns))
    batch = pyarrow.RecordBatch.from_pydict(
        {name: of_array(name, column, given.get(name)) for name, column in columns.items()}
    )
    return batch if like is None else with_fields_of(like.schema, batch)


def of_array(name: str, values: Any, like: pa.Array | None = None) -> pa.Array:
    """Builds a column from a list, array, tensor or Series.

    Given the original column `like`, reverses the conversion by `as_arrays`.
    """
    import pyarrow

    if hasattr(values, "iloc") and not hasattr(values, "columns"):
        column = of_series(values, False, None)
        values = values.tolist() if column is None else column

    values = values.to_arrow() if hasattr(values, "to_arrow") else values
    if isinstance(values, (pyarrow.Array, pyarrow.ChunkedArray)):
        column = values if isinstance(values, pyarrow.Array) else values.combine_chunks()
        return with_short_strings(pyarrow.RecordBatch.from_arrays([column], [name])).column(0)

    if like is not None and name_of(like.type) == "dictionary":
        return in_dictionary(of_array(name, values, like.dictionary_decode()), like)

    values = as_array(values) if is_array(values) else values
    if not hasattr(values, "flat") or (values.dtype == object and values.ndim == 1):
        return of_objects(name, list(values), like)

    if values.ndim > 1:
        items = (
            like.flatten() if like is not None and name_of(like.type) == "fixed_size_list" else None
        )
        return pyarrow.FixedSizeListArray.from_arrays(
            of_array(name, values.reshape(-1, *values.shape[2:]), items), values.shape[1]
        )
    return pyarrow.array(values) if like is None else of_numbers(values, like)


def of_objects(name: str, values: list[Any], like: pa.Array | None) -> pa.Array:
    if (
        like is not None
        and has_nanoseconds(like.type)
        and (column := exactly(values, like.type)) is not None
    ):
        return column

    try:
        column = arrow_column(name, values)
    except (TypeError, ValueError):
        if like is None or (column := exactly(values, like.type)) is None:
            raise

    if like is None or layout_of(column.type) == layout_of(like.type):
        return column
    return column if (exact := exactly(values, like.type)) is None else exact


def of_numbers(array: np.ndarray, like: pa.Array) -> pa.Array:
    """Restores the time zone and nulls of `like`.

    NumPy has no time zones, and represents missing floats as NaN.
    """
    import numpy
    import pyarrow

    given = like.to_numpy(zero_copy_only=False) if array.dtype.kind in "fM" else None
    if given is None or given.dtype != array.dtype:
        return pyarrow.array(array)
    if given.tobytes() == array.tobytes():
        return like

    if array.dtype.kind == "M":
        return (
            pyarrow.array(array).cast(like.type)
            if getattr(like.type, "tz", None)
            else pyarrow.array(array)
        )
    return pyarrow.array(array, from_pandas=0 < like.null_count == int(numpy.isnan(given).sum()))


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


def as_arrays(batch: pa.RecordBatch) -> dict[str, np.ndarray]:
    """Converts a batch to NumPy arrays.

    Fixed-size lists become an extra dimension. Values that NumPy would alter, such as integers in a
    column with nulls, stay objects.
    """
    import numpy

    def array(column: pa.Array) -> np.ndarray:
        name = name_of(column.type)
        if name == "fixed_size_list" and not column.null_count:
            inner = array(column.flatten())
            return inner.reshape(len(column), column.type.list_size, *inner.shape[1:])

        if name == "dictionary":
            return array(column.dictionary_decode())

        is_changed = (
            any(map(is_changed_by_numpy, parts_of(column)))
            if column.type.num_fields
            else name in ("int", "uint") and column.null_count
        )
        if is_changed or has_nanoseconds(column.type):
            objects = numpy.empty(len(column), object)
            for n, value in enumerate(as_list(column)):
                objects[n] = value
            return objects
        return column.to_numpy(zero_copy_only=False, writable=True)

    return dict(zip(distinct_names(batch.schema.names), map(array, batch.columns)))


def parts_of(column: pa.Array) -> list[pa.Array]:
    """The arrays of a nested column's fields or items."""
    name = name_of(column.type)
    return (
        [column.keys, column.items]
        if name == "map"
        else list(column.flatten())
        if name == "struct"
        else [column.flatten()]
    )


def is_changed_by_numpy(part: pa.Array) -> bool:
    if part.type.num_fields:
        return any(map(is_changed_by_numpy, parts_of(part)))
    name = name_of(part.type)
    return name in ("timestamp", "duration", "string_view", "binary_view", "fixed_size_binary") or (
        part.null_count > 0 and name in ("int", "uint", "float", "double", "halffloat")
    )


def as_pandas(table: pa.Table | pa.RecordBatch) -> pd.DataFrame:
    """Converts to a data frame.

    Integer columns with nulls stay integers, and nested values are the same Python objects as in
    rows.
    """
    import pandas

    def series(column: pa.Array | pa.ChunkedArray) -> pd.Series:
        name = name_of(column.type)
        if column.type.num_fields or name == "extension" or has_nanoseconds(column.type):
            return pandas.Series(as_list(column), dtype=object)
        if name in ("int", "uint") and column.null_count:
            dtype = pandas.api.types.pandas_dtype(
                str(column.type).replace("u", "U").replace("i", "I")
            )
            return column.to_pandas(types_mapper=lambda _: dtype)
        return column.to_pandas()

    return pandas.DataFrame(
        dict(zip(distinct_names(table.schema.names), map(series, table.columns)))
    )


def as_polars(batch: pa.RecordBatch) -> pl.DataFrame:
    """Converts to a Polars frame.

    Ordered dictionaries become Enums, the only Polars type that keeps the order of categories.
    """
    import polars
    import pyarrow

    if "decimal256" in str(batch.schema.types):
        named = zip(batch.schema.names, batch.columns)
        columns = [
            with_short_decimals(name, one) if "decimal256" in str(one.type) else one
            for name, one in named
        ]
        batch = pyarrow.RecordBatch.from_arrays(columns, batch.schema.names)

    frame = polars.from_arrow(batch)
    ordered = {
        name: one
        for name, one in zip(batch.schema.names, batch.columns)
        if is_ordered(one.type) and frame[name].dtype == polars.Categorical
    }
    enums = [
        frame[name]
        .cast(polars.String)
        .cast(polars.Enum(one.dictionary.drop_null().unique().to_pylist()))
        for name, one in ordered.items()
    ]
    return frame.with_columns(enums) if enums else frame
