"""Tells the program whether a function that may skip records has succeeded for any.

No task can know that all calls have failed. So each reports its verdict in a counter, and the
program fails the job before it publishes anything (engine/src/output/accident.rs).
"""

from __future__ import annotations

from gristmill._calls.function import Function
from gristmill._calls.outcomes import Outcome
from gristmill._task.task import Task

# A counter's name is this prefix, the function's number and name, `SEPARATOR`, and an error. The
# error is empty if a call has succeeded.
PREFIX = "gristmill:calls of function "
SEPARATOR = " -> "
# The names of a job's counters are bounded. So only this many tasks report the text of their error,
# and the others its class. Texts are cut to this many bytes.
DETAILED_TASKS = 4
MAX_BYTES = 400


def cut(text: str) -> str:
    return text.encode(errors="replace")[:MAX_BYTES].decode(errors="ignore")


class Verdict:
    """Whether a function has succeeded for any record of a task."""

    def __init__(self, task: Task, function: Function, number: int) -> None:
        self.counts = task.counts
        self.function = function
        self.is_detailed = task.description.number < DETAILED_TASKS
        self.success = f"{PREFIX}{number} {cut(function.name)}{SEPARATOR}"
        self.failure = ""

    def succeed(self) -> None:
        self.counts[self.success] = 1
        if self.failure:
            self.counts.pop(self.failure, None)

    def fail(self, reason: str) -> None:
        if self.failure or self.success in self.counts or self.function.may_always_fail:
            return

        if not self.is_detailed:
            # The reason has the form "class: message (place)", where the last two are optional.
            reason, _, _ = reason.partition(":")
            reason, _, _ = reason.partition(" (")
        self.failure = self.success + cut(reason)
        self.counts[self.failure] = 1

    def add(self, outcome: Outcome) -> None:
        """Looks for a success in an outcome. Part of a batch may have succeeded."""
        _, skips = outcome.tally
        has_placeholders = self.function.gives_nulls or self.function.is_divisible
        nulls = len(skips) if has_placeholders else 0
        if not skips or len(outcome.results) > nulls:
            self.succeed()


def drop_verdicts(counters: dict[str, int]) -> None:
    """Removes the verdicts from a job's counters."""
    for counter in list(counters):
        if counter.startswith(PREFIX):
            del counters[counter]
