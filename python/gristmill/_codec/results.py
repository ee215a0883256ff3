"""Converts the return value of a batch function to records.

A table or a list is wrapped in `Whole` instead of being split.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING, Any, Iterable, Iterator

from gristmill._codec import arrow, libraries, origins, series
from gristmill._codec.cells import as_array, is_array
from gristmill._codec.inference import arrow_column
from gristmill._codec.nearest import as_list, as_rows
from gristmill._codec.tables import (
    Unsettled,
    Whole,
    as_dicts,
    columns_of,
    fields_of,
    is_table,
    materialised,
    records_of,
)
from gristmill._codec.types import is_record
from gristmill._script.user_warnings import warn
from gristmill._script.values import IMMUTABLE, shown

if TYPE_CHECKING:
    import pyarrow as pa

RECORDS = IMMUTABLE | {dict, list, tuple}


def results_of_group(format_: str, batch: Any, result: Any) -> Iterable[Any]:
    """Like `results_of_batch`, but a Series with named cells is one row, as in `groupby.apply` of
    pandas.
    """
    if type(result) is list:
        return (Whole(result),)

    if series.has_named_cells(result):
        result = [series.as_row(result)]
    elif format_ != "list" and resembles_one_record(result):
        warn(
            "each item of a tuple that map_groups returns is a record; for one record, return "
            "[record]"
        )
    return results_of_batch(format_, column=None, batch=batch, result=result)


def resembles_one_record(result: Any) -> bool:
    if type(result) is not tuple:
        return False
    return not all(isinstance(item, (dict, tuple)) for item in result)


def results_of_batch(format_: str, column: str | None, batch: Any, result: Any) -> Iterable[Any]:
    """Converts `result`, the function's return value, to records.

    `batch` is the list or Arrow batch that the function received in `format_`. If `column` is set,
    `result` holds only that column.
    """
    if column is not None:
        table = with_column(format_, batch, column, result)
        return (Whole(table),)

    if isinstance(result, Mapping) and result:
        return (from_mapping(format_, batch, result),)

    is_scalar = result is None or isinstance(result, (str, bytes, int, float))
    if is_scalar or is_record(result):
        raise TypeError(
            "a function over batches must return a list of records or a table, not "
            f"{shown(result)}; for one record, return [record]"
        )

    if series.has_named_cells(result):
        raise TypeError(
            "the function returned a Series with text labels, which would be lost; "
            "return [series.to_dict()] for one row, or series.tolist() for a record of each value"
        )

    schema = schema_to_restore(format_, batch)
    if type(result) is list:
        return (Whole(result),)
    if is_table(result):
        return (Whole(materialised(result), schema),)
    if hasattr(result, "__next__"):
        return yielded(result, format_, schema)
    records: Iterator[Any] = iter(records_of(result))
    return records


def schema_to_restore(format_: str, batch: Any) -> pa.Schema | None:
    """The fields of a batch that have lost something on their way to a function."""
    if type(batch) is list:
        return None
    if format_ in ("list", "pyarrow"):
        return origins.file_columns(batch.schema)
    return batch.schema


def arrays_to_restore(format_: str, batch: Any) -> pa.RecordBatch | None:
    """The Arrow columns that a function received as NumPy's arrays, which lack zones and nulls."""
    if format_ != "numpy":
        return None
    if type(batch) is not list:
        return batch

    import pyarrow

    arrays = {}
    for name, cells in columns_of(as_dicts(batch)).items():
        classes = set(map(type, cells))
        has_times = any(issubclass(cls, datetime) for cls in classes)
        if has_times or classes & {float, type(None)}:
            # A column without a type is one that the function has not read.
            with contextlib.suppress(TypeError, ValueError):
                arrays[name] = arrow_column(name, cells, stacks=True)
    return pyarrow.RecordBatch.from_pydict(arrays) if arrays else None


def from_mapping(format_: str, batch: Any, columns: Mapping[Any, Any]) -> Whole:
    table = from_columns(columns, arrays_to_restore(format_, batch))
    like = schema_to_restore(format_, batch)
    if type(table) is Unsettled:
        table = table._replace(batch=origins.inherited(like, table.batch))
    elif type(table) is not list:
        table = origins.inherited(like, table)
    return Whole(table)


def yielded(results: Iterator[Any], format_: str, schema: pa.Schema | None) -> Iterator[Any]:
    """Converts the items of a generator, which may be records or tables."""
    for item in results:
        if type(item) not in RECORDS and is_table(item):
            item = Whole(materialised(item), schema)
        elif format_ == "numpy" and is_dict_of_arrays(item):
            warn(
                "a dictionary of arrays that map_batches yields is one record; for a batch, "
                "return it, or yield pyarrow.table(...)"
            )
        yield item


