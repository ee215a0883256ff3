"""The operators of `map_batches` and `map_groups`, and those that infer a schema or cast rows to a
writer's schema.
"""

from __future__ import annotations

from itertools import groupby, islice
from typing import TYPE_CHECKING, Any, Iterable, Iterator, Sequence

from gristmill._calls.awaiting import awaited
from gristmill._calls.function import Function
from gristmill._codec import arrow, libraries, schemas
from gristmill._codec.array_columns import holds_arrays
from gristmill._codec.batches import Empty, Rebatcher, formatted
from gristmill._codec.casts import cast, typed_column
from gristmill._codec.cells import survive_round_trip
from gristmill._codec.schemas import Columns
from gristmill._codec.tables import FailedRow, Unsettled, Whole, as_arrow, as_row
from gristmill._operators.base import Beginning, Each, Operator
from gristmill._operators.ends import End
from gristmill._script.context import Scope
from gristmill._script.failures import UserError
from gristmill._script.values import shown
from gristmill._task.received import Origins
from gristmill._task.views import View
from gristmill._task.writer import Record, Records, Table, UserFunction

if TYPE_CHECKING:
    import pyarrow as pa

# The pair that precedes the pairs of each key, after a sort that marks keys.
KEY_MARK = (True, None)
# Marks the start of a new key among sorted records.
NEXT_KEY = object()
# Maximum bytes of a group, because Arrow's string and list offsets have 31 bits.
MAX_GROUP = 2**31 - 1
# The batch size of the operators for which the user chooses none.
BATCH_ROWS = 8192


class Batches(Operator):
    """Groups records into batches of `size`, and writes each batch as one record.

    A batch is a list or, with `takes_tables`, may also be an Arrow batch.
    """

    depends_on_task_boundaries = True
    holds_records = True

    def __init__(
        self, size: int, takes_tables: bool, stacks: bool = False, declared: Columns | None = None
    ) -> None:
        """With `stacks`, a new column of arrays that all have the same shape becomes a column of
        fixed-size lists. `declared` has the types of new columns.
        """
        self.size = size
        self.takes_tables = takes_tables
        self.batch_rows = size
        self.stacks = stacks
        self.declared = declared or {}
        self.batch: list[Record] = []
        self.tables = Rebatcher(size)
        self.origins = Origins()
        # The first empty batch. It supplies the columns if the task gets no rows.
        self.empty: Table = None
        self.has_called = False

    def begin(self) -> None:
        # Only the chain's first batcher should report progress. Chains are built back to front, so
        # its assignment comes last and wins.
        self.task.position.batcher = self
        self.task.openings.append(self.origins)
        self.keeps_tables = self.takes_tables and self.out.keeps_tables
        self.keeps_rows = self.out.keeps_cells

    def write(self, records: Records) -> None:
        records = iter(records)
        while True:
            room = self.size - len(self.batch)
            self.batch.extend(islice(records, room))
            if self.batch and self.tables.pieces:
                self.call_tables(self.tables.take())
            if len(self.batch) < self.size:
                return
            self.send()

    def write_view(self, view: View) -> None:
        if self.out.keeps_cells and would_change(view):
            return self.write(view.records(self.task.streams))

        view = view.with_objects(self.task.streams)
        # A table would give later functions over rows lists in place of arrays.
        has_arrays = any(map(holds_arrays, view.computed_columns().values()))
        must_stay_rows = has_arrays and not self.keeps_tables

        batch = None
        try:
            if view.columns and arrow.is_installed() and not must_stay_rows:
                batch = view.to_arrow(self.task.streams, self.stacks, self.declared)
        except (TypeError, ValueError):
            pass

        if batch is None:
            return self.write(view.records(self.task.streams))

        self.add(batch, may_widen=True, is_borrowed=False)

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        may_widen = self.task.position.parsed_format in ("csv", "json")
        self.add(batch, may_widen, is_borrowed)

    def add(self, batch: Table, may_widen: bool, is_borrowed: bool) -> None:
        if not len(batch):
            if self.empty is None:
                self.empty = batch
            return

        if self.batch:
            self.send()
        # Rows that wait for a later batcher would keep all further input in the program.
        is_first = self.task.position.batcher is self
        self.origins.add(batch, self.task.received if is_first else None)
        self.call_tables(self.tables.add(batch, may_widen))

        if is_borrowed and self.tables.pieces:
            # Copy the rows that stay buffered.
            serialised = arrow.serialised(self.tables.pieces[-1])
            self.tables.pieces[-1] = arrow.parsed(serialised)

    def send(self) -> None:
        batch = self.batch
        self.batch = []
        self.call_each([batch])

    def call_tables(self, batches: Iterable[Table]) -> None:
        received = self.task.received
        for batch in batches:
            self.task.received = self.origins.take(batch) or received
            self.call_each([batch])
        self.task.received = received

    def call_each(self, batches: Iterable[Record]) -> None:
        scope = self.task.scope
        position = self.task.position
        for batch in batches:
            file = scope.file
            if position.has_files:
                scope.file = ""

            self.has_called = True
            size = len(batch)
            self.call(batch)
            if position.batcher is self:
                position.batched += size

            # Have later operators copy or send any results that they hold, because the function may
            # reuse those objects for its next batch.
            self.out.end_input_frame(length=0)
            scope.file = file

    def call(self, batch: Record) -> None:
        self.out.write([batch])

    def flush(self) -> None:
        self.call_tables(self.tables.take())
        if self.batch:
            self.send()
        if not self.has_called:
            self.call_empty()
        self.out.flush()

    def call_empty(self) -> None:
        if self.empty is not None and self.out.keeps_tables:
            self.out.write([Empty(self.empty)])


