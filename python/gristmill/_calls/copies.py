"""Copies records and results, to send them to other interpreters, to save them in a checkpoint, or
to retry a call.
"""

from __future__ import annotations

import contextlib
import copy
import enum
import functools
import io
import math
import pickle
import re
import struct
import sys
from itertools import islice
from typing import IO, Any, Iterable, Iterator, NamedTuple, Sequence

from gristmill._codec import arrow, classes
from gristmill._codec.large_group import LargeGroup
from gristmill._script import process
from gristmill._script.failures import BoundToTask, UserError
from gristmill._script.modules import is_installed
from gristmill._script.values import IMMUTABLE
from gristmill._task.writer import Record

# Prefixes that mark an Arrow stream and a pickle from `NamingPickler`. No plain pickle starts with
# either.
ARROW = b"A"
WITH_NAMES = b"N"
# The bytes end with zeros, so `in` would be ten times slower than this on the zeros of arrays.
PICKLED_NAN = re.compile(re.escape(pickle.BINFLOAT + struct.pack(">d", math.nan)))
PICKLE_PROTOCOL = 5
# Maximum bytes of results that are buffered in memory, and the estimated size in bytes of a small
# value.
HELD_BYTES = 4 << 20
SMALL_VALUE_BYTES = 200
# Maximum number of a record's items that are checked for objects shared with other records.
MAX_PARTS = 64


@functools.lru_cache(maxsize=1024)
def equals_only_itself(cls: Any) -> bool:
    # The pickles of pyarrow name compiled functions. Their class is in a module without a file.
    if cls.__name__ == "cython_function_or_method":
        return False

    is_user_code = cls is object or not is_installed(cls.__module__)
    if not is_user_code or cls.__eq__ is not object.__eq__:
        return False

    is_pickled_by_name = issubclass(cls, (enum.Enum, type))
    return not is_pickled_by_name


class Pickler(classes.Pickler):
    # Whether to refuse objects that compare by identity. A copy would not equal its original, which
    # another function could notice.
    is_strict = False

    def reducer_override(self, value: Any) -> Any:
        if type(value) is LargeGroup:
            raise ValueError
        if self.is_strict and equals_only_itself(value.__class__):
            raise ValueError
        return super().reducer_override(value)


class NamingPickler(Pickler):
    """Pickles `math.nan` and `numpy.nan` by name, because code compares them with `is`."""

    def persistent_id(self, value: Any) -> str | None:
        if type(value) is float:
            for name in ("math", "numpy"):
                # The module may not be imported, or be only partly initialised.
                module = sys.modules.get(name)
                nan = getattr(module, "nan", None)
                if value is nan:
                    return name
        return None


class NamingUnpickler(pickle.Unpickler):
    def persistent_load(self, name: str) -> Any:
        return __import__(name).nan


def pickled(value: object, pickler_class: type[Pickler], is_strict: bool = False) -> bytes:
    file = io.BytesIO()
    pickler = pickler_class(file, PICKLE_PROTOCOL)
    pickler.is_strict = is_strict
    pickler.dump(value)
    return file.getvalue()


def packed(value: Record, is_batch: bool = False) -> bytes:
    """Serialises a record or a batch. Raises `UserError` if it cannot be pickled."""
    try:
        if is_batch and type(value) is not list:
            # Pickling a slice would include the whole underlying batch.
            stream = arrow.serialised(arrow.compact(value))
            return b"".join((ARROW, stream))
        data = classes.dumps(value)
    except Exception as error:
        raise UserError(
            "a record or a result of a function with interpreters of its own cannot be pickled: "
            f"{error}"
        ) from error
    return with_names(value, data)


def with_names(value: Record, data: bytes) -> bytes:
    if PICKLED_NAN.search(data):
        with contextlib.suppress(ValueError):
            return WITH_NAMES + pickled(value, NamingPickler)
    return data


def packed_if_exact(value: Record, is_strict: bool, is_batch: bool = False) -> bytes | None:
    """Packs a value. Returns None if it cannot be pickled, or if a function could distinguish the
    copy from the original.
    """
    try:
        if is_batch and type(value) is not list:
            return packed(value, is_batch=True)
        data = pickled(value, Pickler, is_strict)
        # Check that the pickle can be loaded again.
        pickle.loads(data)
    except Exception:
        return None
    return with_names(value, data)


def unpacked(data: bytes | memoryview) -> Record:
    prefix = data[:1]
    if prefix == ARROW:
        import pyarrow

        # A copy is aligned, as the arrays that refer to it must be.
        reader = pyarrow.ipc.open_stream(bytes(data[1:]))
        return reader.read_next_batch()
    if prefix == WITH_NAMES:
        file = io.BytesIO(data[1:])
        return NamingUnpickler(file).load()
    return pickle.loads(data)


