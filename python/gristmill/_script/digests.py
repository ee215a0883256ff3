"""Digests of values that are too large to copy, or whose content only pickling shows."""

from __future__ import annotations

import pickle
import zlib
from types import FunctionType, ModuleType
from typing import Any

from gristmill._script import generators
from gristmill._script.known_libraries import WITHOUT_STATE, mark_of, package_of

PROTOCOL = 5


class Checksum:
    """A file that keeps only the length and the checksum of its content."""

    def __init__(self) -> None:
        self.length = 0
        self.crc = 0

    def write(self, data: Any) -> None:
        view = data.raw() if isinstance(data, pickle.PickleBuffer) else memoryview(data)
        self.length += view.nbytes
        self.crc = zlib.crc32(view, self.crc)


def described(*_: object) -> None:
    """Stands for the constructor of a value that a digest only describes."""


class ContentPickler(pickle.Pickler):
    """Pickles code by its name, so that a lambda or a local class is no obstacle."""

    def reducer_override(self, value: Any) -> Any:
        if value is described:
            return NotImplemented
        if type(value) is FunctionType:
            code = value.__code__
            return described, (value.__qualname__, code.co_firstlineno, code.co_code)
        if isinstance(value, ModuleType):
            return described, (value.__name__,)
        if isinstance(value, type) and value.__module__ != "builtins":
            return described, (value.__module__, value.__qualname__)
        if generators.name_of(value):
            return described, ()
        return NotImplemented


class StatePickler(ContentPickler):
    """Also leaves out clients and models."""

    def reducer_override(self, value: Any) -> Any:
        mark = mark_of(value)
        if mark is not None:
            return described, (mark,)
        if package_of(value) in WITHOUT_STATE:
            return described, ()
        return super().reducer_override(value)


def digest_of(value: object, pickler: type[ContentPickler]) -> tuple[int, int] | None:
    """None if the value cannot be pickled."""
    checksum = Checksum()
    try:
        pickler(checksum, PROTOCOL).dump(value)
    except Exception:
        return None
    return checksum.length, checksum.crc
