"""An actor builds one function, calls it on pieces (runs of records) from all tasks, and closes
it.
"""

from __future__ import annotations

import threading
from time import perf_counter
from typing import TYPE_CHECKING, Callable, Iterable, Iterator, Mapping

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
from gristmill._calls.window import CHANGES_SHARED_OBJECT
from gristmill._script import context, generators, process
from gristmill._script.context import Scope
from gristmill._script.user_warnings import note
from gristmill._task import profile
from gristmill._task.tracebacks import described
from gristmill._task.writer import Record, UserFunction

if TYPE_CHECKING:
    from gristmill._calls.concurrent import Concurrent, Ended

# A callback that saves an outcome in the journal under a key.
Save = Callable[[bytes, Outcome], None]
# Actors that earlier jobs left running in this interpreter, by class name.
KEPT: dict[str, Actor] = {}


def actor_of(
    function: Function, seeds: Mapping[str, int], number: int, count: int, instance: str | None
) -> Actor:
    """Reuses the actor that an earlier job kept for this `instance`, or builds a new one."""
    kept = KEPT.pop(function.call.__qualname__, None) if instance else None
    # Compare the classes too: an edited module is imported again, so its classes are new objects
    # and the kept actor is stale.
    if kept and kept.instance == instance and kept.function.call is function.call:
        kept.function = function
        kept.seeds = seeds
        kept.has_changed = False
        if kept.concurrent:
            kept.concurrent.use(function)
        return kept

    if kept:
        kept.close()

    # Free the old model before the new one is loaded.
    del kept
    return Actor(function, seeds, number, count, instance)


class Actor:
    def __init__(
        self,
        function: Function,
        seeds: Mapping[str, int],
        number: int,
        count: int,
        instance: str | None,
    ) -> None:
        """`number` is this actor's index among the function's `count` actors on this machine.

        For `instance`, see `ActorConfig.instances`.
        """
        self.function = function
        self.seeds = seeds
        self.instance = instance

        # The number of finished calls, and whether any call has mutated an object that several
        # records share.
        self.ended = 0
        self.has_changed = False
        self.concurrent: Concurrent | None = None
        if function.is_concurrent:
            from gristmill._calls import concurrent

            self.concurrent = concurrent.Concurrent(function, number, count)
        self.call: UserFunction = self.run(self.build)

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
        return self.function.call(*arguments, **keywords)

    def release(self) -> None:
        """Closes the actor at the end of a job.

        A kept actor with no calls in flight stays open for the next job.
        """
        concurrent = self.concurrent
        if self.instance:
            is_busy = concurrent and concurrent.run(lambda: concurrent.pieces)
            if not is_busy and KEPT.setdefault(self.function.call.__qualname__, self) is self:
                return
        self.close()

    def close(self) -> None:
        close = None
        if self.function.arguments:
            names = ("aclose", "close") if self.function.is_async else ("close",)
            for name in names:
                close = getattr(self.call, name, None)
                if close:
                    break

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
        if not self.concurrent:
            outcomes = (outcome for item in piece.items for outcome in self.serially(item, save))
            return done(self.replies(len(piece.items), outcomes))

        def ended(item: Item, call: Ended) -> Iterable[Outcome]:
            self.ended += 1
            if call.has_changed:
                self.has_changed = True

            if type(call.results) is not list:
                return self.outcomes(
                    item, call.scope, iter(call.results), lambda data: bytes(data), save
                )
            outcome = Outcome(call.results, (call.scope.counts, call.scope.skips))
            save(item.key, outcome)
            return (outcome,)

        def all_ended(calls: list[Iterable[Outcome]]) -> None:
            outcomes = (outcome for call in calls for outcome in call)
            done(self.replies(len(calls), outcomes))

        self.concurrent.begin(self.call, piece, ended, all_ended)

    def begin_locally(self, piece: Piece, save: Save) -> Callable[[bool], Reply | None]:
        """Like `begin`, for a task in this interpreter.

        Returns a function that polls for the next reply, or waits for it if passed True.
        """
        found: list[Iterator[tuple[Reply, bool]]] = []
        is_done = threading.Event()

        def done(replies: Iterator[tuple[Reply, bool]]) -> None:
            found.append(replies)
            is_done.set()

        def poll(waits: bool) -> Reply | None:
            if not is_done.wait(None if waits else 0):
                return None
            reply, _ = next(found[0])
            return reply

        self.begin(piece, save, done)
        return poll

    def serially(self, item: Item, save: Save) -> Iterator[Outcome]:
        scope = Scope(item.file)
        record = unpacked(item.data)
        changes = Changes(record, item.shared)
        results = Attempts(self.function, self.call, scope, False).results((record,), None)
        outcomes = self.outcomes(item, scope, results, packed, save)
        if self.seeds:
            with generators.restored(self.seeds):
                generators.seed(self.seeds, item.position)
                outcomes = iter(list(outcomes))

        for outcome in outcomes:
            if not self.has_changed and outcome.is_last and changes:
                self.has_changed = True
            self.ended += 1
            yield outcome

    def outcomes(
        self,
        item: Item,
        scope: Scope,
        results: Iterator[Record],
        pack: Callable[[Record], bytes],
        save: Save,
    ) -> Iterator[Outcome]:
        """Splits the results of a call into outcomes of about `REPLY_BYTES`.

        The journal saves them as a single outcome.
        """
        all_results: list[bytes] = []
        total = Scope(None)
        free_bytes = MAX_RESULT_BYTES if item.key else -1
        is_last = False
        while not is_last:
            part: list[bytes] = []
            failure = None
            try:
                with context.using(scope):
                    is_last = gather(results, pack, REPLY_BYTES, part) is None
            except BaseException as error:
                failure = described(error) if process.is_supervised else error
                is_last = True

            outcome = Outcome(part, scope.take(), failure, is_last)
            free_bytes -= sum(map(len, part))
            all_results = all_results + part if free_bytes >= 0 else []
            total.add(outcome.tally)
            if is_last and free_bytes >= 0:
                save(item.key, Outcome(all_results, total.take(), failure))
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

            size += sum(map(len, outcome.results))
            if not calls or size > REPLY_BYTES:
                evidence_of_state = CHANGES_SHARED_OBJECT if self.has_changed else None
                yield (
                    Reply(group, perf_counter() - started, profile.take(), evidence_of_state),
                    not calls,
                )
                group = []
                size = 0
                started = perf_counter()

            if not calls:
                return
