"""Decides how records enter and leave each kind of task, and whether it needs an interpreter."""

from __future__ import annotations

from typing import Sequence, cast

from gristmill._operators.base import Operator
from gristmill._operators.batches import BATCH_ROWS, Batches
from gristmill._operators.each import Read
from gristmill._operators.totals import Totals
from gristmill._operators.views import Open
from gristmill._plan import physical
from gristmill._plan.graph import Step
from gristmill._task.engine import EngineOperator

# The number of rows per batch when reading tables, unless the first function takes single rows.
ROWS = 8192
# The number of rows per batch if they are only counted.
COUNTED_ROWS = 16 * ROWS


def ending_of(chain: Sequence[Operator]) -> int | None:
    """The position of the operator that passes a chain's records on to the program."""
    for position, operator in enumerate(chain):
        if operator.end == "count":
            return position
    return len(chain) - 1 if chain and chain[-1].end else None


def engine_operators(chain: Sequence[Operator]) -> list[EngineOperator] | None:
    """What the engine must do to the rows of a chain. None unless it can do all."""
    ending = ending_of(chain)
    if not ending or not chain[ending].takes_tables:
        return None
    if not (chain[0].gives_tables or isinstance(chain[0], Read)):
        return None

    operators = []
    for operator in chain[1:ending]:
        if isinstance(operator, Open):
            continue

        in_engine = operator.in_engine()
        if in_engine is None:
            return None
        operators.append(in_engine)
    return operators


def calls_no_function(chain: Sequence[Operator]) -> bool:
    return engine_operators(chain) is not None


def route_of(chain: Sequence[Operator]) -> physical.Route:
    route: physical.Route = {}
    if chain and chain[-1].end:
        route["end"] = chain[-1].end

    for operator in chain:
        route.update(cast(physical.Route, operator.route))
        function = operator.function_with_options
        if function and not function.needs_actors:
            route["may_need_actors"] = True
            if function.arguments:
                route["has_classes"] = True

    if len(chain) < 2:
        return route

    operators = engine_operators(chain)
    if operators:
        route["operators"] = operators
        route["end"] = chain[ending_of(chain) or 0].end

    beginning, reader = chain[:2]
    reads_tables = beginning.is_beginning and reader.takes_tables
    if not reads_tables:
        return route

    if isinstance(reader, Open):
        return {
            **route,
            "takes": "views",
            "reads": reader.reads,
            "batch_rows": ROWS,
            "keeps_empty": reader.keeps_tables,
        }

    if reader.batch_rows:
        batches_per_read = max(1, ROWS // reader.batch_rows)
        return {
            **route,
            "takes": "tables",
            "batch_rows": reader.batch_rows * batches_per_read,
            "keeps_empty": "end" in route,
        }

    if isinstance(reader, Totals):
        return {**route, "takes": "nothing", "reads": reader.reads, "batch_rows": ROWS}
    if reader.end == "count":
        return {**route, "takes": "nothing", "end": "count", "batch_rows": COUNTED_ROWS}
    return {**route, "takes": "nothing", "batch_rows": ROWS, "keeps_empty": True}


def batch_to_fill(chain: Sequence[Operator], saves_calls: bool) -> int | None:
    """The `size` that the user has chosen for the chain's first model: a function over batches
    that is a class or has options.
    """
    sizes = []
    for batcher, caller in zip(chain, chain[1:]):
        if type(batcher) is not Batches:
            continue

        # A checkpoint of 0.2.0 may hold whole batches, which other borders would not find.
        function = caller.function_with_options
        if saves_calls and not (function and (function.saves_rows or function.requires)):
            return None
        if function and batcher.size < BATCH_ROWS:
            sizes.append(batcher.size)
    return sizes[0] if sizes else None


def route_into(sort: Step) -> physical.Route:
    """What the tasks that write the input of a sort must know about it."""
    route = physical.Route(descends=sort.descends)
    if sort.keeps_first:
        route["needed"] = "firsts"
    elif sort.limit is not None:
        route["needed"] = {"best": sort.limit}
    return route
