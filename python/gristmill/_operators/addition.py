"""Adds the values that are no plain numbers: tuples and lists item by item, and arrays without
wrapping.
"""

from __future__ import annotations

from array import array
from collections import deque
from datetime import timedelta
from decimal import Decimal
from typing import Any, Sequence

from gristmill._codec.types import built_in_equivalent
from gristmill._script.values import shown

SUMMABLE = {int, float, Decimal, timedelta}
# NumPy's codes for booleans, signed and unsigned integers, and floats.
NUMERIC_KINDS = ("b", "i", "u", "f")
MAX_INT64 = 2**63 - 1
JOINING = "to join such values, write reduce_by_key(operator.add)"


def as_summand(value: Any) -> Any:
    """Converts booleans and NumPy's values to wide types, because their own addition saturates,
    wraps or rounds.

    Raises:
        TypeError: The value has text, which a sum does not join.
    """
    if type(value) in SUMMABLE:
        return value
    if isinstance(value, (str, bytes, bytearray)):
        raise TypeError(
            f"a sum cannot add text such as {shown(value)}; convert it first, as in "
            f"map_values(float), or {JOINING}"
        )
    if isinstance(value, tuple):
        return tuple(map(as_summand, value))
    if isinstance(value, (list, deque, array)):
        return list(map(as_summand, value))

    if getattr(value, "shape", None) == () and kind_of(value) in NUMERIC_KINDS:
        value = built_in_equivalent(value)
    return int(value) if type(value) is bool else widened(value)


def kind_of(value: Any) -> str | None:
    return getattr(getattr(value, "dtype", None), "kind", None)


def widened(value: Any) -> Any:
    """An array or a frame with numbers of 64 bits. Other values stay as they are."""
    if hasattr(value, "iloc") and hasattr(type(value), "columns"):
        wide = value.copy()
        for position in range(value.shape[1]):
            wide.isetitem(position, widened(value.iloc[:, position]))
        return wide

    if type(value).__module__ == "torch":
        is_integer = not (value.is_floating_point() or value.is_complex())
        if is_integer:
            return value.long()
        return value.float() if value.element_size() < 4 else value

    kind = kind_of(value)
    if kind in ("U", "S", "T") or (kind == "O" and has_text(value)):
        raise TypeError(f"a sum cannot add an array of text such as {shown(value)}")
    if kind not in NUMERIC_KINDS or not hasattr(value, "astype"):
        return value

    # The types of pandas that allow missing values have names such as Int8.
    is_nullable = not hasattr(value.dtype, "char")
    if kind == "f":
        is_wide = value.dtype.itemsize >= 8
        return value if is_wide else value.astype("Float64" if is_nullable else "float64")
    if kind == "u" and value.dtype.itemsize == 8 and value.size and value.max() > MAX_INT64:
        return value.astype(object)
    return value if value.dtype == "int64" else value.astype("Int64" if is_nullable else "int64")


def has_text(objects: Any) -> bool:
    return any(isinstance(item, (str, bytes)) for item in getattr(objects, "flat", objects))


def added(a: Any, b: Any) -> Any:
    """The sum of two results of `as_summand`."""
    if isinstance(a, (tuple, list)) or isinstance(b, (tuple, list)):
        check_same_shape([a, b])
        return type(a)(map(added, a, b))

    total = a + b
    if kind_of(a) == kind_of(b) == "i" and has_wrapped(a, b, total):
        # Python's integers have no limit.
        return a.astype(object) + b.astype(object)
    return total


def has_wrapped(a: Any, b: Any, total: Any) -> bool:
    """Whether some item of a sum of integer arrays has another sign than both of its summands."""
    if kind_of(total) != "i" or not hasattr(total, "astype"):
        return False
    if hasattr(total, "iloc"):
        a, b = a.align(b)
    return bool((((a ^ total) & (b ^ total)) < 0).any())


def check_same_shape(values: Sequence[Any]) -> None:
    sequences = [value for value in values if isinstance(value, (tuple, list))]
    if len(sequences) < len(values):
        other = next(value for value in values if not isinstance(value, (tuple, list)))
        raise TypeError(f"a sum cannot add {shown(other)} to a {type(sequences[0]).__name__}")

    lengths = set(map(len, values))
    if len(lengths) > 1:
        raise ValueError(
            "a sum adds the items of tuples and lists, but these differ in their lengths: "
            f"{sorted(lengths)}; {JOINING}"
        )


def divided(total: Any, count: int) -> Any:
    if isinstance(total, (tuple, list)):
        return type(total)(divided(item, count) for item in total)
    return total / count
