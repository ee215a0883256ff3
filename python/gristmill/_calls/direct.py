"""Makes and saves the calls that a task makes itself, for methods with one return value per record.

Unlike a call in a helper, such a call needs no copy of its record, and a plain value is saved as it
is. So saving costs about as much as a quick call.
"""

from __future__ import annotations

from time import perf_counter
from typing import Any, Callable, Iterator, Sequence

from gristmill._calls import answers, opened, tables
from gristmill._calls.attempts import Attempts
from gristmill._calls.copies import packed_if_exact, unpacked
from gristmill._calls.outcomes import MAX_RESULT_BYTES, Files, Outcome
from gristmill._calls.saved import SavedCalls
from gristmill._calls.tables import NO_TICKET, Key
from gristmill._calls.watch import Watch
from gristmill._script import context
from gristmill._script.values import PLAIN
from gristmill._task.writer import Record, Records

# A call that takes longer than this many seconds is saved at once. Sending a frame takes longer
# than that, so quicker calls wait for the next slow one, for the task's end, or for `MAX_UNSENT`.
QUICK_SECONDS = 1e-5
MAX_UNSENT = 2048
# Maximum length of a text that is saved as a plain value.
MAX_PLAIN_LENGTH = 4096
TEXTS = (str, bytes)
# Occurs in the pickle of a model of pydantic 1 or 2.
MODEL_MARK = b"fields_set__"


class DirectCalls:
    def __init__(
        self, saved_calls: SavedCalls, attempts: Attempts, watch: Watch, is_strict: bool
    ) -> None:
        """`is_strict` means that a later function could tell a result from its copy."""
        self.is_strict = is_strict
        self.saved_calls = saved_calls
        self.attempts = attempts
        self.watch = watch
        self.task = saved_calls.task
        self.table = saved_calls.table

        # The calls that are not sent yet.
        self.arguments: list[bytes] = []
        self.values: list[Any] = []
        self.numbers: list[int] = []
        self.readable: list[bytes] = []
        self.task.cleanups.callback(self.send)

    def results(self, records: Records) -> Iterator[Record]:
        # Say why calls are made before the first one, which may take long.
        self.saved_calls.count_made(0)

        attempts = self.attempts
        call: Callable[[Record], Any] = (
            attempts.all_results if attempts.may_fail else attempts.called
        )
        column = self.table.column
        fields = self.table.fields
        argument_of = self.saved_calls.encoder()
        scope = self.task.scope
        counts = scope.counts
        calls = [attempts.function.call]
        sees_files = self.table.version is None
        has_context = bool(self.table.context)
        keeps_arguments = self.saved_calls.keeps_arguments
        readable = b""
        for record in records:
            argument = argument_of(record, fields)
            if keeps_arguments:
                readable = answers.readable(self.table, record, argument)

            counts_before = counts.copy()
            file_reads = context.file_reads
            scope.opened = None
            started = perf_counter()
            try:
                results = call(record)
            except Exception as error:
                key = self.key_of(argument, readable)
                tables.save_error(self.task.streams, NO_TICKET, key, error)
                raise
            is_slow = perf_counter() - started > QUICK_SECONDS
            if attempts.retried:
                record = attempts.called_with(record)

            value = self.value_in(results) if column is None else results[0][column]
            is_plain = (
                len(value) <= MAX_PLAIN_LENGTH if type(value) in TEXTS else type(value) in PLAIN
            )
            has_read_file = context.file_reads != file_reads
            files = opened.files_of(calls, scope) if sees_files else ()
            has_effects = has_read_file or files or counts != counts_before
            if is_plain and argument and not has_effects and self.is_unchanged(record, argument):
                if has_context:
                    argument = self.table.with_context(argument, scope.file, position="")
                self.arguments.append(argument)
                self.values.append(value)
                self.numbers.append(next(tables.NUMBERS))
                if keeps_arguments:
                    self.readable.append(readable)
            else:
                own_counts = added(counts_before, counts)
                key = self.key_of(argument, readable)
                saved = self.save(record, key, results, own_counts, has_read_file, files)
                if saved and self.is_strict and not is_plain and MODEL_MARK in saved[0]:
                    results = self.as_restored(results[0], saved[0])

            if is_slow or len(self.values) >= MAX_UNSENT:
                self.send()
            yield from results

    def key_of(self, argument: bytes, readable: bytes) -> bytes:
        """A packed `Key`. It is empty if the call cannot be saved."""
        if not argument:
            return b""

        key = Key(tuple(self.table), argument, next(tables.NUMBERS), self.task.scope.file, "")
        if self.saved_calls.keeps_arguments:
            key = key._replace(readable=(readable,))
        return key.packed()

    def value_in(self, results: Sequence[Record]) -> Any:
        """What the function has returned, or for a filter whether that was true."""
        method = self.table.method
        if method == "filter":
            return bool(results)
        return results[0] if method == "map" else results[0][1]

    def as_restored(self, result: Record, data: bytes) -> Sequence[Record]:
        """A result as the next run will get it.

        A model of pydantic has a set, whose order differs in a copy. A later function's calls are
        found by that order too.
        """
        copy = unpacked(data)
        column = self.table.column
        if column is not None:
            return ({**result, column: copy[column]},)
        if self.table.method == "map_values":
            return ((result[0], copy[1]),)
        return (copy,)

    def is_unchanged(self, record: Record, argument: bytes) -> bool:
        """Whether the call has left the record as it was."""
        if self.table.method == "map_values" or type(record) in PLAIN:
            return True

        fields = self.table.fields
        if fields is not None and type(record) is dict:
            # The function cannot assign to these fields, but might change a list in one.
            if PLAIN.issuperset(map(type, record.values())):
                return True
        return self.saved_calls.argument_of(record, fields) == argument

    def save(
        self,
        record: Record,
        key: bytes,
        results: Sequence[Record],
        counts: dict[str, int],
        reads_file: bool,
        files: Files,
    ) -> list[bytes]:
        """Returns the packed results that it has saved."""
        self.saved_calls.count_made(1)
        if not key:
            self.saved_calls.note_unsaved()
            return []
        if self.watch.evidence():
            return []

        packed_results = []
        for result in results:
            data = packed_if_exact(result, self.is_strict)
            if data is None or len(data) > MAX_RESULT_BYTES:
                self.saved_calls.note_unsaved()
                return []
            packed_results.append(data)

        outcome = Outcome(packed_results, (counts, []))
        used = tables.FILE if reads_file else ""
        packed_key = tables.key_after_call(key, record)
        tables.save(self.task.streams, NO_TICKET, packed_key, outcome, used, files)
        return packed_results

    def send(self) -> None:
        if not self.values:
            return

        self.saved_calls.count_made(len(self.values))
        streams = self.task.streams
        # If a later run reused these calls, it would not see the function's state.
        if not self.watch.evidence():
            calls = self.arguments, self.values, self.numbers
            tables.write(streams, NO_TICKET, self.table, *calls, readable=self.readable)
        self.arguments.clear()
        self.values.clear()
        self.numbers.clear()
        self.readable.clear()


def added(before: dict[str, int], after: dict[str, int]) -> dict[str, int]:
    return {name: n - before.get(name, 0) for name, n in after.items() if n != before.get(name)}
