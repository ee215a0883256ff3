"""Tables of pyarrow, pandas, Polars, DuckDB and NumPy as batches of Arrow, and such batches in the forms of these libraries."""

from __future__ import annotations

import functools
import importlib.util
from datetime import date
from decimal import Decimal
from itertools import chain
from typing import Any, Iterable, Iterator

from gristmill._codec.tables import arrow_column, distinct_names

# Target bytes and most rows of a batch that is sent or stored.
BYTES, ROWS = 2 << 20, 1 << 16
# As `OWN_ROWS` in engine/src/row/parquet/batch.rs.
OWN_ROWS = b"gristmill.own_rows"


@functools.lru_cache(maxsize=1)
def is_installed() -> bool:
    return importlib.util.find_spec("pyarrow") is not None


def types_in(of: Any) -> Iterator[Any]:
    """A type, and all types within it."""
    yield of
    inner = [of.storage_type] if hasattr(of, "storage_type") else [of.value_type] if hasattr(of, "index_type") else []
    for one in inner or (of.field(n).type for n in range(of.num_fields)):
        yield from types_in(one)


def name_of(of: Any) -> str:
    return (
        "extension" if hasattr(of, "storage_type") else str(of).partition("<")[0].partition("[")[0].partition("(")[0].rstrip("0123456789")
    )


# The types whose values the program gives to functions as pyarrow would, unless they have nanoseconds or a time zone.
SIMPLE = {"null", "bool", "int", "uint", "float", "double", "decimal", "date", "time", "timestamp", "duration", "struct", "dictionary"}
SIMPLE |= {"string", "large_string", "string_view", "binary", "large_binary", "binary_view", "fixed_size_binary"}
SIMPLE |= {"list", "large_list", "fixed_size_list", "map"}


@functools.lru_cache(maxsize=4096)
def is_storable(of: Any) -> bool:
    """Whether the program can store a type, sort it, and write it in all formats."""

    def is_known(one: Any) -> bool:
        name = name_of(one)
        if name == "struct":
            return bool(0 < one.num_fields == len({field.name for field in one}))
        return (name in SIMPLE or name in ("halffloat", "extension")) and 0 <= getattr(one, "scale", 0) <= getattr(one, "precision", 0)

    return all(map(is_known, types_in(of)))


@functools.lru_cache(maxsize=4096)
def is_simple(of: Any) -> bool:
    return all(
        name_of(one) in SIMPLE and getattr(one, "unit", None) != "ns" and getattr(one, "tz", None) in (None, "UTC") for one in types_in(of)
    )


def all_types(schema: Any, test: Any) -> bool:
    # Extension types that are defined in Python cannot be hashed.
    return all((test if of.__hash__ else test.__wrapped__)(of) for of in schema.types)


def batches_of(table: Any, keeps_rows: bool) -> Iterator[Any] | None:
    """A table as batches; one without rows gives a batch too. None if it has to become rows.

    With `keeps_rows`, the batches must give the same rows as `rows_of` gives for the table.
    """
    if not is_installed():
        return None
    import pyarrow

    cls = type(table)
    is_foreign = any(hasattr(cls, name) for name in ("iloc", "to_dicts", "fetchall"))
    if hasattr(cls, "iloc"):
        table = of_frame(table, keeps_rows)
    elif hasattr(cls, "to_dicts") and not hasattr(cls, "fetchall"):
        table = None if "Object" in str(table.dtypes) or "128" in str(table.dtypes) else table.to_arrow()
    elif not isinstance(table, (pyarrow.RecordBatch, pyarrow.Table, pyarrow.RecordBatchReader)):
        table = pyarrow.RecordBatchReader.from_stream(table) if hasattr(cls, "__arrow_c_stream__") else None
    if table is None or not distinct_names(table.schema.names) or not all_types(table.schema, is_storable):
        return None
    if is_foreign and keeps_rows and not all_types(table.schema, is_alike):
        return None
    own = [table] if isinstance(table, pyarrow.RecordBatch) else table.to_batches() if isinstance(table, pyarrow.Table) else table
    batches = with_first(filter(len, own), table.schema)
    return map(with_short_strings, batches) if is_foreign else batches


@functools.lru_cache(maxsize=4096)
def is_alike(of: Any) -> bool:
    """Whether all libraries give the same values for a type. DuckDB has large integers as Decimals, and maps as dictionaries."""
    return is_simple(of) and not any(name_of(one) in ("map", "fixed_size_list") or str(one).endswith("(38, 0)") for one in types_in(of))


def with_first(batches: Iterator[Any], schema: Any) -> Iterator[Any]:
    first = next(batches, None)
    return chain([empty_batch(schema) if first is None else first], batches)


def empty_batch(schema: Any) -> Any:
    import pyarrow

    return pyarrow.RecordBatch.from_arrays([pyarrow.nulls(0, of) for of in schema.types], schema=schema)


def with_short_strings(batch: Any) -> Any:
    """pandas and Polars give all text the type for more than 2 GiB."""
    import pyarrow

    is_long = [of == pyarrow.large_string() for of in batch.schema.types]
    if not any(is_long) or batch.get_total_buffer_size() >= 1 << 31:
        return batch
    arrays = [array.cast(pyarrow.string()) if long else array for array, long in zip(batch.columns, is_long)]
    return pyarrow.RecordBatch.from_arrays(arrays, schema=pyarrow.schema(f.with_type(a.type) for f, a in zip(batch.schema, arrays)))


