"""Links a task's operators into a chain.

Operators that call functions get a window, which offloads calls to other interpreters.
"""

from __future__ import annotations

import functools
from typing import Any, Iterator, Mapping, NamedTuple, Sequence

from gristmill._calls.actors import Actors, Staff
from gristmill._calls.attempts import Attempts
from gristmill._calls.function import Function
from gristmill._calls.helpers import Helpers, Stage
from gristmill._calls.journal import Journal
from gristmill._codec.batches import Empty
from gristmill._operators.base import Each, Operator
from gristmill._operators.batches import columns_for
from gristmill._program.subscripts import fields_read
from gristmill._task import profile
from gristmill._task.shuffle import Grouping
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, Writer


class Call(Each):
    """Calls a function that has options."""

    resizes = True
    # Whether its records come straight from the task's frames.
    is_first = False

    def __init__(self, function: Function) -> None:
        self.function = function
        self.functions = (function.call,)
        self.is_batched = function.is_batched
        self.skips = function.skips
        self.aliases = function.method != "filter"
        self.paid = function
        self.takes_views = self.calls = function.method in ("filter", "with_column")

    def arranged(self, columns: Mapping[str, Any], is_strict: bool) -> dict[str, Any]:
        return (
            dict(columns) if self.function.column is None else {**columns, self.function.column: []}
        )

    def needs(self, later: set[str] | None) -> set[str] | None:
        """Needs all columns, because skipped records and saved calls contain whole rows."""
        return None

    def is_proven(self) -> bool:
        return fields_read(self.function.call) is not None

    def begin(self) -> None:
        told = self.task.told
        self.attempts = Attempts(
            self.function,
            self.function.call,
            self.task.scope,
            not (told.opens_files or told.delivers),
        )
        self.keeps_tables = self.is_batched and self.out.keeps_tables

    def apply(self, records: Records) -> Records:
        return (
            self.of_batches(records)
            if self.is_batched
            else self.attempts.apply(records, self.task.position if self.is_first else None)
        )

    def of_batches(self, batches: Records) -> Iterator[Record]:
        for batch in batches:
            if type(batch) is Empty:
                yield from columns_for(self.function, batch.batch, self.task.scope)
            else:
                yield from self.attempts.apply((batch,))


class Chain(NamedTuple):
    operators: Sequence[Operator]
    # With a checkpoint: the fingerprints of the operators that call functions, by position.
    keys: Mapping[int, str] = {}
    # The actor configuration of a Dataset. None for a job file.
    staff: Staff | None = None


class Work(NamedTuple):
    """Everything that a job file or a plan specifies for a task."""

    chain: Chain
    grouping: Grouping = Grouping()
    # The key that is paired with each record of an input file, if the chain takes pairs.
    key: str | None = None


def stages(operators: Sequence[Operator]) -> list[list[int]]:
    """Splits the operators into stages, and returns the positions in each stage.

    A stage ends after an operator that changes the number of records. A function with options
    always starts a new stage.
    """
    found: list[list[int]] = []
    for n, (before, one) in enumerate(zip([Operator(), *operators], operators)):
        if (
            isinstance(before, Each)
            and isinstance(one, Each)
            and not (before.resizes or before.is_beginning or one.paid)
        ):
            found[-1].append(n)
        else:
            found.append([n])
    return found


def fused(operators: Sequence[Each], records: Records) -> Records:
    for operator in operators:
        records = operator.apply(records)
    return records


def chained(chain: Chain, task: Task, out: Writer) -> Writer:
    """Builds the chain that writes to `out`, and returns its first link."""
    operators = chain.operators
    staff = chain.staff
    each = {n: one for n, one in enumerate(operators) if isinstance(one, Each)}
    calling = [n for n, one in each.items() if one.functions]
    for positions in reversed(stages(operators)):
        first = positions[0]
        next_ = out
        paid = operators[positions[0]].paid
        is_fresh = not any(one.aliases for n, one in each.items() if n < first)
        started: list[Each] = []
        for n in reversed(positions):
            out = operators[n].started(task, out)
            started[:0] = [out] if isinstance(out, Each) else []

        if not any(one.functions for one in started):
            continue

        keys = [
            chain.keys.get(n) if n in calling else f"{type(each[n]).__name__}{each[n].arguments}"
            for n in positions
        ]
        name = paid and paid.version is None and profile.name_of(paid.call)
        journal = (
            Journal(task.streams, " ".join(map(str, keys)), started[0].is_batched, name or None)
            if all(keys)
            else None
        )
        may_get_files = task.told.opens_files and all(
            operators[n].takes_views for n in calling if n < first
        )

        # With seeded random numbers, run a function with options in actors, which seed each call
        # separately. Otherwise the numbers that a call draws would depend on the calls before it.
        if (
            paid
            and staff
            and (paid.needs_actors or ((task.told.isolates or staff.seeds) and not may_get_files))
        ):
            out = Actors(task, next_, paid, staff, journal, is_fresh)
            continue

        if isinstance(started[0], Call):
            task.scope.may_need_actors, started[0].is_first = (
                True,
                first > 0 and all(one.is_beginning for one in operators[:first]),
            )

        stage = Stage(
            functools.partial(fused, started),
            [function for one in started for function in one.functions],
            [function for n in calling for function in each[n].functions],
            is_paid=bool(paid),
            is_task_paid=any(one.paid for one in operators),
            is_batched=started[0].is_batched,
            is_first=first <= calling[0],
            is_last=positions[-1] + 1 == len(operators),
        )

        # Use no helpers with a limit: they would call the function on records that are not needed.
        out = Helpers(
            task,
            next_,
            stage,
            task.told.shares and not (task.limit or (staff and staff.seeds)),
            journal,
            is_fresh,
        )
        out.keeps_tables = started[0].keeps_tables
    return out
