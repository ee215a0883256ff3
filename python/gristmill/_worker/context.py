"""What a job's functions can ask about their job, and report to it."""

from __future__ import annotations

import os
import sys
import threading
from typing import Dict

from gristmill._worker.values import Joined, Unstorable, state

# Highest value of a counter: it has 64 bits.
MAX_COUNT = 2**63 - 1
# Most characters of a status.
MAX_STATUS = 4000
COUNTING = threading.RLock()


class Params(Dict[str, str]):
    def __missing__(self, name: str) -> str:
        raise KeyError(f"the job has no parameter {name}; add --param {name}=VALUE")


params: dict[str, str] = Params()
"""The parameters of a job file: the values of `--param NAME=VALUE`, by their names."""


def counter(group: object, name: object, amount: int = 1) -> None:
    """Add to a counter. The sum counts only if the task succeeds."""
    name = f"{group}:{name}".encode("utf-8", "backslashreplace").decode()
    with COUNTING:
        state.counts[name] = max(-MAX_COUNT, min(MAX_COUNT, state.counts.get(name, 0) + int(amount)))


def status(text: object) -> None:
    """Report the progress of the task, as text."""
    line = " ".join(str(text).splitlines())[:MAX_STATUS]
    # The frames of a forked child would mix with those of its parent.
    if state.task and state.task.streams.owner == os.getpid():
        state.task.streams.write("T", line.encode("utf-8", "backslashreplace"))
    elif state.is_supervised:
        print(f"reporter:status:{line}", file=sys.stderr, flush=True)


def input_file() -> str:
    """The name of the file whose records are being mapped."""
    if not state.task:
        raise RuntimeError("input_file works only in a function that a job has called")
    if state.task.job.operators and not state.task.reads_file:
        raise Unstorable("input_file works only before a shuffle or a cache; there, write .map(lambda record: (input_file(), record))")
    if not state.task.name:
        raise Joined("input_file is unknown for a batch with the records of several files")
    return str(state.task.name)
