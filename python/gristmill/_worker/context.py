"""What a job's functions can ask about their job, and report to it."""

from __future__ import annotations

import os
import sys
import threading
from contextvars import ContextVar
from typing import Dict, NamedTuple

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


class Call(NamedTuple):
    """A call in an actor. Others may run at the same time."""

    # The name of its record's file, if it comes from one.
    name: str | None
    counts: dict[str, int]


CALL: ContextVar[Call | None] = ContextVar("call", default=None)


class Interpreter(NamedTuple):
    number: int
    """From 0, among the interpreters that hold the same function on this machine."""
    interpreters: int
    """How many of these there may be."""
    threads: int
    """Its share of the job's threads on this machine."""


own = Interpreter(0, 1, os.cpu_count() or 1)


def interpreter() -> Interpreter:
    """Which of its interpreters runs a class or a function with options, so that it can choose a GPU and its number of threads."""
    if state.is_supervised and state.task:
        raise RuntimeError("only a class or a function with options has interpreters of its own; add interpreters=... to its method")
    return own


def add(counts: dict[str, int], name: str, amount: int) -> None:
    with COUNTING:
        counts[name] = max(-MAX_COUNT, min(MAX_COUNT, counts.get(name, 0) + amount))


def counter(group: object, name: object, amount: int = 1) -> None:
    """Add to a counter. The sum counts only if the task succeeds."""
    name = f"{group}:{name}".encode("utf-8", "backslashreplace").decode()
    add((CALL.get() or state).counts, name, int(amount))


def status(text: object) -> None:
    """Report the progress of the task, as text."""
    line = " ".join(str(text).splitlines())[:MAX_STATUS]
    # The frames of a forked child would mix with those of its parent.
    if state.task and state.task.streams.owner == os.getpid():
        state.task.streams.write("T", line.encode("utf-8", "backslashreplace"))
    elif state.is_supervised and not CALL.get():
        print(f"reporter:status:{line}", file=sys.stderr, flush=True)


def input_file() -> str:
    """The name of the file whose records are being mapped."""
    call, task = CALL.get(), state.task
    if not (call or task):
        raise RuntimeError("input_file works only in a function that a job has called")
    name = call.name if call else None if task.job.operators and not task.reads_file else task.name
    if name is None:
        raise Unstorable("input_file works only before a shuffle or a cache; there, write .map(lambda record: (input_file(), record))")
    if not name:
        raise Joined("input_file is unknown for a batch with the records of several files")
    return str(name)
