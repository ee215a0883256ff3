"""Copies the mutable parts of a record, so that a function cannot change them any more."""

from __future__ import annotations

import enum
import os
import pickle
from typing import Any, Callable, Dict, Iterable, Iterator

from gristmill._codec.classes import dumps
from gristmill._codec.large_group import LargeGroup, pickle_of
from gristmill._script.values import IMMUTABLE

# The types whose values need no copy. It grows, as a cache of `needs_no_copy`.
UNCHANGING: set[type] = set(IMMUTABLE)
MAX_UNCHANGING = 1000
are_unchanging = UNCHANGING.issuperset
# The copy of each container, by the `id` of its original.
Copies = Dict[int, Any]
# An object is large from this many items, or bytes. Only this many large ones are remembered.
LARGE_ITEMS = 256
LARGE_BYTES = 4096
MAX_RECENT = 16


class Copier:
    """Records that share a large object also share its copy, for as long as it does not change."""

    def __init__(self) -> None:
        # By `id`: the object, its pickle if it has come more than once, and its latest copy.
        self.recent: dict[int, tuple[Any, bytes | None, Any]] = {}

    def copy_all(self, values: Iterable[Any]) -> Iterator[Any]:
        """Copies each value before it asks for the next."""
        unchanging = UNCHANGING
        for value in values:
            kind = type(value)
            if kind is tuple and len(value) == 2:
                if type(value[1]) in unchanging and type(value[0]) in unchanging:
                    yield value
                    continue
            yield value if kind in unchanging else self.copy(value)

    def copy(self, value: Any) -> Any:
        """The parts that cannot be copied, such as open files, stay as they are."""
        try:
            return self.copy_part(value, {})
        except RecursionError:
            return value

    def copy_part(self, value: Any, copies: Copies) -> Any:
        kind = type(value)
        if id(value) in copies:
            return copies[id(value)]

        if kind not in (dict, list, tuple):
            copy = self.copy_object(value)
        elif len(value) < LARGE_ITEMS:
            copy = self.copy_container(value, copies)
        else:
            copy = self.shared_copy(value, lambda: self.copy_container(value, copies))
        copies[id(value)] = copy
        return copy

    def copy_container(self, value: Any, copies: Copies) -> Any:
        is_dict = type(value) is dict
        is_flat = are_unchanging(map(type, value.values() if is_dict else value))
        if type(value) is tuple:
            if is_flat:
                return value
            return tuple([self.copy_part(item, copies) for item in value])

        # Remember the copy first, because the value may contain itself.
        copy = copies[id(value)] = value.copy()
        if not is_flat:
            for key, item in value.items() if is_dict else enumerate(value):
                if type(item) not in UNCHANGING:
                    copy[key] = self.copy_part(item, copies)
        return copy

    def copy_object(self, value: Any) -> Any:
        kind = type(value)
        if kind in UNCHANGING:
            return value
        if needs_no_copy(kind):
            if len(UNCHANGING) < MAX_UNCHANGING:
                UNCHANGING.add(kind)
            return value

        if kind in (set, bytearray):
            return value.copy() if len(value) < LARGE_ITEMS else self.shared_copy(value, value.copy)
        if kind.__name__ == "ndarray" and not value.dtype.hasobject:
            if value.nbytes < LARGE_BYTES:
                return value.copy(order="K")
            return self.shared_copy(value, lambda: value.copy(order="K"))
        if is_marker(value):
            return value

        try:
            data = dumps(value)
            if len(data) < LARGE_BYTES:
                return pickle.loads(data)
            return self.shared_copy(value, lambda: pickle.loads(data))
        except Exception:
            return value

    def shared_copy(self, value: Any, make_copy: Callable[[], Any]) -> Any:
        """The latest copy of a large object if that is still right, and otherwise a new one."""
        data = None
        _, old_data, copy = self.recent.pop(id(value), (None, None, None))
        if copy is not None:
            data = pickle_of(value)
        if data is None or data != old_data:
            copy = make_copy()

        self.recent[id(value)] = value, data, copy
        if len(self.recent) > MAX_RECENT:
            del self.recent[next(iter(self.recent))]
        return copy


def all_detached(values: Iterable[Any]) -> Iterator[Any]:
    return Copier().copy_all(values)


def detached(value: Any) -> Any:
    if type(value) is list and are_unchanging(map(type, value)):
        return value.copy()
    return Copier().copy(value)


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
