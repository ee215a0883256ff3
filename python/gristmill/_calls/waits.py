"""Measures who waits for whom around a function with actors. No result depends on it."""

from __future__ import annotations

from time import perf_counter
from typing import Callable, TypeVar

T = TypeVar("T")


class Waits:
    """The times of one task."""

    def __init__(self) -> None:
        self.started = perf_counter()
        # The seconds for which the task has waited for the actors, and has passed their results on.
        self.call_seconds = 0.0
        self.later_seconds = 0.0
        # The seconds for which actors had nothing to do before this task's calls.
        self.idle_seconds = 0.0

    def for_calls(self, wait: Callable[[], T]) -> T:
        started = perf_counter()
        try:
            return wait()
        finally:
            self.call_seconds += perf_counter() - started

    def for_later_links(self, work: Callable[[], None]) -> None:
        started = perf_counter()
        call_seconds = self.call_seconds
        work()
        self.later_seconds += perf_counter() - started - (self.call_seconds - call_seconds)

    def starved_and_blocked(self) -> tuple[float, float]:
        """Divides the actors' idle time as the task has divided its own: between the links before
        the function, and those after it.
        """
        own_seconds = perf_counter() - self.started - self.call_seconds
        blocked = (
            self.idle_seconds * self.later_seconds / max(own_seconds, self.later_seconds, 1e-9)
        )
        return self.idle_seconds - blocked, blocked
