"""Finds the saved calls of one function for the records of one task.

A call is found by its function and by what that reads, wherever the record comes from. The program
hands out each saved call only once in a job, so equal records keep their own results.
"""

from __future__ import annotations

import copy
import functools
from collections import deque
from itertools import chain, islice
from operator import itemgetter
from typing import Any, Callable, Iterator, Mapping, NamedTuple, Sequence

from gristmill._calls import answers, arguments, opened, partial, tables
from gristmill._calls.answers import BATCH_METHODS, BY_CELLS, BY_ROWS
from gristmill._calls.copies import unpacked
from gristmill._calls.function import Function
from gristmill._calls.outcomes import Outcome
from gristmill._calls.tables import MISSING, Key, Saved, Table
from gristmill._codec.declared_results import Returns
from gristmill._script.values import PLAIN
from gristmill._task import figures
from gristmill._task.frames import Up
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records

# The methods for which a plain return value is all that needs to be saved.
SIMPLE_METHODS = ("map", "with_column", "filter", "map_values")
# The methods that can use each other's calls, if the function does not change its row.
COLUMN_METHODS = {"map", "with_column"}
# Maximum records that are looked up at a time.
MAX_AHEAD = 4096
COPYABLE_ITERATORS: tuple[type, ...] = (type(iter([])), type(iter(())), type(iter(range(0))))

REUSING = "reusing the results of calls from the checkpoint"
# Why calls are made. These words are part of a counter's name.
FIRST = "first"
CHANGED = "changed"
NEW = "new"
NOTES = {
    NEW: "calling {} for the records that have no saved call",
    CHANGED: (
        "the checkpoint has saved calls, but none of {} as it is now; to keep its calls whatever "
        'else changes, such as code, variables or packages, add version="1" to its method'
    ),
}
CHANGED_DESPITE_VERSION = (
    "the checkpoint has saved calls of {}, but none with this version, method, and arguments, "
    "captured values and files"
)
UNSAVED = (
    "some calls of {} are not saved, because their records or results cannot be pickled, or their "
    "results exceed 32 MiB or compare by identity; return plain values or dataclasses"
)


class Policy(NamedTuple):
    """How a job uses its checkpoint."""

    # Whether the failed rows of a saved batch are called again.
    retries_failed: bool = False
    # Whether a readable form of each argument is kept.
    saves_arguments: bool = False


class Listing(NamedTuple):
    # The id and the description of each table whose calls may be used, the best first.
    usable: list[tuple[int, Table]]
    reason: str


def name_of(function: object) -> str:
    """A function's name, which unlike that of a profile outlasts moved lines."""
    function = getattr(function, "func", function)
    return str(getattr(function, "__name__", type(function).__name__))


def table_for(function: Function, digest: str, fields: Sequence[str] | None) -> Table:
    """The table of a function's new calls. `fields` are those that it reads in the caller."""
    method = function.method
    column = function.column
    if function.saves_rows:
        method = BY_ROWS if column is None else BY_CELLS
        column = None

    # A list of rows is not asked for its columns.
    has_columns = function.saves_rows and function.format != "list" and bool(fields)
    if function.saves_rows and function.reads is not None:
        fields = function.reads
    elif (function.is_batched and not has_columns) or function.method == "map_values":
        fields = None
    elif function.reads is not None:
        # The function sees the declared order, unless it provably only asks for fields by name.
        proven = function._replace(reads=None).proof().fields
        fields = function.reads
        if proven == frozenset(fields):
            fields = sorted(fields)
    elif fields is not None:
        # A module's constant may name another field here than in the caller's program.
        fields = sorted(set(fields).union(function.proof().fields or ()))

    settings = []
    if function.is_batched and function.reads is not None:
        settings.append(("reads", list(function.reads)))

    # A frame also has the columns that only other batches' records have.
    columns = function.columns or {}
    added = [name for name, column in columns.items() if column.may_be_absent]
    if added and function.reads is None and function.version is None:
        settings.append(("added", added))
    if function.is_pinned:
        settings.append(("pinned", []))

    return Table(
        digest,
        name_of(function.call),
        function.version,
        method,
        column,
        fields=None if fields is None else tuple(fields),
        is_declared=function.reads is not None,
        settings=ascii(settings) if settings else "",
        # A batch may span other files in another job, so its key has no file name.
        context=tables.FILE if function.is_pinned and not function.is_batched else "",
    )


