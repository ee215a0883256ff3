"""Counts what the functions of a Dataset do in a task: their rows, calls and failures.

A heartbeat carries these figures to the program, which adds them up
(engine/src/stats/functions.rs). No result depends on them.
"""

from __future__ import annotations

import math
import sys
import threading
import time
import traceback
from collections import defaultdict
from itertools import compress, repeat
from operator import length_hint
from typing import Any, Dict, Iterator, List, Mapping, NamedTuple, Sequence, Tuple

from gristmill._codec.batches import Empty
from gristmill._codec.tables import FailedRow, Unsettled, Whole
from gristmill._task import profile
from gristmill._task.selections import Selection
from gristmill._task.tracebacks import is_package_file, reason_of, unwrapped
from gristmill._task.writer import Record, Records, UserFunction, Writer

# The fields of `Function` in engine/src/stats/functions.rs.
Figures = Dict[str, Any]
# A function's name, a kind of error or `RETRIED`, the number of calls, and an error's text.
Incident = Tuple[str, str, int, str]
RETRIED = ""
# When a call has ended, in milliseconds since 1970, and the texts of its argument and its answer.
Answer = Tuple[int, str, str]
Taken = Tuple[List[Incident], Dict[str, List[Answer]]]
# Maximum kinds of errors that an interpreter tells apart. Further ones count as `OTHER_ERRORS`.
MAX_KINDS = 100
OTHER_ERRORS = "other errors"
# Maximum source lines and kinds of errors that are reported for a function.
MAX_DETAILS = 3
# Minimum seconds between two answers of a function that an interpreter shows.
ANSWER_INTERVAL = 0.3
LIST_ITERATOR: type = type(iter([]))

# The number of calls, and the text of the first error, by function and kind. Calls in several
# threads may fail at once.
incidents: dict[tuple[str, str], tuple[int, str]] = {}
# By the identity of a function's saved calls: its latest answers, when it shows the next, and its
# name in the current task.
answers: dict[str, list[Answer]] = {}
next_answer_times: dict[str, float] = {}
answering_names: dict[str, str | None] = {}
LOCK = threading.Lock()


def name_of(function: UserFunction) -> str | None:
    """The name that the profile gives to a function. None if the package has supplied it."""
    inner: Any = getattr(function, "func", function)
    if isinstance(inner, type) and "__call__" in dir(inner):
        inner = inner.__call__

    code = getattr(inner, "__code__", None) or getattr(type(inner).__call__, "__code__", None)
    if code and is_package_file(code.co_filename):
        return None

    name = profile.name_of(inner)
    return None if name == profile.OTHER else name


def add(name: str, kind: str, count: int, example: str) -> None:
    with LOCK:
        if kind != RETRIED and (name, kind) not in incidents and len(incidents) >= MAX_KINDS:
            kind = OTHER_ERRORS
        earlier_count, first_example = incidents.get((name, kind), (0, example))
        incidents[name, kind] = earlier_count + count, first_example


def count_retries(function: UserFunction, count: int) -> None:
    add(name_of(function) or "", RETRIED, count, example="")


def count_failure(function: UserFunction, error: BaseException, status: int | None) -> None:
    """Errors are of one kind if they have the same class, HTTP status and source line."""
    error = unwrapped(error)
    place = profile.place_of(list(traceback.walk_tb(error.__traceback__)))
    class_name = type(error).__name__
    kind = f"{class_name} {status} ({place})" if status else f"{class_name} ({place})"

    name = name_of(function) or ""
    example = "" if (name, kind) in incidents else reason_of(error)
    add(name, kind, count=1, example=example)


def name_answers(identity: str, function: UserFunction) -> None:
    answering_names[identity] = name_of(function)


def wants_answer(identity: str) -> bool:
    return time.monotonic() >= next_answer_times.get(identity, 0.0)