def is_dict_of_arrays(item: Any) -> bool:
    if type(item) is not dict or not item:
        return False
    return all(getattr(value, "ndim", 0) for value in item.values())


def unwrapped(name: object, column: Any) -> Any:
    """Takes the only column out of a table. Any other value is returned unchanged."""
    if not is_table(column):
        return column

    # A data frame of pandas keeps its index here, because that says which row each value belongs
    # to.
    if hasattr(type(column), "iloc"):
        check_one_column(name, list(column.columns))
        return column.iloc[:, 0]

    table = materialised(column)
    is_polars = hasattr(type(table), "to_series")
    if is_polars:
        check_one_column(name, table.columns)
        return table.to_series()

    import pyarrow

    table = pyarrow.table(table)
    check_one_column(name, table.column_names)
    return table.column(0)


def check_one_column(name: object, columns: list[Any]) -> None:
    if len(columns) != 1:
        raise TypeError(
            f"the function returned a table with the columns {shown(columns)} for the one "
            f"column {name!r}; select one of them, or return the whole table from map_batches"
        )


def is_column(value: Any) -> bool:
    if isinstance(value, (str, bytes, Mapping, set, frozenset)):
        return False
    if not hasattr(value, "__len__"):
        return False

    is_scalar_array = getattr(value, "ndim", None) == 0
    return not is_scalar_array


def length_of(name: object, column: Any) -> int:
    if not is_column(column):
        raise TypeError(
            f"the function must return a list of records or a table, but its column {name!r} is "
            f"{shown(column)}; a column is a list, an array or a Series with a value for each row. "
            "For one row, return [row]"
        )
    return len(column)


def from_columns(columns: Mapping[Any, Any], like: pa.RecordBatch | None) -> Any:
    """Builds a table, or rows if Arrow cannot hold the columns.

    `like` is the batch that the function received as arrays.
    """
    columns = {name: unwrapped(name, column) for name, column in columns.items()}
    lengths = {name: length_of(name, column) for name, column in columns.items()}
    if len(set(lengths.values())) > 1:
        raise ValueError(
            f"the columns that the function returned differ in their lengths: {shown(lengths)}"
        )

    columns = series.aligned_with_each_other(columns)
    if arrow.is_installed() and all(type(name) is str for name in columns):
        with contextlib.suppress(TypeError, ValueError):
            return libraries.from_arrays(columns, like)

    lists = [values_of(column) for column in columns.values()]
    return [dict(zip(columns, row)) for row in zip(*lists)]


def values_of(column: Any) -> list[Any]:
    """Converts a column to a list. The rows of a matrix stay arrays."""
    if series.is_series(column):
        return series.cells_of(column)
    if hasattr(column, "to_pylist"):
        return as_list(column)
    if is_array(column):
        array = as_array(column)
        return list(array) if array.ndim > 1 else list(array.tolist())

    for method in ("to_list", "tolist"):
        if hasattr(column, method):
            convert = getattr(column, method)
            return list(convert())
    return list(column)


def with_column(format_: str, batch: Any, name: str, result: Any) -> Any:
    result = unwrapped(name, result)
    if length_of(name, result) != len(batch):
        raise ValueError(
            f"the function returned {len(result)} values for the column {name!r} of "
            f"{len(batch)} rows"
        )

    if series.is_series(result):
        result = series.aligned_with_batch(name, result, batch)

    if type(batch) is not list:
        with contextlib.suppress(TypeError, ValueError):
            return table_with_column(format_, batch, name, result)
        batch = as_rows(batch)
    elif may_lack_zone_or_nulls(result) and arrow.is_installed():
        like = arrays_to_restore(format_, batch)
        result = libraries.from_array(name, result, libraries.original_of(name, result, like))

    values = values_of(result)
    return [{**fields_of(row), name: value} for row, value in zip(batch, values)]


def may_lack_zone_or_nulls(column: Any) -> bool:
    """Whether a column is a vector of NumPy with floats or times."""
    is_vector = hasattr(column, "flat") and column.ndim == 1
    return is_vector and column.dtype.kind in "fMm" and column.dtype.itemsize <= 8


def table_with_column(format_: str, batch: pa.RecordBatch, name: str, result: Any) -> Any:
    like = schema_to_restore(format_, batch)
    original = libraries.original_of(name, result, arrays_to_restore(format_, batch))
    column = libraries.from_array(name, result, original)

    new, cells = libraries.unsettled({name: column})
    if like is not None and format_ not in ("list", "pyarrow"):
        new = libraries.with_fields_of(like, new)
    new = origins.inherited(like, new)

    index = batch.schema.get_field_index(name)
    if index < 0:
        batch = batch.append_column(new.field(0), new.column(0))
    else:
        batch = batch.set_column(index, new.field(0), new.column(0))
    return Unsettled(batch, cells) if cells else batch