def would_change(view: View) -> bool:
    """Whether a table would change a cell of this view, apart from the arrays of a function."""
    if view.names_of_objects():
        return True

    computed = view.computed_columns().values()
    return not all(holds_arrays(cells) or survive_round_trip(cells) for cells in computed)


class Marked(Beginning):
    """Forwards the values of a sort that marks key boundaries, with `NEXT_KEY` at each boundary."""

    def apply(self, pairs: Records) -> Records:
        return (NEXT_KEY if key else value for key, value in pairs)


class Groups(Batches):
    """Collects the records of each key into one batch."""

    depends_on_task_boundaries = False

    def __init__(self, format_: str) -> None:
        super().__init__(BATCH_ROWS, takes_tables=format_ != "list")
        # The tables and the lists of records that the current group has so far, and the bytes of
        # these tables.
        self.pieces: list[Any] = []
        self.bytes = 0

    def write(self, records: Records) -> None:
        for is_mark, run in groupby(records, lambda record: record is NEXT_KEY):
            if is_mark:
                self.send()
            else:
                self.pieces.append(list(run))

    def add(self, batch: Table, may_widen: bool, is_borrowed: bool) -> None:
        if not len(batch):
            return super().add(batch, may_widen, is_borrowed)
        self.pieces.append(batch)
        self.bytes += batch.get_total_buffer_size()
        if self.bytes > MAX_GROUP:
            first_row = formatted(batch.slice(0, 1), "list")[0]
            raise UserError(
                f"the group of {shown(first_row)} exceeds 2 GiB; "
                "select fewer columns, or add to its key"
            )

    def send(self) -> None:
        pieces = self.pieces
        self.pieces = []
        self.bytes = 0
        if not pieces:
            return

        group: Any = None
        are_tables = all(type(piece) is not list for piece in pieces)
        if are_tables:
            group = arrow.combined(pieces)
        if group is None:
            group = []
            for piece in pieces:
                group.extend(formatted(piece, "list"))
        self.call_each([group])

    def flush(self) -> None:
        self.send()
        super().flush()


class MapBatches(Each):
    """Calls the function of `map_batches`.

    A returned table or list is wrapped in `Whole`, which `Unpack` later expands.
    """

    resizes = True
    may_share_results = True
    is_batched = True
    method = "map_batches"

    def __init__(
        self,
        function: UserFunction,
        format_: str,
        column: str | None = None,
        columns: Columns | None = None,
    ) -> None:
        self.function = Function(self.method, function, format_, column=column, columns=columns)
        self.functions = (function,)
        self.batch_format = format_

    @classmethod
    def of(cls, function: Function) -> MapBatches:
        """Passes only the arguments that are needed, because they identify saved calls."""
        if function.columns is not None:
            return cls(function.call, function.format, function.column, function.columns)
        if cls.method == "map_groups":
            return cls(function.call, function.format)
        return cls(function.call, function.format, function.column)

    def begin(self) -> None:
        self.keeps_tables = self.out.keeps_tables
        self.keeps_cells = self.function.column is not None and self.out.keeps_rows

    def apply(self, batches: Records) -> Iterator[Record]:
        function = self.function.call
        results_of = self.function.results_of
        for batch in batches:
            if type(batch) is Empty:
                yield from columns_for(self.function, batch.batch, self.task.scope)
                continue

            try:
                record = self.function.argument_of(batch)
                result = awaited(function(record), is_flat=True)
            except Exception:
                if self.function.reads is not None or self.function.fields_of_batch():
                    # The error message reads this variable, and should show all columns.
                    record = formatted(batch, self.function.format)  # noqa: F841
                raise
            yield from results_of(batch, result)


class MapGroups(MapBatches):
    """Calls the function of `map_groups`."""

    method = "map_groups"