def upcoming(records: Iterator[Record]) -> Iterator[Record]:
    """The records that an iterator will yield, as far as they can be seen without advancing it."""
    if isinstance(records, COPYABLE_ITERATORS):
        return copy.copy(records)

    if type(records) is map:
        reduced: Any = records.__reduce__()
        function, source, *others = reduced[1]
        if type(function) is itemgetter and not others:
            return map(function, upcoming(source))
    return iter(())


class SavedCalls:
    def __init__(
        self,
        task: Task,
        table: Table,
        function: Function | None,
        policy: Policy,
        returns: Returns | None,
    ) -> None:
        """New calls go to `table`. `function` is None for a stage of functions without options.

        `returns` has the types that the stage's last function declares.
        """
        self.task = task
        self.table = table
        self.function = function
        self.policy = policy
        self.returns = returns
        self.is_simple = table.method in SIMPLE_METHODS
        self.is_batched = table.method in BATCH_METHODS
        self.keeps_arguments = bool(function) and policy.saves_arguments
        if function:
            figures.name_answers(table.function, function.call)

        # With a record's position, these decide which random numbers its call draws.
        self.seeds = ""
        # The values that were taken for the next records.
        self.ahead: deque[Any] = deque()
        self.has_reused = False
        self.reused = 0
        # The calls that were taken but not used, and that the program still counts as reused.
        self.passed_over = 0
        # For `map_batches`: the numbers of the batches that were looked up, and of their rows.
        self.batches = 0
        self.batched_rows = 0
        self.has_announced_calls = False
        self.has_announced_unsaved = False

    def use_for_actors(self, seeds: Mapping[str, int]) -> None:
        self.seeds = ascii(sorted(seeds.items()))

    # Choosing tables.

    @functools.cached_property
    def listing(self) -> Listing:
        answer = tables.ask_about(self.task.streams, {"like": tables.description_of(self.table)})
        if not answer:
            return Listing([], FIRST)

        usable = []
        for table_id, description in answer["tables"]:
            table = tables.table_of(description)
            if table and self.may_use(table):
                usable.append((table_id, table))

        usable.sort(key=lambda item: (bool(item[1].failed_with), item[1] != self.table))
        if usable:
            return Listing(usable, NEW)
        return Listing(usable, CHANGED if answer["has_namesake"] else FIRST)

    def may_use(self, other: Table) -> bool:
        table = self.table
        if other.function != table.function or other.settings != table.settings:
            return False

        keeps_failures = other.failed_with and not self.policy.retries_failed
        if keeps_failures and other.failed_with != self.failed_with:
            return False

        # An edit under the same version may read other fields. A declaration changes the argument.
        is_declared = other.is_declared or table.is_declared
        if other.fields != table.fields and (table.version is None or is_declared):
            return False

        if other.method == table.method:
            return self.is_simple or other.column == table.column
        return {other.method, table.method} == COLUMN_METHODS and not other.changes_records

    @functools.cached_property
    def failed_with(self) -> str:
        function = self.function
        if not function:
            return "no options"
        return ascii((function.retries, function.timeout, function.gives_nulls))

    def has_calls(self) -> bool:
        """Whether records have to be looked up."""
        return bool(self.listing.usable)

    def needs_whole_rows(self) -> bool:
        """Whether saved calls are keyed by fields that the function does not read now."""
        if self.table.fields is None:
            return False

        fields = set(self.table.fields)
        others = [table.fields for _, table in self.listing.usable]
        return any(other is None or not fields.issuperset(other) for other in others)

    # Finding calls.

    def argument_of(self, record: Record, fields: tuple[str, ...] | None) -> bytes:
        if self.is_batched:
            return arguments.of_batch(record)
        if self.table.method == "map_values":
            is_pair = isinstance(record, (tuple, list)) and len(record) == 2
            return arguments.encoded(record[1]) if is_pair else b""
        return arguments.of_record(record, fields)

    def encoder(self) -> Callable[[Record, Any], bytes]:
        """`argument_of`, or a quicker function with the same results."""
        is_of_record = not self.is_batched and self.table.method != "map_values"
        return arguments.of_record if is_of_record else self.argument_of

    def arguments_in(self, table: Table, records: Any, position: str) -> list[bytes]:
        """`records` is a list, or a batch whose rows are saved."""
        if table.method in (BY_ROWS, BY_CELLS):
            found = arguments.of_rows(records, table.fields)
        elif self.is_batched or table.method == "map_values":
            found = [self.argument_of(record, table.fields) for record in records]
        else:
            found = arguments.of_records(records, table.fields)

        if table.context:
            file = self.task.scope.file
            return [table.with_context(argument, file, self.seeds + position) for argument in found]
        return found

    def look_up(self, records: Any, position: str) -> list[Any]:
        """Takes a value, or `MISSING`, for each of the first records."""
        if not self.listing.usable:
            return [MISSING] * len(records)

        values = self.take_values(records, position)
        if self.may_be_unusable(records, values):
            for index, value in enumerate(values):
                one_record = records[index : index + 1]
                # A later call for the same argument may have given an answer.
                while value is not MISSING and not self.is_usable(one_record, value):
                    self.passed_over += 1
                    (value,) = self.take_values(one_record, position)
                values[index] = value

        self.count_reused(len(values) - values.count(MISSING))
        return values

    def take_values(self, records: Any, position: str) -> list[Any]:
        (table_id, table), *others = self.listing.usable
        values = self.take_from(table_id, self.arguments_in(table, records, position))
        for table_id, table in others:
            indexes = [index for index, value in enumerate(values) if value is MISSING]
            wanted = self.arguments_in(table, records, position) if indexes else []
            while indexes:
                taken = self.take_from(table_id, [wanted[index] for index in indexes])
                for index, value in zip(indexes, taken):
                    values[index] = value
                del indexes[: len(taken)]
        return values

    def take_from(self, table_id: int, wanted: Sequence[bytes]) -> list[Any]:
        values, stale_count = opened.take(self.task.streams, table_id, wanted)
        self.passed_over += stale_count
        return values

    def may_be_unusable(self, records: Any, values: list[Any]) -> bool:
        if not (self.returns and self.function and self.function.saves_rows):
            return bool(self.returns) or self.table.method == "map_batches"

        # Checking rows together is far quicker. Their other cells do not matter here.
        results = [value[0] for value in values if value is not MISSING]
        if not results:
            return False
        return not self.returns.fit(self.function.results_of_rows(records[: len(results)], results))

    def is_usable(self, one_record: Any, value: Any) -> bool:
        """`one_record` is a list of the value's record, or a batch of its row."""
        if self.function and self.function.saves_rows:
            assert self.returns
            result, _ = value
            return self.returns.fit(self.function.results_of_rows(one_record, [result]))

        (record,) = one_record
        return self.is_answer(record, self.outcome_of(record, value))

    def is_answer(self, record: Record, outcome: Outcome) -> bool:
        """Whether a saved outcome spares a call, at least for some rows of a batch."""
        if self.has_retried_failures(outcome):
            if self.table.method != "map_batches" or not self.stretches(record, outcome):
                return False
        return self.fits(outcome)

    def fits(self, outcome: Outcome) -> bool:
        """Whether the results fit `returns`, which is no part of a call's identity."""
        if not self.returns:
            return True
        return self.returns.fit(chain(map(unpacked, outcome.results), outcome.rest or ()))

    def has_retried_failures(self, outcome: Outcome) -> bool:
        _, skips = outcome.tally
        return bool(skips) and self.policy.retries_failed

    def stretches(self, batch: Record, outcome: Outcome) -> list[Outcome | int] | None:
        return partial.stretches(batch, outcome, adds_column=self.table.column is not None)

    def parts_of(
        self, record: Record, saved: Outcome, position: str = ""
    ) -> Iterator[tuple[Record, Outcome | None]]:
        """Yields a record with its saved outcome, unless it is a batch with failed rows.

        Then it yields the outcomes between these, and each of them as a batch. Such a batch has
        None for its outcome until a later call has succeeded.
        """
        if not self.has_retried_failures(saved):
            yield record, saved
            return

        for stretch in self.stretches(record, saved) or ():
            if isinstance(stretch, Outcome):
                yield record, stretch
            else:
                row = record[stretch : stretch + 1]
                yield row, self.take(row, position)

    def take(self, record: Record, position: str = "") -> Outcome | None:
        """The outcome of a saved call. Call it once for each record, in order."""
        if self.table.method == "map_batches":
            self.batches += 1
            self.batched_rows += len(record)

        value = self.ahead.popleft() if self.ahead else self.look_up([record], position)[0]
        if value is MISSING:
            return None
        return self.outcome_of(record, value)

    def take_rows(self, batch: Record, position: str) -> list[Any]:
        """Takes a value, or `MISSING`, for each row of a batch."""
        values: list[Any] = []
        while len(values) < len(batch):
            values += self.look_up(batch[len(values) :], position)
        return values

    def take_reused_records(self) -> int:
        """For how many records the tasks on this machine have reused calls since one last asked."""
        ids = [table_id for table_id, _ in self.listing.usable]
        calls: int = tables.ask_about(self.task.streams, {"reused": ids}) if ids else 0
        unused = min(calls, self.passed_over)
        self.passed_over -= unused
        calls -= unused
        if not self.batches:
            return calls
        return calls * self.batched_rows // self.batches

    def look_ahead(self, first: Record, records: Iterator[Record]) -> bool:
        """Looks up the next records at once, if possible. Returns whether `first` has a call."""
        if self.is_simple and not self.ahead:
            limit = self.task.limit
            count = min(MAX_AHEAD, limit.remaining) if limit else MAX_AHEAD
            later = islice(upcoming(records), max(count - 1, 0))
            self.ahead.extend(self.look_up([first, *later], position=""))
        return bool(self.ahead) and self.ahead[0] is not MISSING

    def replayed(
        self, record: Record, records: Iterator[Record], results: Callable[[Outcome], Records]
    ) -> Iterator[Record]:
        """Yields the results for `record`, and for the next records until one has no call ahead."""
        assert self.function
        ahead = self.ahead
        results_of = self.function.results_of
        column = self.table.column
        is_map = self.table.method == "map"
        while True:
            value = ahead.popleft()
            if type(value) not in PLAIN:
                yield from results(self.outcome_of(record, value))
            elif is_map:
                yield value
            elif column is not None and type(record) is dict:
                yield {**record, column: value}
            else:
                yield from results_of(record, value)

            if not ahead or ahead[0] is MISSING:
                return
            record = next(records)

    # Turning values into results.

    def outcome_of(self, record: Record, value: Any) -> Outcome:
        function = self.function
        if type(value) is not tuple:
            assert function, "only a function with options saves plain values"
            return Outcome([], ({}, []), rest=iter(function.results_of(record, value)))

        saved = Saved(*value)
        is_unchanged = saved.method == self.table.method == "map" or not self.is_simple
        if is_unchanged or not saved.results:
            return Outcome(saved.results, saved.tally)
        return Outcome([], saved.tally, rest=iter(self.rebuilt(record, saved)))

    def rebuilt(self, record: Record, saved: Saved) -> Records:
        """The results of a call whose record had other cells in the fields that it did not read."""
        assert self.function
        results_of = self.function.results_of
        result = unpacked(saved.results[0])
        if saved.method == "map":
            return results_of(record, result)
        if saved.method == "map_values":
            return results_of(record, result[1])

        # The function may have changed the cells that it has read.
        if saved.method == "filter":
            return (with_cells_of(result, record, saved.fields),)

        value = result.pop(saved.column)
        if type(record) is not dict or self.table.method == "map":
            return results_of(record, value)

        if saved.fields is None and saved.column in record:
            result = with_cell_restored(result, record, saved.column)
        return results_of(with_cells_of(result, record, saved.fields), value)

    # Making calls.

    def key(self, record: Record, position: str = "") -> bytes:
        """The key of a call that is about to be made. It is empty if the call cannot be saved."""
        self.count_made(1)
        return self.key_in(self.table, record, position)

    def key_in(self, table: Table, record: Record, position: str) -> bytes:
        argument = self.argument_of(record, table.fields)
        if not argument:
            self.note_unsaved()
            return b""

        number = next(tables.NUMBERS)
        key = Key(tuple(table), argument, number, self.task.scope.file, self.seeds + position)
        if self.keeps_arguments:
            key = key._replace(readable=(answers.readable(table, record, argument),))
        if table.method == "map_batches":
            key = key._replace(records=len(record), failed_with=self.failed_with)
        return key.packed()

    def key_of_rows(self, batch: Record, position: str) -> bytes:
        """Like `key`, for a batch whose rows are saved."""
        self.count_made(len(batch))
        rows = tuple(arguments.of_rows(batch, self.table.fields))
        if not all(rows):
            self.note_unsaved()

        first_number, *_ = islice(tables.NUMBERS, len(batch))
        file = self.task.scope.file
        key = Key(tuple(self.table), b"", first_number, file, self.seeds + position, rows=rows)
        if self.keeps_arguments:
            key = key._replace(readable=tuple(answers.readable_rows(self.table, batch, rows)))
        return key.packed()

    # Telling the user.

    def count_reused(self, count: int) -> None:
        self.reused += count
        if count and not self.has_reused:
            self.has_reused = True
            self.note(REUSING)
        self.add_to_counter(tables.REUSED, count)

    def count_made(self, count: int) -> None:
        if not self.function:
            return

        reason = self.listing.reason
        if reason != FIRST and not self.has_announced_calls:
            self.has_announced_calls = True
            has_version = reason == CHANGED and self.table.version is not None
            text = CHANGED_DESPITE_VERSION if has_version else NOTES[reason]
            self.note(text.format(self.table.name))
        self.add_to_counter(f"{tables.MADE} {reason}", count)

    def add_to_counter(self, prefix: str, count: int) -> None:
        if count and self.function:
            counts = self.task.counts
            name = f"{prefix}:{self.table.name}"
            counts[name] = counts.get(name, 0) + count

    def note_unsaved(self) -> None:
        if self.function and not self.has_announced_unsaved:
            self.has_announced_unsaved = True
            self.note(UNSAVED.format(self.table.name))

    def note(self, text: str) -> None:
        self.task.streams.write(Up.NOTE, text.encode("utf-8", "replace"))


def with_cells_of(saved_row: Record, record: Record, fields: tuple[str, ...] | None) -> Record:
    """`record`, with the cells that the function has left in the fields that it reads."""
    if fields is None or type(record) is not dict:
        return saved_row
    return {**record, **{name: saved_row[name] for name in fields if name in saved_row}}


def with_cell_restored(row: Record, record: Record, column: str | None) -> Record:
    """Puts back the cell that `with_column` has replaced, at its place among the columns."""
    cells = {**row, column: record[column]}
    in_order = {name: cells[name] for name in record if name in cells}
    return {**in_order, **cells}
