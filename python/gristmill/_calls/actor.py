"""An actor builds one function, calls it on pieces (runs of records) from all tasks, and closes
it.
"""

from __future__ import annotations

import functools
import pickle
import threading
from itertools import chain
from time import perf_counter
from typing import TYPE_CHECKING, Callable, Iterable, Iterator, Mapping

from gristmill._calls import opened, tables
from gristmill._calls.attempts import Attempts
from gristmill._calls.awaiting import awaited
from gristmill._calls.copies import Changes, packed, unpacked
from gristmill._calls.function import Function
from gristmill._calls.outcomes import (
    MAX_RESULT_BYTES,
    REPLY_BYTES,
    Item,
    Outcome,
    Piece,
    Reply,
    gather,
)
from gristmill._calls.runs import call_run
from gristmill._calls.service import Gate, Service
from gristmill._calls.watch import Watch
from gristmill._calls.window import CHANGES_SHARED_OBJECT
from gristmill._script import context, generators, process
from gristmill._script.context import Scope
from gristmill._script.user_warnings import note
from gristmill._task import figures, profile
from gristmill._task.tracebacks import described
from gristmill._task.writer import Record, UserFunction

if TYPE_CHECKING:
    from gristmill._calls.concurrent import Concurrent, Ended

# A callback that saves an outcome under a key, with the `Table.context` and the files of its call.
Save = Callable[[bytes, Outcome, str, opened.Files], None]
# Actors that earlier jobs left running in this interpreter, by class name.
KEPT: dict[str, Actor] = {}


def actor_of(
    function: Function,
    seeds: Mapping[str, int],
    number: int,
    count: int,
    instance: str | None,
    service: Service | None = None,
) -> Actor:
    """Reuses the actor that an earlier job kept for this `instance`, or builds a new one.

    A new one goes on with the `service` of its predecessor in this job, if it has had one.
    """
    service = service or Service(function, number, count)
    kept = None
    if instance:
        kept = KEPT.pop(function.call.__qualname__, None)

    if kept and kept.matches(function, instance):
        kept.function = function
        kept.results_of = function.checked_results_of
        kept.seeds = seeds
        kept.changed_shared_object = False
        kept.service = service
        if kept.concurrent:
            kept.concurrent.use(function, kept.service)
        return kept

    if kept:
        kept.close()

    # Free the old model before the new one is loaded.
    del kept
    return Actor(function, seeds, service, instance)