class Packed(bytes):
    """A snapshot in the form of a pickle."""


class Copied(NamedTuple):
    """A deep-copied snapshot, for a record that holds an open file and so cannot be pickled.

    The copy has its own file position.
    """

    value: Record


def is_flat(value: Record) -> bool:
    """Whether a value is immutable, or is a dictionary or a tuple of immutable values."""
    kind = type(value)
    if kind is dict:
        return IMMUTABLE.issuperset(map(type, value.values()))
    if kind is tuple:
        return IMMUTABLE.issuperset(map(type, value))
    return kind in IMMUTABLE


def snapshot(value: Record, is_strict: bool = False) -> Record:
    """Takes a snapshot of a value, which later mutation does not affect. `restored` returns a copy
    of it.

    A value that cannot be pickled is returned as it is.
    """
    kind = type(value)
    if is_flat(value):
        return value.copy() if kind is dict else value
    if kind.__name__ == "RecordBatch":
        return value

    try:
        data = pickled(value, Pickler, is_strict)
        return Packed(with_names(value, data))
    except BoundToTask:
        return Copied(copy.deepcopy(value))
    except Exception:
        return value


def restored(saved: Record) -> Record:
    if type(saved) is Copied:
        return copy.deepcopy(saved.value)
    if type(saved) is Packed:
        return unpacked(saved)
    if type(saved) is dict:
        return copy.copy(saved)
    return saved


class Held:
    """Buffers the results of a call until it has succeeded.

    Spills to a file beyond `HELD_BYTES`.
    """

    def __init__(self) -> None:
        self.results: list[Record] = []
        self.free_bytes = HELD_BYTES
        # The spill file, which holds pickled lists of results, and the size in bytes of each list.
        self.file: IO[bytes] | None = None
        self.sizes: list[int] = []

    def spill(self) -> None:
        if not self.file:
            import tempfile

            self.file = tempfile.TemporaryFile(dir=process.temporary_folder)

        size = self.file.write(packed(self.results))
        self.sizes.append(size)
        self.results = []
        self.free_bytes = HELD_BYTES

    def add(self, result: Record) -> None:
        if self.free_bytes < 0:
            self.spill()

        # Copy the result, because the function may mutate and reuse it.
        saved = snapshot(result, is_strict=True)
        self.results.append(saved)

        parts: Iterable[Any]
        if type(saved) is dict:
            parts = saved.values()
        elif type(saved) is tuple:
            parts = saved
        else:
            parts = (saved,)

        self.free_bytes -= SMALL_VALUE_BYTES
        for part in parts:
            if isinstance(part, (str, bytes)):
                self.free_bytes -= len(part)
            else:
                self.free_bytes -= getattr(part, "nbytes", 0)

    def __iter__(self) -> Iterator[Record]:
        if self.file:
            with self.file as file:
                file.seek(0)
                for size in self.sizes:
                    spilled = unpacked(file.read(size))
                    yield from map(restored, spilled)
                    # Free these results before the next are loaded.
                    del spilled
        yield from map(restored, self.results)


def parts_of(record: Record) -> list[object]:
    """The record itself and its first items, leaving out immutable values."""
    items: Iterable[object] = ()
    if isinstance(record, dict):
        items = record.values()
    elif isinstance(record, (list, tuple)):
        items = record

    parts = (record, *islice(items, MAX_PARTS))
    return [part for part in parts if type(part) not in IMMUTABLE and type(part) is not tuple]


class Aliases:
    """Detects objects that a record shares with recent records.

    Copying breaks that sharing, which matters if a function mutates them.
    """

    def __init__(self) -> None:
        # Recent objects by `id`. Holding the references keeps Python from reusing the ids.
        self.recent: dict[int, object] = {}
        self.free_bytes = HELD_BYTES

    def shared(self, record: Record, size: int) -> list[int]:
        """The positions of the shared objects in `parts_of(record)`."""
        parts = parts_of(record)
        positions = []
        for position, part in enumerate(parts):
            if id(part) in self.recent:
                positions.append(position)
            self.recent[id(part)] = part

        self.free_bytes -= size + SMALL_VALUE_BYTES
        if self.free_bytes < 0:
            self.recent = {id(part): part for part in parts}
            self.free_bytes = HELD_BYTES
        return positions


class Changes:
    """Watches some parts of a record. It becomes truthy once any of them has been mutated."""

    def __init__(self, record: Record, positions: Sequence[int]) -> None:
        parts = parts_of(record) if positions else []
        self.parts = [parts[position] for position in positions if position < len(parts)]
        self.before = packed_if_exact(self.parts, is_strict=False) if self.parts else None

    def __bool__(self) -> bool:
        if not self.parts:
            return False
        return packed_if_exact(self.parts, is_strict=False) != self.before
