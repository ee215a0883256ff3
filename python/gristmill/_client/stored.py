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
from itertools import chain, compress, count, islice
from typing import IO, TYPE_CHECKING, Any, Iterable, Iterator, Sequence

from gristmill._client.cluster import Cluster
from gristmill._client.errors import InputNotFoundError, TaskError
from gristmill._client.session import LOCK, Report, shared
from gristmill._client.value_types import Sample
from gristmill._codec import arrow, classes, tags
from gristmill._codec.columns import lists_of_rows
from gristmill._codec.values import marshalled, unpickled
from gristmill._script.failures import UserError
from gristmill._task.intake import Intake
from gristmill._task.output import UNCHANGED, marshallable_items, try_add_tags

if TYPE_CHECKING:
    import pyarrow as pa

    from gristmill._checkpoint.records import RecordCode

END = b"\xf5"
ESCAPE = b"\xf6"
ESCAPED_END = ESCAPE + b"\0"
ESCAPED_ESCAPE = ESCAPE + b"\1"
# The version of `marshal` that records have, and its encoding of the key None.
MARSHAL_VERSION = 2
NO_KEY = b"N"
# The key of a record that holds an Arrow batch.
ARROW_KEY = b"A"
# Records that are encoded at a time, and bytes that are decoded at a time.
BATCH = 1000
BLOCK = 1 << 20
# A table above this many bytes is stored as one part, which tasks split by size.
LARGE = 64 << 20
# Has one entry for each fork by this process or its ancestors. Only its length matters.
FORKS: list[None] = []
os.register_at_fork(before=lambda: FORKS.append(None))


@contextlib.contextmanager
def collecting_classes() -> Iterator[classes.Collected]:
    """Records the classes that are pickled inside the block and that other interpreters cannot
    import.
    """
    before = classes.collected_classes
    collected_classes = classes.Collected()
    classes.collected_classes = collected_classes
    try:
        yield collected_classes
    finally:
        classes.collected_classes = before


class Stored:
    """Pairs stored in a local folder, on clusters, or both.

    The folders are deleted when this object is freed.
    """

    def __init__(self, needed: classes.Collected, reports: dict[int, Report] | None = None) -> None:
        self.classes = needed
        # See `Action.reports`.
        self.reports = {} if reports is None else reports

        # Whether all records are known to consist of Python's plain types.
        self.is_plain = False
        # Identifies these records. It is stable across runs of the user's script.
        self.origin = ""
        # The user's code that the records may carry, if a job with a checkpoint has made them.
        self.record_code: RecordCode | None = None

        # The tables that the records stem from, each with the oldest version that they may be of.
        self.table_versions: dict[str, int] = {}

        # Their columns, once `_plan/probing.py` has found them.
        self.schema: Any = None
        # For display: the types of the first records, if they come from this program.
        self.sample: Sample | None = None

        # What they count as when a job reads them. With None, the job looks for records itself.
        self.intake: Intake | None = None

        # See `_operators/limits.py`.
        self.has_events = False
        # Whether each part must be read by one task. See `graph.sampled_from`.
        self.keeps_tasks = False
        # The folder in each cluster's store. The local folder has the key None.
        self.folders: dict[Cluster | None, str] = {}

        # The size of each part, by its name.
        self.sizes: dict[str, int] = {}

        finalizer = weakref.finalize(self, remove, self.folders, len(FORKS))
        finalizer.atexit = False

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
                local_folder = self.folder_on(store=None)
                self.folders[store] = store.put(local_folder)
                return self.folders[store]
            self.folders[None] = self.download()

        if sizes_in(store, self.folders[store]) != self.sizes:
            raise InputNotFoundError(
                f"files of a cached Dataset are gone from {self.folders[store]}: "
                "they were removed, or the program gristmill was killed"
            )
        return self.folders[store]

    def download(self) -> str:
        """Copies the pairs from a cluster to a new local folder, and returns that."""
        cluster = next(store for store in self.folders if store)
        local_folder = shared().path("result")
        return cluster.get(self.folders[cluster], list(self.sizes), local_folder)

    def files(self) -> Iterator[str]:
        """The paths of the parts that have records."""
        folder = self.folder_on(store=None)
        names = sorted(name for name, size in self.sizes.items() if size)
        return (os.path.join(folder, name) for name in names)

    def close(self) -> None:
        """Does nothing. `Stream` overrides this to stop its job."""

    def blocks(self) -> Iterator[list[Any]]:
        """Yields the records in blocks. Each block is a list of alternating keys and values."""
        for path in self.files():
            with open(path, "rb") as file:
                yield from map(decoded, blocks_in(file))

    def values(self) -> Iterator[Any]:
        for values in self.lists():
            yield from values

    def lists(self) -> Iterator[list[Any]]:
        """Yields the values, several at a time. The key of a batch is its number of rows."""
        for items in self.blocks():
            values = items[1::2]
            start = 0
            for position in compress(count(), items[::2]):
                yield unpickled(values[start:position])
                yield from rows_of_batch(values[position])
                start = position + 1
            yield unpickled(values[start:])


