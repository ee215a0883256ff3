"""The operators of `map_batches`, and that which gives rows the schema of a writer.

An operator that `takes_tables` has the method `write_table`, which takes a batch of Arrow in place of its rows.
"""

from __future__ import annotations

from itertools import groupby, islice
from typing import Any, Callable, Iterable, Iterator, NamedTuple, Sequence

from gristmill._worker import arrow
from gristmill._worker.operators import Operator, as_row
from gristmill._worker.tables import Whole, arrow_column, as_arrow, as_dicts, as_frame, is_table, records_of, settled
from gristmill._worker.values import shown, state

FORMATS = ("list", "pyarrow", "pandas", "polars", "numpy")
# For a function in actors, which give a batch its format.
AS_IT_IS = ""
# Bytes of columns from which a batch is full, whatever its size.
MAX_BYTES = 128 << 20


class Rebatcher:
    """Turns batches of Arrow into such of `size` rows."""

    def __init__(self, size: int) -> None:
        self.size, self.rows, self.bytes = size, 0, 0
        self.pieces: list[Any] = []

    def add(self, batch: Any, may_widen: bool) -> Iterator[Any]:
        """The batches that are complete. Unless they `may_widen`, one ends where the columns change."""
        if self.pieces and not may_widen and not batch.schema.equals(self.pieces[0].schema):
            yield from self.take()
        while len(batch):
            piece, batch = batch.slice(0, self.size - self.rows), batch.slice(min(len(batch), self.size - self.rows))
            self.pieces.append(piece)
            self.rows += len(piece)
            self.bytes += piece.get_total_buffer_size() if self.rows < self.size else 0
            if self.rows == self.size or self.bytes > MAX_BYTES:
                yield from self.take()

    def take(self) -> list[Any]:
        pieces, self.pieces, self.rows, self.bytes = self.pieces, [], 0, 0
        table = arrow.concatenated(pieces) if len(pieces) > 1 else None
        try:
            return pieces if table is None else list(table.combine_chunks().to_batches())
        except ValueError:
            # The indices of a dictionary cannot number the values of all pieces.
            return pieces


def formatted(batch: Any, format_: str) -> Any:
    """A list of records or a batch of Arrow in one of the `FORMATS`."""
    is_list = type(batch) is list
    if format_ == AS_IT_IS:
        return batch
    if format_ == "list":
        return batch if is_list else batch.to_pylist()
    if format_ == "pandas":
        return as_frame(as_dicts(batch), None) if is_list else arrow.as_pandas(batch)
    batch = as_arrow(batch) if is_list else batch
    if format_ == "polars":
        import polars

        return polars.from_arrow(batch)
    return arrow.as_arrays(batch) if format_ == "numpy" else batch


class Empty(NamedTuple):
    """A batch without rows. A function gets it only to show the columns of its result."""

    batch: Any


class Batches(Operator):
    """Writes batches of `size` records, each as one record."""

    def __init__(self, size: int, format_: str, out: Any) -> None:
        self.size, self.format, self.out, self.takes_tables = size, format_, out, format_ != "list"
        self.batch: list[Any] = []
        self.tables = Rebatcher(size)
        # A batch without rows, as long as there have been no others.
        self.empty: Any = None
        self.has_called = False
        # A chain is built from its end, so the first of these operators stays.
        state.task.batcher = self

    def write(self, records: Iterable[Any]) -> None:
        records = iter(records)
        while True:
            self.batch.extend(islice(records, self.size - len(self.batch)))
            if self.batch and self.tables.pieces:
                self.call_each(self.tables.take())
            if len(self.batch) < self.size:
                return
            self.send()

    def write_table(self, batch: Any, is_borrowed: bool = False) -> None:
        """A function may change the memory of a batch that `is_borrowed` from it."""
        if not len(batch):
            self.empty = batch if self.empty is None else self.empty
            return
        if self.batch:
            self.send()
        self.call_each(self.tables.add(batch, state.task.parsed in ("csv", "json")))
        if is_borrowed and self.tables.pieces:
            self.tables.pieces[-1] = arrow.parsed(arrow.serialised(self.tables.pieces[-1]))

    def send(self) -> None:
        batch, self.batch = self.batch, []
        self.call_each([batch])

    def call_each(self, batches: Iterable[Any]) -> None:
        task = state.task
        for batch in batches:
            name, task.name, self.has_called = task.name, "" if task.has_files else task.name, True
            self.call(batch)
            if task.batcher is self:
                task.batched += len(batch)
            # The function may use the same objects for its next batch.
            self.out.hold(0)
            task.name = name

    def call(self, batch: Any) -> None:
        self.out.write([formatted(batch, self.format)])

    def flush(self) -> None:
        self.call_each(self.tables.take())
        if self.batch:
            self.send()
        if not self.has_called:
            self.call_empty()
        self.out.flush()

    def call_empty(self) -> None:
        if self.empty is not None and state.task.keeps_tables:
            self.out.write([Empty(formatted(self.empty, self.format))])


