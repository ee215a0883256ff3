"""Copies the mutable parts of a record, so that a function cannot change them any more."""

from __future__ import annotations

import enum
import os
import pickle
from typing import Any, Dict, Iterable, Iterator

from gristmill._codec.classes import dumps
from gristmill._codec.large_group import LargeGroup
from gristmill._script.values import IMMUTABLE

# The types whose values need no copy. It grows, as a cache of `needs_no_copy`.
UNCHANGING: set[type] = set(IMMUTABLE)
MAX_UNCHANGING = 1000
are_unchanging = UNCHANGING.issuperset
# The copy of each container, by the `id` of its original.
Copies = Dict[int, Any]


def all_detached(values: Iterable[Any]) -> Iterator[Any]:
    """Copies each value before it asks for the next."""
    unchanging = UNCHANGING
    for value in values:
        kind = type(value)
        if kind is tuple and len(value) == 2:
            if type(value[1]) in unchanging and type(value[0]) in unchanging:
                yield value
                continue
        yield value if kind in unchanging else detached(value)


def detached(value: Any) -> Any:
    """A copy of a value. The parts that cannot be copied, such as open files, stay as they are."""
    try:
        return copy_of(value, {})
    except RecursionError:
        return value


def copy_of(value: Any, copies: Copies) -> Any:
    kind = type(value)
    if kind is tuple:
        if are_unchanging(map(type, value)):
            return value
        return tuple(
            [item if type(item) in UNCHANGING else copy_of(item, copies) for item in value]
        )

    if id(value) in copies:
        return copies[id(value)]

    if kind is dict:
        cells = value.values()
        items = value.items()
    elif kind is list:
        cells = value
        items = enumerate(value)
    else:
        copies[id(value)] = copy_of_object(value)
        return copies[id(value)]

    copy = copies[id(value)] = value.copy()
    if not are_unchanging(map(type, cells)):
        for key, item in items:
            if type(item) not in UNCHANGING:
                copy[key] = copy_of(item, copies)
    return copy


def copy_of_object(value: Any) -> Any:
    kind = type(value)
    if needs_no_copy(kind):
        if len(UNCHANGING) < MAX_UNCHANGING:
            UNCHANGING.add(kind)
        return value

    if kind in (set, bytearray):
        return value.copy()
    if kind.__name__ == "ndarray" and not value.dtype.hasobject:
        return value.copy(order="K")
    if is_marker(value):
        return value

    try:
        return pickle.loads(dumps(value))
    except Exception:
        return value


def needs_no_copy(kind: type) -> bool:
    if issubclass(kind, (str, bytes, int, float, complex, frozenset, range, enum.Enum, type)):
        return True
    if issubclass(kind, (os.PathLike, LargeGroup, *IMMUTABLE)):
        return True

    is_numpy_scalar = kind.__module__ == "numpy" and hasattr(kind, "__round__")
    return is_numpy_scalar or kind.__name__ == "UUID" or kind.__module__ == "pyarrow.lib"


def is_marker(value: Any) -> bool:
    """Whether a value is an object without content, which code compares with `is`."""
    if type(value) is object:
        return True
    return type(value).__bases__ == (object,) and getattr(value, "__dict__", None) == {}
