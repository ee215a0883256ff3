"""Reads and writes records in the file format of datasets (`engine/src/format/records.rs`), for
lists, cached Datasets and results.
"""

from __future__ import annotations

import contextlib
import marshal
import os
import shutil
import tempfile
import weakref
import zlib
from itertools import chain, islice
from typing import IO, TYPE_CHECKING, Any, Iterable, Iterator, Sequence

from gristmill._client.cluster import Cluster
from gristmill._client.errors import InputNotFoundError
from gristmill._client.session import LOCK, Report, shared
from gristmill._codec import arrow, classes, tags
from gristmill._codec.values import marshalled, unpickled
from gristmill._script.failures import UserError
from gristmill._task.output import UNCHANGED, converted, try_add_tags

if TYPE_CHECKING:
    import pyarrow as pa

END = b"\xf5"
ESCAPE = b"\xf6"
# Records that are encoded at a time, and bytes that are decoded at a time.
BATCH = 1000
BLOCK = 1 << 20
# A table above this many bytes is stored as one part, which tasks split by size.
LARGE = 64 << 20
# Has one entry for each fork by this process or its ancestors. Only its length matters.
FORKS: list[None] = []
os.register_at_fork(before=lambda: FORKS.append(None))


@contextlib.contextmanager
def collecting_classes() -> Iterator[dict[str, type]]:
    """Records the classes that are pickled inside the block and that other interpreters cannot
    import.
    """
    before = classes.collected_classes
    collected_classes: dict[str, type] = {}
    classes.collected_classes = collected_classes
    try:
        yield collected_classes
    finally:
        classes.collected_classes = before


class Stored:
    """Pairs stored in a local folder, on clusters, or both.

    The folders are deleted when this object is freed.
    """

    def __init__(self, needed: dict[str, type], reports: dict[int, Report] | None = None) -> None:
        self.classes = needed
        # See `Action.reports`.
        self.reports = {} if reports is None else reports

        # Whether all records are known to consist of Python's plain types.
        self.is_plain = False
        # Identifies these records. It is stable across runs of the user's script.
        self.origin = ""

        # See `_operators/limits.py`.
        self.has_events = False
        # The folder in each cluster's store. The local folder has the key None.
        self.folders: dict[Cluster | None, str] = {}

        # The size of each part, by its name.
        self.sizes: dict[str, int] = {}
        weakref.finalize(self, remove, self.folders, len(FORKS)).atexit = False

    def add(self, store: Cluster | None, folder: str) -> None:
        """Registers the folder that the pairs were written to."""
        self.sizes = sizes_in(store, folder)
        self.folders[store] = folder

    def folder_on(self, store: Cluster | None) -> str:
        """Returns the folder in a cluster's store, or the local folder for None.

        Copies the pairs there first if necessary.
        """
        if store not in self.folders:
            if store:
                self.folders[store] = store.put(self.folder_on(None))
                return self.folders[store]
            source, folder = next(
                (source, folder) for source, folder in self.folders.items() if source
            )
            self.folders[None] = source.get(folder, list(self.sizes), shared().path("result"))

        if sizes_in(store, self.folders[store]) != self.sizes:
            raise InputNotFoundError(
                f"files of a cached Dataset are gone from {self.folders[store]}: "
                "they were removed, or the program gristmill was killed"
            )
        return self.folders[store]

    def files(self) -> Iterator[str]:
        """The paths of the parts that have records."""
        folder = self.folder_on(None)
        return (os.path.join(folder, name) for name, size in sorted(self.sizes.items()) if size)

    def close(self) -> None:
        """Does nothing. `Stream` overrides this to stop its job."""

    def blocks(self) -> Iterator[list[Any]]:
        """Yields the records in blocks. Each block is a list of alternating keys and values."""
        for path in self.files():
            with open(path, "rb") as file:
                yield from map(decoded, blocks_in(file))

    def values(self) -> Iterator[Any]:
        for items in self.blocks():
            yield from unpickled(items[1::2])


def blocks_in(file: IO[bytes]) -> Iterator[bytes]:
    """The content of a file, in blocks of whole records."""
    cut = bytearray()
    while block := file.read(BLOCK):
        whole, end, rest = block.rpartition(END)
        if end:
            yield bytes(cut) + whole + end
            cut.clear()
        cut += rest


def records_in(file: IO[bytes]) -> Iterator[bytes]:
    return (record + END for block in blocks_in(file) for record in block.split(END)[:-1])


def sizes_in(store: Cluster | None, folder: str) -> dict[str, int]:
    if store:
        sizes = store.sizes(folder)
    elif os.path.isdir(folder):
        sizes = {entry.name: entry.stat().st_size for entry in os.scandir(folder)}
    else:
        sizes = {}
    return {name: size for name, size in sizes.items() if name.startswith("part-")}


