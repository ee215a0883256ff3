"""Refuses an argument of the wrong type, with a message that names the argument.

Without these checks, a later operation would fail, and look like a bug of the package.
"""

from __future__ import annotations

import operator
import os
from typing import Any, Iterable, Iterator, Mapping, TypeVar

from gristmill._script.values import shown

T = TypeVar("T")


def wrong_type(name: str, wanted: str, value: object) -> TypeError:
    return TypeError(f"{name} must be {wanted}, not {shown(value)}")


def integer(name: str, value: Any) -> int:
    try:
        return operator.index(value)
    except TypeError:
        raise wrong_type(name, "an integer", value) from None


def check_number(name: str, value: object) -> None:
    if not hasattr(type(value), "__float__"):
        raise wrong_type(name, "a number", value)


def check_string(name: str, value: object) -> None:
    if not isinstance(value, str):
        raise wrong_type(name, "a string", value)


def path_string(path: Any) -> str:
    if not isinstance(path, (str, bytes, os.PathLike)):
        raise wrong_type("a path", "a string or a Path", path)
    return os.fsdecode(path)


def is_iterable(value: object) -> bool:
    return hasattr(type(value), "__iter__") or hasattr(type(value), "__getitem__")


def iterator(name: str, wanted: str, values: Iterable[T]) -> Iterator[T]:
    if not is_iterable(values):
        raise wrong_type(name, wanted, values)
    return iter(values)


def dictionary(name: str, values: Mapping[str, T] | None) -> dict[str, T]:
    """A copy of an optional mapping."""
    if not values:
        return {}
    if not hasattr(values, "items"):
        raise wrong_type(name, "a dictionary", values)
    return dict(values.items())
