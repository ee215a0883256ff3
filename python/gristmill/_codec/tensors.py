"""Converts between Arrow's tensors, which are stored flat, and nested lists of their shape.

engine/src/row/parquet/extensions.rs does the same in the program.
"""

from __future__ import annotations

import itertools
import math
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pyarrow as pa


def is_tensor(type_: pa.DataType) -> bool:
    """Whether a type is a tensor with at least one dimension and one item."""
    if getattr(type_, "extension_name", None) != "arrow.fixed_shape_tensor":
        return False
    return bool(type_.shape) and 0 not in type_.shape


def axes_of(type_: pa.DataType) -> list[int]:
    """For each logical dimension of a tensor, its number among the stored ones."""
    return list(type_.permutation or range(len(type_.shape)))


def shape_of(type_: pa.DataType) -> list[int]:
    return [type_.shape[axis] for axis in axes_of(type_)]


def lists_type(type_: pa.DataType) -> pa.DataType:
    """The type of the result of `as_lists`."""
    import pyarrow

    nested = type_.value_type
    for length in reversed(shape_of(type_)):
        nested = pyarrow.list_(nested, length)
    return nested


def as_lists(tensors: pa.Array) -> pa.Array:
    """Converts a column of tensors to nested lists of a fixed size."""
    import pyarrow

    type_ = tensors.type
    items = items_of(tensors.storage)
    if is_permuted(type_):
        items = reordered(items, positions_of(type_))

    first_length, *inner_lengths = shape_of(type_)
    for length in reversed(inner_lengths):
        items = pyarrow.FixedSizeListArray.from_arrays(items, length)
    return pyarrow.FixedSizeListArray.from_arrays(items, first_length, mask=null_mask(tensors))


def cast(array: pa.Array, type_: pa.DataType) -> pa.Array:
    """Like `array.cast`, but lists of a tensor's shape become that tensor, and the reverse."""
    import pyarrow

    if array.type == type_:
        return array
    if is_tensor(array.type) and dimensions_of(type_) > 1:
        array = as_lists(array)
    if not is_tensor(type_) or dimensions_of(array.type) < 2:
        return array.cast(type_)

    items = array.cast(lists_type(type_))
    for _ in type_.shape:
        items = items_of(items)
    if is_permuted(type_):
        positions = positions_of(type_)
        items = reordered(items, sorted(range(len(positions)), key=positions.__getitem__))

    storage = pyarrow.FixedSizeListArray.from_arrays(
        items, type=type_.storage_type, mask=null_mask(array)
    )
    return pyarrow.ExtensionArray.from_storage(type_, storage)


def dimensions_of(type_: pa.DataType) -> int:
    if is_tensor(type_):
        return len(type_.shape)
    if hasattr(type_, "value_field"):
        return 1 + dimensions_of(type_.value_type)
    return 0


def is_permuted(type_: pa.DataType) -> bool:
    axes = axes_of(type_)
    return axes != sorted(axes)


def positions_of(type_: pa.DataType) -> list[int]:
    """Where a tensor stores each of its items, in their logical order."""
    offsets_by_axis = []
    for axis in axes_of(type_):
        stride = math.prod(type_.shape[axis + 1 :])
        offsets_by_axis.append(range(0, type_.shape[axis] * stride, stride))
    return list(map(sum, itertools.product(*offsets_by_axis)))


def reordered(items: pa.Array, positions: list[int]) -> pa.Array:
    """Takes the items at these positions from each tensor in turn."""
    import pyarrow
    import pyarrow.compute as pc

    pieces = [items.slice(0, 0)]
    indexes = pyarrow.array(positions)
    for start in range(0, len(items), len(positions)):
        pieces.append(items.take(pc.add(indexes, start)))
    return pyarrow.concat_arrays(pieces)


def items_of(lists: pa.Array) -> pa.Array:
    """The items of lists of a fixed size. Unlike `flatten`, it keeps the room of a missing list."""
    size = lists.type.list_size
    return lists.values.slice(lists.offset * size, len(lists) * size)


def null_mask(array: pa.Array) -> pa.Array | None:
    return array.is_null() if array.null_count else None
