"""Converts Python values to cells of columns that the program builds. docs/reference/formats.md has
the table of types.
"""

from __future__ import annotations

import io
import json
import math
import pickle
from array import array
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import chain, repeat
from operator import length_hint
from typing import TYPE_CHECKING, Any, NamedTuple, Sequence

from gristmill._codec.tags import FIRST_DAY, MAX_DEPTH, tagged_with_zone, with_tags
from gristmill._codec.types import TAG_MARK, UnsupportedValue, as_json, built_in_equivalent
from gristmill._script.values import IMMUTABLE, PLAIN

if TYPE_CHECKING:
    import numpy as np
    import pyarrow as pa

JSON = json.JSONEncoder(ensure_ascii=False, default=as_json).encode
INT64 = range(-(2**63), 2**63)
# Types whose equal values are identical in every respect. Floats (0.0 == -0.0), Decimals and times
# are not.
EXACT = {int, str, bool, bytes, date, type(None)}
# The estimated bytes of a small value.
SMALL = 32


def name_of(key: Any) -> str:
    """Converts a dictionary key to a field name."""
    text = JSON(key)
    return str(json.loads(text)) if text.startswith('"') else text


def packable(value: Any) -> Any:
    """Converts a value to types that marshal preserves.

    Dates, times, Decimals and UUIDs become tagged tuples.
    """
    kind = type(value)
    if kind in PLAIN:
        return value

    if kind is dict:
        key_types = set(map(type, value))
        if key_types <= {str}:
            item_types = set(map(type, value.values()))
            if item_types <= PLAIN:
                return value
            return {
                name: item if type(item) in PLAIN else packable(item)
                for name, item in value.items()
            }

        if None in value:
            raise UnsupportedValue(
                "a field with the name None, which a CSV row gets if it has more cells than the "
                "header"
            )

        named = {name_of(name): packable(item) for name, item in value.items()}
        if len(named) < len(value):
            raise UnsupportedValue("two keys of a dictionary that have the same text")
        return named

    if kind is date:
        return TAG_MARK, b"d", value.toordinal() - FIRST_DAY
    if kind is list or kind is tuple:
        item_types = set(map(type, value))
        if item_types <= PLAIN:
            return value
        return kind(map(packable, value))

    tag_and_content = tagged_with_zone(value)
    if tag_and_content:
        tag, content = tag_and_content
        return TAG_MARK, tag, content
    if isinstance(value, Decimal):
        return float(value)
    return packable(built_in_equivalent(value))


def survive_round_trip(cells: Sequence[Any], depth: int = 0) -> bool:
    """Whether these cells survive a round trip through one Arrow column unchanged."""
    present = [cell for cell in cells if cell is not None]
    kinds = set(map(type, present))
    if len(kinds) > 1 or depth > MAX_DEPTH:
        return False
    if not kinds:
        return True

    kind = kinds.pop()
    if kind is list:
        items = list(chain.from_iterable(present))
        return survive_round_trip(items, depth + 1)

    if kind is dict:
        names = list(present[0])
        if set(map(type, names)) != {str}:
            return False
        if not all(list(cell) == names for cell in present):
            return False

        columns = zip(*map(dict.values, present))
        return all(survive_round_trip(column, depth + 1) for column in columns)

    if kind is Decimal:
        exponents = {cell.as_tuple().exponent for cell in present}
        if len(exponents) > 1:
            return False
    if kind in (Decimal, datetime, time, timedelta):
        return with_tags(present) is not None

    if kind is int:
        return min(present) in INT64 and max(present) in INT64
    return kind in (str, float, bool, bytes, date)


def are_same(cells: Sequence[Any], others: Sequence[Any]) -> bool:
    """Whether two columns have equal values of the same types. NaN equals NaN."""
    kinds = list(map(type, cells))
    if kinds != list(map(type, others)):
        return False
    if EXACT.issuperset(kinds):
        return list(cells) == list(others)
    try:
        return without_references(cells) == without_references(others)
    except Exception:
        return False


def without_references(cells: Sequence[Any]) -> bytes:
    """Pickles without the memo, so that object identity does not affect the bytes."""
    file = io.BytesIO()
    pickler = pickle.Pickler(file, protocol=4)
    pickler.fast = True
    pickler.dump(list(cells))
    return file.getvalue()


def estimated_bytes(value: Any, depth: int = 0) -> int:
    """Estimates the size of a value in bytes.

    For a list, it assumes that all items are as large as the first.
    """
    if isinstance(value, (str, bytes)):
        return SMALL + len(value)

    has_items = isinstance(value, (list, tuple, dict)) and value
    if has_items and depth < MAX_DEPTH:
        if isinstance(value, dict):
            return sum(estimated_bytes(item, depth + 1) for item in value.values())
        return len(value) * estimated_bytes(value[0], depth + 1)

    if is_array(value):
        array_bytes: int = getattr(value, "nbytes", 0)
        return SMALL + array_bytes
    return SMALL


