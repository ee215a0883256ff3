"""Makes the attempts that the dispatcher hands to an actor, and reports what has become of each.

It never repeats an attempt, and never waits before one. Error messages read the record from the
local variable `record`.
"""

from __future__ import annotations

import io
import marshal
import pickle
from time import perf_counter
from typing import Callable, Iterable, Iterator, NamedTuple

from gristmill._calls import opened, tables
from gristmill._calls.actor import Actor
from gristmill._calls.attempts import Attempts, is_record_error, react_to, skip_of
from gristmill._calls.copies import Changes, packed, unpacked
from gristmill._calls.function import Function, halves
from gristmill._calls.messages import Attempt, Message, Step
from gristmill._calls.outcomes import (
    CHANGES_SHARED_OBJECT,
    MAX_RESULT_BYTES,
    REPLY_BYTES,
    Files,
    Item,
    Outcome,
    gather,
    item_of,
    split_item,
    take_remarks,
)
from gristmill._calls.runs import call_run
from gristmill._script import context, generators, process
from gristmill._script.context import CALL, Scope, Tally
from gristmill._script.failures import Failure, UserError
from gristmill._script.user_warnings import note
from gristmill._task import profile
from gristmill._task.frames import Topic
from gristmill._task.streams import Streams
from gristmill._task.tracebacks import described, reason_of
from gristmill._task.writer import Record, Records

# Calls that are made in turn are reported together, until they have taken this many seconds.
REPORT_SECONDS = 0.05
STARTED = Message(Topic.STARTED)
RETURNED = Message(Topic.RETURNED)
# The values of `Table.context`. Each includes those before it.
CONTEXTS = ["", tables.FILE, tables.POSITION]


class Prepared(NamedTuple):
    """The batch of an attempt, and the same in the format that the function takes."""

    record: Record
    argument: object


class Begun(NamedTuple):
    """An attempt, with what its function gets."""

    attempt: Attempt
    item: Item
    record: Record
    scope: Scope
    changes: Changes | None
    prepared: Prepared | None


def rows_of(attempt: Attempt, item: Item) -> Record:
    """A fresh copy of the record, or of the attempt's rows of a batch or a run."""
    record = unpacked(item.data)
    if attempt.rows == item.rows:
        return record
    return record[attempt.offset : attempt.offset + attempt.rows]


def prepare(attempt: Attempt, function: Function) -> Prepared | None:
    """None after an error, which the attempt itself will meet and report."""
    if attempt.step != Step.CALL:
        return None
    try:
        record = rows_of(attempt, item_of(attempt.payload))
        return Prepared(record, function.argument_of(record))
    except Exception:
        return None


def begin(attempt: Attempt, scope: Scope, prepared: Prepared | None = None) -> Begun:
    item = item_of(attempt.payload)
    if attempt.rows != item.rows:
        item = item._replace(key=b"", shared=())

    record = prepared.record if prepared else rows_of(attempt, item)
    scope.file = item.file
    changes = Changes(record, item.shared) if item.shared else None
    return Begun(attempt, item, record, scope, changes, prepared)


