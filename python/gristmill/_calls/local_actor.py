"""Has the actor in a task's own interpreter make the calls of that task's lane."""

from __future__ import annotations

import threading
from typing import Callable, Iterator

from gristmill._calls.actor import Actor
from gristmill._calls.callee import Callee
from gristmill._calls.lane import Answer, Lane


class LocalActor:
    def __init__(self, actor: Actor, lane: Lane) -> None:
        self.callee = Callee(actor, lane.streams, self.report)
        self.is_concurrent = actor.concurrent is not None
        self.lane = lane
        # The rest of the call that is being made in turn.
        self.call: Iterator[None] = iter(())
        # What the event loop tells the task's thread.
        self.has_reported = threading.Event()
        self.error: Exception | None = None

    def exchange(self, ask: Callable[[], Answer], waits: bool) -> Answer:
        """Asks the dispatcher, and begins the calls in its answer."""
        self.has_reported.clear()
        if self.error:
            raise self.error

        is_unfinished = self.continue_call()
        answer = ask()
        attempts = list(answer.attempts)
        if attempts and self.is_concurrent:
            self.callee.call_concurrently(attempts, self.fail)
        elif attempts:
            self.call = self.callee.call_in_turn(attempts)
            self.continue_call()
        elif waits and not (answer.messages or is_unfinished):
            self.has_reported.wait(answer.wait)
        return answer

    def continue_call(self) -> bool:
        """Returns whether it has paused the call, so that large results are taken first."""
        for _ in self.call:
            return True
        return False

    def report(self, messages: bytes) -> None:
        self.lane.report(messages)
        self.has_reported.set()

    def fail(self, error: Exception) -> None:
        self.error = error
        self.has_reported.set()
