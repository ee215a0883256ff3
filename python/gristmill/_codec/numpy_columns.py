"""Converts Arrow's columns to the arrays of NumPy.

What a function gets for a row must not depend on the other rows of its batch.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Iterable

from gristmill._codec import tensors
from gristmill._codec.arrow import name_of, types_in
from gristmill._codec.cells import is_native_number
from gristmill._codec.nearest import as_list, has_nanoseconds, with_plain_dates
from gristmill._codec.tables import distinct_names

if TYPE_CHECKING:
    import numpy as np
    import pyarrow as pa

INTEGERS = ("int", "uint")
NUMBERS = (*INTEGERS, "bool", "halffloat", "float", "double")
# pyarrow alters or refuses these types within nested columns.
ALTERED = ("timestamp", "duration", "string_view", "binary_view", "fixed_size_binary")


def as_arrays(batch: pa.RecordBatch) -> dict[str, np.ndarray]:
    """Converts a batch to NumPy arrays.

    Fixed-size lists become an extra dimension. Values that NumPy would alter, such as integers in a
    column with nulls, stay objects.
    """
    names = distinct_names(batch.schema.names)
    columns = (with_wide_integers(with_plain_dates(column)) for column in batch.columns)
    return dict(zip(names, map(array_for, columns)))


def array_for(column: pa.Array) -> np.ndarray:
    if tensors.is_tensor(column.type):
        column = tensors.as_lists(column)

    name = name_of(column.type)
    if "list_view" in name and column.offset:
        import pyarrow

        # pyarrow converts the wrong rows of a slice.
        column = pyarrow.concat_arrays([column])

    if name == "dictionary":
        return array_for(column.dictionary_decode())
    if name == "fixed_size_list" and can_be_stacked(column):
        inner = array_for(column.flatten())
        return inner.reshape(len(column), column.type.list_size, *inner.shape[1:])

    if name in ("int", "uint", "float", "double") and not column.null_count:
        return numbers_of(column).copy()

    lacks_integers = name in INTEGERS and column.null_count > 0
    if lacks_integers or has_altered_parts(column.type) or has_nanoseconds(column.type):
        return as_objects(as_list(column), len(column))
    if column.type.num_fields and (is_incomplete := lacks_numbers(column)).any():
        return with_rows_apart(column, is_incomplete)

    converted: np.ndarray = column.to_numpy(zero_copy_only=False, writable=True)
    if has_matrices(column.type):
        for n, cell in enumerate(converted):
            converted[n] = stacked(cell)
    return converted


def numbers_of(column: pa.Array) -> np.ndarray:
    """A read-only array of numbers without nulls. `to_numpy` would first import pandas."""
    import numpy

    type_ = column.type
    kind = {"int": "i", "uint": "u"}.get(name_of(type_), "f")
    dtype = numpy.dtype(f"{kind}{type_.bit_width // 8}")
    if not len(column):
        return numpy.empty(0, dtype)

    _, values = column.buffers()
    return numpy.frombuffer(values, dtype, len(column), column.offset * dtype.itemsize)


def column_of_numbers(array: np.ndarray) -> pa.Array:
    """Like `pyarrow.array` for a vector, which would first import pandas."""
    import numpy
    import pyarrow

    if type(array) is not numpy.ndarray or array.ndim != 1 or not is_native_number(array.dtype):
        return pyarrow.array(array)

    values = pyarrow.py_buffer(numpy.ascontiguousarray(array))
    type_ = pyarrow.from_numpy_dtype(array.dtype)
    return pyarrow.Array.from_buffers(type_, len(array), [None, values], null_count=0)


def can_be_stacked(lists: pa.Array) -> bool:
    """Whether lists of a fixed size can become one array with an extra dimension.

    Narrow integers with a missing item cannot: all rows would turn into Python's integers.
    """
    if lists.null_count:
        return False

    item = lists.type
    while name_of(item) == "fixed_size_list":
        item = item.value_type
    return not (is_narrow_integer(item) and lacks_numbers(lists).any())


def with_rows_apart(column: pa.Array, is_incomplete: np.ndarray) -> np.ndarray:
    """Converts the incomplete rows to Python's values, and the others as usual."""
    import numpy

    is_apart = is_incomplete | nulls_of(column)
    cells = as_list(column.filter(is_apart))
    if "list" in name_of(column.type):
        # In a list, `2 * cell` would repeat the items.
        cells = [None if cell is None else numpy.array(cell, object) for cell in cells]

    others = array_for(column.filter(~is_apart))
    rows = numpy.empty(len(column), object)
    rows[is_apart] = as_objects(cells, len(cells))
    rows[~is_apart] = as_objects(others, len(others))
    return rows


