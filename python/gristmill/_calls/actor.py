"""An actor builds one function, and closes it. `callee.py` makes its calls, for all tasks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable, Mapping

from gristmill._calls.awaiting import awaited
from gristmill._calls.function import Function
from gristmill._calls.watch import Watch
from gristmill._script import context, generators, process
from gristmill._task.writer import Record, UserFunction

if TYPE_CHECKING:
    from gristmill._calls.concurrent import Concurrent

# Actors that earlier jobs left running in this interpreter, by class name.
KEPT: dict[str, Actor] = {}


def actor_of(function: Function, seeds: Mapping[str, int], instance: str | None) -> Actor:
    """Reuses the actor that an earlier job kept for this `instance`, or builds a new one."""
    kept = None
    if instance:
        kept = KEPT.pop(function.call.__qualname__, None)

    if kept and kept.matches(function, instance):
        kept.function = function
        kept.results_of = function.checked_results_of
        kept.seeds = seeds
        if kept.concurrent:
            kept.concurrent.use(function)
        return kept

    if kept:
        kept.close()

    # Free the old model before the new one is loaded.
    del kept
    return Actor(function, seeds, instance)


class Actor:
    def __init__(self, function: Function, seeds: Mapping[str, int], instance: str | None) -> None:
        """For `instance`, see `ActorConfig.instances`."""
        self.function = function
        self.results_of = function.checked_results_of
        self.seeds = seeds
        self.instance = instance
        # `context.file_reads` before the first call.
        self.file_reads = context.file_reads

        self.concurrent: Concurrent | None = None
        if function.is_concurrent:
            from gristmill._calls import concurrent

            self.concurrent = concurrent.Concurrent(function)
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
        calls_in_flight: int = concurrent.run(lambda: len(concurrent.tasks))
        return calls_in_flight != 0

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
