"""Converts what a function over batches returns or yields to records.

A table or a list is wrapped in `Whole` instead of being split.
"""

from __future__ import annotations

import contextlib
from collections.abc import Mapping
from datetime import datetime
from types import GeneratorType
from typing import TYPE_CHECKING, Any, Iterable, Iterator

from gristmill._codec import arrow, libraries, series
from gristmill._codec.array_columns import first_present, uuid_columns
from gristmill._codec.cells import as_array, is_array, survive_round_trip
from gristmill._codec.inference import arrow_column
from gristmill._codec.nearest import as_list, as_rows
from gristmill._codec.tables import (
    Unsettled,
    Whole,
    as_arrow,
    as_dicts,
    cells_of_polars,
    columns_of,
    fields_of,
    is_table,
    materialised,
    records_of,
)
from gristmill._codec.types import is_record, is_uuid
from gristmill._script.values import IMMUTABLE, shown

if TYPE_CHECKING:
    import pyarrow as pa

# The types of yielded items that are always one record.
RECORDS = IMMUTABLE | {tuple}


def results_of_group(format_: str, batch: Any, result: Any) -> Iterable[Any]:
    """Like `results_of_batch`, but the result may also be the one record that sums the group up."""
    if type(result) is list:
        return (Whole(result),)

    if series.has_named_cells(result):
        result = [series.as_row(result)]
    elif hasattr(type(result), "as_py"):
        result = [result.as_py()]
    elif is_summary(result):
        result = [result]
    return results_of_batch(format_, column=None, batch=batch, result=result)


def is_summary(result: Any) -> bool:
    if isinstance(result, Mapping):
        return bool(result) and not any(map(is_column, result.values()))
    if type(result) is not tuple:
        return result is not None and is_single(result)

    if result and all(type(item) is tuple for item in result):
        raise ambiguous_tuple(result)
    return not are_batch_items(result)


def is_single(value: Any) -> bool:
    """Whether a value is a scalar or a record, and so has no items that could be records."""
    if isinstance(value, (str, bytes)) or is_record(value):
        return True
    return getattr(value, "ndim", None) == 0 or not (is_iterable(value) or is_table(value))


def is_iterable(value: Any) -> bool:
    return hasattr(type(value), "__iter__") or hasattr(type(value), "__getitem__")


def are_batch_items(items: tuple[Any, ...]) -> bool:
    """Whether a tuple plainly holds several results, and not the cells of one record."""
    return all(type(item) is tuple or is_record(item) or is_table(item) for item in items)


def ambiguous_tuple(result: tuple[Any, ...]) -> TypeError:
    return TypeError(
        f"the function returned the tuple {shown(result)}, which may be one record or several; "
        "for one record, return [record], and for several, return a list of them"
    )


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

    if is_single(result):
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
    if type(result) is tuple and not are_batch_items(result):
        raise ambiguous_tuple(result)
    if hasattr(result, "to_pylist"):
        return (Whole(as_list(result)),)
    if is_from_generator_function(result):
        return yielded(format_, batch, result)
    if type(result) is tuple or hasattr(result, "__next__"):
        return computed(format_, batch, result)
    records: Iterator[Any] = iter(records_of(result))
    return records


def schema_to_restore(format_: str, batch: Any) -> pa.Schema | None:
    """The fields of a batch that have lost something on their way to a function."""
    if format_ in ("list", "pyarrow"):
        return None
    if type(batch) is list:
        return uuid_columns(batch) if format_ == "polars" else None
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
        has_uuids = is_uuid(first_present(cells))
        if has_times or has_uuids or classes & {float, type(None)}:
            # A column without a type is one that the function has not read.
            with contextlib.suppress(TypeError, ValueError):
                arrays[name] = arrow_column(name, cells, stacks=True)
    return pyarrow.RecordBatch.from_pydict(arrays) if arrays else None


def from_mapping(format_: str, batch: Any, columns: Mapping[Any, Any]) -> Whole:
    table = from_columns(columns, arrays_to_restore(format_, batch))
    return Whole(table)


def is_from_generator_function(result: Any) -> bool:
    return type(result) is GeneratorType and result.gi_code.co_name != "<genexpr>"


def yielded(format_: str, batch: Any, items: Iterator[Any]) -> Iterator[Any]:
    """Converts what a function yields. A batch means the same as if it were returned."""
    for item in items:
        if type(item) in RECORDS:
            yield item
        elif is_yielded_batch(format_, item):
            yield from results_of_batch(format_, None, batch, item)
        elif series.has_named_cells(item):
            yield series.as_row(item)
        else:
            yield item