def as_objects(cells: Iterable[Any], count: int) -> np.ndarray:
    import numpy

    objects = numpy.empty(count, object)
    for n, cell in enumerate(cells):
        objects[n] = cell
    return objects


def lacks_numbers(column: pa.Array) -> np.ndarray:
    """Whether each cell is or contains a missing number or boolean. pyarrow would then change the
    type of all the others.
    """
    import numpy

    name = name_of(column.type)
    # A missing list of a fixed size still has slots for its items, and those may be null.
    if name in (*NUMBERS, "fixed_size_list") and column.null_count:
        found = nulls_of(column)
    else:
        found = numpy.zeros(len(column), bool)

    if name == "struct":
        for field in column.flatten():
            found |= lacks_numbers(field)
    elif name == "map" or "list" in name:
        lists = as_entries(column) if name == "map" else column
        is_found_item = lacks_numbers(lists.flatten())
        if is_found_item.any():
            found[rows_of_items(lists)[is_found_item]] = True
    return found


def as_entries(maps: pa.Array) -> pa.Array:
    """Reinterprets a column of maps as lists of (key, value) structs, without copying."""
    import pyarrow

    return maps.view(pyarrow.list_(maps.type.field(0)))


def rows_of_items(lists: pa.Array) -> np.ndarray:
    """The row of each item of `lists.flatten()`."""
    import numpy
    import pyarrow.compute

    lengths = pyarrow.compute.list_value_length(lists).fill_null(0)
    return numpy.repeat(numpy.arange(len(lists)), lengths.to_numpy())


def nulls_of(column: pa.Array) -> np.ndarray:
    nulls: np.ndarray = column.is_null().to_numpy(zero_copy_only=False)
    return nulls


def has_altered_parts(type_: pa.DataType) -> bool:
    parts = (type_.field(n).type for n in range(type_.num_fields))
    return any(name_of(part) in ALTERED or has_altered_parts(part) for part in parts)


def with_wide_integers(column: pa.Array) -> pa.Array:
    """Casts a column of narrow integers to int64.

    Beside a missing value they are Python's integers. NumPy would let them wrap in other batches.
    """
    return column.cast("int64") if is_narrow_integer(column.type) else column


def is_narrow_integer(type_: pa.DataType) -> bool:
    if name_of(type_) == "dictionary":
        type_ = type_.value_type
    return name_of(type_) in INTEGERS and type_.bit_width < 64


def has_matrices(type_: pa.DataType) -> bool:
    """Whether a type is a list of lists of numbers or booleans, at any depth."""
    *lists, item = map(name_of, types_in(type_))
    are_lists = len(lists) > 1 and all("list" in name for name in lists)
    return are_lists and item in NUMBERS


def stacked(cell: np.ndarray | None) -> np.ndarray | None:
    """Makes one array of nested arrays, if they have equal shapes, as the rows of an image do."""
    import numpy

    if cell is None or cell.dtype != object:
        return cell

    rows = list(map(stacked, cell))
    arrays = [row for row in rows if row is not None and row.dtype != object]
    shapes = {array.shape for array in arrays}
    if len(arrays) < len(rows) or len(shapes) != 1:
        return cell
    return numpy.stack(arrays)
