"""Links a task's operators into a chain.

Operators that call functions get a window, which offloads calls to other interpreters.
"""

from __future__ import annotations

import functools
from typing import Any, Iterator, Mapping, NamedTuple, Sequence

from gristmill._calls.actors import ActorConfig, Actors
from gristmill._calls.attempts import Attempts
from gristmill._calls.function import Function
from gristmill._calls.helpers import Helpers, Stage
from gristmill._calls.journal import Journal
from gristmill._codec.batches import Empty
from gristmill._operators.base import Each, Operator
from gristmill._operators.batches import columns_for
from gristmill._script.subscripts import fields_read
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
        self.function_with_options = function
        self.takes_views = function.method in ("filter", "with_column")
        self.calls = self.takes_views

    def arranged(self, columns: Mapping[str, Any], is_strict: bool) -> dict[str, Any]:
        if self.function.column is None:
            return dict(columns)
        return {**columns, self.function.column: []}

    def needs(self, later: set[str] | None) -> set[str] | None:
        """Needs all columns, because skipped records and saved calls contain whole rows."""
        return None

    def is_proven(self) -> bool:
        return fields_read(self.function.call) is not None

    def begin(self) -> None:
        description = self.task.description
        self.attempts = Attempts(
            self.function,
            self.function.call,
            self.task.scope,
            not (description.opens_files or description.delivers),
        )
        self.keeps_tables = self.is_batched and self.out.keeps_tables

    def apply(self, records: Records) -> Records:
        if self.is_batched:
            return self.apply_to_batches(records)

        position = self.task.position if self.is_first else None
        return self.attempts.apply(records, position)

    def apply_to_batches(self, batches: Records) -> Iterator[Record]:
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
    actor_config: ActorConfig | None = None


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
    positions: list[list[int]] = []
    for n, (previous, operator) in enumerate(zip([Operator(), *operators], operators)):
        continues_stage = (
            isinstance(previous, Each)
            and isinstance(operator, Each)
            and not (previous.resizes or previous.is_beginning or operator.function_with_options)
        )
        if continues_stage:
            positions[-1].append(n)
        else:
            positions.append([n])
    return positions


def fused(operators: Sequence[Each], records: Records) -> Records:
    for operator in operators:
        records = operator.apply(records)
    return records


def chained(chain: Chain, task: Task, out: Writer) -> Writer:
    """Builds the chain that writes to `out`, and returns its first link."""
    operators = chain.operators
    actor_config = chain.actor_config
    stateless = {n: operator for n, operator in enumerate(operators) if isinstance(operator, Each)}
    calling = [n for n, operator in stateless.items() if operator.functions]
    for positions in reversed(stages(operators)):
        first = positions[0]
        next_link = out
        with_options = operators[first].function_with_options
        is_fresh = not any(operator.aliases for n, operator in stateless.items() if n < first)
        started: list[Each] = []
        for n in reversed(positions):
            out = operators[n].started(task, out)
            if isinstance(out, Each):
                started.insert(0, out)

        if not any(operator.functions for operator in started):
            continue

        keys = []
        for n in positions:
            if n in calling:
                keys.append(chain.keys.get(n))
            else:
                keys.append(f"{type(stateless[n]).__name__}{stateless[n].arguments}")

        name = None
        if with_options and with_options.version is None:
            name = profile.name_of(with_options.call) or None

        journal = None
        if all(keys):
            journal = Journal(task.streams, " ".join(map(str, keys)), started[0].is_batched, name)

        may_get_files = task.description.opens_files and all(
            operators[n].takes_views for n in calling if n < first
        )

        # With seeded random numbers, run a function with options in actors, which seed each call
        # separately. Otherwise the numbers that a call draws would depend on the calls before it.
        if with_options and actor_config:
            isolates = (task.description.isolates or actor_config.seeds) and not may_get_files
            if with_options.needs_actors or isolates:
                out = Actors(task, next_link, with_options, actor_config, journal, is_fresh)
                continue

        if isinstance(started[0], Call):
            task.scope.may_need_actors = True
            started[0].is_first = first > 0 and all(
                operator.is_beginning for operator in operators[:first]
            )

        stage = Stage(
            functools.partial(fused, started),
            [function for operator in started for function in operator.functions],
            [function for n in calling for function in stateless[n].functions],
            has_options=bool(with_options),
            task_has_options=any(operator.function_with_options for operator in operators),
            is_batched=started[0].is_batched,
            is_first=first <= calling[0],
            is_last=positions[-1] + 1 == len(operators),
        )

        # Use no helpers with a limit: they would call the function on records that are not needed.
        has_seeds = actor_config and actor_config.seeds
        may_share = task.description.shares and not (task.limit or has_seeds)
        out = Helpers(task, next_link, stage, may_share, journal, is_fresh)
        out.keeps_tables = started[0].keeps_tables
    return out
