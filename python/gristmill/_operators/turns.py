"""Keeps the tasks of a limit from paying for records that earlier tasks make needless.

Before a task makes a call that may cost money, it waits for these tasks to end. It then knows how
many records it still needs. Tasks that make only cheap calls stay parallel.
"""

from __future__ import annotations

import resource
from itertools import chain, islice
from time import perf_counter, process_time

from gristmill._calls.function import Function
from gristmill._task.task import Limit
from gristmill._task.writer import Records, Writer

# The first calls of a function without options that are watched.
WATCHED_CALLS = 16
# A call that waits for this many seconds seems to have asked a service.
WAITING_SECONDS = 0.002


def may_cost(function: Function | None) -> bool:
    """Whether a function has an option that only a slow or flaky one needs."""
    if not function:
        return False
    is_saved_on_purpose = function.version is not None or bool(function.depends_on)
    return function.needs_actors or bool(function.retries) or function.skips or is_saved_on_purpose


def voluntary_switches() -> int:
    """How often this process has waited of its own accord, and not for a busy processor."""
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


class Turn(Writer):
    """Precedes the window of a function."""

    def __init__(self, out: Writer, limit: Limit, is_costly: bool) -> None:
        """Without `is_costly`, it watches whether the first calls wait for something."""
        self.out = out
        self.limit = limit
        self.is_costly = is_costly
        self.calls_to_watch = WATCHED_CALLS
        self.keeps_tables = out.keeps_tables

    def write(self, records: Records) -> None:
        if self.limit.has_turn:
            return self.out.write(records)

        records = iter(records)
        while self.calls_to_watch and not self.is_costly:
            first = list(islice(records, 1))
            if not first:
                return
            self.calls_to_watch -= 1
            self.is_costly = self.waits_for(first)

        if not self.is_costly:
            return self.out.write(records)

        for record in records:
            self.limit.wait_for_turn()
            self.out.write(chain((record,), records))

    def waits_for(self, records: Records) -> bool:
        """Writes the records. Returns whether their calls have waited for something."""
        switches = voluntary_switches()
        idle_before = perf_counter() - process_time()
        self.out.write(records)

        idle_seconds = perf_counter() - process_time() - idle_before
        return idle_seconds > WAITING_SECONDS and voluntary_switches() > switches

    def end_input_frame(self, length: int) -> None:
        self.out.end_input_frame(length)

    def end_files(self, count: int) -> None:
        self.out.end_files(count)

    def flush(self) -> None:
        self.out.flush()
