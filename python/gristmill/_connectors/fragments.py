"""Reads a pyarrow dataset. The calling program lists its fragments, and tasks scan them.

CSV is scanned by the calling program. pyarrow keeps a format's `encoding` and `invalid_row_handler`
only as C++ callbacks, which a dataset neither pickles nor reveals (`FileFormat.wrap` in its
_dataset.pyx).
"""

from __future__ import annotations

import io
import math
import pickle
from itertools import chain
from typing import TYPE_CHECKING, Iterator, Sequence

from gristmill._codec import arrow
from gristmill._codec.tables import rows_of
from gristmill._operators.base import Operator
from gristmill._task.intake import EMPTY_MARK
from gristmill._task.writer import Records

if TYPE_CHECKING:
    import pyarrow as pa
    import pyarrow.dataset as ds
    from pyarrow.fs import FileSystem

# With fewer than `MIN_TASKS` files, Parquet is split by row group. With more than `MAX_TASKS`,
# several files share a task.
MIN_TASKS = 32
MAX_TASKS = 1024
# Maximum number of rows decoded at a time. For Parquet, also the target size of those rows in
# bytes.
MAX_BATCH_ROWS = 32_768
BATCH_BYTES = 2 << 20
# Columns that pyarrow offers beside those of the schema, and whose values depend on the whole scan.
POSITIONS = ("__fragment_index", "__batch_index", "__last_in_fragment")


def leaves_of(dataset: ds.Dataset) -> list[ds.Dataset]:
    """Flattens a union into its underlying datasets."""
    if not hasattr(dataset, "children"):
        return [dataset]

    leaves = []
    for child in dataset.children:
        leaves += leaves_of(child)
    return leaves


def file_systems_of(fragments: Sequence[list[ds.FileFragment]]) -> list[FileSystem]:
    """The distinct file systems of the fragments of all leaves.

    They are taken from the fragments, because each may have its own, and because pyarrow 27 crashes
    if that of an in-memory dataset is read.
    """
    file_systems = []
    for fragment in chain.from_iterable(fragments):
        file_system = fragment.filesystem
        if file_system and file_system not in file_systems:
            file_systems.append(file_system)
    return file_systems


def pieces_of(fragments: Sequence[list[ds.FileFragment]]) -> list[ds.FileFragment]:
    """Divides the fragments of all leaves for the tasks."""
    fragment_count = sum(map(len, fragments))
    max_pieces = math.ceil(MIN_TASKS / max(fragment_count, 1))

    pieces = []
    for fragment in chain.from_iterable(fragments):
        pieces += divided(fragment, max_pieces)
    return pieces


def records_of(pieces: list[ds.FileFragment], scan: Scan) -> Iterator[bytes]:
    """The input records of `Scan`.

    Each is a pickled fragment, or a pickled pair of a path and a batch that was read here.
    """
    from pyarrow.dataset import CsvFileFormat

    for piece in pieces:
        if isinstance(piece.format, CsvFileFormat):
            for batch in scan.batches_of(piece, scan.columns):
                stream = arrow.serialised(batch).to_pybytes()
                yield pickle.dumps((piece.path, stream))
        else:
            file = io.BytesIO()
            Pickler(file, scan.file_systems).dump(piece)
            yield file.getvalue()


def divided(fragment: ds.FileFragment, max_pieces: int) -> list[ds.FileFragment]:
    has_row_groups = hasattr(type(fragment), "row_groups")
    if max_pieces == 1 or not has_row_groups:
        return [fragment]

    group_ids = [group.id for group in fragment.row_groups]
    piece_count = min(max_pieces, len(group_ids))
    pieces = []
    for index in range(piece_count):
        start = len(group_ids) * index // piece_count
        end = len(group_ids) * (index + 1) // piece_count
        pieces.append(fragment.subset(row_group_ids=group_ids[start:end]))
    return pieces


class Pickler(pickle.Pickler):
    """Pickles a fragment with a number in place of its file system.

    Delta Lake's file system would include the table's whole file list.
    """

    def __init__(self, file: io.BytesIO, file_systems: list[FileSystem]) -> None:
        import pyarrow.fs

        super().__init__(file)
        self.file_system_class = pyarrow.fs.FileSystem
        self.file_systems = file_systems

    def persistent_id(self, value: object) -> int | None:
        if isinstance(value, self.file_system_class):
            return self.file_systems.index(value)
        return None


class Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, file_systems: list[FileSystem]) -> None:
        super().__init__(io.BytesIO(data))
        self.file_systems = file_systems

    def persistent_load(self, number: int) -> FileSystem:
        return self.file_systems[number]


def rows_at_a_time(fragment: ds.FileFragment) -> int:
    rows = MAX_BATCH_ROWS
    # Only Parquet has row groups.
    row_groups = getattr(fragment, "row_groups", ())
    for group in row_groups:
        if group.num_rows:
            # Add a byte, so that the divisor is never zero.
            group_bytes = group.total_byte_size + 1
            rows_that_fit = group.num_rows * BATCH_BYTES // group_bytes
            rows = min(rows, rows_that_fit)
    return max(1, rows)


class Scan(Operator):
    """The first operator of a chain.

    It takes pairs whose values come from `records_of`, and emits their rows.
    """

    label = "read_dataset"
    gives_tables = True
    is_external = True

    def __init__(
        self,
        file_systems: list[FileSystem],
        schema: pa.Schema,
        chosen: pa.Schema,
        filter_: ds.Expression | None,
        columns: list[str] | None = None,
    ) -> None:
        """`schema` is that of the dataset, and `chosen` that of the result.

        `columns` may have "user.id", which `chosen` names "id".
        """
        self.file_systems = file_systems
        self.schema = schema
        self.chosen = chosen
        self.columns = columns
        self.filter = filter_
        self.has_rows = False

    def batches_of(
        self, fragment: ds.FileFragment, columns: list[str] | None
    ) -> Iterator[pa.RecordBatch]:
        # Disable threads and read-ahead, so that a slow function applies backpressure to the scan.
        batches = fragment.to_batches(
            schema=self.schema,
            columns=columns,
            filter=self.filter,
            batch_size=rows_at_a_time(fragment),
            batch_readahead=0,
            use_threads=False,
        )
        nonempty_batches = filter(len, batches)
        return nonempty_batches

    def write(self, pairs: Records) -> None:
        columns = self.columns or self.chosen.names
        is_only_counted = getattr(self.out, "end", None) == "count"
        if is_only_counted:
            columns = []

        for _, data in pairs:
            piece = Unpickler(data, self.file_systems).load()
            if isinstance(piece, tuple):
                path, stream = piece
                self.begin_file(path)
                self.pass_on(arrow.parsed(stream))
            else:
                self.begin_file(piece.path)
                for batch in self.batches_of(piece, columns):
                    self.pass_on(batch)

    def begin_file(self, path: str) -> None:
        previous = self.task.scope.file
        if previous is not None and previous != path:
            self.task.position.has_files = True
        self.task.scope.file = path

    def pass_on(self, batch: pa.RecordBatch) -> None:
        self.has_rows = True
        self.task.position.records_before += len(batch)
        if self.out.takes_tables and arrow.all_types(batch.schema, arrow.is_storable):
            self.out.write_table(batch)
        else:
            self.out.write(rows_of(batch))
        self.out.end_input_frame(length=0)

    def flush(self) -> None:
        if not self.has_rows:
            # The program sees only the fragments.
            self.task.counts[EMPTY_MARK] = 1
            # Emit an empty batch, so that an output without rows still has its columns.
            self.pass_on(arrow.empty_batch(self.chosen))
        self.out.flush()