def of_frame(frame: Any, keeps_rows: bool) -> Any:
    """A table with the columns of a data frame, unless pyarrow would change their values or cannot hold them."""
    import pyarrow

    columns = {}
    for name, series in frame.items():
        kind = getattr(series.dtype, "kind", "O")
        if type(name) is not str or (keeps_rows and kind in "Mm") or hasattr(series.dtype, "freq") or hasattr(series.dtype, "subtype"):
            return None
        kinds = set(map(type, series.dropna())) if series.dtype == object else set()
        are_lists = not keeps_rows and {one.__name__ for one in kinds} <= {"list", "ndarray"}
        if len(kinds) > 1 or not (kinds <= {str, bytes, bool, date} or are_lists or (kinds == {Decimal} and not keeps_rows)):
            return None
        try:
            column = pyarrow.array(series, from_pandas=True)
        except (pyarrow.ArrowException, TypeError, ValueError, OverflowError):
            return None
        names = set(map(name_of, types_in(column.type)))
        if kinds and are_lists and not names <= {"list", "null", "bool", "int", "uint", "float", "double", "string"}:
            return None
        # Each batch may have other categories, and their file has to number all of them.
        columns[name] = column.cast(pyarrow.dictionary(pyarrow.int32(), column.type.value_type)) if hasattr(series, "cat") else column
    return pyarrow.table(columns)


def is_arrays(made: object) -> bool:
    """Whether a value is a batch in the form `numpy`."""
    return isinstance(made, dict) and bool(made) and all(getattr(array, "ndim", 0) and hasattr(array, "flat") for array in made.values())


def of_arrays(arrays: dict[str, Any]) -> Any:
    import pyarrow

    def column(name: str, array: Any) -> Any:
        if array.ndim > 1:
            return pyarrow.FixedSizeListArray.from_arrays(column(name, array.reshape(-1, *array.shape[2:])), array.shape[1])
        return arrow_column(name, array.tolist()) if array.dtype == object else pyarrow.array(array)

    return pyarrow.table({name: column(name, array) for name, array in arrays.items()})


def as_arrays(batch: Any) -> dict[str, Any]:
    """Lists of a fixed size are a further dimension. Integers beside missing values stay integers, as objects."""
    import numpy

    def array(column: Any) -> Any:
        name = name_of(column.type)
        if name == "fixed_size_list" and not column.null_count:
            inner = array(column.flatten())
            return inner.reshape(len(column), column.type.list_size, *inner.shape[1:])
        if name in ("int", "uint") and column.null_count:
            return numpy.array(column.to_pylist(), object)
        return array(column.dictionary_decode()) if name == "dictionary" else column.to_numpy(zero_copy_only=False, writable=True)

    return dict(zip(distinct_names(batch.schema.names), map(array, batch.columns)))


def as_pandas(table: Any) -> Any:
    """Integers beside missing values stay integers, and nested values are those of rows."""
    import pandas

    def series(column: Any) -> Any:
        name = name_of(column.type)
        if column.type.num_fields or name == "extension":
            return pandas.Series(column.to_pylist(), dtype=object)
        if name in ("int", "uint") and column.null_count:
            dtype = pandas.api.types.pandas_dtype(str(column.type).replace("u", "U").replace("i", "I"))
            return column.to_pandas(types_mapper=lambda _: dtype)
        return column.to_pandas()

    return pandas.DataFrame(dict(zip(distinct_names(table.schema.names), map(series, table.columns))))


def serialised(batch: Any) -> Any:
    """A batch as a stream in Arrow's IPC format."""
    import pyarrow

    with pyarrow.ipc.new_stream(sink := pyarrow.BufferOutputStream(), batch.schema) as stream:
        stream.write_batch(batch)
    return sink.getvalue()


def parsed(stream: Any) -> Any:
    import pyarrow

    batch = pyarrow.ipc.open_stream(stream).read_next_batch()
    return batch.replace_schema_metadata() if batch.schema.metadata else batch


def streams_of(batch: Any) -> Iterator[Any]:
    """A batch in pieces for the program."""
    batch = batch.replace_schema_metadata(None if all_types(batch.schema, is_simple) else {OWN_ROWS: b""})
    if len(batch) <= ROWS and batch.get_total_buffer_size() <= BYTES:
        return iter([serialised(batch)])
    size = sum((column.indices if hasattr(column, "indices") else column).nbytes for column in batch.columns)
    rows = max(1, min(ROWS, len(batch) * BYTES // (size + 1)))
    return (serialised(compact(batch.slice(start, rows))) for start in range(0, len(batch) or 1, rows))


def compact(batch: Any) -> Any:
    """A slice of a column of views keeps all of its text."""
    import pyarrow

    plain = {"string_view": pyarrow.large_string(), "binary_view": pyarrow.large_binary()}
    arrays = [array.cast(plain[name]).cast(array.type) if (name := name_of(array.type)) in plain else array for array in batch.columns]
    return pyarrow.RecordBatch.from_arrays(arrays, schema=batch.schema)


def concatenated(batches: Iterable[Any]) -> Any:
    """One table with the columns of all batches, in types that hold all values. None if there are no such types."""
    import pyarrow

    own = list(batches)
    try:
        if all(batch.schema.equals(own[0].schema) for batch in own):
            return pyarrow.Table.from_batches(own)
        return pyarrow.concat_tables([pyarrow.Table.from_batches([batch]) for batch in own], promote_options="permissive")
    except (pyarrow.ArrowException, TypeError):
        return None
