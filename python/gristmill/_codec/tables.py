"""Converts the tables of other libraries to rows, and rows to tables."""

from __future__ import annotations

import re
from collections import Counter
from itertools import chain
from typing import TYPE_CHECKING, Any, Iterable, NamedTuple, Sequence

from gristmill._codec.cells import INT64
from gristmill._codec.inference import arrow_column as arrow_column
from gristmill._codec.nearest import as_list, as_rows
from gristmill._codec.types import built_in_equivalent, is_record
from gristmill._script.values import shown

if TYPE_CHECKING:
    import pandas as pd
    import pyarrow as pa

UINT64 = range(2**64)
EXACT_FLOATS = range(-(2**53), 2**53 + 1)
# An object is a table if it has `columns` and one of these attributes. They identify pyarrow,
# pandas, Polars, DuckDB and any library that exports to Arrow.
METHODS = ("to_pylist", "iloc", "to_dicts", "sink_parquet", "__arrow_c_stream__", "fetchall")
# Matches the text of a type of Polars that has nanoseconds, at any depth.
POLARS_NANOSECONDS = re.compile(r"time_unit='ns'|\bTime\b")


class Whole(NamedTuple):
    """Wraps a table or list so that it travels through a chain as one item.

    It is later expanded into its rows or items.
    """

    table: Any
    # The schema of the function's input batch. It is used to restore any types that the table's
    # library cannot represent.
    like: pa.Schema | None = None


# Keep this module name: calls saved in checkpoints use it to refer to the class.
Whole.__module__ = "gristmill._worker.classes"


class FailedRow(NamedTuple):
    """Stands among the results of a batch for a row whose call has failed.

    Calls saved in checkpoints refer to this class by its module and name.
    """

    # The row's index in the batch.
    row: int
    # What it gives instead: nothing, or the row with a null.
    results: tuple[Any, ...]


class Unsettled(NamedTuple):
    """A table in which some columns are still the Python values that a function returned.

    They stay as they are if the table becomes rows, and get a type only if it stays a table. Calls
    saved in checkpoints refer to this class by its module and name.
    """

    # In the place of each column of `cells` it has nulls or, for `array_columns`, lists.
    batch: pa.RecordBatch
    cells: dict[str, list[Any]]

    def rows(self) -> list[dict[str, Any]]:
        rows = as_rows(self.batch)
        for name, cells in self.cells.items():
            for row, cell in zip(rows, cells):
                row[name] = cell
        return rows


def is_table(value: object) -> bool:
    # Inspect the class, because an instance may have an attribute for each of its columns.
    cls = type(value)
    if cls is Unsettled:
        return True
    if hasattr(cls, "columns"):
        return any(hasattr(cls, name) for name in METHODS)
    if hasattr(cls, "read_next_batch"):
        return True

    # A single column, such as a Series, also exports to Arrow, but is not a table.
    is_column = hasattr(cls, "dtype") or hasattr(cls, "type")
    return hasattr(cls, "__arrow_c_stream__") and not is_column


def distinct_names(names: Iterable[Any]) -> list[Any]:
    counts = Counter(names)
    for name, count in counts.items():
        if count > 1:
            raise ValueError(
                f"the column {name!r} is repeated, but a row can have each name only once; rename "
                "one of them"
            )
    return list(counts)


def materialised(table: Any) -> Any:
    """Evaluates a lazy table, or removes the index of a data frame. The rows stay the same."""
    cls = type(table)
    is_pandas = hasattr(cls, "iloc")
    if is_pandas:
        return without_index(table)

    is_lazy_polars = hasattr(cls, "sink_parquet") and not hasattr(cls, "to_dicts")
    if is_lazy_polars:
        return table.collect()
    return table


def rows_of(table: Any) -> list[dict[Any, Any]]:
    if type(table) is Unsettled:
        return table.rows()

    table = materialised(table)
    cls = type(table)
    is_pandas = hasattr(cls, "iloc")
    if is_pandas:
        return rows_of_frame(table)

    is_duckdb = hasattr(cls, "fetchall")
    is_polars = hasattr(cls, "to_dicts") and not is_duckdb
    if is_polars:
        return rows_of_polars(table)

    # `fetchall` would cut nanoseconds.
    if is_duckdb and "_NS" not in str(table.types):
        names = distinct_names(table.columns)
        return [dict(zip(names, row)) for row in table.fetchall()]

    if not hasattr(cls, "to_pylist"):
        import pyarrow

        table = table.read_all() if hasattr(cls, "read_all") else pyarrow.table(table)

    distinct_names(table.schema.names)  # Raises if a name is repeated.
    return as_rows(table)


def without_index(frame: pd.DataFrame) -> pd.DataFrame:
    """Removes a frame's index.

    It becomes columns, as with `reset_index`, unless it only numbers the rows or repeats a column.
    """
    index = frame.index
    names = distinct_names(frame.columns)
    is_copy = {
        name: index.get_level_values(name).tolist() == frame[name].tolist()
        for name in index.names
        if name in names
    }
    levels = [name for name in index.names if name is not None and not is_copy.get(name)]
    distinct_names([*levels, *names])  # Raises if a name is repeated.

    if has_unnamed_labels(frame):
        return without_index(with_named_index(frame))
    if levels:
        frame = frame.reset_index(levels)
    return frame.reset_index(drop=True)


def has_unnamed_labels(frame: pd.DataFrame) -> bool:
    return any(holds_labels(frame, level) for level in range(frame.index.nlevels))


def holds_labels(frame: pd.DataFrame, level: int) -> bool:
    """Whether a level of a frame's index has no name, but says more than row numbers."""
    if frame.index.names[level] is not None:
        return False

    labels = frame.index.get_level_values(level)
    return len(labels) > 0 and not has_integers(labels)


