"""Calls a function on one record at a time.

A task makes the first attempts for its records here, and those that the dispatcher then asks for.
An actor makes single attempts. Error messages read the record from the local variable `record`, so
keep that name.
"""

from __future__ import annotations

import base64
import contextlib
import functools
import pickle
import signal
import threading
import time
import zlib
from itertools import chain
from typing import Any, Callable, Iterator

from gristmill._calls.awaiting import READY, awaited
from gristmill._calls.copies import Held, restored, snapshot
from gristmill._calls.function import FLAT, Function, ResultsOf
from gristmill._calls.lane import Lane
from gristmill._calls.messages import Attempt, LastResort, Message
from gristmill._calls.responses import retry_after
from gristmill._calls.verdicts import Verdict
from gristmill._codec.batches import formatted
from gristmill._codec.classes import dumps
from gristmill._codec.detached import all_detached
from gristmill._script.context import Scope, Skip
from gristmill._script.effects import effects_of
from gristmill._script.failures import Restart, UserError
from gristmill._script.masking import masked
from gristmill._script.values import IMMUTABLE, shown
from gristmill._task.frames import Topic
from gristmill._task.position import Position
from gristmill._task.tracebacks import reason_of
from gristmill._task.writer import Record, Records, UserFunction

# Maximum compressed size in bytes of a skipped record. A larger record is still reported, but its
# content is not stored.
MAX_SKIPPED = 256 << 10
# Prefix of the skip reason when a function failed. It distinguishes these records from those that a
# parser rejected.
BY_FUNCTION = "a function failed: "


class Expired(BaseException):
    """Raised to interrupt a call at its time limit.

    It is a BaseException, so that the function's own `except Exception` misses it.
    """


def is_record_error(error: BaseException) -> bool:
    """Whether an error fails only the call, so that its record may be tried again or skipped."""
    if isinstance(error, Exception) and not isinstance(error, UserError):
        return True
    return type(error).__name__ == "CancelledError"


def react_to(error: BaseException, function: Function, attempt: Attempt) -> Message:
    """What the dispatcher has said to do about this error, as a message that lacks its payloads."""
    if not is_record_error(error):
        return Message(Topic.FAILED)

    function.count_failure(error)
    asked = retry_after(error, time.time())
    if attempt.may_retry and function.is_retried(error):
        function.count_retries(1)
        return Message(Topic.RETRY, number=asked)

    if attempt.last_resort == LastResort.HALVE:
        function.count_retries(2)
        return Message(Topic.HALVES, number=asked)
    if attempt.last_resort == LastResort.SKIP:
        return Message(Topic.SKIPPED, number=asked)
    return Message(Topic.FAILED)


def timed_out(function: Function) -> TimeoutError:
    return TimeoutError(f"the call took more than {function.timeout:g} s")


def skip_of(function: Function, reason: str, file: str | None, record: Record) -> Skip:
    """Builds the skip entry for a record, a one-record batch or a group.

    The entry's content is the record's text, a NUL, and a pickle that `skipped_in` reads.
    """
    if function.is_batched:
        record = formatted(record, "list")
    if function.is_divisible:
        record = record[0]

    compressed = b""
    with contextlib.suppress(Exception):
        pickled = dumps((file or None, record))
        compressed = zlib.compress(masked(pickled), level=zlib.Z_BEST_SPEED)

    if not compressed or len(compressed) > MAX_SKIPPED:
        problem = f"exceeds {MAX_SKIPPED >> 10} KiB" if compressed else "cannot be pickled"
        reason = f"{reason}; the record is not kept, as it {problem}"
        without_record = dumps((file, None))
        compressed = zlib.compress(without_record)

    encoded = base64.b64encode(compressed).decode()
    content = f"{shown(record)}\0{encoded}"
    # The task fills in the offset.
    offset = None
    return BY_FUNCTION + reason, content, offset


def skipped_in(content: bytes) -> tuple[str | None, Record]:
    """The file and the record in the content of a skip entry."""
    _, _, encoded = content.rpartition(b"\0")
    pickled = zlib.decompress(base64.b64decode(encoded))
    file, record = pickle.loads(pickled)
    return file, record