def rows_of_batch(columns: bytes) -> Iterator[list[dict[str, Any]]]:
    try:
        yield from lists_of_rows(memoryview(columns))
    except UserError as error:
        raise TaskError(str(error)) from None


def blocks_in(file: IO[bytes]) -> Iterator[bytes]:
    """The content of a file, in blocks of whole records."""
    partial_record = bytearray()
    while block := file.read(BLOCK):
        records, end, rest = block.rpartition(END)
        if end:
            yield bytes(partial_record) + records + end
            partial_record.clear()
        partial_record += rest


def records_in(file: IO[bytes]) -> Iterator[bytes]:
    for block in blocks_in(file):
        records = block.split(END)
        # The block ends with `END`, so the last item is empty.
        records.pop()
        for record in records:
            yield record + END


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
    items = records.replace(END, b"")
    items = items.replace(ESCAPED_END, END).replace(ESCAPED_ESCAPE, ESCAPE)

    # Decode all keys and values at once, as one marshalled list.
    item_count = 2 * records.count(END)
    list_header = b"[" + item_count.to_bytes(4, "little")
    return tags.loads(list_header + items, width=2)


def encoded(values: list[Any], stored: Stored) -> bytes:
    """Encodes values as records with the key None."""
    value_types = map(type, values)
    if bytes in value_types or not marshalled(values):
        # Alternating keys and values.
        items: list[Any] = [None] * (2 * len(values))
        items[1::2] = values

        is_tagged = try_add_tags(items)
        if not is_tagged:
            try:
                items = marshallable_items(items)
                stored.is_plain = False
            except UserError as error:
                raise TypeError(str(error)) from error.__cause__
        values = items[1::2]

    records = (escaped(marshal.dumps(value, MARSHAL_VERSION)) for value in values)
    separator = END + NO_KEY
    return NO_KEY + separator.join(records) + END


def escaped(record: bytes) -> bytes:
    return record.replace(ESCAPE, ESCAPED_ESCAPE).replace(END, ESCAPED_END)


def of_values(values: Sequence[Any], parts: int) -> Stored:
    """Stores values in `parts` parts, or one part per value if there are fewer values."""

    def records(start: int, end: int) -> Iterator[bytes]:
        for batch_start in range(start, end, BATCH):
            batch_end = min(batch_start + BATCH, end)
            batch = list(values[batch_start:batch_end])
            yield encoded(batch, stored)

    with collecting_classes() as collected_classes:
        stored = Stored(collected_classes)
        stored.sample = Sample(values)
        contents = [records(start, end) for start, end in part_bounds(len(values), parts)]
        return write_parts(stored, contents)


def of_iterator(values: Iterator[Any], parts: int) -> Stored:
    """Like `of_values`, with one value in memory at a time.

    Values are spooled to a file, because the split depends on their count.
    """
    stored = Stored(classes.Collected())
    n = 0
    stored.is_plain = True
    stored.sample = Sample()
    with tempfile.TemporaryFile(dir=shared().folder) as file:
        # Iterate without holding the lock: the iterator may run jobs, or wait for threads that do.
        for value in values:
            file.write(encoded_one(value, stored))
            stored.sample.add(value)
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
        data = marshal.dumps(value, MARSHAL_VERSION)
        return NO_KEY + escaped(data) + END

    with LOCK, collecting_classes() as collected_classes:
        record = encoded([value], stored)

    stored.classes.update(collected_classes)
    stored.classes.imported |= collected_classes.imported
    return record


def of_batches(batches: Iterator[pa.RecordBatch], parts: int) -> Stored:
    """Like `of_values`, for Arrow batches. The rows are stored as batches."""
    import pyarrow

    def records(batches: Iterable[pa.RecordBatch]) -> Iterator[bytes]:
        for batch in batches:
            for stream in arrow.streams_of(batch):
                yield ARROW_KEY + escaped(stream.to_pybytes()) + END

    buffered = []
    size = 0
    for batch in batches:
        buffered.append(batch)
        size += batch.nbytes
        if size > LARGE:
            all_batches = chain(buffered, batches)
            return write_parts(Stored(classes.Collected()), [records(all_batches)])

    table = pyarrow.Table.from_batches(buffered)
    contents = []
    for start, end in part_bounds(len(table), parts):
        part_batches = table.slice(start, end - start).to_batches()
        # Without rows, the original batches supply the columns.
        contents.append(records(part_batches or buffered))

    stored = Stored(classes.Collected())
    if not len(table):
        stored.intake = "empty"
    return write_parts(stored, contents)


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
        path = os.path.join(folder, f"part-{number:05}")
        with open(path, "wb") as file:
            for block in records:
                file.write(block)
                checksum = zlib.crc32(block, checksum)

    stored.add(store=None, folder=folder)
    stored.origin = f"list {checksum}"
    return stored
