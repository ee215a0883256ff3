"""Stores a data frame of pandas as columns, even if Arrow gives other values for some of its cells.

A frame's times are `Timestamp`s and `Timedelta`s, and its lists are often arrays of NumPy, on which
`*` and `+` mean something else. Such columns are converted back wherever Python sees their cells.
"""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Any, NamedTuple, Sequence

from gristmill._codec import libraries
from gristmill._codec.series import cells_of
from gristmill._codec.types import NUMPY_TIME_KINDS

if TYPE_CHECKING:
    import pandas as pd
    import pyarrow as pa


class FrameColumns(NamedTuple):
    batch: pa.RecordBatch
    # The columns whose cells `rows_of` must convert back.
    converted: list[str]


def columns_of(frame: pd.DataFrame) -> FrameColumns | None:
    """Returns None if the frame has no column to convert, or one that Arrow cannot hold."""
    import pyarrow

    if frame.empty or not all(type(name) is str for name in frame.columns):
        return None

    arrays = {name: converted_column(series) for name, series in frame.items()}
    converted = [name for name, array in arrays.items() if array is not None]
    if not converted:
        return None

    others = frame.drop(columns=converted)
    if len(others.columns):
        batches = libraries.batches_of(others, keeps_rows=True)
        if batches is None:
            return None
        (batch,) = batches
        arrays.update(zip(batch.schema.names, batch.columns))
    return FrameColumns(pyarrow.RecordBatch.from_pydict(arrays), converted)


def converted_column(series: pd.Series) -> pa.Array | None:
    """A column of times or of vectors, if pyarrow converts it back to the same cells."""
    import pyarrow

    try:
        if getattr(series.dtype, "kind", None) in NUMPY_TIME_KINDS:
            column = time_column(series)
        else:
            column = vector_column(series)
    except (pyarrow.ArrowException, TypeError, ValueError):
        return None

    # pyarrow splits a column of more than 2 GiB.
    return column if isinstance(column, pyarrow.Array) else None


def time_column(series: pd.Series) -> pa.Array | None:
    import pyarrow

    column = pyarrow.array(series, from_pandas=True)
    keeps_type = column.slice(0, 1).to_pandas().dtype == series.dtype
    return column if keeps_type else None


def vector_column(series: pd.Series) -> pa.Array | None:
    """A column of lists, if all cells are flat arrays of one type of number, or missing."""
    import numpy
    import pyarrow

    if series.dtype != object:
        return None

    cells = series.to_numpy()
    vectors = cells.tolist()
    types = set(map(type, vectors))
    is_missing = None
    if numpy.ndarray in types and len(types) > 1:
        is_missing = series.isna().to_numpy()
        vectors = cells[~is_missing].tolist()
        types = set(map(type, vectors))
    if types != {numpy.ndarray}:
        return None

    dtype, *other_dtypes = set(map(attrgetter("dtype"), vectors))
    if other_dtypes or dtype.kind not in "iuf" or set(map(attrgetter("ndim"), vectors)) != {1}:
        return None
    return pyarrow.array(cells, pyarrow.list_(pyarrow.from_numpy_dtype(dtype)), mask=is_missing)


def rows_of(batch: pa.RecordBatch, converted: Sequence[str]) -> list[dict[str, Any]]:
    """The rows that the frame had."""
    columns = dict(zip(batch.schema.names, batch.columns))
    for name in converted:
        columns[name] = original_cells(columns[name])
    return libraries.unsettled(columns).rows()


def original_cells(column: pa.Array) -> list[Any]:
    is_list = column.type.num_fields > 0
    if not is_list:
        return cells_of(column.to_pandas())

    # Copy each vector, because it is a view of the batch, and a function may change it.
    vectors = column.to_numpy(zero_copy_only=False)
    return [None if vector is None else vector.copy() for vector in vectors]
