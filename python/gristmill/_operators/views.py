"""Lets operators that filter rows or change columns work on views, so that untouched columns keep
their types.

`with_views` puts an `Open` before each run of such operators. If the run has functions, `Open`
feeds them selections, or rows if these must be timed, sent or saved. A `Close` after them rebuilds
a view from what arrives. Records that come from no table pass through both unchanged. A run may
also end in a map that provably reads only some columns. A `Release` then follows that map.
"""

from __future__ import annotations

import functools
import traceback
import typing
from collections import defaultdict, deque
from itertools import islice, takewhile
from operator import itemgetter
from typing import Any, Iterable, Iterator, Mapping, Sequence

from gristmill._codec.cells import SMALL, are_same, estimated_bytes, estimated_total
from gristmill._codec.columns import next_rows, rows_per_list
from gristmill._codec.detached import detached
from gristmill._operators.base import Beginning, Operator
from gristmill._operators.ends import WithKeys
from gristmill._operators.handover import effects_in
from gristmill._operators.row_loop import MAX_COLUMNS
from gristmill._script.failures import Forwarded, UserError
from gristmill._script.values import IMMUTABLE
from gristmill._task import raised
from gristmill._task.position import Cursor
from gristmill._task.selections import Selection
from gristmill._task.task import Limit
from gristmill._task.tracebacks import unwrapped
from gristmill._task.views import Columns, Row, Source, View
from gristmill._task.writer import Record, Records, Table

# Maximum total bytes of the batches that stay open because other interpreters are still processing
# their rows.
MAX_OPEN_BYTES = 64 << 20
# Flush threshold of a view, in bytes of new cells.
VIEW_BYTES = 2 << 20
# Each view of a streaming task may have an eighth more rows than the one before.
GROWTH_DIVISOR = 8
# The rows of a selection.
SELECTED_ROWS = 2048
# The rows that are fed at first if a window takes no selection. It may only want to time them.
MIN_ROWS = 16


def columns_read(run: Sequence[Operator], is_cautious: bool) -> list[str] | None:
    reads: set[str] | None = set()
    for operator in reversed(run):
        reads = operator.needs(reads, is_cautious)
    return None if reads is None else sorted(reads)


def leading_run(operators: Iterable[Operator]) -> list[Operator]:
    """The operators before the first one that takes no views."""
    return list(takewhile(lambda operator: operator.takes_views, operators))


def changes_columns(operator: Operator) -> bool:
    """Whether its class overrides `arranged`."""
    return type(operator).arranged is not Operator.arranged


def may_fetch_rows(run: Sequence[Operator], saves_calls: bool) -> bool:
    """Whether these operators may need whole rows although no function fails the task."""
    if saves_calls and any(operator.function_with_options for operator in run):
        return True
    return any(operator.skips for operator in run)


def with_narrow_map(chain: Sequence[Operator], saves_calls: bool) -> Sequence[Operator]:
    """Gives a task's first map only the columns that it provably reads.

    For JSON, earlier operators may only filter rows.
    """
    run = leading_run(chain[1:])
    map_position = 1 + len(run)
    has_map = map_position < len(chain) and chain[map_position].maps_rows
    if not has_map:
        return chain
    if not all(operator.only_reads_fields() for operator in run):
        return chain

    readers = [*run, chain[map_position]]
    reads = columns_read(readers, is_cautious=False)
    if reads is None:
        return chain

    beginning = chain[0]
    only_filters = not any(changes_columns(operator) for operator in run)
    can_narrow_json = beginning.gives_json and only_filters
    if not (beginning.gives_tables or can_narrow_json):
        return chain

    rest = chain[map_position + 1 :]
    keeps_rows = True
    # Without this flag, the program decodes no other columns of a Parquet file, and must read the
    # file again for each whole row.
    reads_parquet = beginning.takes == "records" and beginning.gives_tables
    keeps_tables = reads_parquet and may_fetch_rows(readers, saves_calls)

    opening = Open(reads, keeps_rows, keeps_tables)
    return [beginning, opening, *readers, Release(), *rest]


