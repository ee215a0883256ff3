"""Copies of records and results: for other interpreters, for the journal, and for a second attempt."""

from __future__ import annotations

import contextlib
import copy
import enum
import functools
import io
import math
import pickle
import struct
import sys
import tempfile
from itertools import islice
from typing import IO, Any, Iterator, NamedTuple, Sequence

from gristmill._codec import arrow, classes
from gristmill._codec.large_group import LargeGroup
from gristmill._program import process
from gristmill._program.failures import BoundToTask, Wrong
from gristmill._program.modules import is_installed
from gristmill._program.values import IMMUTABLE
from gristmill._task.writer import Record

# Prefixes that mark an Arrow stream and a pickle from `NamingPickler`. No plain pickle starts with either.
ARROW, WITH_NAMES = b"A", b"N"
PICKLED_NAN = b"G" + struct.pack(">d", math.nan)
# Maximum bytes of results in memory, and the estimated bytes of a small value.
HELD_BYTES, SMALL = 4 << 20, 200
# Maximum items of a record that are searched for shared objects.
MAX_PARTS = 64


@functools.lru_cache(maxsize=1024)
def equals_only_itself(cls: Any) -> bool:
    is_users = cls is object or not is_installed(cls.__module__)
    return is_users and cls.__eq__ is object.__eq__ and not issubclass(cls, (enum.Enum, type))


class Pickler(classes.Pickler):
    # Whether to refuse objects that compare by identity, because another function would notice the copy.
    is_strict = False

    def reducer_override(self, value: Any) -> Any:
        if type(value) is LargeGroup or (self.is_strict and equals_only_itself(value.__class__)):
            raise ValueError
        return super().reducer_override(value)


class NamingPickler(Pickler):
    """Pickles `math.nan` and `numpy.nan` by name, because code compares them with `is`."""

    def persistent_id(self, value: Any) -> str | None:
        names = ("math", "numpy") if type(value) is float else ()
        return next((name for name in names if value is getattr(sys.modules.get(name), "nan", None)), None)


class NamingUnpickler(pickle.Unpickler):
    def persistent_load(self, name: str) -> Any:
        return __import__(name).nan


def pickled(value: object, pickler_class: type[Pickler], is_strict: bool = False) -> bytes:
    pickler = pickler_class(file := io.BytesIO(), 5)
    pickler.is_strict = is_strict
    pickler.dump(value)
    return file.getvalue()


def packed(value: Record, is_batch: bool = False) -> bytes:
    """Raises `Wrong` for a value that cannot be pickled."""
    try:
        if is_batch and type(value) is not list:
            # Pickling a slice would include the whole underlying batch.
            return ARROW + bytes(arrow.serialised(arrow.compact(value)))
        data = classes.dumps(value)
    except Exception as error:
        raise Wrong(f"a record or a result of a function with interpreters of its own cannot be pickled: {error}") from error
    return with_names(value, data)


def with_names(value: Record, data: bytes) -> bytes:
    with contextlib.suppress(ValueError):
        return WITH_NAMES + pickled(value, NamingPickler) if PICKLED_NAN in data else data
    return data


def packed_if_exact(value: Record, is_strict: bool, is_batch: bool = False) -> bytes | None:
    """Packs a value. Returns None if it cannot be pickled, or if a function could distinguish the copy from the original."""
    try:
        if is_batch and type(value) is not list:
            return packed(value, True)
        pickle.loads(data := pickled(value, Pickler, is_strict))
    except Exception:
        return None
    return with_names(value, data)


def unpacked(data: bytes) -> Record:
    if data.startswith(ARROW):
        import pyarrow

        return pyarrow.ipc.open_stream(data[1:]).read_next_batch()
    return NamingUnpickler(io.BytesIO(data[1:])).load() if data.startswith(WITH_NAMES) else pickle.loads(data)


class Packed(bytes):
    """A snapshot in the form of a pickle."""


class Copied(NamedTuple):
    """The snapshot of a record with an open file, which cannot be pickled. The copy has its own position in the file."""

    value: Record


def snapshot(value: Record, is_strict: bool = False) -> Record:
    """Copies a value for `restored`, isolated from later mutation. A value that cannot be pickled is returned uncopied."""
    kind = type(value)
    if kind is dict and IMMUTABLE.issuperset(map(type, value.values())):
        return value.copy()
    if kind in IMMUTABLE or (kind is tuple and IMMUTABLE.issuperset(map(type, value))) or kind.__name__ == "RecordBatch":
        return value
    try:
        return Packed(with_names(value, pickled(value, Pickler, is_strict)))
    except BoundToTask:
        return Copied(copy.deepcopy(value))
    except Exception:
        return value


def restored(kept: Record) -> Record:
    if type(kept) is Copied:
        return copy.deepcopy(kept.value)
    return unpacked(kept) if type(kept) is Packed else copy.copy(kept) if type(kept) is dict else kept


class Held:
    """Buffers the results of a call until it has succeeded. Spills to a file beyond `HELD_BYTES`."""

    def __init__(self) -> None:
        self.results: list[Record] = []
        self.room = HELD_BYTES
        # Pickled lists of results, and the bytes of each.
        self.file: IO[bytes] | None = None
        self.sizes: list[int] = []

    def add(self, result: Record) -> None:
        if self.room < 0:
            self.file = self.file or tempfile.TemporaryFile(dir=process.temporary)
            self.sizes.append(self.file.write(packed(self.results)))
            self.results, self.room = [], HELD_BYTES
        # Copy the result, because the function may mutate and reuse it.
        self.results.append(kept := snapshot(result, True))
        parts = kept.values() if type(kept) is dict else kept if type(kept) is tuple else (kept,)
        self.room -= SMALL + sum(len(part) if isinstance(part, (str, bytes)) else getattr(part, "nbytes", 0) for part in parts)

    def __iter__(self) -> Iterator[Record]:
        if self.file:
            with self.file as file:
                file.seek(0)
                for size in self.sizes:
                    yield from map(restored, unpacked(file.read(size)))
        yield from map(restored, self.results)


def parts_of(record: Record) -> list[object]:
    """The mutable objects among a record and its items."""
    items = record.values() if isinstance(record, dict) else record if isinstance(record, (list, tuple)) else ()
    return [part for part in (record, *islice(items, MAX_PARTS)) if type(part) not in IMMUTABLE and type(part) is not tuple]


class Aliases:
    """Finds objects that a record shares with recent records. A function that mutates one would behave differently on a copy."""

    def __init__(self) -> None:
        # The references keep Python from reusing these ids.
        self.recent: dict[int, object] = {}
        self.room = HELD_BYTES

    def shared(self, record: Record, size: int) -> list[int]:
        """The positions of the shared objects in `parts_of(record)`."""
        parts, found = parts_of(record), []
        for n, part in enumerate(parts):
            found += [n] * (id(part) in self.recent)
            self.recent[id(part)] = part
        self.room -= size + SMALL
        if self.room < 0:
            self.recent, self.room = {id(part): part for part in parts}, HELD_BYTES
        return found


class Changes:
    """Truthy once any of the given parts of the record has been mutated since construction."""

    def __init__(self, record: Record, positions: Sequence[int]) -> None:
        parts = parts_of(record) if positions else []
        self.parts = [parts[n] for n in positions if n < len(parts)]
        self.before = self.parts and packed_if_exact(self.parts, False)

    def __bool__(self) -> bool:
        return bool(self.parts) and packed_if_exact(self.parts, False) != self.before
