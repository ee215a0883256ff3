"""Reads a dataset of pyarrow. The calling program lists its fragments, and tasks scan them."""

from __future__ import annotations

import io
import pickle
from typing import TYPE_CHECKING, Iterator, Sequence

from gristmill._codec import arrow
from gristmill._codec.tables import rows_of
from gristmill._operators.base import Operator
from gristmill._task.writer import Records

if TYPE_CHECKING:
    import pyarrow as pa
    import pyarrow.dataset as ds
    from pyarrow.fs import FileSystem

# With fewer than `MIN_TASKS` files, Parquet is split by row group. With more than `MAX_TASKS`, several files share a task.
MIN_TASKS, MAX_TASKS = 32, 1024
# Maximum rows decoded at a time, and their target bytes for Parquet.
ROWS, BYTES = 32_768, 2 << 20


def leaves_of(dataset: ds.Dataset) -> list[ds.Dataset]:
    """The datasets that a union consists of."""
    return [leaf for child in dataset.children for leaf in leaves_of(child)] if hasattr(dataset, "children") else [dataset]


def file_systems_of(fragments: Sequence[list[ds.FileFragment]]) -> list[FileSystem]:
    """The file system of each leaf. In-memory fragments have none, and pyarrow 27 crashes on reading it from their dataset."""
    return [next(filter(None, (fragment.filesystem for fragment in own)), None) for own in fragments]


def records_of(fragments: Sequence[list[ds.FileFragment]]) -> Iterator[bytes]:
    """The input of `Scan`, from the fragments of each leaf."""
    most = -(-MIN_TASKS // max(sum(map(len, fragments)), 1))
    for number, own in enumerate(fragments):
        for piece in (piece for fragment in own for piece in divided(fragment, most)):
            Pickler(file := io.BytesIO(), number).dump(piece)
            yield file.getvalue()


def divided(fragment: ds.FileFragment, most: int) -> list[ds.FileFragment]:
    if most == 1 or not hasattr(type(fragment), "row_groups"):
        return [fragment]
    ids = [group.id for group in fragment.row_groups]
    n = min(most, len(ids))
    return [fragment.subset(row_group_ids=ids[len(ids) * at // n : len(ids) * (at + 1) // n]) for at in range(n)]


class Pickler(pickle.Pickler):
    """Pickles a fragment's file system as a number. Delta Lake's file system would include the list of all files in the table."""

    def __init__(self, file: io.BytesIO, number: int) -> None:
        import pyarrow.fs

        super().__init__(file)
        self.kind, self.number = pyarrow.fs.FileSystem, number

    def persistent_id(self, value: object) -> int | None:
        return self.number if isinstance(value, self.kind) else None


class Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, file_systems: list[FileSystem]) -> None:
        super().__init__(io.BytesIO(data))
        self.file_systems = file_systems

    def persistent_load(self, number: int) -> FileSystem:
        return self.file_systems[number]


def rows_at_a_time(fragment: ds.FileFragment) -> int:
    groups = getattr(fragment, "row_groups", ())
    return max(1, min([ROWS, *(group.num_rows * BYTES // (group.total_byte_size + 1) for group in groups if group.num_rows)]))


class Scan(Operator):
    """Begins a chain. It takes pairs whose values are pickled fragments."""

    label, gives_tables, is_external = "read_dataset", True, True

    def __init__(self, file_systems: list[FileSystem], schema: pa.Schema, chosen: pa.Schema, filter_: ds.Expression | None) -> None:
        """`schema` is that of the dataset, and `chosen` has the columns to read."""
        self.file_systems, self.schema, self.chosen, self.filter = file_systems, schema, chosen, filter_
        self.has_rows = False

    def write(self, pairs: Records) -> None:
        scope, position = self.task.scope, self.task.position
        for _, data in pairs:
            fragment = Unpickler(data, self.file_systems).load()
            position.has_files, scope.file = position.has_files or scope.file not in (None, fragment.path), fragment.path
            # Disable threads and read-ahead, so that a slow function applies backpressure to the scan.
            for batch in fragment.to_batches(
                schema=self.schema,
                columns=[] if getattr(self.out, "end", None) == "count" else self.chosen.names,
                filter=self.filter,
                batch_size=rows_at_a_time(fragment),
                batch_readahead=0,
                use_threads=False,
            ):
                if len(batch):
                    self.pass_on(batch)

    def pass_on(self, batch: pa.RecordBatch) -> None:
        self.has_rows = True
        self.task.position.records_before += len(batch)
        if self.out.takes_tables and arrow.all_types(batch.schema, arrow.is_storable):
            self.out.write_table(batch)
        else:
            self.out.write(rows_of(batch))
        self.out.hold(0)

    def flush(self) -> None:
        if not self.has_rows:
            # An output without rows still has columns.
            self.pass_on(arrow.empty_batch(self.chosen))
        self.out.flush()
