"""Packs values for frames: in marshal's format where that preserves them, and otherwise as
pickles.
"""

from __future__ import annotations

import itertools
import marshal
import pickle
from typing import Any, Iterable, Iterator

from gristmill._codec.classes import dumps
from gristmill._script.failures import Unstorable
from gristmill._script.values import IMMUTABLE

# A value whose marshalled form would be larger than this is pickled instead, since pickle writes a
# shared object only once.
MAX_BYTES = 32 << 20
# The newest version of marshal's format that has no back references.
MARSHAL_VERSION = 2


class Bounded:
    """A file-like object that discards its data, and raises after `MAX_BYTES`."""

    free_bytes = MAX_BYTES

    def write(self, data: Any) -> None:
        self.free_bytes -= len(data)
        if self.free_bytes < 0:
            raise ValueError


class Probe(pickle.Pickler):
    """A pickler that tests whether a value can be marshalled.

    It fails on any object that pickle has no opcode for. Like marshal, it writes an object again
    for each reference to it.
    """

    def __init__(self, protocol: int) -> None:
        super().__init__(Bounded(), protocol)
        self.fast = True

    def reducer_override(self, value: object) -> Any:
        raise ValueError


def marshalled(value: Any) -> bytes | None:
    """A value in marshal's format, if it has only plain types, tuples, lists and dictionaries, and
    is not too large.
    """
    try:
        # Probe twice. Protocol 4 writes incrementally, so the size limit stops it early. Protocol 3
        # rejects sets, whose order marshal would change.
        Probe(protocol=4).dump(value)
        Probe(protocol=3).dump(value)
        return marshal.dumps(value, MARSHAL_VERSION)
    except (ValueError, RecursionError, KeyError, pickle.PicklingError):
        # The KeyError is a CPython bug: in fast mode, `save_frozenset` enters a nesting level and
        # never leaves it.
        return None


def pickled(values: list[Any]) -> bytes:
    try:
        return dumps(values)
    except Exception as error:
        raise Unstorable(f"a value cannot be pickled: {error}") from error


def unpacked(pieces: Iterable[Any]) -> Iterator[Any]:
    for piece in pieces:
        if type(piece) is bytes:
            yield from pickle.loads(piece)
        else:
            yield from piece


def unpickled(values: list[Any]) -> list[Any]:
    """Decodes the values of pairs.

    A `bytes` value is the pickle of a one-item list that holds the real value.
    """
    has_pickles = bytes in map(type, values)
    if not has_pickles:
        return values
    return [pickle.loads(value)[0] if type(value) is bytes else value for value in values]


def copies(value: Any, n: int) -> Iterator[Any]:
    """Returns n independent copies, for n calls that may mutate the value.

    The last one is the original.
    """
    if n > 1 and type(value) not in IMMUTABLE:
        packed = dumps(value)
        duplicates = map(pickle.loads, itertools.repeat(packed, n - 1))
        return itertools.chain(duplicates, [value])
    return itertools.repeat(value, n)
