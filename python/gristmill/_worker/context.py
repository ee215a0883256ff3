"""What a job's functions can ask about their job, and report to it."""

from __future__ import annotations

import sys
from typing import Dict

from gristmill._worker.values import state

# Highest value of a counter: it has 64 bits.
MAX_COUNT = 2**63 - 1


class Params(Dict[str, str]):
    def __missing__(self, name: str) -> str:
        raise KeyError(f"the job has no parameter {name}; add --param {name}=VALUE")


params: dict[str, str] = Params()
"""The parameters of a job file: the values of `--param NAME=VALUE`, by their names."""


def counter(group: object, name: object, amount: int = 1) -> None:
    """Add to a counter. The sum counts only if the task succeeds."""
    name = f"{group}:{name}".encode("utf-8", "backslashreplace").decode()
    state.counts[name] = max(-MAX_COUNT, min(MAX_COUNT, state.counts.get(name, 0) + int(amount)))


def status(text: object) -> None:
    """Report the progress of the task, as text."""
    if state.is_supervised:
        sys.stderr.write("reporter:status:" + str(text).replace("\n", " ") + "\n")
        sys.stderr.flush()


def input_file() -> str:
    """The name of the file whose records are being mapped."""
    if not state.task:
        raise RuntimeError("input_file works only in a function that a job has called")
    return str(state.task.name)
