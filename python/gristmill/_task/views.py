"""A view is an Arrow batch held by the program, plus the operators' changes to it: removed rows and
changed columns.

Columns that no function reads never enter the interpreter. The other sides are `input/views.rs` and
`output/views.rs` in runners/src/python.
"""

from __future__ import annotations

import functools
import marshal
import struct
from array import array
from itertools import chain
from typing import (
    TYPE_CHECKING,
    Any,
    Container,
    Dict,
    Iterable,
    Iterator,
    List,
    Mapping,
    Sequence,
    Union,
)

from gristmill._codec import arrow, schemas
from gristmill._codec.columns import columns_in, pickled_lists, rows_in_lists
from gristmill._codec.nearest import as_lists
from gristmill._task.frames import MARSHAL_VERSION, Up
from gristmill._task.streams import Streams

if TYPE_CHECKING:
    import pyarrow as pa

Row = Dict[str, Any]
# Maps each column's name to its index in the source or, if a function has produced the column, to
# its cells.
Columns = Dict[str, Union[int, List[Any]]]
# The length of the marshalled header that follows it in a frame.
HEADER_LENGTH = struct.Struct("<I")


class Source:
    """The batch that a view refers to."""

    def __init__(
        self,
        reference: int | bytes,
        names: list[str] | None,
        length: int,
        size: int,
        is_arrow: bool,
        content: Any,
        objects: Container[int] = (),
    ) -> None:
        """`reference` is the batch's number in the program, or its Arrow stream. `content` holds
        the columns that functions read. `objects` are the indexes of its columns of objects.

        Without `names`, the source is a block of JSON, and `content` holds pickled rows.
        """
        self.reference = reference
        self.names = names or []
        self.length = length
        self.size = size
        self.is_arrow = is_arrow
        self.is_json = names is None
        self.content = content
        self.objects = objects
        # The cells of the columns for which its Arrow stream has only placeholders.
        self.cells: dict[str, list[Any]] = {}
        self.fetched_rows: list[Row] | None = None
        # Whether the current functions can change neither its rows nor their cells.
        self.is_read_only = False

    @classmethod
    def from_frame(cls, number: int, frame: memoryview) -> Source:
        (header_length,) = HEADER_LENGTH.unpack_from(frame)
        header_end = HEADER_LENGTH.size + header_length
        header = frame[HEADER_LENGTH.size : header_end]
        names, length, size, is_arrow, objects = marshal.loads(header)
        return cls(number, names, length, size, is_arrow, frame[header_end:], objects)

    @classmethod
    def from_answer(cls, answer: bytes) -> Source:
        """Parses the answer to a `FETCH` frame."""
        return cls.from_frame(number=0, frame=memoryview(answer))

    @classmethod
    def from_stream(cls, stream: bytes) -> Source:
        batch = arrow.parsed(stream)
        return cls(
            reference=stream,
            names=batch.schema.names,
            length=len(batch),
            size=len(stream),
            is_arrow=True,
            content=stream,
        )

    def batch(self) -> pa.RecordBatch:
        """The content, if it is Arrow."""
        return arrow.parsed(self.content)

    def lists(self, reads: Sequence[str] | None = None) -> Iterable[list[Row]]:
        """Decodes the content into new rows. They have at least the columns in `reads`."""
        if self.is_json:
            return pickled_lists(self.content)
        return rows_in_lists(self.columns(reads), self.length)

    def columns(self, reads: Sequence[str] | None = None) -> dict[str, Iterable[Any]]:
        """Decodes the content of a table into new cells, at least for the columns in `reads`."""
        if not self.is_arrow:
            return columns_in(self.content)

        batch = self.batch()
        if reads is not None:
            indexes = [n for n, name in enumerate(batch.schema.names) if name in reads]
            batch = batch.select(indexes)
        return {**dict(zip(batch.schema.names, as_lists(batch))), **self.cells}

    def fetch_all_columns(self, streams: Streams) -> None:
        """Replaces the content by one that has all columns."""
        if isinstance(self.reference, int):
            whole = self.fetched_whole(streams)
            self.content = whole.content
            self.is_arrow = whole.is_arrow

    def fetched_whole(self, streams: Streams) -> Source:
        if not self.is_json:
            return View.from_source(self).fetched(streams, as_arrow=False)

        answer = streams.ask(Up.FETCH, struct.pack("<Q", self.reference))
        return Source.from_answer(answer)

    def whole_rows(self, streams: Streams) -> list[Row]:
        """Asks the program, once, for this block's JSON rows with all their fields."""
        if self.fetched_rows is None:
            lists = self.fetched_whole(streams).lists()
            self.fetched_rows = list(chain.from_iterable(lists))
        return self.fetched_rows

    def cells_of_row(self, number: int, columns: Mapping[str, int], streams: Streams) -> Row:
        """Some cells of a table's row. `columns` maps their names to their indexes."""
        if not columns:
            return {}

        if isinstance(self.reference, bytes):
            batch = self.batch().slice(number, 1).select(list(columns.values()))
            return {name: cells[0] for name, cells in zip(columns, as_lists(batch))}

        rows: list[Row] = View(self, [number], dict(columns)).records(streams)
        return rows[0]

    @functools.cached_property
    def originals(self) -> dict[str, Sequence[Any]]:
        """The cells of each column, decoded afresh so that no function has mutated them."""
        if self.is_arrow:
            batch = self.batch()
            return dict(zip(batch.schema.names, as_lists(batch)))

        return {name: list(column) for name, column in columns_in(self.content).items()}


