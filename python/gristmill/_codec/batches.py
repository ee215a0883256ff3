"""Batches of records.

They travel as lists or Arrow batches, and are converted to one of the `FORMATS` for a function.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Iterator, NamedTuple

from gristmill._codec import arrow, libraries, numpy_columns
from gristmill._codec.nearest import as_rows
from gristmill._codec.tables import as_arrow, as_dicts, as_frame

if TYPE_CHECKING:
    import pyarrow as pa

FORMATS = ("list", "pyarrow", "pandas", "polars", "numpy")
# A batch is full above this many bytes, even if it has fewer than `size` rows.
MAX_BYTES = 128 << 20


class Rebatcher:
    """Regroups Arrow batches into batches of `size` rows."""

    def __init__(self, size: int) -> None:
        self.size = size
        self.rows = 0
        self.bytes = 0
        self.pieces: list[pa.RecordBatch] = []

    def add(self, batch: pa.RecordBatch, may_widen: bool) -> Iterator[pa.RecordBatch]:
        """Adds a batch, and yields the batches that are now full.

        Unless `may_widen` is set, a schema change also ends a batch.
        """
        if self.pieces and not may_widen:
            has_same_schema = batch.schema.equals(self.pieces[0].schema)
            if not has_same_schema:
                yield from self.take()

        while len(batch):
            free_rows = self.size - self.rows
            piece = batch.slice(0, free_rows)
            batch = batch.slice(min(len(batch), free_rows))
            self.pieces.append(piece)
            self.rows += len(piece)
            if self.rows < self.size:
                self.bytes += piece.get_total_buffer_size()
            if self.rows == self.size or self.bytes > MAX_BYTES:
                yield from self.take()

    def take(self) -> list[pa.RecordBatch]:
        pieces = self.pieces
        self.pieces = []
        self.rows = 0
        self.bytes = 0
        whole = arrow.combined(pieces) if pieces else None
        return pieces if whole is None else [whole]


def lists_of(records: Iterator[Any], size: int) -> Iterator[list[Any]]:
    def next_list() -> list[Any]:
        return list(islice(records, size))

    # Stops at the first empty list. Unlike a generator, it holds no reference to the previous one.
    return iter(next_list, [])


def formatted(batch: Any, format_: str) -> Any:
    """Converts a list of records or an Arrow batch to one of the `FORMATS`."""
    is_list = type(batch) is list
    if format_ == "list":
        return batch if is_list else as_rows(batch)
    if format_ == "pandas":
        if is_list:
            return as_frame(as_dicts(batch), names=None)
        return libraries.as_pandas(batch)

    if is_list:
        batch = as_arrow(batch, stacks=format_ == "numpy")
    if format_ == "polars":
        return libraries.as_polars(batch)
    if format_ == "numpy":
        return numpy_columns.as_arrays(batch)
    return batch


class Empty(NamedTuple):
    """A batch without rows.

    A function is called on it only to discover the columns of its result.
    """

    batch: pa.RecordBatch
