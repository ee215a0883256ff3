"""Packs values for frames: in marshal's format where that preserves them, and otherwise as pickles."""

from __future__ import annotations

import itertools
import marshal
import pickle
from typing import Any, Iterable, Iterator

from gristmill._codec.classes import dumps
from gristmill._program.failures import Unstorable
from gristmill._program.values import IMMUTABLE

# Larger values are pickled, which writes each object once.
MAX_BYTES = 32 << 20


class Bounded:
    """A file that keeps nothing, and fails beyond `MAX_BYTES`."""

    room = MAX_BYTES

    def write(self, data: Any) -> None:
        self.room -= len(data)
        if self.room < 0:
            raise ValueError


class Probe(pickle.Pickler):
    """Fails at any object that pickle has no opcode for. Like marshal, it repeats an object wherever it is referred to."""

    def __init__(self, protocol: int) -> None:
        super().__init__(Bounded(), protocol)
        self.fast = True

    def reducer_override(self, value: object) -> Any:
        raise ValueError


def marshalled(value: Any) -> bytes | None:
    """A value in marshal's format, if it has only plain types, tuples, lists and dictionaries, and is not too large."""
    try:
        # Only protocol 4 writes as it goes, and only protocol 3 lacks opcodes for sets, whose order marshal changes.
        Probe(4).dump(value)
        Probe(3).dump(value)
        return marshal.dumps(value, 2)
    except (ValueError, RecursionError, KeyError, pickle.PicklingError):
        # The KeyError is CPython's own: in fast mode, `save_frozenset` counts a level of nesting that it never leaves.
        return None


def pickled(values: list[Any]) -> bytes:
    try:
        return dumps(values)
    except Exception as error:
        raise Unstorable(f"a value cannot be pickled: {error}") from error


def unpacked(pieces: Iterable[Any]) -> Iterator[Any]:
    for piece in pieces:
        yield from pickle.loads(piece) if type(piece) is bytes else piece


def unpickled(values: list[Any]) -> list[Any]:
    """The values of pairs, among which bytes stand for a pickled list of the real value."""
    if bytes not in map(type, values):
        return values
    return [pickle.loads(value)[0] if type(value) is bytes else value for value in values]


def copies(value: Any, n: int) -> Iterator[Any]:
    """A value for each of n calls of a function, which may change it. The last one is the value itself."""
    if n > 1 and type(value) not in IMMUTABLE:
        packed = dumps(value)
        return itertools.chain(map(pickle.loads, itertools.repeat(packed, n - 1)), (value,))
    return itertools.repeat(value, n)