def with_views(chain: Sequence[Operator], is_cautious: bool) -> Iterator[Operator]:
    """Inserts `Open` and `Close` around each run of view operators that receives tables and whose
    successor also takes tables. For `is_cautious`, see `fields_needed`.
    """
    rest = deque(chain)
    while rest:
        previous = rest.popleft()
        yield previous
        if not previous.gives_tables:
            continue

        run = leading_run(rest)
        if len(run) < len(rest):
            successor = rest[len(run)]
        else:
            sorts = any(operator.sorts for operator in run)
            successor = WithKeys(sorts)
        if not (run and successor.takes_tables):
            continue

        # Process single rows up to the last function, or up to a later limit, because a limit must
        # stop the function at the exact row. The remaining operators work on whole views.
        has_functions = any(operator.calls for operator in run)
        is_keyed = isinstance(successor, WithKeys)
        row_operators = []
        if has_functions:
            positions = [n for n, operator in enumerate(run) if operator.calls or operator.stops]
            row_operators = run[: max(positions) + 1]

        keeps_rows = has_functions or successor.keeps_rows
        reads = columns_read(row_operators, is_cautious)
        yield Open(reads, keeps_rows)
        yield from row_operators
        if has_functions:
            are_read_only = all(operator.only_reads_fields() for operator in row_operators)
            yield Close(are_read_only, is_keyed)

        yield from run[len(row_operators) :]
        if is_keyed:
            rest = deque([successor])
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
            self.cursor.whole_row = self.whole_row
            *operators, close = self.cursor.operators
            self.operators = typing.cast("list[Operator]", operators)
            assert isinstance(close, Close), "it has made the cursor"
            self.close = close
            self.task.openings.append(self)
            self.check_reads()

            take_selections = all(operator.takes_selections for operator in self.operators)
            self.may_select = take_selections and close.are_read_only and self.cursor.is_narrow
            if close.are_read_only and not isinstance(close, Release):
                self.check_effects(self.cursor)

    def check_effects(self, cursor: Cursor) -> None:
        of_functions = [effects for link in self.operators for effects in effects_in(link)]
        cursor.may_change = any(effects.changes for effects in of_functions)

        # A selection goes through one function after the other, which they might then notice.
        if cursor.may_change and len(of_functions) > 1:
            self.may_select = False

    def check_reads(self) -> None:
        """The caller has chosen the columns, but a module's constants may differ here."""
        if self.reads is None:
            return

        unsent = set(columns_read(self.operators, is_cautious=False) or ()).difference(self.reads)
        if unsent:
            raise UserError(
                f"a function reads the column {min(unsent)!r} here, but another one in your "
                "program; pass a name that changes as an argument, or declare it with reads"
            )

    @functools.cached_property
    def must_widen(self) -> bool:
        """Whether the task needs whole rows after all, to find the calls of an earlier run."""
        assert self.cursor
        if self.reads is None:
            return False
        return any(window.needs_whole_rows() for window in self.cursor.windows)

    def apply(self, records: Records) -> Records:
        return records

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        for view in View.from_table(batch, cells={}):
            self.write_view(view)

    def write_view(self, view: View) -> None:
        cursor = self.cursor
        source = view.source
        if not cursor:
            return self.out.write_view(view)

        if self.must_widen:
            source.fetch_all_columns(self.task.streams)
            self.reads = None
            cursor.is_narrow = False

        columns = self.columns_before(self.close, source)
        self.close.opened.append(View(source, (), columns))
        cursor.source = source
        cursor.count = 0
        cursor.position = self.task.position if isinstance(source.reference, int) else None
        if source.is_json:
            for rows in source.lists():
                self.out.write(cursor.track(rows))
        else:
            self.feed_table(source, cursor)

        cursor.source = None
        open_bytes = sum(opened.source.size for opened in self.close.opened)
        if open_bytes > MAX_OPEN_BYTES:
            for window in cursor.windows:
                window.drain()

        if all(window.is_idle() for window in cursor.windows):
            self.close.finish_before(source=None)

    def feed_table(self, source: Source, cursor: Cursor) -> None:
        decoded = source.columns(self.reads)
        may_change_cells = cursor.may_change and any(map(has_mutable_cells, decoded.values()))
        source.is_read_only = self.close.are_read_only and not may_change_cells
        may_select = self.may_select and source.is_read_only and len(decoded) <= MAX_COLUMNS

        columns = {name: iter(cells) for name, cells in decoded.items()}
        max_rows = rows_per_list(len(columns))
        row_count = MIN_ROWS if may_select else max_rows
        while cursor.count < source.length:
            unread = range(cursor.count, source.length)
            if may_select and all(window.takes_selection() for window in cursor.windows):
                self.feed_selection(columns, unread[:SELECTED_ROWS], cursor)
                row_count = MIN_ROWS
            else:
                rows = next_rows(columns, min(row_count, len(unread)))
                self.out.write(cursor.track(rows))
                row_count = min(2 * row_count, max_rows)

    def feed_selection(
        self, columns: Mapping[str, Iterator[Any]], numbers: range, cursor: Cursor
    ) -> None:
        cells = {name: list(islice(cells, len(numbers))) for name, cells in columns.items()}
        cursor.move_to(numbers[-1])
        self.out.write_selection(Selection(numbers, cells))
        # A row that has failed has moved the cursor back.
        cursor.move_to(numbers[-1])

    def columns_before(self, operator: object, source: Source) -> Columns:
        """The columns of the rows that `operator` receives.

        Columns that functions will add are included, but are still empty.
        """
        columns = View.from_source(source).columns
        columns.update({name: [] for name in source.cells})
        is_strict = self.reads is not None and source.length > 0
        for earlier in self.operators:
            if earlier is operator:
                break
            columns = earlier.arranged(columns, is_strict)
        return columns

    def oldest(self) -> int | None:
        for view in self.close.opened:
            if isinstance(view.source.reference, int):
                return view.source.reference
        return None

    def whole_row(self, operator: object, record: Record) -> Record:
        """The current record of `operator` with all of its columns.

        Returns `record` itself if that is not a narrow row.
        """
        assert self.cursor
        source, number = self.cursor.place()
        if self.reads is None or not isinstance(source, Source) or type(record) is not dict:
            return record

        streams = self.task.streams
        if source.is_json:
            return {**source.whole_rows(streams)[number], **record}

        columns = self.columns_before(operator, source)
        unsent = {
            name: column
            for name, column in columns.items()
            if isinstance(column, int) and source.names[column] not in self.reads
        }
        cells = {**record, **source.cells_of_row(number, unsent, streams)}
        return {name: cells[name] for name in columns if name in cells}

    def restore_whole_row(self, error: BaseException) -> None:
        """Gives the narrow record of an error all of its columns."""
        if self.reads is None:
            return

        operator, record = self.failed_record(unwrapped(error))
        whole_row = self.whole_row(operator, record)
        if whole_row is record:
            return

        record.clear()
        record.update(whole_row)
        if isinstance(error, Forwarded):
            raised.set_record(error.failure, record)

    def failed_record(self, error: BaseException) -> tuple[Operator | None, Record]:
        """The innermost of its operators that held a record when it failed, and that record."""
        frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
        for frame in reversed(frames):
            variables = frame.f_locals
            operator = self.operator_of(variables.get("self", variables.get("operator")))
            if operator and "record" in variables:
                return operator, variables["record"]
            if operator and isinstance(error, Forwarded):
                return operator, raised.record_in(error.failure)
        return None, None

    def operator_of(self, caller: object) -> Operator | None:
        for operator in self.operators:
            if any(caller is candidate for candidate in (operator, *operator.callers)):
                return operator
        return None