def is_yielded_batch(format_: str, item: Any) -> bool:
    if type(item) is dict or isinstance(item, Mapping):
        has_columns = are_columns(item)
        if has_columns and format_ == "list":
            raise TypeError(
                f"the function yielded the dictionary {shown(item)}, which may be one record or "
                "the columns of a batch; yield [record], or pyarrow.table(columns)"
            )
        return has_columns

    if type(item) is list or is_table(item):
        return True
    if is_typed_column(item):
        return not series.has_named_cells(item)

    if is_array(item) and item.ndim:
        raise TypeError(
            "the function yielded an array, which may be one record or a batch; "
            "yield [array] for one record, or list(array) for a record of each item"
        )
    return False


def is_typed_column(value: Any) -> bool:
    """Whether a value is a Series of pandas or Polars, or an array of pyarrow."""
    cls = type(value)
    return series.is_series(value) or hasattr(cls, "to_arrow") or hasattr(cls, "to_pylist")


def computed(format_: str, batch: Any, items: Iterable[Any]) -> Iterator[Any]:
    """Converts the items of a comprehension or a similar iterator.

    As in a returned list, an item that is a list is one record.
    """
    for item in items:
        if type(item) in RECORDS or type(item) is list:
            yield item
        elif isinstance(item, Mapping):
            is_batch = format_ != "list" and are_columns(item)
            yield from_mapping(format_, batch, item) if is_batch else item
        elif is_table(item):
            yield from results_of_batch(format_, None, batch, item)
        else:
            yield item


def are_columns(mapping: Mapping[Any, Any]) -> bool:
    """Whether each value of a mapping is a named column. A table or a record in it is a cell."""
    for name, value in mapping.items():
        if type(value) in IMMUTABLE or not isinstance(name, str):
            return False
        if not is_column(value) or is_table(value) or is_record(value):
            return False
    return bool(mapping)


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
    if series.is_series(column) or series.is_pandas_array(column):
        return series.cells_of(column)
    if hasattr(column, "to_arrow") and hasattr(column, "to_list"):
        return cells_of_polars(column)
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

    if type(batch) is list and has_ordered_categories(result) and fit_a_table(batch):
        # Rows cannot hold the order of categories.
        batch = as_arrow(batch)

    if type(batch) is not list:
        with contextlib.suppress(TypeError, ValueError):
            return table_with_column(format_, batch, name, result)
        batch = as_rows(batch)
    elif may_lack_zone_or_nulls(result) and arrow.is_installed():
        like = arrays_to_restore(format_, batch)
        result = libraries.from_array(name, result, libraries.original_of(name, result, like))

    values = values_of(result)
    return [{**fields_of(row), name: value} for row, value in zip(batch, values)]


def has_ordered_categories(column: Any) -> bool:
    type_ = getattr(column, "dtype", None) or getattr(column, "type", None)
    return getattr(type_, "ordered", None) is True or type(type_).__name__ == "Enum"


def fit_a_table(rows: list[Any]) -> bool:
    """Whether Arrow holds these rows as they are."""
    if not arrow.is_installed() or set(map(type, rows)) != {dict}:
        return False

    layouts = set(map(tuple, rows))
    names = layouts.pop()
    if layouts or not names or not all(type(name) is str for name in names):
        return False
    return all(survive_round_trip([row[name] for row in rows]) for name in names)


def may_lack_zone_or_nulls(column: Any) -> bool:
    """Whether a column is a vector of NumPy with floats or times."""
    is_vector = hasattr(column, "flat") and column.ndim == 1
    return is_vector and column.dtype.kind in "fMm" and column.dtype.itemsize <= 8


def table_with_column(format_: str, batch: pa.RecordBatch, name: str, result: Any) -> Any:
    like = schema_to_restore(format_, batch)
    original = libraries.original_of(name, result, arrays_to_restore(format_, batch))
    column = libraries.from_array(name, result, original)

    new, cells = libraries.unsettled({name: column})
    if like is not None:
        new = libraries.with_fields_of(like, new)

    index = batch.schema.get_field_index(name)
    if index < 0:
        batch = batch.append_column(new.field(0), new.column(0))
    else:
        batch = batch.set_column(index, new.field(0), new.column(0))
    return Unsettled(batch, cells) if cells else batch
