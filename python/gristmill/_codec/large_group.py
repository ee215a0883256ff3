"""A disk-backed sequence for the values of a key that do not fit in memory."""

from __future__ import annotations

import marshal
import operator
import os
import resource
import weakref
from itertools import chain
from typing import IO, Any, Callable, Iterator, Sequence

from gristmill._codec import tags
from gristmill._codec.classes import dumps
from gristmill._codec.values import MARSHAL_VERSION, unpacked
from gristmill._script import process
from gristmill._script.failures import UserError
from gristmill._script.user_warnings import warn
from gristmill._script.values import IMMUTABLE

# Maximum size in bytes of a spill file: 1 GiB, or the process's file size limit if that is lower.
MAX_FILE = 1 << 30
FILE_SIZE_LIMIT, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
if FILE_SIZE_LIMIT > 0:
    MAX_FILE = min(MAX_FILE, FILE_SIZE_LIMIT)
# A join side above this many bytes stays a `LargeGroup`. A smaller one becomes a list.
LARGE = 1 << 20
LOST_CHANGE = (
    "a function changed a value of a group above 4 MiB after its loop had moved on, and the "
    "next loop over the group does not see that; begin with values = list(values)"
)


def pickle_of(values: list[Any]) -> bytes | None:
    try:
        return dumps(values)
    except Exception:
        return None


def are_immutable(values: list[Any]) -> bool:
    kinds = set(map(type, values))
    if kinds == {tuple}:
        items = chain.from_iterable(values)
        return IMMUTABLE.issuperset(map(type, items))
    return IMMUTABLE.issuperset(kinds)