def add_answer(identity: str, argument: str, answer: str) -> None:
    next_answer_times[identity] = time.monotonic() + ANSWER_INTERVAL
    keep_latest(identity, [(time.time_ns() // 1_000_000, argument, answer)])


def keep_latest(identity: str, added: list[Answer]) -> None:
    with LOCK:
        answers[identity] = sorted([*answers.get(identity, ()), *added])[-MAX_DETAILS:]


def take() -> Taken:
    with LOCK:
        taken = [(*key, count, example) for key, (count, example) in incidents.items()]
        incidents.clear()
        latest = answers.copy()
        answers.clear()
    return taken, latest


def merge(others: Taken) -> None:
    other_incidents, other_answers = others
    for incident in other_incidents:
        add(*incident)
    for identity, added in other_answers.items():
        keep_latest(identity, added)


class Count:
    """Counts the records that are taken from iterators, without a step of Python for each.

    The heartbeat's thread may read it at any time.
    """

    def __init__(self) -> None:
        # The count at the end of the current iterator, and an iterator that has as many items left.
        self.state: tuple[int, Iterator[Any]] = 0, iter(())

    @property
    def items(self) -> int:
        final_count, remaining = self.state
        return final_count - length_hint(remaining)

    @property
    def rows(self) -> int:
        return self.items

    def add(self, count: int) -> None:
        self.state = self.items + count, iter(())

    def counting(self, records: Records) -> Iterator[Record]:
        records = iter(records)
        if type(records) is LIST_ITERATOR:
            self.state = self.items + length_hint(records), records
            return records

        ticks = repeat(True, sys.maxsize)
        self.state = self.items + sys.maxsize, ticks
        return compress(records, ticks)


class NoCount(Count):
    """For records whose number nobody reads, such as those of a job file."""

    def counting(self, records: Records) -> Iterator[Record]:
        return iter(records)


class BatchCount(Count):
    """Counts batches and their rows."""

    def __init__(self, are_results: bool) -> None:
        """With `are_results`, it counts what a function returns. There, a batch is wrapped in
        `Whole`, and any other item is one row.
        """
        self.are_results = are_results
        self.batches = 0
        self.batched_rows = 0

    @property
    def items(self) -> int:
        return self.batches

    @property
    def rows(self) -> int:
        return self.batched_rows

    def counting(self, batches: Records) -> Iterator[Record]:
        for batch in batches:
            if type(batch) is not Empty:
                self.batches += 1
                self.batched_rows += self.rows_of(batch)
            yield batch

    def rows_of(self, batch: Record) -> int:
        return rows_in_result(batch) if self.are_results else len(batch)


def rows_in_result(result: Record) -> int:
    """The number of rows in one of the results of a function over batches."""
    if type(result) is FailedRow:
        return len(result.results)
    if type(result) is not Whole:
        return 1

    rows = result.table
    if type(rows) is Unsettled:
        rows = rows.batch
    if isinstance(rows, Mapping):
        rows = next(iter(rows.values()), ())
    try:
        return len(rows)
    except TypeError:
        return 0


class Counted(Writer):
    """Counts the records that a window writes."""

    def __init__(self, out: Writer, count: Count) -> None:
        self.out = out
        self.count = count

    def write(self, records: Records) -> None:
        self.out.write(self.count.counting(records))

    def write_selection(self, selection: Selection) -> None:
        self.count.add(len(selection))
        self.out.write_selection(selection)

    def end_input_frame(self, length: int) -> None:
        self.out.end_input_frame(length)

    def end_files(self, count: int) -> None:
        self.out.end_files(count)

    def flush(self) -> None:
        self.out.flush()


class Waited(NamedTuple):
    """The seconds for which a function has waited for rows, and for what follows it."""

    starved: float
    blocked: float
    is_dedicated: bool


class Flow(NamedTuple):
    """What has passed through a function so far."""

    # Its place in the task's chain, from 1.
    position: int
    name: str
    rows_in: int
    rows_out: int
    # The calls without retries, and those that a checkpoint has saved.
    first_calls: int
    reused: int
    waited: Waited | None


def of_task(step: int, flows: Sequence[Flow]) -> list[Figures]:
    """The figures of a task in this step, which counts from 1."""
    functions = []
    by_name: dict[str, Figures] = {}
    times = profile.by_function()
    for position, name, rows_in, rows_out, calls, reused, waited in flows:
        figures = {"name": name, "step": step, "position": position}
        figures.update(rows_in=rows_in, rows_out=rows_out, calls=calls, reused=reused)
        if waited:
            add_waits(figures, waited, reading=sum(times.get(profile.READING, {}).values()))
        functions.append(figures)
        by_name.setdefault(name, figures)

    for name, seconds_by_line in times.items():
        if name not in by_name:
            by_name[name] = {"name": name, "step": 0 if name in profile.LABELS else step}
            functions.append(by_name[name])
        add_times(by_name[name], seconds_by_line)

    for name, kinds in incidents_by_function().items():
        if name in by_name:
            add_incidents(by_name[name], kinds)

    for identity, latest in answers.copy().items():
        name = answering_names.get(identity) or ""
        if name in by_name:
            by_name[name]["answers"] = [
                {"name": printable(argument), "example": printable(answer), "amount": time_ms}
                for time_ms, argument, answer in latest
            ]
    return functions


def printable(text: str) -> str:
    return text.encode("utf-8", "replace").decode()


def incidents_by_function() -> dict[str, dict[str, tuple[int, str]]]:
    functions: dict[str, dict[str, tuple[int, str]]] = defaultdict(dict)
    with LOCK:
        for (name, kind), incident in incidents.items():
            functions[name][kind] = incident
    return functions


def add_times(figures: Figures, seconds_by_line: Mapping[str, float]) -> None:
    figures["busy_ms"] = round(1000 * sum(seconds_by_line.values()))
    lines = [
        {"name": line, "amount": round(1000 * seconds)}
        for line, seconds in seconds_by_line.items()
        if line
    ]
    figures["lines"] = largest(lines)


def add_waits(figures: Figures, waited: Waited, reading: float) -> None:
    """A function in a task also waits while that task reads."""
    starved = waited.starved if waited.is_dedicated else waited.starved + reading
    # Round up, because no wait at all means that none is measured.
    figures["starved_ms"] = math.ceil(1000 * starved)
    figures["blocked_ms"] = math.ceil(1000 * waited.blocked)
    figures["is_dedicated"] = waited.is_dedicated


def add_incidents(figures: Figures, kinds: dict[str, tuple[int, str]]) -> None:
    retried, _ = kinds.pop(RETRIED, (0, ""))
    figures["retried"] = retried
    figures["calls"] = figures.get("calls", 0) + retried
    figures["failed"] = sum(count for count, _ in kinds.values())

    errors = [
        {"name": kind, "amount": count, "example": example}
        for kind, (count, example) in kinds.items()
    ]
    figures["errors"] = largest(errors)


def largest(details: list[dict[str, Any]]) -> list[dict[str, Any]]:
    details.sort(key=lambda detail: detail["amount"], reverse=True)
    return details[:MAX_DETAILS]