def remove(folders: dict[Cluster | None, str], forks: int) -> None:
    """Deletes the folders, unless the process has forked since they were created, because the other
    process may need them.

    In that case, the session deletes them when it ends.
    """
    if len(FORKS) != forks:
        return

    for store, folder in folders.items():
        if store:
            store.garbage.append(folder)
        else:
            shutil.rmtree(folder, ignore_errors=True)


def decoded(records: bytes) -> Any:
    items = records.replace(END, b"").replace(ESCAPE + b"\0", END).replace(ESCAPE + b"\1", ESCAPE)
    length = 2 * records.count(END)
    return tags.loads(b"[" + length.to_bytes(4, "little") + items, 2)


def encoded(values: list[Any], stored: Stored) -> bytes:
    """Encodes values as records with the key None."""
    if bytes in map(type, values) or not marshalled(values):
        items = [item for value in values for item in (None, value)]
        if not try_add_tags(items):
            try:
                items = converted(items)
                stored.is_plain = False
            except UserError as error:
                raise TypeError(str(error)) from error.__cause__
        values = items[1::2]
    return b"N" + (END + b"N").join(escaped(marshal.dumps(value, 2)) for value in values) + END


def escaped(record: bytes) -> bytes:
    return record.replace(ESCAPE, ESCAPE + b"\1").replace(END, ESCAPE + b"\0")


def of_values(values: Sequence[Any], parts: int) -> Stored:
    """Stores values in `parts` parts, or one part per value if there are fewer values."""

    def records(start: int, end: int) -> Iterator[bytes]:
        return (
            encoded(list(values[offset : min(offset + BATCH, end)]), stored)
            for offset in range(start, end, BATCH)
        )

    with collecting_classes() as collected_classes:
        stored = Stored(collected_classes)
        return write_parts(stored, [records(*bounds) for bounds in part_bounds(len(values), parts)])


def of_iterator(values: Iterator[Any], parts: int) -> Stored:
    """Like `of_values`, with one value in memory at a time.

    Values are spooled to a file, because the split depends on their count.
    """
    stored = Stored({})
    n = 0
    stored.is_plain = True
    with tempfile.TemporaryFile(dir=shared().folder) as file:
        # Iterate without holding the lock: the iterator may run jobs, or wait for threads that do.
        for value in values:
            file.write(encoded_one(value, stored))
            n += 1

        file.seek(0)
        records = records_in(file)
        slices: list[Iterator[bytes]] = [
            islice(records, end - start) for start, end in part_bounds(n, parts)
        ]
        return write_parts(stored, slices, stored.is_plain)


def encoded_one(value: Any, stored: Stored) -> bytes:
    """Like `encoded` for one value, with a fast path for flat values of plain types."""
    if type(value) is dict:
        cells = (*value, *value.values())
    elif type(value) in (tuple, list):
        cells = value
    else:
        cells = (value,)
    if UNCHANGED.issuperset(map(type, cells)):
        return b"N" + escaped(marshal.dumps(value, 2)) + END

    with LOCK, collecting_classes() as collected_classes:
        record = encoded([value], stored)

    stored.classes.update(collected_classes)
    return record


def of_batches(batches: Iterator[pa.RecordBatch], parts: int) -> Stored:
    """Like `of_values`, for Arrow batches. The rows are stored as batches."""
    import pyarrow

    def records(batches: Iterable[pa.RecordBatch]) -> Iterator[bytes]:
        return (
            b"A" + escaped(stream.to_pybytes()) + END
            for batch in batches
            for stream in arrow.streams_of(batch)
        )

    buffered = []
    size = 0
    for batch in batches:
        buffered.append(batch)
        size += batch.nbytes
        if size > LARGE:
            return write_parts(Stored({}), [records(chain(buffered, batches))])

    table = pyarrow.Table.from_batches(buffered)
    slices = (
        table.slice(start, end - start).to_batches() or buffered
        for start, end in part_bounds(len(table), parts)
    )
    return write_parts(Stored({}), list(map(records, slices)))


def part_bounds(n: int, parts: int) -> list[tuple[int, int]]:
    parts = max(1, min(parts, n))
    return [(n * part // parts, n * (part + 1) // parts) for part in range(parts)]


def write_parts(stored: Stored, parts: list[Iterator[bytes]], is_plain: bool = True) -> Stored:
    folder = shared().path("list")
    stored.folders[None] = folder
    stored.is_plain = is_plain
    os.mkdir(folder)
    checksum = 0
    for number, records in enumerate(parts):
        with open(os.path.join(folder, f"part-{number:05}"), "wb") as file:
            for block in records:
                file.write(block)
                checksum = zlib.crc32(block, checksum)

    stored.add(None, folder)
    stored.origin = f"list {checksum}"
    return stored