def encoded(
    length: int,
    columns: Mapping[str, object],
    source: object = None,
    numbers: object = None,
    keys: object = None,
) -> bytes:
    parts: list[Any] = [(length, len(columns), source, numbers)]
    for name, column in columns.items():
        parts += [name, column]
    if keys is not None:
        parts.append(keys)
    return b"".join(marshal.dumps(part, MARSHAL_VERSION) for part in parts)


class View:
    def __init__(
        self,
        source: Source,
        numbers: Sequence[int],
        columns: Columns,
        keys: list[Any] | None = None,
    ) -> None:
        """`numbers` are the view's row numbers in the source, ascending.

        With `keys`, the records are pairs.
        """
        self.source = source
        self.numbers = numbers
        self.columns = columns
        self.keys = keys

    @classmethod
    def from_source(cls, source: Source) -> View:
        columns: Columns = {name: index for index, name in enumerate(source.names)}
        return cls(source, range(source.length), {**columns, **source.cells})

    @classmethod
    def from_table(cls, batch: pa.RecordBatch, cells: Mapping[str, list[Any]]) -> Iterator[View]:
        """The views of a table. `cells` has the columns for which it has only placeholders."""
        start = 0
        for stream in arrow.streams_of(batch):
            source = Source.from_stream(stream.to_pybytes())
            end = start + source.length
            source.cells = {name: column[start:end] for name, column in cells.items()}
            yield cls.from_source(source)
            start = end

    def __len__(self) -> int:
        return len(self.numbers)

    def with_rows(self, positions: Sequence[int]) -> View:
        columns = dict(self.columns)
        for name, cells in self.computed_columns().items():
            columns[name] = [cells[position] for position in positions]

        numbers = [self.numbers[position] for position in positions]
        return View(self.source, numbers, columns)

    def computed_columns(self) -> dict[str, list[Any]]:
        """The columns that functions have made."""
        return {
            name: column for name, column in self.columns.items() if not isinstance(column, int)
        }

    def names_of_objects(self) -> list[str]:
        """The columns of objects that are still in the source."""
        objects = self.source.objects
        return [
            name
            for name, column in self.columns.items()
            if isinstance(column, int) and column in objects
        ]

    def with_objects(self, streams: Streams, names: Container[str] | None = None) -> View:
        """Fetches all columns of objects, or those with these names, as if a function had just
        made them.
        """
        wanted: Columns = {
            name: self.columns[name]
            for name in self.names_of_objects()
            if names is None or name in names
        }
        if not wanted:
            return self

        fetched = View(self.source, self.numbers, wanted).fetched(streams, as_arrow=False)
        cells = {name: list(column) for name, column in fetched.originals.items()}
        return View(self.source, self.numbers, {**self.columns, **cells}, self.keys)

    def encoded(self, columns: Mapping[str, object], keys: object = None) -> bytes:
        """Encodes the view for the task's output."""
        return encoded(len(self), columns, self.source.reference, self.packed_numbers(), keys)

    def packed_numbers(self) -> bytes | None:
        has_all_rows = len(self) == self.source.length
        return None if has_all_rows else array("I", self.numbers).tobytes()

    def fetched(self, streams: Streams, as_arrow: bool) -> Source:
        """Asks the program for the columns that come from the source."""
        source_columns = {
            name: column for name, column in self.columns.items() if isinstance(column, int)
        }
        question = encoded(len(self), source_columns, self.source.reference, self.packed_numbers())
        answer = streams.ask(Up.FETCH, bytes([as_arrow]), question)
        return Source.from_answer(answer)

    def records(self, streams: Streams) -> list[Any]:
        computed = self.computed_columns()
        source = self.fetched(streams, as_arrow=False)
        lists = source.lists(reads=list(self.columns))
        rows = list(chain.from_iterable(lists))

        if computed:
            for index, row in enumerate(rows):
                rows[index] = {
                    name: computed[name][index] if name in computed else row[name]
                    for name in self.columns
                }

        if self.keys is None:
            return rows
        return list(zip(self.keys, rows))

    def to_arrow(self, streams: Streams, stacks: bool, known: schemas.Columns) -> pa.RecordBatch:
        """`known` has the columns whose types are declared."""
        view = self.with_objects(streams)
        batch = view.fetched(streams, as_arrow=True).batch()
        for index, (name, column) in enumerate(view.columns.items()):
            if not isinstance(column, int):
                cells = schemas.array_for(name, column, known, stacks)
                batch = batch.add_column(index, name, cells)
        return batch
