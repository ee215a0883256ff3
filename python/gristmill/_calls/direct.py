"""Makes and saves the calls that a task makes itself, for methods with one return value per record.

Unlike a call in a helper, such a call needs no copy of its record, and a plain value is saved as it
is. So saving costs about as much as a quick call.
"""

from __future__ import annotations

from time import perf_counter
from typing import Any, Callable, Iterator

from gristmill._calls import tables
from gristmill._calls.copies import packed_if_exact
from gristmill._calls.outcomes import MAX_RESULT_BYTES, Outcome
from gristmill._calls.saved import SavedCalls
from gristmill._calls.tables import NO_TICKET, Key
from gristmill._script import context
from gristmill._script.values import PLAIN
from gristmill._task.writer import Record, Records

# A call that takes longer than this many seconds is saved at once. Sending a frame takes longer
# than that, so quicker calls wait for the next slow one, for the task's end, or for `MAX_UNSENT`.
QUICK_SECONDS = 5e-6
MAX_UNSENT = 2048
# Maximum length of a text that is saved as a plain value.
MAX_PLAIN_LENGTH = 4096
TEXTS = (str, bytes)


class DirectCalls:
    def __init__(
        self, saved_calls: SavedCalls, apply: Callable[[Records], Records], is_strict: bool
    ) -> None:
        """`apply` calls the function on records, and yields the results. `is_strict` means that a
        later function could tell a copy of a result from the original.
        """
        self.is_strict = is_strict
        self.saved_calls = saved_calls
        self.apply = apply
        self.task = saved_calls.task
        self.table = saved_calls.table

        # The calls that are not sent yet.
        self.arguments: list[bytes] = []
        self.values: list[Any] = []
        self.numbers: list[int] = []
        self.has_called = False
        self.task.cleanups.callback(self.send)

    def results(self, records: Records) -> Iterator[Record]:
        apply = self.apply
        argument_of = self.saved_calls.argument_of
        counts = self.task.scope.counts
        fields = self.table.fields
        for record in records:
            if not self.has_called:
                # Say why calls are made before the first one, which may take long.
                self.has_called = True
                self.saved_calls.count_made(0)

            argument = argument_of(record, fields)
            counts_before = counts.copy()
            file_reads = context.file_reads
            started = perf_counter()
            results = tuple(apply((record,)))
            is_slow = perf_counter() - started > QUICK_SECONDS

            has_read_file = context.file_reads != file_reads
            value = self.value_in(results)
            is_plain = type(value) in PLAIN and counts == counts_before and not has_read_file
            if is_plain and type(value) in TEXTS:
                is_plain = len(value) <= MAX_PLAIN_LENGTH

            if is_plain and argument and self.is_unchanged(record, argument):
                self.arguments.append(argument)
                self.values.append(value)
                self.numbers.append(next(tables.NUMBERS))
            else:
                self.save(argument, results, added(counts_before, counts), has_read_file)

            if is_slow or len(self.values) >= MAX_UNSENT:
                self.send()
            yield from results

    def value_in(self, results: tuple[Record, ...]) -> Any:
        """What the function has returned, or for a filter whether that was true."""
        table = self.table
        if table.column is not None:
            return results[0][table.column]
        if table.method == "filter":
            return bool(results)
        return results[0] if table.method == "map" else results[0][1]

    def is_unchanged(self, record: Record, argument: bytes) -> bool:
        """Whether the call has left the record as it was, in case that it is part of the result."""
        if self.table.method in ("map", "map_values"):
            return True

        fields = self.table.fields
        if fields is not None and type(record) is dict:
            # The function cannot assign to these fields, but might change a list in one.
            if PLAIN.issuperset(map(type, record.values())):
                return True
        return self.saved_calls.argument_of(record, fields) == argument

    def save(
        self, argument: bytes, results: tuple[Record, ...], counts: dict[str, int], reads_file: bool
    ) -> None:
        self.saved_calls.count_made(1)
        if not argument:
            return self.saved_calls.note_unsaved()

        packed_results = []
        for result in results:
            data = packed_if_exact(result, self.is_strict)
            if data is None or len(data) > MAX_RESULT_BYTES:
                return self.saved_calls.note_unsaved()
            packed_results.append(data)

        key = Key(tuple(self.table), argument, next(tables.NUMBERS), self.task.scope.file, "")
        outcome = Outcome(packed_results, (counts, []))
        used = tables.FILE if reads_file else ""
        tables.save(self.task.streams, NO_TICKET, key.packed(), outcome, used)

    def send(self) -> None:
        if not self.values:
            return

        self.saved_calls.count_made(len(self.values))
        streams = self.task.streams
        tables.write(streams, NO_TICKET, self.table, self.arguments, self.values, self.numbers)
        self.arguments.clear()
        self.values.clear()
        self.numbers.clear()


def added(before: dict[str, int], after: dict[str, int]) -> dict[str, int]:
    return {name: n - before.get(name, 0) for name, n in after.items() if n != before.get(name)}