class Actor:
    def __init__(
        self,
        function: Function,
        seeds: Mapping[str, int],
        service: Service,
        instance: str | None,
    ) -> None:
        """For `instance`, see `ActorConfig.instances`."""
        self.function = function
        self.results_of = function.checked_results_of
        self.seeds = seeds
        self.instance = instance
        self.service = service

        # The number of finished calls, and whether any call has mutated an object that several
        # records share.
        self.finished_calls = 0
        self.changed_shared_object = False
        # To see what calls use besides their record: `context.file_reads` before the first call,
        # and the state of the seeded generators before the current one.
        self.file_reads = context.file_reads
        self.seeded_state: list[bytes] | None = None

        self.concurrent: Concurrent | None = None
        if function.is_concurrent:
            from gristmill._calls import concurrent

            self.concurrent = concurrent.Concurrent(
                function, service, service.actor_number, service.actor_count
            )
        self.call: UserFunction = self.run(self.build)
        self.watch = Watch({}, is_strict=False)

    def matches(self, function: Function, instance: str | None) -> bool:
        # Compare the classes too: an edited module is imported again, so its classes are new
        # objects and the kept actor is stale.
        return self.instance == instance and self.function.call is function.call

    def run(self, work: Callable[[], Record]) -> Record:
        """Runs `work`, in the event loop if the function is async: asyncio clients must be created
        and closed in their loop.
        """
        if self.concurrent and self.function.is_async:
            return self.concurrent.run(work)
        return awaited(work())

    def build(self) -> Record:
        if not self.function.arguments:
            return self.function.call
        arguments, keywords = self.function.arguments
        if self.function.is_stateful or not process.is_supervised:
            return self.function.call(*arguments, **keywords)
        with generators.ignoring_seeds():
            return self.function.call(*arguments, **keywords)

    def release(self) -> None:
        """Closes the actor at the end of a job.

        A kept actor with no calls in flight stays open for the next job.
        """
        if self.instance and not self.is_busy():
            class_name = self.function.call.__qualname__
            kept = KEPT.setdefault(class_name, self)
            if kept is self:
                return
        self.close()

    def is_busy(self) -> bool:
        concurrent = self.concurrent
        if not concurrent:
            return False

        # Read the count in the event loop, which is the thread that changes it.
        pieces_in_progress: int = concurrent.run(lambda: concurrent.pieces)
        return pieces_in_progress != 0

    def close(self) -> None:
        # After undeclared state, all calls are repeated. `close` must not flush them twice.
        is_repeated = process.is_supervised and self.watch.evidence(is_final=True)
        close = None if is_repeated else self.function.close_of(self.call)
        try:
            if self.concurrent:
                self.concurrent.cancel()
            if close:
                self.run(close)
        finally:
            if self.concurrent:
                self.concurrent.stop()

    def begin(
        self, piece: Piece, save: Save, done: Callable[[Iterator[tuple[Reply, bool]]], None]
    ) -> None:
        """Starts the calls of a piece, and passes `done` an iterator of (reply, is_last).

        If the function is not concurrent, the calls are made lazily, as that iterator is consumed.
        """
        save = functools.partial(self.save_without_state, save)
        if not self.concurrent:
            self.service.succeeded += piece.reused
            gate = self.service.gate(piece.lane) if self.function.has_gate else None
            calls = (self.call_serially(item, save, gate) for item in piece.items)
            replies = self.replies(len(piece.items), chain.from_iterable(calls))
            return done(replies)

        def ended(item: Item, call: Ended) -> Iterable[Outcome]:
            self.finished_calls += 1
            if call.changed_shared_object:
                self.changed_shared_object = True

            item = item._replace(key=tables.key_after_call(item.key, call.record))
            if type(call.results) is not list:
                # The results are packed already.
                packed_results = iter(call.results)
                return self.outcomes(item, call.scope, packed_results, pack=bytes, save=save)

            tally = (call.scope.counts, call.scope.skips)
            outcome = Outcome(call.results, tally)
            save(item.key, outcome, self.context_used(), self.files_used(call.scope))
            return (outcome,)

        def all_ended(calls: list[Iterable[Outcome]]) -> None:
            outcomes = chain.from_iterable(calls)
            done(self.replies(len(calls), outcomes))

        self.concurrent.begin(self.call, piece, ended, all_ended)

    def save_without_state(
        self, save: Save, key: bytes, outcome: Outcome, used: str, files: opened.Files
    ) -> None:
        """If a later run reused this call, it would not see the function's state."""
        if key and not self.watch.evidence():
            save(key, outcome, used, files)

    def begin_locally(self, piece: Piece, save: Save) -> Callable[[bool], Reply | None]:
        """Like `begin`, for a task in this interpreter.

        Returns a function that polls for the next reply, or waits for it if passed True.
        """
        replies: Iterator[tuple[Reply, bool]] = iter(())
        is_done = threading.Event()

        def done(piece_replies: Iterator[tuple[Reply, bool]]) -> None:
            nonlocal replies
            replies = piece_replies
            is_done.set()

        def poll(waits: bool) -> Reply | None:
            if waits:
                is_done.wait()
            if not is_done.is_set():
                return None

            reply, _ = next(replies)
            return reply

        self.begin(piece, save, done)
        return poll

    def call_serially(self, item: Item, save: Save, gate: Gate | None) -> Iterator[Outcome]:
        scope = Scope(item.file)
        record = unpacked(item.data)
        changes = Changes(record, item.shared)
        attempts = Attempts(
            self.function, lambda: self.call, self.results_of, scope, may_restart=False
        )
        attempts.gate = gate
        results: Iterator[Record]
        if item.is_run:
            results = call_run(attempts, record)
        else:
            results = attempts.results((record,), position=None)

        def save_after_call(key: bytes, outcome: Outcome, used: str, files: opened.Files) -> None:
            save(tables.key_after_call(key, attempts.called_with(record)), outcome, used, files)

        outcomes = self.outcomes(item, scope, results, packed, save_after_call)
        if self.seeds:
            with generators.restored(self.seeds):
                generators.seed(self.seeds, item.position)
                self.seeded_state = self.state_of_generators() if item.key else None
                # Make the call now, while the generators are seeded.
                outcomes = iter(list(outcomes))
                self.seeded_state = None

        for outcome in outcomes:
            if outcome.is_last and not self.changed_shared_object:
                self.changed_shared_object = bool(changes)
            self.finished_calls += 1
            yield outcome._replace(calls=len(record)) if item.is_run else outcome

    def state_of_generators(self) -> list[bytes]:
        return [pickle.dumps(generators.shared(name)) for name in self.seeds]

    def context_used(self) -> str:
        """The `Table.context` of the call that has just ended.

        Calls may overlap, so once one has asked for its file, all later ones count as having asked.
        """
        if self.seeded_state is not None and self.state_of_generators() != self.seeded_state:
            return tables.POSITION
        return tables.FILE if context.file_reads != self.file_reads else ""

    def files_used(self, scope: Scope) -> opened.Files:
        return opened.files_of([self.function.call], scope, self.function.version)

    def outcomes(
        self,
        item: Item,
        scope: Scope,
        results: Iterator[Record],
        pack: Callable[[Record], bytes],
        save: Save,
    ) -> Iterator[Outcome]:
        """Splits the results of a call into outcomes of about `REPLY_BYTES`.

        The checkpoint saves them as a single outcome.
        """
        all_results: list[bytes] = []
        total = Scope(None)
        total_bytes = 0
        is_last = False
        while not is_last:
            part: list[bytes] = []
            failure = None
            try:
                with context.using(scope):
                    rest = gather(results, pack, REPLY_BYTES, into=part)
                is_last = rest is None
            except BaseException as error:
                failure = described(error) if process.is_supervised else error
                is_last = True

            tally = scope.take()
            outcome = Outcome(part, tally, failure, is_last)
            total.add(tally)
            total_bytes += sum(map(len, part))
            can_save = item.key and total_bytes <= MAX_RESULT_BYTES
            all_results = all_results + part if can_save else []

            if is_last and can_save:
                total_tally = total.take()
                whole = Outcome(all_results, total_tally, failure)
                save(item.key, whole, self.context_used(), self.files_used(scope))
            elif is_last and item.key:
                note(
                    "does not save a call in the checkpoint, because its results exceed "
                    f"{MAX_RESULT_BYTES >> 20} MiB"
                )
            yield outcome

    def replies(self, calls: int, outcomes: Iterator[Outcome]) -> Iterator[tuple[Reply, bool]]:
        """Groups outcomes into replies, until `calls` calls have finished or one has failed."""
        group = []
        size = 0
        started = perf_counter()
        for outcome in outcomes:
            group.append(outcome)
            if outcome.failure is not None:
                calls = 0
            elif outcome.is_last:
                calls -= 1

            is_last_reply = calls == 0
            size += sum(map(len, outcome.results))
            if is_last_reply or size > REPLY_BYTES:
                yield self.reply(group, perf_counter() - started), is_last_reply
                group = []
                size = 0
                started = perf_counter()

            if is_last_reply:
                return

    def reply(self, outcomes: list[Outcome], seconds: float) -> Reply:
        self.watch.check(is_final=True)
        times = profile.take()
        evidence_of_state = CHANGES_SHARED_OBJECT if self.changed_shared_object else None
        return Reply(outcomes, seconds, times, evidence_of_state, figures.take())