def has_mutable_cells(column: Iterable[Any]) -> bool:
    return type(column) is list and not IMMUTABLE.issuperset(map(type, column))


class Close(Operator):
    def __init__(self, are_read_only: bool, is_keyed: bool) -> None:
        """`are_read_only` means that the functions provably only read fields.

        With `is_keyed`, each record is a pair (key, row).
        """
        self.are_read_only = are_read_only
        self.is_keyed = is_keyed

        # Tables whose rows may still arrive, each with the columns expected in those rows.
        self.opened: deque[View] = deque()
        # The buffered rows of the first open table: their numbers, and the bytes of new cells.
        self.numbers: list[int] = []
        self.bytes = 0
        # The last of these rows are `records`. The earlier ones have only their new cells and keys.
        self.records: list[Record] = []
        self.cells: dict[str, list[Any]] = defaultdict(list)
        self.keys: list[Any] = []
        self.has_sent = False

    def begin(self) -> None:
        self.cursor = Cursor(self)
        self.task.cursor = self.cursor
        # If the task streams its output, the maximum rows of the next view; otherwise 0. A timer is
        # not used, because the inferred types would then depend on timing.
        self.max_rows = 1 if self.task.description.delivers else 0
        self.limit: Limit | None = None

    def send_in_time_for(self, limit: Limit) -> None:
        """Holds no more rows than a later limit needs, so that no further calls are made."""
        self.limit = limit
        self.max_rows = 1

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
                row = record[1] if self.is_keyed else record
                self.keep(row, new_columns)

            if self.limit and self.records:
                self.send_if_due(self.limit, record[1] if self.is_keyed else record, new_columns)
            elif self.max_rows:
                self.send_if_long()

    def write_selection(self, selection: Selection) -> None:
        """Sends the same views as `write` does for these rows."""
        assert self.cursor
        self.finish_before(self.cursor.source)
        self.reduce_records()
        new_cells = {name: selection.cells[name] for name in self.opened[0].computed_columns()}

        size = 0
        for name, cells in new_cells.items():
            kinds = set(map(type, cells))
            size += estimated_total(cells, kinds)
            if not kinds <= IMMUTABLE and not self.cursor.may_change:
                new_cells[name] = list(map(detached, cells))

        self.add(Selection(selection.numbers, new_cells, selection.keys), size)

    def add(self, selection: Selection, size: int) -> None:
        """Buffers a selection of new cells, which have `size` bytes."""
        is_long = 0 < self.max_rows < len(self.numbers) + len(selection)
        if len(selection) > 1 and (is_long or self.bytes + size > VIEW_BYTES):
            # Halve it to find the row at which the view ends.
            middle = len(selection) // 2
            front = selection.between(0, middle)
            front_size = sum(sum(map(estimated_bytes, cells)) for cells in front.cells.values())
            self.add(front, front_size)
            return self.add(selection.between(middle, len(selection)), size - front_size)

        self.numbers += selection.numbers
        self.keys += selection.keys
        for name, cells in selection.cells.items():
            self.cells[name] += cells

        self.bytes += size
        if self.bytes > VIEW_BYTES:
            self.send()
        self.send_if_long()

    def reduce_records(self) -> None:
        """Keeps only the new cells and the keys of the buffered records."""
        rows = self.records
        self.records = []
        if self.is_keyed:
            self.keys += map(itemgetter(0), rows)
            rows = list(map(itemgetter(1), rows))
        for name in self.opened[0].computed_columns():
            self.cells[name] += map(itemgetter(name), rows)

    def send_if_long(self) -> None:
        if 0 < self.max_rows <= len(self.numbers):
            self.max_rows += 1 + self.max_rows // GROWTH_DIVISOR
            self.send()

    def send_if_due(self, limit: Limit, last_row: Row, new_columns: list[str]) -> None:
        # Nulls alone would not show the type of a column.
        has_values = all(last_row.get(name) is not None for name in new_columns)
        if has_values and len(self.records) >= limit.remaining:
            self.send()
        limit.held = len(self.records)

    def keep(self, row: Row, names: list[str]) -> None:
        """Copies new cells, because a function may use the same object for its next result."""
        for name in names:
            cell = row.get(name)
            if type(cell) is str:
                self.bytes += SMALL + len(cell)
                continue

            if type(cell) not in IMMUTABLE:
                row[name] = detached(cell)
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
        if not self.numbers:
            return

        numbers = self.numbers
        self.numbers = []
        self.bytes = 0
        self.has_sent = True
        if self.limit:
            self.limit.held = 0

        view = self.opened[0]
        if view.source.is_read_only:
            self.send_cells(view, numbers)
        else:
            self.send_records(view, numbers)

    def send_cells(self, view: View, numbers: list[int]) -> None:
        self.reduce_records()
        columns = {**view.columns, **self.cells}
        keys = self.keys if self.is_keyed else None
        self.cells = defaultdict(list)
        self.keys = []
        self.out.write_view(View(view.source, numbers, columns, keys))

    def send_records(self, view: View, numbers: list[int]) -> None:
        records = self.records
        self.records = []

        keys = None
        rows = records
        if self.is_keyed:
            keys = [key for key, _ in records]
            rows = [row for _, row in records]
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
        elif all_have_columns(rows, names):
            columns = {name: view.columns.get(name, []) for name in names}
        else:
            return None

        cells_by_row = map(dict.values, rows)
        cells_by_column = zip(*cells_by_row)
        for name, cells in zip(names, cells_by_column):
            column = columns[name]
            if not isinstance(column, int):
                columns[name] = list(cells)
            elif self.has_changed(cells, view.source, column, numbers):
                columns[name] = list(cells)
        return columns

    def has_changed(
        self, cells: Sequence[Any], source: Source, column: int, numbers: list[int]
    ) -> bool:
        if self.are_read_only and IMMUTABLE.issuperset(map(type, cells)):
            return False

        name = source.names[column]
        originals = source.originals[name]
        original_cells = list(map(originals.__getitem__, numbers))
        return not are_same(cells, original_cells)

    def end_files(self, count: int) -> None:
        self.send()
        self.out.end_files(count)

    def flush(self) -> None:
        self.finish_before(source=None)
        self.out.flush()


def all_have_columns(rows: list[Row], names: list[str]) -> bool:
    """Whether the names are strings, and each row has exactly these columns, in this order."""
    if not all(type(name) is str for name in names):
        return False
    layouts = set(map(tuple, rows))
    return layouts == {tuple(names)}


class Release(Close):
    """Forwards the results of a map.

    The input tables stay open only so that an error or a skipped record can show the whole row.
    """

    def __init__(self) -> None:
        super().__init__(are_read_only=True, is_keyed=False)
        self.has_sent = True

    def write(self, records: Records) -> None:
        self.out.write(records)
