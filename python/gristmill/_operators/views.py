"""Lets operators that filter rows or change columns work on views, so that untouched columns keep
their types.

`with_views` puts an `Open` before each run of such operators. If the run has functions, `Open`
feeds them rows, and a `Close` after them rebuilds a view from the rows that arrive. Records that
come from no table pass through both unchanged. A run may also end in a map that provably reads only
some columns. A `Release` then follows that map.
"""

from __future__ import annotations

import traceback
from collections import deque
from itertools import islice, takewhile
from typing import Any, Iterator, Sequence

from gristmill._calls.copies import restored, snapshot
from gristmill._codec import arrow
from gristmill._codec.cells import are_same, estimated_bytes
from gristmill._operators.base import Beginning, Operator
from gristmill._operators.ends import WithKeys
from gristmill._script.values import IMMUTABLE
from gristmill._task.position import Cursor
from gristmill._task.views import Columns, Row, Source, View
from gristmill._task.writer import Record, Records, Table

# Maximum total bytes of the batches that stay open because other interpreters are still processing
# their rows.
MAX_OPEN_BYTES = 64 << 20
# Flush threshold of a view, in bytes of new cells.
VIEW_BYTES = 2 << 20


def columns_read(run: Sequence[Operator]) -> list[str] | None:
    reads: set[str] | None = set()
    for operator in reversed(run):
        reads = operator.needs(reads)
    return None if reads is None else sorted(reads)


def with_narrow_map(chain: Sequence[Operator]) -> Sequence[Operator]:
    """Gives a task's first map only the columns that it provably reads.

    For JSON, earlier operators may only filter rows.
    """
    run = list(takewhile(lambda operator: operator.takes_views, chain[1:]))
    readers = chain[1 : len(run) + 2]
    if not (readers and readers[-1].maps_rows and all(operator.is_proven() for operator in run)):
        return chain

    reads = columns_read(readers)
    if reads is None:
        return chain

    only_filters = all(type(operator).arranged is Operator.arranged for operator in run)
    if not (chain[0].gives_tables or (chain[0].gives_json and only_filters)):
        return chain

    rest = chain[len(readers) + 1 :]
    return [chain[0], Open(reads, True, False), *readers, Release(), *rest]


def with_views(chain: Sequence[Operator]) -> Iterator[Operator]:
    """Inserts `Open` and `Close` around each run of view operators that receives tables and whose
    successor also takes tables.
    """
    rest = deque(chain)
    while rest:
        previous = rest.popleft()
        yield previous
        if not previous.gives_tables:
            continue

        run = list(takewhile(lambda operator: operator.takes_views, rest))
        if len(run) < len(rest):
            taker = rest[len(run)]
        else:
            taker = WithKeys(any(operator.sorts for operator in run))
        if not (run and taker.takes_tables):
            continue

        # Process single rows up to the last function, or up to a later limit, because a limit must
        # stop the function at the exact row. The remaining operators work on whole views.
        has_functions = any(operator.calls for operator in run)
        is_keyed = isinstance(taker, WithKeys)
        row_operators = []
        if has_functions:
            last = max(n for n, operator in enumerate(run) if operator.calls or operator.stops)
            row_operators = run[: last + 1]
        yield Open(columns_read(row_operators), has_functions or taker.keeps_rows)
        yield from row_operators
        if has_functions:
            yield Close(all(operator.is_proven() for operator in row_operators), is_keyed)

        yield from run[len(row_operators) :]
        if is_keyed:
            rest = deque([taker])
        else:
            rest = deque(islice(rest, len(run), None))


class Open(Beginning):
    takes_tables = True

    def __init__(
        self, reads: list[str] | None, keeps_rows: bool, keeps_tables: bool = True
    ) -> None:
        """`reads` lists the columns that the functions need, or is None if they may need any."""
        self.reads = reads
        self.keeps_rows = keeps_rows
        self.keeps_tables = keeps_tables
        self.label = f"columns {', '.join(reads)}" if reads else ""

    def begin(self) -> None:
        self.cursor = self.task.cursor
        self.task.cursor = None
        if self.cursor:
            self.cursor.is_narrow = self.reads is not None
            *self.operators, close = self.cursor.operators
            assert isinstance(close, Close), "it has made the cursor"
            self.close = close
            self.task.openings.append(self)

    def apply(self, records: Records) -> Records:
        return records

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        for stream in arrow.streams_of(batch):
            self.write_view(View.from_source(Source.from_stream(stream.to_pybytes())))

    def write_view(self, view: View) -> None:
        cursor = self.cursor
        source = view.source
        if not cursor:
            return self.out.write_view(view)

        self.close.opened.append(View(source, (), self.columns_before(self.close, source)))
        cursor.source = source
        cursor.count = 0
        for rows in source.lists(self.reads):
            cursor.count += len(rows)
            if isinstance(source.reference, int):
                cursor.remaining = self.task.position.track(rows)
            else:
                cursor.remaining = iter(rows)
            self.out.write(cursor.remaining)

        cursor.source = None
        if sum(opened.source.size for opened in self.close.opened) > MAX_OPEN_BYTES:
            for window in cursor.windows:
                window.drain()

        if all(window.is_idle() for window in cursor.windows):
            self.close.finish_before(None)

    def columns_before(self, operator: object, source: Source) -> Columns:
        """The columns of the rows that `operator` receives.

        Columns that functions will add are included, but are still empty.
        """
        columns = View.from_source(source).columns
        for earlier in self.operators:
            if earlier is operator:
                break
            columns = earlier.arranged(columns, self.reads is not None)
        return columns

    def oldest(self) -> int | None:
        for view in self.close.opened:
            if isinstance(view.source.reference, int):
                return view.source.reference
        return None

    def complete(self, error: BaseException) -> None:
        assert self.cursor
        source, number = self.cursor.place()
        variables = self.failed_locals(error)
        if not isinstance(source, Source) or not variables or self.reads is None:
            return

        row = variables["record"]
        if type(row) is not dict:
            return

        columns = self.columns_before(variables["self"], source)
        columns = {name: [row[name]] if name in row else column for name, column in columns.items()}
        streams = self.task.streams
        if source.is_json:
            whole_row = source.whole_rows(streams)[number]
        else:
            whole_row = View(source, [number], columns).records(streams)[0]

        row.clear()
        row.update(whole_row)

    def failed_locals(self, error: BaseException) -> Any:
        """The local variables of the innermost of its operators that held a record, or None."""
        frames = [
            frame.f_locals
            for frame, _ in traceback.walk_tb(error.__traceback__)
            if "record" in frame.f_locals
        ]
        for variables in reversed(frames):
            if any(variables.get("self") is operator for operator in self.operators):
                return variables
        return None


