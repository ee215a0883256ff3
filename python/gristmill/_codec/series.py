"""Interprets the index of a pandas Series that a function returns.

Its labels say which row or column each value belongs to.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Mapping

from gristmill._codec.nearest import as_list
from gristmill._codec.tables import columns_of, distinct_names, fields_of
from gristmill._script.values import shown

if TYPE_CHECKING:
    import pandas as pd


def is_series(value: object) -> bool:
    return hasattr(type(value), "iloc") and not hasattr(type(value), "columns")


def is_pandas_array(value: object) -> bool:
    """Whether a value is a column of pandas without labels, such as `series.array` or an index."""
    return hasattr(type(value), "isna") and not hasattr(type(value), "iloc")


def has_named_cells(value: Any) -> bool:
    """Whether a value is a Series whose labels are names of columns, such as `frame.sum()` or
    `frame.iloc[0]`.
    """
    if not is_series(value):
        return False
    if value.empty or value.index.name is not None:
        return False
    return all(isinstance(label, str) for label in value.index)


def cells_of(series: pd.Series) -> list[Any]:
    """Converts a column of pandas to a list. Every value that it considers missing becomes None."""
    return [
        None if is_missing else cell for cell, is_missing in zip(series.tolist(), series.isna())
    ]


def as_row(series: pd.Series) -> dict[str, Any]:
    distinct_names(series.index)  # Raises if a name is repeated.

    # Unlike `tolist`, `to_dict` also converts NumPy's scalars in a Series of objects.
    row: dict[str, Any] = series.to_dict()
    for name in series.index[series.isna()]:
        row[name] = None
    return row


def aligned_with_batch(name: str, series: pd.Series, batch: Any) -> pd.Series:
    """Orders a new column like the rows of its batch, as `frame[name] = series` does.

    A batch's labels are its row numbers.
    """
    import pandas

    index = series.index
    row_numbers = pandas.RangeIndex(len(batch))
    if index.equals(row_numbers):
        return series

    has_integers = index.dtype.kind in "iu"
    has_row_numbers = has_integers and index.sort_values().equals(row_numbers)
    if has_row_numbers and index.name is None:
        return series.sort_index()
    if is_column_of(batch, index):
        return series
    if has_row_numbers:
        return series.sort_index()

    raise ValueError(
        f"the index of the Series for the column {name!r} does not match the rows of the batch: "
        f"{shown(index[:3].tolist())}; keep the batch's index, or return series.to_numpy() if the "
        "values are in the order of the rows"
    )


def is_column_of(batch: Any, index: pd.Index) -> bool:
    """Whether an index repeats a column of the batch in its order, as that of
    `prices.loc[frame["item"]]` does.
    """
    if index.nlevels > 1:
        levels = (index.get_level_values(n) for n in range(index.nlevels))
        return all(is_column_of(batch, level) for level in levels)

    labels = cells_of(index)
    if type(batch) is not list:
        flat_columns = [column for column in batch.columns if not column.type.num_fields]
        return any(as_list(column) == labels for column in flat_columns)

    columns = columns_of([fields_of(row) for row in batch])
    return any(equal_labels(cells, labels) for cells in columns.values())


def equal_labels(cells: list[Any], labels: list[Any]) -> bool:
    for cell, label in zip(cells, labels):
        # Comparing an array with a label would give an array.
        is_scalar = getattr(cell, "ndim", 0) == 0
        is_equal = is_scalar and cell == label
        if not is_equal:
            return False
    return True


def aligned_with_each_other(columns: Mapping[Any, Any]) -> Mapping[Any, Any]:
    """Gives all Series among these equally long columns the same order, as
    `pandas.DataFrame(columns)` does.
    """
    indexes = {name: column.index for name, column in columns.items() if is_series(column)}
    if not indexes:
        return columns

    first, *others = indexes.values()
    if all(index.equals(first) for index in others):
        return columns

    have_same_labels = all(
        index.is_unique and index.isin(first).all() for index in indexes.values()
    )
    if not have_same_labels:
        raise ValueError(
            f"the Series of the columns {shown(list(indexes))} have different indexes; "
            "return a data frame, or use series.to_numpy() if the values are in the same order"
        )

    labels = first.sort_values()
    return {
        name: column.reindex(labels) if name in indexes else column
        for name, column in columns.items()
    }