def columns_for(function: Function, empty: Table, scope: Scope) -> list[Whole]:
    """Calls a function on an empty batch to discover its output columns.

    Returns [] if the call fails or returns no table.
    """
    counts = dict(scope.counts)
    try:
        returned = function.call(function.argument_of(empty))
        returned = awaited(returned, is_flat=True)
        (whole,) = function.results_of(empty, returned)
        batches = libraries.batches_of(whole.table, keeps_rows=False, like=whole.like)
        if batches is None:
            return []

        first_batch = next(batches)
        return [Whole(first_batch.slice(0, 0))]
    except Exception:
        return []
    finally:
        scope.reset(counts)


class Unpack(Operator):
    """Unwraps each `Whole` into batches or records."""

    gives_tables = True

    def __init__(self, dropped: bytes = b"") -> None:
        """`dropped` is the schema of the columns that were dropped because the function does not
        read them. A result with such a name gets the same type as if they had stayed.
        """
        self.dropped = dropped

    def begin(self) -> None:
        self.keeps_tables = self.out.keeps_tables
        self.keeps_rows = self.out.keeps_rows or not self.out.takes_tables

        # The key columns of the next operator, if that sorts these results.
        self.sort_keys: list[str] = []
        if isinstance(self.out, End) and isinstance(self.out.end, dict):
            self.sort_keys = self.out.end.get("order", [])

    def with_dropped(self, like: pa.Schema) -> pa.Schema:
        import pyarrow

        fields = [*like, *schemas.parsed(self.dropped)]
        return pyarrow.schema(fields, like.metadata)

    def write(self, results: Records) -> None:
        for kind, run in groupby(results, type):
            if kind is FailedRow:
                self.write(result for failed in run for result in failed.results)
                continue
            if kind is not Whole:
                self.out.write(run)
                continue

            for table, like in run:
                if self.dropped and like is not None:
                    like = self.with_dropped(like)

                batches = None
                if self.out.takes_tables and type(table) is not list:
                    batches = libraries.batches_of(table, self.out.keeps_rows, like)

                if batches is not None:
                    for batch in batches:
                        self.out.write_table(batch, is_borrowed=True)
                elif type(table) is Unsettled and self.out.takes_tables and self.out.keeps_rows:
                    for view in View.from_table(table.batch, table.cells):
                        self.out.write_view(view)
                else:
                    libraries.refuse_lost_order(table, self.sort_keys)
                    self.out.write(libraries.returned_records(table, like))


class Examples(Batches):
    """Forwards one sample row for each distinct schema."""

    depends_on_task_boundaries = False

    def __init__(self) -> None:
        super().__init__(BATCH_ROWS, takes_tables=True)
        self.schemas: set[bytes] = set()

    def call(self, batch: Any) -> None:
        if type(batch) is list:
            batch = as_arrow([as_row((), record) for record in batch])

        schema = batch.schema.serialize().to_pybytes()
        if schema not in self.schemas:
            self.schemas.add(schema)
            self.out.write_table(batch.slice(0, 1))

    def call_empty(self) -> None:
        if self.empty is not None:
            self.out.write_table(self.empty)


class Cast(Batches):
    """Casts records to a schema. `columns` names the items of tuples."""

    def __init__(self, schema: pa.Schema, columns: Sequence[str]) -> None:
        super().__init__(BATCH_ROWS, takes_tables=True)
        self.schema = schema
        self.columns = columns or schema.names

    def begin(self) -> None:
        super().begin()
        # The schema gives an empty output its columns.
        self.keeps_tables = False

    def call(self, batch: Any) -> None:
        import pyarrow

        if type(batch) is list:
            arrays = self.arrays_of_records(batch)
        else:
            arrays = self.arrays_of_table(batch)
        self.out.write_table(pyarrow.RecordBatch.from_arrays(arrays, schema=self.schema))

    def arrays_of_records(self, records: list[Record]) -> list[pa.Array]:
        rows = [
            record if type(record) is dict else as_row(self.columns, record) for record in records
        ]
        arrays = []
        for field in self.schema:
            values = [row.get(field.name) for row in rows]
            arrays.append(typed_column(field, values))
        return arrays

    def arrays_of_table(self, batch: Table) -> list[pa.Array]:
        import pyarrow

        columns = dict(zip(batch.schema.names, batch.columns))
        arrays = []
        for field in self.schema:
            if field.name in columns:
                cells = columns[field.name]
            else:
                cells = pyarrow.nulls(len(batch))
            arrays.append(cast(field, cells))
        return arrays

    def end_files(self, count: int) -> None:
        self.call_tables(self.tables.take())
        if self.batch:
            self.send()
        self.out.end_files(count)

    def call_empty(self) -> None:
        self.out.write_table(arrow.empty_batch(self.schema))