def with_named_index(frame: pd.DataFrame) -> pd.DataFrame:
    """Gives the labels the names that `reset_index` would give them."""
    names = list(frame.index.names)
    is_index_free = len(names) == 1 and "index" not in frame.columns
    for level in range(len(names)):
        if holds_labels(frame, level):
            names[level] = "index" if is_index_free else f"level_{level}"
    return frame.rename_axis(names)


def rows_of_polars(frame: Any) -> list[dict[Any, Any]]:
    rows: list[dict[Any, Any]] = frame.to_dicts()
    for name, dtype in frame.schema.items():
        if may_have_nanoseconds(dtype):
            for row, cell in zip(rows, cells_of_polars(frame[name])):
                row[name] = cell
    return rows


def cells_of_polars(series: Any) -> list[Any]:
    """Converts a Series of Polars to a list. Its own `to_list` cuts nanoseconds."""
    if may_have_nanoseconds(series.dtype):
        return as_list(series.to_arrow())
    return list(series.to_list())


def may_have_nanoseconds(polars_type: object) -> bool:
    return bool(POLARS_NANOSECONDS.search(str(polars_type)))


def rows_of_frame(frame: pd.DataFrame) -> list[dict[Any, Any]]:
    """Converts a pandas frame to rows. Every value that pandas considers missing becomes None."""
    rows: list[dict[Any, Any]] = frame.to_dict("records")
    is_na = frame.isna().to_numpy()
    row_numbers, column_numbers = is_na.nonzero()
    for row, column in zip(row_numbers, column_numbers):
        rows[row][frame.columns[column]] = None
    return rows


def records_of(value: Any) -> Any:
    """The rows of a table. Any other value is returned unchanged."""
    if is_table(value):
        return rows_of(value)

    is_series = hasattr(type(value), "iloc")
    if is_series and has_labels(value.index):
        raise TypeError(
            "the index of a Series has labels, which would be lost; write series.reset_index() for "
            "rows with them, or series.tolist() for the values alone"
        )
    return value


def has_labels(index: pd.Index) -> bool:
    """Whether an index says more than the numbers of its rows."""
    if any(name is not None for name in index.names):
        return True
    return len(index) > 0 and not has_integers(index)


def has_integers(index: pd.Index) -> bool:
    return index.dtype.kind in "iu"


def fields_of(record: Any) -> Any:
    if type(record) is dict:
        return record
    if not is_record(record):
        raise TypeError(f"expected a row with columns, such as a dictionary, not {shown(record)}")
    return built_in_equivalent(record)


def missing_column(name: object, names: Iterable[object], advice: str = "") -> KeyError:
    advice = advice or "for a field that records may lack, use with_column and row.get"
    listed = ", ".join(map(repr, names))
    return KeyError(f"column {name!r} not found; the columns are {listed}; {advice}")


def columns_of(
    rows: Sequence[dict[Any, Any]], names: Sequence[Any] | None = None
) -> dict[Any, list[Any]]:
    column_names = names or dict.fromkeys(chain.from_iterable(rows))
    return {name: [row.get(name) for row in rows] for name in column_names}


def as_dicts(records: list[Any]) -> list[dict[Any, Any]]:
    """Wraps each record that is not a dictionary as a row with the single column `value`."""
    return [record if isinstance(record, dict) else {"value": record} for record in records]


def as_arrow(rows: list[Any], stacks: bool = False) -> pa.RecordBatch:
    """Builds an Arrow batch with all columns of these rows. For `stacks`, see `as_numbers`."""
    import pyarrow

    columns = columns_of(as_dicts(rows))
    return pyarrow.RecordBatch.from_pydict(
        {name: arrow_column(name, values, stacks) for name, values in columns.items()}
    )


def as_frame(rows: list[dict[Any, Any]], names: Sequence[str] | None) -> pd.DataFrame:
    import pandas

    columns = {name: pandas_column(values) for name, values in columns_of(rows, names).items()}
    if rows and columns:
        return pandas.DataFrame(columns)
    return pandas.DataFrame(rows, columns=names)


def pandas_column(values: list[Any]) -> Any:
    """Prevents pandas from turning integers into floats, as it does in a column that also has a
    missing value or a float.
    """
    import pandas

    kinds = set(map(type, values))
    integers = [value for value in values if type(value) is int]
    extremes = (min(integers), max(integers)) if integers else ()
    if kinds == {int, type(None)}:
        for dtype, dtype_range in (("Int64", INT64), ("UInt64", UINT64)):
            if all(extreme in dtype_range for extreme in extremes):
                # Go through an object Series: given a plain list, older versions of pandas convert
                # to floats first.
                return pandas.array(pandas.Series(values, dtype=object), dtype=dtype)

    if len(kinds) == 1 or all(extreme in EXACT_FLOATS for extreme in extremes):
        return values
    return pandas.Series(values, dtype=object)


def as_row(columns: Sequence[str] | None, record: Any) -> Any:
    if type(record) is dict or is_record(record):
        fields = record if type(record) is dict else built_in_equivalent(record)
        try:
            return {name: fields[name] for name in columns} if columns else fields
        except KeyError as error:
            raise missing_column(error.args[0], fields) from None

    cells: Sequence[Any]
    if isinstance(record, tuple):
        cells = record
    elif isinstance(record, list) and columns:
        cells = record if len(columns) > 1 else (record,)
    else:
        cells = (record,)

    if columns:
        names = columns
    elif len(cells) == 2:
        names = ("key", "value")
    else:
        names = ("value",)

    if len(cells) != len(names):
        raise ValueError(
            f"a record has {len(cells)} fields for the columns {list(names)}; name each of them in "
            "columns=[...]"
        )
    return dict(zip(names, cells))