class Close(Operator):
    def __init__(self, are_read_only: bool, is_keyed: bool) -> None:
        """`are_read_only` means that the functions provably only read fields.

        With `is_keyed`, each record is a pair (key, row).
        """
        self.are_read_only = are_read_only
        self.is_keyed = is_keyed

        # Tables whose rows may still arrive, each with the columns expected in those rows.
        self.opened: deque[View] = deque()
        # Buffered records of the first open table, their row numbers in it, and the bytes of their
        # new cells.
        self.records: list[Record] = []
        self.numbers: list[int] = []
        self.bytes = 0
        self.has_sent = False

    def begin(self) -> None:
        self.cursor = Cursor(self)
        self.task.cursor = self.cursor
        # If the task streams its output, the maximum rows of the next view; otherwise 0. A timer is
        # not used, because the inferred types would then depend on timing.
        self.max_rows = int(self.task.description.delivers)

    def write(self, records: Records) -> None:
        if not self.opened:
            return self.out.write(records)

        assert self.cursor
        kind: Any = tuple if self.is_keyed else dict
        place = self.cursor.place
        current = None
        new_columns = []
        for record in records:
            source, number = place()
            if source is None or type(record) is not kind:
                self.send()
                self.out.write((record,))
                continue

            if source is not current:
                current = source
                self.finish_before(source)
                new_columns = list(self.opened[0].computed_columns())

            self.records.append(record)
            self.numbers.append(number)
            if new_columns:
                self.keep(record[1] if self.is_keyed else record, new_columns)

            if self.max_rows and len(self.records) >= self.max_rows:
                self.max_rows += 1 + self.max_rows // 8
                self.send()

    def keep(self, row: Row, names: list[str]) -> None:
        """Copies new cells, because a function may use the same object for its next result."""
        for name in names:
            cell = row.get(name)
            if type(cell) not in IMMUTABLE:
                row[name] = restored(snapshot(cell))
            self.bytes += estimated_bytes(cell)
        if self.bytes > VIEW_BYTES:
            self.send()

    def finish_before(self, source: object) -> None:
        """Flushes and closes all tables before `source`, because no more of their rows will
        arrive.
        """
        while self.opened and self.opened[0].source is not source:
            self.send()
            view = self.opened.popleft()
            if not self.has_sent:
                # Write an empty view, so that an output without rows still has its columns.
                self.has_sent = True
                keys: list[Any] | None = [] if self.is_keyed else None
                self.out.write_view(View(view.source, (), view.columns, keys))

    def send(self) -> None:
        if not self.records:
            return

        records = self.records
        numbers = self.numbers
        view = self.opened[0]
        self.records = []
        self.numbers = []
        self.bytes = 0
        self.has_sent = True

        keys = None
        rows = records
        if self.is_keyed:
            keys, rows = map(list, zip(*records))
        columns = self.columns_of(rows, numbers, view)
        if columns is None:
            return self.out.write(records)
        self.out.write_view(View(view.source, numbers, columns, keys))

    def columns_of(self, rows: list[Row], numbers: list[int], view: View) -> Columns | None:
        """Rebuilds the columns from rows that a function may have mutated.

        A source column is reused only if none of its cells changed.
        """
        names = list(rows[0])
        if self.are_read_only:
            columns = dict(view.columns)
        elif set(map(type, names)) <= {str} and set(map(tuple, rows)) == {tuple(names)}:
            columns = {name: view.columns.get(name, []) for name in names}
        else:
            return None

        for name, cells in zip(names, zip(*map(dict.values, rows))):
            column = columns[name]
            if not isinstance(column, int) or self.has_changed(cells, view.source, column, numbers):
                columns[name] = list(cells)
        return columns

    def has_changed(
        self, cells: Sequence[Any], source: Source, column: int, numbers: list[int]
    ) -> bool:
        if self.are_read_only and IMMUTABLE.issuperset(map(type, cells)):
            return False
        originals = source.originals[source.names[column]]
        return not are_same(cells, list(map(originals.__getitem__, numbers)))

    def flush(self) -> None:
        self.finish_before(None)
        self.out.flush()


class Release(Close):
    """Forwards the results of a map.

    The input tables stay open only so that an error can report the whole row.
    """

    def __init__(self) -> None:
        super().__init__(True, False)
        self.has_sent = True

    def write(self, records: Records) -> None:
        self.out.write(records)
