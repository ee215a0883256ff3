"""The API through which a job's functions query their job and report to it."""

from __future__ import annotations

import contextlib
import os
import sys
import threading
from contextvars import ContextVar
from typing import Callable, Dict, Iterator, List, NamedTuple, Optional, Tuple

from gristmill._script import process
from gristmill._script.failures import FilesShareTask, Restart, Unstorable
from gristmill._script.masking import SECRET_TEXTS, masked

# Maximum value of a counter, a signed 64-bit integer.
MAX_COUNT = 2**63 - 1
# Maximum characters of a status.
MAX_STATUS = 4000
COUNTER_LOCK = threading.RLock()
# How often this interpreter has called `input_file`. The result of such a call depends on its file.
file_reads = 0


class Params(Dict[str, str]):
    """The parameters of a job file, as text: the values of `--param NAME=VALUE`, or of `params` in
    `run`.

    Examples:
        >>> from pathlib import Path
        >>> _ = Path("job.py").write_text('''
        ... from gristmill import params
        ... def map(_, line): yield params["unit"], 1''')
        >>> gm.run("job.py", "examples/books", params={"unit": "line"}).output.first()
        ('line', 1)
    """

    def __missing__(self, name: str) -> str:
        raise KeyError(f"the job has no parameter {name}; add --param {name}=VALUE")


params: dict[str, str] = Params()


# A skipped record: the reason, its text, and its offset in the task's input, or None for the
# current record.
Skip = Tuple[str, str, Optional[int]]
# Counters and skipped records.
Tally = Tuple[Dict[str, int], List[Skip]]


class Scope:
    """The state that `counter`, `status` and `input_file` act on.

    A scope belongs to a task, or to one call in an actor.
    """

    # These callbacks are set only for a task. `show` publishes its status. If `report` is set, it
    # receives skipped records instead of `skips`.
    show: Callable[[str], None] | None = None
    report: Callable[[Skip], None] | None = None
    # Whether the task calls a function with options in its own interpreter, and so may have to
    # restart with actors.
    may_need_actors = False
    # With a checkpoint: the files that the current call has used, and that nothing has kept.
    opened: dict[tuple[str, str], str] | None = None

    def __init__(self, file: str | None) -> None:
        # The file of the current record: None if there is none, and empty for a batch from several
        # files.
        self.file = file
        self.counts: dict[str, int] = {}
        self.skips: list[Skip] = []

    def skip(self, skip: Skip) -> None:
        if self.report:
            self.report(skip)
        else:
            self.skips.append(skip)

    def take(self) -> Tally:
        """Returns and clears the counters and skipped records so far."""
        with COUNTER_LOCK:
            counts = self.counts.copy()
            skips = self.skips
            self.skips = []
            self.counts.clear()
        return counts, skips

    def add(self, tally: Tally) -> None:
        counts, skips = tally
        for name, amount in counts.items():
            add(self.counts, name, amount)
        for skip in skips:
            self.skip(skip)

    def reset(self, counts: dict[str, int] | None) -> None:
        self.counts.clear()
        if counts:
            self.counts.update(counts)


# The current scope of this interpreter, which threads started by a function also see. Concurrent
# calls override it through `CALL`.
running: Scope | None = None
CALL: ContextVar[Scope | None] = ContextVar("call", default=None)
# Collects counters from a job file's top-level statements. They are added to the first task.
TOP_LEVEL_SCOPE = Scope(file=None)


@contextlib.contextmanager
def using(scope: Scope) -> Iterator[None]:
    global running
    before = running
    running = scope
    try:
        yield
    finally:
        running = before


@contextlib.contextmanager
def building() -> Iterator[None]:
    """For a constructor that runs within a task. What it counts or opens belongs to no call."""
    global running, is_building
    before = running
    running = None
    is_building = True
    counts = TOP_LEVEL_SCOPE.counts.copy()
    try:
        yield
    finally:
        TOP_LEVEL_SCOPE.reset(counts)
        running = before
        is_building = False


class Interpreter(NamedTuple):
    number: int
    """Zero-based index among the interpreters that run the same function on this machine."""
    interpreters: int
    """The maximum number of those interpreters."""
    threads: int
    """Its share of the job's threads on this machine."""


current_interpreter = Interpreter(number=0, interpreters=1, threads=os.cpu_count() or 1)
is_building = False


def interpreter() -> Interpreter:
    """Tells a class or a function with options which of its interpreters runs it, so that it can
    choose its threads or a port.

    The result has its `number`, from 0 on each machine, the maximum number of `interpreters` there,
    and its share of `threads`.

    Examples:
        >>> gm.from_list([1]).map(lambda _: gm.interpreter().number, interpreters=1).collect()
        [0]
    """
    is_task = is_building or (running is not None and running.show is not None)
    if not process.is_supervised or not is_task:
        return current_interpreter

    if not running or running.may_need_actors:
        raise Restart(
            "actors", "a function called interpreter(); add interpreters=... to its method"
        )
    raise RuntimeError(
        "only a class or a function with options has interpreters of its own; add "
        "interpreters=... to its method"
    )


def add(counts: dict[str, int], name: str, amount: int) -> None:
    with COUNTER_LOCK:
        total = counts.get(name, 0) + amount
        counts[name] = max(-MAX_COUNT, min(MAX_COUNT, total))


def counter(group: object, name: object, amount: int = 1) -> None:
    """Adds to a counter of the job. Only successful tasks contribute. The sums are in `counters`,
    keyed by "GROUP:NAME".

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
    text = f"{group}:{name}".encode("utf-8", "backslashreplace").decode()
    if SECRET_TEXTS:
        text = masked(text)

    scope = CALL.get() or running or TOP_LEVEL_SCOPE
    add(scope.counts, text, int(amount))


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
    lines = masked(str(text)).splitlines()
    line = " ".join(lines)[:MAX_STATUS]

    scope = CALL.get() or running
    if scope and scope.show:
        scope.show(line)
    elif process.is_supervised and not scope:
        print(f"reporter:status:{line}", file=sys.stderr, flush=True)


def input_file() -> str:
    """The name of the file that the current record comes from. It works only before a shuffle or a
    cache.

    Examples:
        >>> gm.read_text("examples/books").map(lambda line: gm.input_file()).first()
        'examples/books/the-bakers.txt'
    """
    global file_reads
    file_reads += 1

    scope = CALL.get() or running
    if not scope:
        raise RuntimeError("input_file works only in a function that a job calls")
    if scope.file is None:
        raise Unstorable(
            "input_file works only before a shuffle or a cache; there, write .map(lambda record: "
            "(input_file(), record))"
        )
    if not scope.file:
        raise FilesShareTask("input_file is unknown for a batch with the records of several files")
    return scope.file