def estimated_total(cells: Sequence[Any], kinds: set[type]) -> int:
    """The sum of `estimated_bytes`, given the types of the cells."""
    if kinds <= {str, bytes}:
        return SMALL * len(cells) + sum(map(len, cells))
    if kinds <= IMMUTABLE:
        return SMALL * len(cells) + sum(map(length_hint, cells))
    return sum(map(estimated_bytes, cells))


def is_array(value: object) -> bool:
    """Whether a value is a NumPy array or scalar, or a tensor.

    Masked arrays, tables and the columns of pandas are excluded, because they may have missing
    values.
    """
    cls = type(value)
    if not hasattr(cls, "__array__") or not hasattr(cls, "shape"):
        return False
    return not any(hasattr(cls, name) for name in ("mask", "columns", "to_list", "isna"))


def as_array(value: Any) -> np.ndarray:
    """Converts a value to a NumPy array, which may share the value's memory."""
    import numpy

    if hasattr(value, "detach"):
        value = value.detach().cpu()
        # NumPy lacks PyTorch's bfloat16 and float8.
        if "bfloat" in str(value.dtype) or "float8" in str(value.dtype):
            value = value.float()
    return numpy.asarray(value)


class Numbers(NamedTuple):
    """A column of arrays or scalars that keep their dtype.

    Matches `Batch::of_numbers` in engine/src/row/parquet/edit.rs.
    """

    kind: str
    data: bytes
    # For each dimension: a fixed length, or the packed length of each list.
    levels: list[int | bytes]
    missing: bytes

    def to_arrow(self) -> pa.Array:
        import numpy
        import pyarrow

        items = numpy.frombuffer(self.data, self.kind)
        missing_rows = numpy.frombuffer(self.missing, "u4")
        if not self.levels:
            is_missing = numpy.zeros(len(items), bool)
            is_missing[missing_rows] = True
            return pyarrow.array(items, mask=is_missing)

        column = pyarrow.array(items)
        for depth in reversed(range(len(self.levels))):
            level = self.levels[depth]
            if isinstance(level, int):
                column = pyarrow.FixedSizeListArray.from_arrays(column, level)
                continue

            ends = numpy.frombuffer(level, "u4").cumsum()
            offsets = numpy.concatenate([[0], ends]).astype("i4")
            is_missing = numpy.zeros(len(offsets), bool)
            if depth == 0:
                is_missing[missing_rows] = True

            masked_offsets = pyarrow.array(offsets, mask=is_missing)
            column = pyarrow.ListArray.from_arrays(masked_offsets, column)
        return column


def as_numbers(cells: Sequence[Any], stacks: bool) -> Numbers | None:
    """Packs cells as `Numbers`. Returns None unless they are numeric arrays with the same dtype and
    number of dimensions.

    With `stacks`, arrays of equal shape become fixed-size lists, which the format "numpy" presents
    as one array.
    """
    if not all(cell is None or is_array(cell) for cell in cells):
        return None

    arrays = [None if cell is None else as_array(cell) for cell in cells]
    forms = {(item.dtype, item.ndim) for item in arrays if item is not None}
    if len(forms) != 1:
        return None

    dtype, dimensions = forms.pop()
    if not is_native_number(dtype):
        return None

    missing = array("I", [n for n, item in enumerate(arrays) if item is None])
    empty_shape = (0,) * dimensions
    shapes = [empty_shape if item is None else item.shape for item in arrays]

    levels: list[int | bytes]
    if stacks and are_stackable(shapes):
        levels = list(shapes[0])
    else:
        levels = [packed_lengths(shapes, axis) for axis in range(dimensions)]

    # A missing array has no items, but a missing scalar takes its place as a zero.
    filler = b"" if dimensions else bytes(dtype.itemsize)
    data = b"".join(filler if item is None else item.tobytes() for item in arrays)
    return Numbers(f"{dtype.kind}{dtype.itemsize}", data, levels, missing.tobytes())


def is_native_number(dtype: Any) -> bool:
    """Whether a dtype is an integer or float of up to 64 bits, in this machine's byte order."""
    is_number = dtype.kind in "iuf" and dtype.itemsize <= 8
    return bool(is_number and dtype.isnative)


def are_stackable(shapes: list[tuple[int, ...]]) -> bool:
    are_equal = len(set(shapes)) == 1
    return are_equal and 0 not in shapes[0]


def packed_lengths(shapes: list[tuple[int, ...]], axis: int) -> bytes:
    """The length of each list along one axis of arrays with these shapes."""
    lengths = array("I")
    for shape in shapes:
        list_count = math.prod(shape[:axis])
        lengths.extend(repeat(shape[axis], list_count))
    return lengths.tobytes()