def result_of(function: Callable[[Any], Any], record: Any) -> Any:
    """What a function makes of a batch. For one without rows, a table without rows, or nothing if the function fails."""
    if type(record) is not Empty:
        made = function(record)
        made = arrow.of_arrays(made) if arrow.is_arrays(made) else made
        if isinstance(made, (dict, str, bytes)):
            raise TypeError(f"the function of map_batches must return a list of records or a table, not {shown(made)}")
        return settled(made) if is_table(made) else made
    counts = dict(state.counts)
    try:
        made = result_of(function, record.batch)
        return next(arrow.batches_of(made, False) or iter(())).slice(0, 0) if is_table(made) else ()
    except Exception:
        return ()
    finally:
        state.counts.clear()
        state.counts.update(counts)


def of_batches(function: Callable[[Any], Any], batches: Iterable[Any]) -> Iterator[Any]:
    for record in batches:
        yield from records_of(result_of(function, record))


def with_tables(function: Callable[[Any], Any], batches: Iterable[Any]) -> Iterator[Any]:
    """Like `of_batches`, but a table stays whole, for `Unpack`."""
    for record in batches:
        made = result_of(function, record)
        yield from [Whole(made)] if is_table(made) else records_of(made)


class Unpack(Operator):
    """Passes the results of `with_tables` to an operator that takes tables."""

    def write(self, results: Iterable[Any]) -> None:
        for kind, run in groupby(results, type):
            if kind is not Whole:
                self.out.write(run)
            for (table,) in run if kind is Whole else ():
                batches = arrow.batches_of(table, self.out.keeps_rows)
                if batches is None:
                    self.out.write(records_of(table))
                for batch in batches or ():
                    self.out.write_table(batch, True)


class Cast(Batches):
    """Gives records a schema. `columns` names the items of tuples."""

    def __init__(self, schema: Any, columns: Sequence[str], out: Any) -> None:
        super().__init__(8192, "pyarrow", out)
        self.schema, self.columns = schema, columns or schema.names

    def call(self, batch: Any) -> None:
        import pyarrow

        if type(batch) is list:
            rows = [record if type(record) is dict else as_row(self.columns, record) for record in batch]
            arrays = [of_values(field, [row.get(field.name) for row in rows]) for field in self.schema]
        else:
            own = dict(zip(batch.schema.names, batch.columns))
            arrays = [cast(field, own[field.name] if field.name in own else pyarrow.nulls(len(batch))) for field in self.schema]
        self.out.write_table(pyarrow.RecordBatch.from_arrays(arrays, schema=self.schema))

    def call_empty(self) -> None:
        self.out.write_table(arrow.empty_batch(self.schema))


def of_values(field: Any, values: list[Any]) -> Any:
    """Given a type, pyarrow cuts off the fractions of floats. So it first finds their own type, if they have one."""
    try:
        array = arrow_column(field.name, values)
    except (TypeError, ValueError):
        return cast(field, values)
    return cast(field, values if any(arrow.name_of(one) == "map" for one in arrow.types_in(field.type)) else array)


def cast(field: Any, cells: Any) -> Any:
    import pyarrow

    try:
        if type(cells) is list:
            array = pyarrow.array(cells, field.type)
        elif cells.null_count == len(cells):
            array = pyarrow.nulls(len(cells), field.type)
        else:
            array = cells.cast(field.type)
    except (pyarrow.ArrowException, TypeError, ValueError, OverflowError) as error:
        raise ValueError(f"the column {field.name!r} does not fit the type {field.type} of the schema: {error}") from None
    if array.null_count and not field.nullable:
        raise ValueError(f"the column {field.name!r} has a missing value, but the schema allows none")
    return array