class Attempts:
    # Adds the columns that a skipped row lacks. Set only in a task, which has the row's table.
    complete_skip: Callable[[Skip], Skip] | None = None
    # Learns whether a call has succeeded. Set only in a task.
    verdict: Verdict | None = None
    # Makes the lane for a record that has failed. Set only in a task.
    new_lane: Callable[[], Lane] | None = None

    def __init__(
        self,
        function: Function,
        get_call: Callable[[], UserFunction],
        results_of: ResultsOf,
        scope: Scope,
        may_restart: bool,
    ) -> None:
        """`get_call` returns the function, or the instance of its class. It may build that, and is
        not called before a record needs it. `results_of` is one of the function's.

        With `may_restart`, large results are streamed before the call ends. If the call then fails,
        the task restarts.
        """
        self.function = function
        self.get_call = get_call
        self.scope = scope
        self.may_restart = may_restart
        self.results_of = results_of
        self.is_flat = function.method in FLAT
        self.may_fail = bool(function.retries or function.skips)
        # The copy of a record that the last retry has got, until `called_with` takes it.
        self.retried: list[Record] = []

    @functools.cached_property
    def call(self) -> UserFunction:
        return self.get_call()

    def called_with(self, record: Record) -> Record:
        """The object that the last attempt for a record has got. Call it once for each record."""
        return self.retried.pop() if self.retried else record

    def apply(self, records: Records, position: Position | None = None) -> Iterator[Record]:
        """Calls the function on each record, and yields the results. The counters of failed
        attempts are discarded.

        Pass `position` if the records come straight from the input. A retry then decodes its record
        again, so no snapshot is needed.
        """
        records = iter(records)
        # Peek at the first record, if there is one. `results` consumes the others.
        for first in records:
            if position and not position.can_restore(first):
                position = None
            all_records = chain((first,), records)
            return self.results(all_records, position)
        return iter(())

    def results(self, records: Records, position: Position | None) -> Iterator[Record]:
        function = self.call
        counts = self.scope.counts
        recovers = self.may_fail and self.new_lane is not None
        verdict = self.verdict
        is_direct = not self.function.timeout and self.function.reads is None
        is_plain_map = self.function.method == "map" and is_direct and not self.function.returns
        needs_snapshot = recovers and not position
        for record in records:
            original = record
            if needs_snapshot and type(record) not in IMMUTABLE:
                original = snapshot(record)

            counts_before = counts.copy() if counts else None
            try:
                if is_plain_map:
                    returned = function(record)
                    if type(returned) not in READY:
                        returned = awaited(returned)
                else:
                    returned = self.attempt(record)
            except BaseException as error:
                if not self.may_fail or not is_record_error(error):
                    raise

                self.scope.reset(counts_before)
                if not recovers:
                    raise
                if position:
                    original = snapshot(position.original())
                # If recovery fails, the error message reads this variable.
                record = restored(original)
                returned = self.recovered(error, original)
            else:
                if verdict:
                    verdict.succeed()
                    verdict = None
                if is_plain_map:
                    yield returned
                    continue
            yield from returned

    def all_results(self, record: Record) -> Records:
        return tuple(self.results((record,), position=None))

    def value_function(self) -> UserFunction:
        """For `filter` and `with_column`: a function that makes the first attempt for a row, and
        returns its value. The row's cells must be immutable, or the function must leave them alone.
        """
        call = self.call
        if self.function.reads is not None:
            call = self.call_with_declared_row
        if not self.may_fail:
            return call

        counts = self.scope.counts
        ready = () if self.function.returns else IMMUTABLE

        def value_of(record: Record) -> Any:
            counts_before = counts.copy() if counts else None
            try:
                value = call(record)
                if type(value) not in ready:
                    (value,) = self.values_in(self.results_of(record, awaited(value)))
            except BaseException:
                self.scope.reset(counts_before)
                raise

            if self.verdict:
                self.verdict.succeed()
                self.verdict = None
            return value

        return value_of

    def recovered_values(self, error: BaseException, record: Record) -> list[Any]:
        """After an error of `value_function`: the row's value, or none if it is skipped."""
        if not self.may_fail or not is_record_error(error):
            raise error

        results = self.recovered(error, record)
        self.retried.clear()
        return self.values_in(results)

    def values_in(self, results: Records) -> list[Any]:
        column = self.function.column
        if column is None:
            return [bool(list(results))]
        return [row[column] for row in results]

    def call_with_declared_row(self, record: Record) -> Any:
        function = self.call
        return function(self.function.declared_row(record))

    def price(self, record: Record) -> float:
        return self.function.cost_of(record)

    def attempt(self, record: Record, argument: object = None) -> Records:
        """`argument` is a batch in the function's format, if it has been converted already."""
        if not self.function.timeout:
            return self.called(record, argument)
        try:
            with alarm(self.function.timeout):
                return self.called(record, argument)
        except Expired as expired:
            raise timed_out(self.function).with_traceback(expired.__traceback__) from None

    def called(self, record: Record, argument: object = None) -> Records:
        function = self.call
        if argument is None:
            argument = self.function.argument_of(record)
        returned = function(argument)
        if type(returned) not in READY:
            returned = awaited(returned, self.is_flat)

        results = self.results_of(record, returned)
        if type(results) in (list, tuple):
            return results

        must_end = self.may_fail or bool(self.function.timeout)
        if self.may_reuse_objects:
            # `Held` does not copy the objects that compare by identity.
            results = all_detached(results)
        return self.held(iter(results), must_end)

    @functools.cached_property
    def may_reuse_objects(self) -> bool:
        effects = effects_of(self.call)
        return effects.changes and (effects.keeps or effects.is_lazy)

    def held(self, results: Iterator[Record], must_end: bool) -> Records:
        """Buffers a generator's results until it ends, so that a live call behaves like one
        replayed from the journal.

        Results that exceed the buffer are streamed instead, if `may_restart` is set or `must_end`
        is not.
        """
        may_stream = self.may_restart or not must_end
        held = Held()
        for result in results:
            held.add(result)
            if held.free_bytes < 0 and may_stream:
                rest = self.rest(results) if must_end else results
                return chain(held, rest)
        return held

    def rest(self, results: Records) -> Iterator[Record]:
        """Yields the remaining results of a streamed call.

        Its first results are already written, so an error restarts the task.
        """
        try:
            yield from results
        except BaseException as error:
            if not is_record_error(error):
                raise
            raise Restart(
                "actors",
                f"a call failed after its first results were passed on: {reason_of(error)}",
            ) from None

    def recovered(self, error: BaseException, original: Record) -> Records:
        """The results of a record whose first attempt has failed. `original` is its snapshot."""
        function = self.function
        record = restored(original)
        rows = function.rows_in(record)
        if rows > 1:
            parts = self.follow_dispatcher(error, original, record)
            return self.held(chain.from_iterable(parts), must_end=False)
        if function.retries:
            (results,) = self.follow_dispatcher(error, original, record)
            return results

        function.count_failure(error)
        return self.skip(error, record, row=0)

    def follow_dispatcher(
        self, first_error: BaseException, original: Record, whole: Record
    ) -> Iterator[Records]:
        """Makes the further attempts for a record, or for the parts of a batch.

        Yields the results of each part that has succeeded or is skipped. `whole` is a copy of the
        record that no function gets.
        """
        assert self.new_lane, "only a task recovers"
        rows = self.function.rows_in(whole)
        error: BaseException | None = first_error
        with contextlib.closing(self.new_lane()) as lane:
            for attempt in lane.attempts_for(rows):
                part = original
                if attempt.rows < rows:
                    part = snapshot(whole[attempt.first_row : attempt.first_row + attempt.rows])

                if error is None:
                    results, error = self.attempt_again(part)
                if error is None:
                    lane.end(attempt, Message(Topic.DONE, attempt.rows))
                    yield results
                    continue

                message = react_to(error, self.function, attempt)
                if message.topic is Topic.FAILED:
                    raise error

                lane.end(attempt, message)
                if message.topic is Topic.SKIPPED:
                    yield self.skip(error, restored(part), attempt.first_row)
                error = None

    def attempt_again(self, original: Record) -> tuple[Records, BaseException | None]:
        counts_before = self.scope.counts.copy()
        self.retried = [restored(original)]
        try:
            results = self.attempt(self.retried[0])
        except BaseException as error:
            if not is_record_error(error):
                raise
            self.scope.reset(counts_before)
            return (), error

        if self.verdict:
            self.verdict.succeed()
        return results, None

    def skip(self, error: BaseException, record: Record, row: int) -> Records:
        """Lists a record as skipped, or this row of a batch, and returns what takes its place."""
        skip = skip_of(self.function, reason_of(error), self.scope.file, record)
        if self.complete_skip:
            skip = self.complete_skip(skip)
        self.scope.skip(skip)
        return self.function.results_of_failure(record, row)


def expire(*_: object) -> None:
    raise Expired


@contextlib.contextmanager
def alarm(seconds: float) -> Iterator[None]:
    """Raises `Expired` after `seconds`.

    Does nothing outside the main thread, because signals interrupt only that thread.
    """
    with contextlib.ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            previous = signal.signal(signal.SIGALRM, expire)
            stack.callback(signal.signal, signal.SIGALRM, previous)
            # Setting the timer to zero seconds cancels it.
            stack.callback(signal.setitimer, signal.ITIMER_REAL, 0)
            signal.setitimer(signal.ITIMER_REAL, seconds)
        yield