class LargeGroup(Sequence[Any]):
    """The values of a group that may be too large for memory.

    Input frames are appended to files, and one frame at a time is loaded. Only the methods and
    operators borrowed from `list`, such as `sort` and `+`, load all values. If a function mutates a
    frame's values, the frame is written back on eviction.
    """

    # The number of frames loaded so far, by all groups. It shows that a task is making progress.
    frames_loaded = 0

    def __init__(self, may_change: bool) -> None:
        self.may_change = may_change
        # Hash of the loaded frame's pickle, to detect mutation. None if its values cannot change.
        self.hash: int | None = None

        # The first value of each evicted frame, and its hash. It detects a function that mutates a
        # value after its frame was evicted.
        self.samples: dict[int, tuple[list[Any], int]] = {}
        self.files: list[IO[bytes]] = []

        # The file, offset and length of each frame. `counts` has each frame's number of values, or
        # None until it has been loaded.
        self.frames: list[tuple[IO[bytes], int, int]] = []
        self.counts: list[int | None] = []
        self.free_bytes = 0

        # The number of the frame in memory, and its values.
        self.loaded_number: int | None = None
        self.values: list[Any] = []
        self.all_values: list[Any] | None = None

    def add(self, frame: bytes) -> None:
        place = self.append_to_file(frame)
        self.frames.append(place)
        self.counts.append(None)

    def append_to_file(self, frame: bytes) -> tuple[IO[bytes], int, int]:
        if len(frame) > self.free_bytes:
            # Unlink the file right away, so that it is deleted when it is closed, even if this
            # process is killed.
            path = os.path.join(process.temporary_folder, ".gristmill-group")
            new_file = open(path, "x+b", buffering=0)
            self.files.append(new_file)
            os.unlink(path)
            weakref.finalize(self, new_file.close)
            self.free_bytes = MAX_FILE

        file = self.files[-1]
        unwritten = memoryview(frame)
        place = (file, file.tell(), len(frame))
        self.free_bytes -= len(frame)
        while unwritten:
            written = file.write(unwritten)
            unwritten = unwritten[written:]
        return place

    def keep_changes(self) -> None:
        """Writes the loaded frame back if its values were mutated.

        Called before the frame is evicted.
        """
        if self.loaded_number is None or self.hash is None:
            return
        data = pickle_of(self.values)
        if data is None:
            warn(LOST_CHANGE)
        elif hash(data) != self.hash:
            frame = marshal.dumps([data], MARSHAL_VERSION)
            self.frames[self.loaded_number] = self.append_to_file(frame)

        sample = self.values[:1]
        sample_hash = hash(pickle_of(sample))
        self.samples[self.loaded_number] = (sample, sample_hash)

    def is_large(self) -> bool:
        return sum(length for _, _, length in self.frames) > LARGE

    def load_and_watch(self, n: int) -> list[Any]:
        """Loads frame n, and hashes its values so that mutation by the function can be detected."""
        values = self.load(n)
        needs_watching = self.may_change and self.hash is None
        if needs_watching and not are_immutable(values):
            self.hash = hash(pickle_of(values))
        return values

    def load(self, n: int) -> list[Any]:
        """The values of frame n."""
        if self.loaded_number == n:
            return self.values

        self.keep_changes()
        if n in self.samples:
            sample, sample_hash = self.samples[n]
            if hash(pickle_of(sample)) != sample_hash:
                warn(LOST_CHANGE)

        file, offset, length = self.frames[n]
        frame = b""
        while len(frame) < length:
            chunk = os.pread(file.fileno(), length - len(frame), offset + len(frame))
            if not chunk:
                raise UserError("the stored values of a large group were cut short")
            frame += chunk

        # Free the previous values before decoding the new ones.
        self.loaded_number = None
        self.values = []
        self.hash = None

        pieces = tags.loads(frame)
        self.values = list(unpacked(pieces))
        self.loaded_number = n
        self.counts[n] = len(self.values)
        LargeGroup.frames_loaded += 1
        return self.values

    def __iter__(self) -> Iterator[Any]:
        if self.all_values is not None:
            yield from self.all_values
            return
        for n in range(len(self.frames)):
            yield from self.load_and_watch(n)

    def __len__(self) -> int:
        if self.all_values is not None:
            return len(self.all_values)

        total = 0
        for n, count in enumerate(self.counts):
            if count is None:
                count = len(self.load(n))
            total += count
        return total

    def __getitem__(self, index: Any) -> Any:
        if self.all_values is not None:
            return self.all_values[index]
        if isinstance(index, slice):
            start, stop, step = index.indices(len(self))
            return [self[position] for position in range(start, stop, step)]

        position = operator.index(index)
        if position < 0:
            position += len(self)
        if position < 0:
            raise IndexError("list index out of range")

        for n, count in enumerate(self.counts):
            if count is None:
                count = len(self.load(n))
            if position < count:
                return self.load_and_watch(n)[position]
            position -= count
        raise IndexError("list index out of range")

    def __reduce__(self) -> tuple[Any, ...]:
        if self.all_values is not None:
            return list, (self.all_values,)

        values = []
        for n in range(len(self.frames)):
            values += self.load(n)
        return list, (values,)

    def __radd__(self, other: Any) -> Any:
        return other + list(self)

    def __getattr__(self, name: str) -> Any:
        if not hasattr(list, name):
            raise AttributeError(f"'list' object has no attribute '{name}'")
        if self.all_values is None:
            # Avoid list(self): it calls len() first, which would load every frame a second time.
            self.all_values = [value for value in self]
        return getattr(self.all_values, name)


def delegate_to_list(name: str) -> Callable[..., Any]:
    """Delegates an operator to `list`.

    Python looks operators up on the class, and bypasses `__getattr__`.
    """

    def delegate(group: LargeGroup, *operands: Any) -> Any:
        method = group.__getattr__(name)
        return method(*operands)

    return delegate


for operation in (
    "repr",
    "eq",
    "lt",
    "le",
    "gt",
    "ge",
    "add",
    "iadd",
    "mul",
    "rmul",
    "imul",
    "setitem",
    "delitem",
):
    setattr(LargeGroup, f"__{operation}__", delegate_to_list(f"__{operation}__"))
