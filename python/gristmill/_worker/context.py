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
    r"""The parameters of a job file, as text: the values of `--param NAME=VALUE`, or of `params` in `run`.

    Examples:
        >>> from pathlib import Path
        >>> _ = Path("job.py").write_text("from gristmill import params\ndef map(_, line): yield params['unit'], 1")
        >>> gm.run("job.py", "examples/books", params={"unit": "line"}).output.first()
        ('line', 1)
    """

    def __missing__(self, name: str) -> str:
        raise KeyError(f"the job has no parameter {name}; add --param {name}=VALUE")


params: dict[str, str] = Params()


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
    """Tells a class or a function with options which of its interpreters runs it, so that it can choose a GPU and its threads.

    The result has its `number`, from 0 on each machine, the most `interpreters` there, and its share of `threads`.

    Examples:
        >>> gm.from_list([1]).map(lambda _: gm.interpreter().number, interpreters=1).collect()
        [0]
    """
    if state.is_supervised and state.task:
        raise RuntimeError("only a class or a function with options has interpreters of its own; add interpreters=... to its method")
    return own


def add(counts: dict[str, int], name: str, amount: int) -> None:
    with COUNTING:
        counts[name] = max(-MAX_COUNT, min(MAX_COUNT, counts.get(name, 0) + amount))


def counter(group: object, name: object, amount: int = 1) -> None:
    """Adds to a counter of the job. Only tasks that succeed count. The sums are in `counters`, by "GROUP:NAME".

    Args:
        group: The first part of its name.
        name: The second part.
        amount: The number to add.

    Examples:
        >>> def is_long(word):
        ...     gm.counter("words", "long" if len(word) > 3 else "short")
        ...     return len(word) > 3
        >>> gm.from_list(["rye", "oats", "wheat"]).filter(is_long).write_text("long").counters
        {'words:long': 2, 'words:short': 1}
    """
    name = f"{group}:{name}".encode("utf-8", "backslashreplace").decode()
    add((CALL.get() or state).counts, name, int(amount))


def status(text: object) -> None:
    """Reports what the task is doing, for the job's progress and its page.

    Args:
        text: One line, of up to 4,000 characters.

    Examples:
        >>> def load(name):
        ...     gm.status(f"loading {name}")
        ...     return name
        >>> gm.from_list(["rye"]).map(load).count()
        1
    """
    line = " ".join(str(text).splitlines())[:MAX_STATUS]
    # The frames of a forked child would mix with those of its parent.
    if state.task and state.task.streams.owner == os.getpid():
        state.task.streams.write("T", line.encode("utf-8", "backslashreplace"))
    elif state.is_supervised and not CALL.get():
        print(f"reporter:status:{line}", file=sys.stderr, flush=True)


def input_file() -> str:
    """The name of the file that the current record comes from. It works only before a shuffle or a cache.

    Examples:
        >>> gm.read_text("examples/books").map(lambda line: gm.input_file()).first()
        'examples/books/the-bakers.txt'
    """
    call, task = CALL.get(), state.task
    if not (call or task):
        raise RuntimeError("input_file works only in a function that a job has called")
    name = call.name if call else None if task.job.operators and not task.reads_file else task.name
    if name is None:
        raise Unstorable("input_file works only before a shuffle or a cache; there, write .map(lambda record: (input_file(), record))")
    if not name:
        raise Joined("input_file is unknown for a batch with the records of several files")
    return str(name)
