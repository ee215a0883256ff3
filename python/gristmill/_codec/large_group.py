"""A disk-backed sequence for the values of a key that do not fit in memory."""

from __future__ import annotations

import marshal
import operator
import os
import resource
import weakref
from itertools import chain
from typing import IO, Any, Callable, Iterator, NamedTuple, Sequence

from gristmill._codec import tags
from gristmill._codec.classes import dumps
from gristmill._codec.held_values import held_indexes
from gristmill._codec.values import MARSHAL_VERSION, unpacked
from gristmill._script import process
from gristmill._script.failures import UserError
from gristmill._script.values import IMMUTABLE

# Maximum size in bytes of a spill file: 1 GiB, or the process's file size limit if that is lower.
MAX_FILE = 1 << 30
FILE_SIZE_LIMIT, _ = resource.getrlimit(resource.RLIMIT_FSIZE)
if FILE_SIZE_LIMIT > 0:
    MAX_FILE = min(MAX_FILE, FILE_SIZE_LIMIT)
# A join side above this many bytes stays a `LargeGroup`. A smaller one becomes a list.
LARGE = 1 << 20
# The number of frames with held values at which they are first checked again.
MIN_SWEEP = 2


class Held(NamedTuple):
    """The values of an evicted frame that the function still refers to, and so may change."""

    indexes: list[int]
    values: list[Any]
    # The hash of their pickle when the frame was written. None if they cannot be pickled.
    hash: int | None


def pickle_of(values: list[Any]) -> bytes | None:
    try:
        return dumps(values)
    except Exception:
        return None


def hash_of(values: list[Any]) -> int | None:
    data = pickle_of(values)
    return None if data is None else hash(data)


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
    frame's values, the frame is written back on eviction. The values to which the function still
    refers then stay in memory, so that each value is one object, as in a list.
    """

    # The number of frames loaded so far, by all groups. It shows that a task is making progress.
    frames_loaded = 0

    def __init__(self, may_change: bool) -> None:
        self.may_change = may_change
        # Hash of the loaded frame's pickle, to detect mutation. None if its values cannot change.
        self.hash: int | None = None

        # The held values of evicted frames, and the number of such frames that starts a sweep.
        self.held: dict[int, Held] = {}
        self.sweep_at = MIN_SWEEP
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

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Lets `isinstance(values, list)` hold for a group of any size."""
        return list

    def write_frame(self, n: int, data: bytes) -> None:
        frame = marshal.dumps([data], MARSHAL_VERSION)
        self.frames[n] = self.append_to_file(frame)

    def read_frame(self, n: int) -> list[Any]:
        file, offset, length = self.frames[n]
        frame = b""
        while len(frame) < length:
            chunk = os.pread(file.fileno(), length - len(frame), offset + len(frame))
            if not chunk:
                raise UserError("the stored values of a large group were cut short")
            frame += chunk
        return list(unpacked(tags.loads(frame)))

    def evict(self) -> None:
        """Frees the loaded frame, after writing it back if its values were mutated."""
        n = self.loaded_number
        old_hash = self.hash
        # A loop that is still in this frame keeps the old list, and so holds all of its values.
        values = list(self.values)
        self.loaded_number = None
        self.values = []
        self.hash = None
        if n is None or old_hash is None:
            return

        indexes = list(range(len(values)))
        data = pickle_of(values)
        if data is None:
            self.held[n] = Held(indexes, values, hash=None)
            return

        if hash(data) != old_hash:
            self.write_frame(n, data)
        self.keep_held(n, indexes, values)

    def keep_held(self, n: int, indexes: list[int], values: list[Any]) -> None:
        """Keeps those of these values of frame n to which the function refers."""
        positions = sorted(held_indexes(values))
        if positions:
            kept = [values[position] for position in positions]
            self.held[n] = Held([indexes[position] for position in positions], kept, hash_of(kept))

    def save_held(self, n: int) -> bool:
        """Writes the changes of the held values into frame n. Returns False if that fails."""
        held = self.held[n]
        if held.hash is not None and hash_of(held.values) == held.hash:
            return True

        data = pickle_of(self.with_held(n))
        if data is not None:
            self.write_frame(n, data)
        return data is not None

    def with_held(self, n: int) -> list[Any]:
        values = self.read_frame(n)
        if n in self.held:
            for index, value in zip(self.held[n].indexes, self.held[n].values):
                values[index] = value
        return values

    def sweep(self) -> None:
        """Frees the held values that the function has dropped meanwhile."""
        for n in list(self.held):
            if self.save_held(n):
                indexes, values, _ = self.held.pop(n)
                self.keep_held(n, indexes, values)
        self.sweep_at = max(MIN_SWEEP, 2 * len(self.held))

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

        self.evict()
        if len(self.held) >= self.sweep_at:
            self.sweep()

        self.values = self.with_held(n)
        if n in self.held:
            # If its held values have changed, the frame must be written back in any case.
            _, values, old_hash = self.held.pop(n)
            is_saved = old_hash is not None and hash_of(values) == old_hash
            self.hash = hash(pickle_of(self.values) if is_saved else None)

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
