"""Keeps the tasks of a limit from paying for records that earlier tasks make needless.

Before a task makes a call that may cost money, it waits for these tasks to end. It then knows how
many records it still needs. Tasks that make only cheap calls stay parallel.
"""

from __future__ import annotations

import functools
import resource
from itertools import chain, islice
from time import perf_counter, process_time
from typing import Callable, Iterator

from gristmill._calls.function import Function
from gristmill._calls.helpers import Helpers
from gristmill._calls.window import Window
from gristmill._task.task import Limit
from gristmill._task.writer import Record, Records, Writer

# The first calls of a function without options that are watched.
WATCHED_CALLS = 16
# A call that waits for this many seconds seems to have asked a service.
WAITING_SECONDS = 0.002


def may_cost(function: Function | None) -> bool:
    """Whether a function has an option that only a slow or flaky one needs."""
    if not function:
        return False
    is_saved_on_purpose = function.version is not None or bool(function.depends_on)
    may_fail = bool(function.retries) or function.skips
    return function.needs_actors or bool(function.arguments) or may_fail or is_saved_on_purpose


def voluntary_switches() -> int:
    """How often this process has waited of its own accord, and not for a busy processor."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


class Turn(Writer):
    """Precedes the window of a function."""

    def __init__(self, window: Window, limit: Limit, is_costly: bool) -> None:
        """Without `is_costly`, it watches whether the first calls wait for something."""
        self.out = window
        self.limit = limit
        self.is_costly = is_costly
        self.calls_to_watch = WATCHED_CALLS
        self.keeps_tables = window.keeps_tables

    def write(self, records: Records) -> None:
        if self.limit.has_turn:
            return self.out.write(records)

        records = iter(records)
        if isinstance(self.out, Helpers):
            self.watch(self.out, records)
        if not self.is_costly:
            return self.out.write(records)

        for record in records:
            self.limit.wait_for_turn()
            self.out.write(chain((record,), records))

    def watch(self, window: Helpers, records: Iterator[Record]) -> None:
        """Writes records one by one, until a call has waited or enough have not."""
        # Calls that a checkpoint saves directly bypass the stage, and so cannot be timed.
        if window.direct:
            self.is_costly = True

        while self.calls_to_watch and not self.is_costly:
            first = list(islice(records, 1))
            if not first:
                return

            self.calls_to_watch -= 1
            stage = window.stage
            window.stage = stage._replace(apply=functools.partial(self.timed, stage.apply))
            window.write(first)
            window.stage = stage

    def timed(self, apply: Callable[[Records], Records], records: Records) -> Iterator[Record]:
        """Times only the call, because later operators may wait for the program."""
        switches = voluntary_switches()
        idle_before = perf_counter() - process_time()
        results = iter(apply(records))
        first = list(islice(results, 1))

        idle_seconds = perf_counter() - process_time() - idle_before
        self.is_costly = idle_seconds > WAITING_SECONDS and voluntary_switches() > switches
        yield from first
        yield from results

    def end_input_frame(self, length: int) -> None:
        self.out.end_input_frame(length)

    def end_files(self, count: int) -> None:
        self.out.end_files(count)

    def flush(self) -> None:
        self.out.flush()
