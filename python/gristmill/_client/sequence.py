"""Stored records with an index, so that other processes of this machine can read any of them."""

from __future__ import annotations

import bisect
import os
import pickle
import sys
from array import array
from itertools import accumulate
from typing import Any, Dict, Iterator, List, Sequence, Tuple, TypeVar, overload

from gristmill._client.stored import Stored, blocks_in, decoded, records_in
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._codec import classes
from gristmill._codec.batches import lists_of
from gristmill._codec.values import unpickled

T = TypeVar("T")
# The pickled state: the paths of the parts, the index of each part's first record, and each class's
# (name, pickle) by token.
State = Tuple[List[str], List[int], Dict[str, Tuple[str, bytes]]]
# The number of offsets written to the index at a time, and the bytes per offset.
OFFSETS_PER_WRITE = 1 << 16
OFFSET_BYTES = 8


class StoredSequence(Sequence[T]):
    """Random access to stored records.

    It holds no open files and no per-record objects, so forked processes share no file position and
    trigger no copy-on-write.
    """

    def __init__(self, stored: Stored) -> None:
        # Only the original sequence has `_stored`; unpickled copies do not. The files are deleted
        # when `_stored` is freed.
        self._stored = stored
        self._classes: dict[str, type] = stored.classes
        self._parts = list(stored.files())
        record_counts = [write_index(part) for part in self._parts]
        # The index of each part's first record, followed by the total number of records.
        self._starts = list(accumulate(record_counts, initial=0))

    def __len__(self) -> int:
        return self._starts[-1]

    def __repr__(self) -> str:
        return f"<sequence of {len(self)} stored records>"

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> list[T]: ...
    @without_our_frames
    def __getitem__(self, index: int | slice) -> Any:
        try:
            # A range resolves negative indexes and slices.
            n = range(len(self))[index]
        except IndexError:
            raise IndexError(f"{self!r} has no index {index}") from None
        except TypeError:
            raise TypeError(f"an index must be an integer or a slice, not {index!r}") from None

        if isinstance(n, range):
            return [self[number] for number in n]

        part = bisect.bisect(self._starts, n) - 1
        path = self._parts[part]
        number_in_part = n - self._starts[part]
        offsets = read(
            path + ".index", offset=OFFSET_BYTES * number_in_part, length=2 * OFFSET_BYTES
        )
        start, end = array("Q", offsets)

        _, value = decoded(read(path, start, end - start))
        return unpickled([value])[0]

    def __iter__(self) -> Iterator[T]:
        for path in self._parts:
            with open(path, "rb") as file:
                for block in blocks_in(file):
                    values = decoded(block)[1::2]
                    yield from unpickled(values)

    def __getstate__(self) -> State:
        import cloudpickle

        packed = {
            token: (cls.__qualname__, cloudpickle.dumps(cls))
            for token, cls in self._classes.items()
        }
        return self._parts, self._starts, packed

    def __setstate__(self, state: State) -> None:
        self._parts, self._starts, packed = state
        self._classes = {
            token: classes.by_token.get(token) or class_of(name, data)
            for token, (name, data) in packed.items()
        }
        classes.register(self._classes)


def class_of(name: str, data: bytes) -> type:
    """Returns the class `name` of `__main__` if there is one, and otherwise unpickles `data`.

    A spawned process re-imports the script. It can pickle an instance for its parent only if the
    class is that script's own.
    """
    in_main = getattr(sys.modules["__main__"], name, None)
    found: type = in_main if isinstance(in_main, type) else pickle.loads(data)
    return found


def write_index(part: str) -> int:
    """Writes `PART.index`: the offset of each record, and then the part's size.

    Returns the number of records.
    """
    with open(part, "rb") as file, open(part + ".index", "wb") as index:
        lengths = map(len, records_in(file))
        all_offsets = accumulate(lengths, initial=0)
        for offsets in lists_of(all_offsets, OFFSETS_PER_WRITE):
            index.write(array("Q", offsets))
        offset_count = index.tell() // OFFSET_BYTES
        return offset_count - 1


def read(path: str, offset: int, length: int) -> bytes:
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except FileNotFoundError:
        raise FileNotFoundError(
            "a copy of a sequence works only on the machine of its original, while that exists"
        ) from None

    try:
        return os.pread(descriptor, length, offset)
    finally:
        os.close(descriptor)