class Callee:
    def __init__(self, actor: Actor, streams: Streams, send: Callable[[bytes], None]) -> None:
        """`send` takes packed messages to the dispatcher."""
        self.send = send
        self.actor = actor
        self.function = actor.function
        self.streams = streams
        # Calls that are made in turn share one scope.
        self.attempts = Attempts(
            actor.function, lambda: actor.call, actor.results_of, Scope(None), may_restart=False
        )
        self.finished_attempts = 0
        # Whether all attempts of the last call in turn have succeeded.
        self.has_succeeded = True
        # For how long this actor has waited for its call, until that is reported.
        self.idle_seconds = 0.0
        # The state of the seeded generators before the current call.
        self.seeded_state: list[bytes] | None = None

        # With `in_process`, an exception stays here, and its message has its index.
        self.kept_errors: list[BaseException] = []

        # The packed messages that are not sent yet, their bytes, and the call of the first.
        self.unsent: list[bytes] = []
        self.unsent_bytes = 0
        self.first_call = 0

    def post(self, call: int, message: Message) -> None:
        if not self.unsent:
            self.first_call = call
        data = message.packed(call)
        self.unsent.append(data)
        self.unsent_bytes += len(data)

    def flush(self) -> None:
        """Raises if the function has kept state, because its results must not be used then."""
        self.actor.watch.check(is_final=True)
        remarks = take_remarks(idle_seconds=self.idle_seconds)
        data = b"".join([remarks.packed(self.first_call), *self.unsent])
        self.idle_seconds = 0.0
        self.unsent = []
        self.unsent_bytes = 0
        self.send(data)

    # Calls in turn.

    def call_in_turn(
        self, attempts: list[Attempt], prepared: Prepared | None = None
    ) -> Iterator[None]:
        """Makes the attempts of one call. It yields whenever it has sent large results.

        `prepared` is for the first attempt.
        """
        call = attempts[0].call
        if attempts[0].is_ahead and not self.has_succeeded:
            self.post(call, Message(Topic.ENDED))
            self.flush()
            return

        self.has_succeeded = True
        started = perf_counter()
        due = started + REPORT_SECONDS
        skips = 0
        for attempt in attempts:
            if self.unsent_bytes > REPLY_BYTES:
                self.flush()
                yield
            elif self.unsent and perf_counter() > due:
                self.flush()
                due = perf_counter() + REPORT_SECONDS

            for message in self.make(attempt, prepared):
                self.post(attempt.call, message)
                if message.topic is Topic.MORE:
                    self.flush()
                    yield

            prepared = None
            self.finished_attempts += 1
            self.has_succeeded = self.has_succeeded and message.topic is Topic.DONE
            if message.topic is Topic.SKIPPED:
                skips += 1
                has_asked_to_wait = message.number > 0
                if has_asked_to_wait or skips > attempt.max_skips:
                    break
            elif message.topic is not Topic.DONE:
                break

        self.post(call, Message(Topic.ENDED, number=perf_counter() - started))
        self.flush()

    def make(self, attempt: Attempt, prepared: Prepared | None) -> Iterator[Message]:
        try:
            if attempt.step != Step.CALL:
                yield self.take_other_step(attempt)
                return

            scope = self.attempts.scope
            scope.opened = None
            begun = begin(attempt, scope, prepared)
            messages = self.call_run(begun) if begun.item.is_run else self.call(begun)
            yield from self.seeded(begun, messages) if self.actor.seeds else messages
        except GeneratorExit:
            raise
        except BaseException as error:
            yield self.report_fatal(error)

    def seeded(self, begun: Begun, messages: Iterator[Message]) -> list[Message]:
        """Makes a call while the generators are seeded. A retry draws other numbers."""
        attempt = begun.attempt
        label = begun.item.position
        if attempt.retries:
            label += f" retry {attempt.retries}"

        with generators.restored(self.actor.seeds):
            generators.seed(self.actor.seeds, label)
            is_saved = begun.item.key or begun.item.is_saved_part
            self.seeded_state = self.state_of_generators() if is_saved else None
            return list(messages)

    def call(self, begun: Begun) -> Iterator[Message]:
        try:
            results = self.call_function(begun)
        except BaseException as error:
            message = self.report_error(begun, error)
        else:
            yield from self.report_results(begun, iter(results), packed)
            return
        yield message

    def call_function(self, begun: Begun) -> Records:
        attempt = begun.attempt
        if attempt.is_timed:
            self.send(STARTED.packed(attempt.call))
        try:
            with context.using(begun.scope):
                argument = begun.prepared.argument if begun.prepared else None
                return self.attempts.attempt(begun.record, argument)
        finally:
            if self.function.timeout:
                self.send(RETURNED.packed(attempt.call))

    def call_run(self, begun: Begun) -> Iterator[Message]:
        with context.using(begun.scope):
            results, rows, error = call_run(self.attempts, begun.record)

        if rows:
            outcome = Outcome([packed(results)], begun.scope.take())
            yield Message(Topic.DONE, rows, first=outcome.packed())
        if error is not None:
            yield self.report_error(begun, error)

    # Concurrent calls.

    def call_concurrently(self, attempts: list[Attempt], fail: Callable[[Exception], None]) -> None:
        """Starts a call for each attempt, in the event loop.

        That passes any error to `fail`, because a lost one would leave a task waiting forever.
        """
        concurrent = self.actor.concurrent
        assert concurrent, "only a concurrent function has an event loop"
        outcomes: dict[int, Iterable[Message]] = {}

        def flush() -> None:
            if not self.unsent:
                return
            concurrent.add_to_profile(self.actor.call)
            try:
                self.flush()
            except Exception as error:
                fail(error)

        def post(attempt: Attempt, messages: Iterable[Message]) -> None:
            for message in messages:
                if not self.unsent:
                    concurrent.loop.call_soon(flush)
                self.post(attempt.call, message)
                if message.topic is Topic.MORE:
                    flush()

        async def make(attempt: Attempt) -> None:
            if attempt.is_timed:
                post(attempt, [STARTED])
            try:
                outcomes[attempt.call] = await self.make_concurrently(attempt)
            except BaseException as error:
                outcomes[attempt.call] = [self.report_fatal(error)]

        def tell(attempt: Attempt, message: Message) -> None:
            # An outcome goes with the end of its call, or the job might end between the two.
            if message.topic is Topic.ENDED:
                self.finished_attempts += 1
                try:
                    post(attempt, outcomes.pop(attempt.call, ()))
                except Exception as error:
                    post(attempt, [self.report_fatal(error)])

            post(attempt, [message])
            if self.unsent_bytes > REPLY_BYTES:
                flush()

        concurrent.begin(attempts, make, tell)

    async def make_concurrently(self, attempt: Attempt) -> Iterable[Message]:
        concurrent = self.actor.concurrent
        assert concurrent
        if attempt.step != Step.CALL:
            return [self.take_other_step(attempt)]

        begun = begin(attempt, Scope(None))
        CALL.set(begun.scope)
        try:
            results = await concurrent.start_attempt(self.actor.call, begun.record)
        except BaseException as error:
            if concurrent.is_cancelled:
                raise
            return [self.report_error(begun, error)]

        if type(results) is not list:
            return self.report_results(begun, iter(results), pack=bytes)
        outcome = Outcome(results, (begun.scope.counts, begun.scope.skips))
        return [self.report_success(begun, outcome, outcome)]

    # Reporting.

    def report_results(
        self, begun: Begun, results: Iterator[Record], pack: Callable[[Record], bytes]
    ) -> Iterator[Message]:
        """Splits the results of a call into outcomes of about `REPLY_BYTES`.

        The checkpoint saves them as a single outcome.
        """
        record = begun.record  # noqa: F841
        earlier: list[Outcome] = []
        total_bytes = 0
        while True:
            part: list[bytes] = []
            try:
                with context.using(begun.scope):
                    rest = gather(results, pack, REPLY_BYTES, into=part)
            except BaseException as error:
                message = self.report_fatal(error, part)
                break

            outcome = Outcome(part, begun.scope.take())
            total_bytes += sum(map(len, part))
            can_save = begun.item.key and total_bytes <= MAX_RESULT_BYTES
            earlier = [*earlier, outcome] if can_save else []
            if rest is None:
                message = self.report_success(begun, outcome, joined(earlier) if earlier else None)
                break
            yield Message(Topic.MORE, first=outcome.packed())
        yield message

    def report_success(self, begun: Begun, last: Outcome, whole: Outcome | None) -> Message:
        """`last` has the call's last results. `whole` has all, unless they are too large."""
        if begun.changes:
            error = UserError(
                f"{profile.name_of(self.function.call)} {CHANGES_SHARED_OBJECT}, but "
                "gets a copy of each record; let it return a new object instead"
            )
            error.has_record = False
            return self.report_fatal(error)

        if begun.item.key and whole:
            key = tables.key_after_call(begun.item.key, begun.record)
            self.save(begun.attempt, key, self.with_uses(whole, begun.scope))
        elif begun.item.key:
            note(
                "does not save a call in the checkpoint, because its results exceed "
                f"{MAX_RESULT_BYTES >> 20} MiB"
            )
        return Message(Topic.DONE, begun.attempt.rows, first=self.pack_outcome(begun, last))

    def report_error(self, begun: Begun, error: BaseException) -> Message:
        attempt, item, _, scope, *_ = begun
        # Only a successful attempt counts.
        scope.take()

        message = react_to(error, self.function, attempt)
        if message.topic in (Topic.FAILED, Topic.SKIPPED) and is_record_error(error):
            tables.save_error(self.streams, attempt.call, item.key, error)
        if message.topic is Topic.FAILED:
            return self.report_fatal(error)
        if message.topic is Topic.RETRY:
            return message

        record = rows_of(attempt, item)
        if message.topic is Topic.HALVES:
            first, second = (pack_half(item, half, row) for half, row in halves(record))
            return message._replace(first=first, second=second)

        reason = reason_of(error)
        tally: Tally = {}, [skip_of(self.function, reason, item.file, record)]
        nulls = self.function.results_of_failure(record, attempt.first_row)
        outcome = self.pack_outcome(begun, Outcome(list(map(packed, nulls)), tally))
        return message._replace(first=outcome, second=reason.encode("utf-8", "replace"))

    def report_fatal(self, error: BaseException, results: Iterable[bytes] = ()) -> Message:
        """`results` are those that the call has given before the error."""
        outcome = Outcome(list(results), ({}, []))
        if process.is_supervised:
            return Message(Topic.FAILED, first=outcome._replace(failure=described(error)).packed())

        self.kept_errors.append(error)
        index = str(len(self.kept_errors) - 1)
        kept = Failure(what="", words=[], done=0, exception=index)
        return Message(Topic.FAILED, first=outcome._replace(failure=kept).packed())

    def with_kept_error(self, outcome: Outcome) -> Outcome:
        """Gives an outcome the exception that `report_fatal` has kept for it."""
        if process.is_supervised or not isinstance(outcome.failure, dict):
            return outcome
        index = int(outcome.failure["exception"] or 0)
        return outcome._replace(failure=self.kept_errors[index])

    def pack_outcome(self, begun: Begun, outcome: Outcome) -> bytes:
        if begun.item.is_saved_part:
            outcome = self.with_uses(outcome, begun.scope)
        return outcome.packed()

    # The steps that do not call the function.

    def take_other_step(self, attempt: Attempt) -> Message:
        if attempt.step == Step.JOIN:
            return self.join(attempt)

        begun = begin(attempt, Scope(None))
        token = CALL.set(begun.scope)
        try:
            return Message(Topic.PRICED, number=self.attempts.price(begun.record))
        except BaseException as error:
            return self.report_error(begun, error)
        finally:
            CALL.reset(token)

    def join(self, attempt: Attempt) -> Message:
        item, outcomes = split_item(attempt.payload)
        file = io.BytesIO(outcomes)
        parts = []
        while file.tell() < len(outcomes):
            parts.append(Outcome(*marshal.load(file)))

        self.save(attempt, item.key, joined(parts))
        return Message(Topic.DONE)

    # Saving calls.

    def save(self, attempt: Attempt, key: bytes, outcome: Outcome) -> None:
        # If a later run reused this call, it would not see the function's state.
        if not self.actor.watch.evidence():
            tables.save(self.streams, attempt.call, key, outcome, outcome.context, outcome.files)

    def with_uses(self, outcome: Outcome, scope: Scope) -> Outcome:
        """Adds what the call that has just ended has used besides its argument.

        Calls may overlap, so once one has asked for its file, all later ones count as having asked.
        """
        used = tables.FILE if context.file_reads != self.actor.file_reads else ""
        if self.seeded_state is not None and self.state_of_generators() != self.seeded_state:
            used = tables.POSITION

        files = opened.files_of([self.function.call], scope, self.function.version)
        return outcome._replace(context=used, files=files)

    def state_of_generators(self) -> list[bytes]:
        return [pickle.dumps(generators.shared(name)) for name in self.actor.seeds]


def pack_half(item: Item, half: Record, first_row: int) -> bytes:
    part = Item(
        packed(half, is_batch=True),
        item.file,
        key=b"",
        position=f"{item.position} half {first_row}",
        rows=len(half),
        is_saved_part=bool(item.key) or item.is_saved_part,
    )
    return part.head() + part.data


def joined(parts: list[Outcome]) -> Outcome:
    """The outcome of a whole call."""
    if len(parts) == 1:
        return parts[0]

    total = Scope(None)
    for part in parts:
        total.add(part.tally)

    results = [result for part in parts for result in part.results]
    used = max((part.context for part in parts), key=CONTEXTS.index)
    files: Files = tuple(dict.fromkeys(entry for part in parts for entry in part.files))
    return Outcome(results, total.take(), context=used, files=files)
