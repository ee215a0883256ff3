"""Builds the flows that begin with a shuffle."""

from __future__ import annotations

from typing import Any, Callable

from gristmill._operators import each, ends, groups, joins
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import VALUES, Flow, Step


def by_key(
    name: str, pairs: Flow, reduce: Callable[..., Any], capture: FunctionCapture | None = None
) -> Flow:
    step = Step(name, (pairs,), groups.Reduce(reduce))
    return Flow(step, capture=capture)


def ordered(pairs: Flow, descends: bool | list[bool] = False) -> Flow:
    """A flow of the values of these pairs, sorted by their keys."""
    step = Step("sort_by", (pairs,), descends=descends)
    return Flow(step, (each.Sorted(descends),))


def in_parts(flow: Flow, parts: int, keeps_rows: bool = True) -> Flow:
    # A plan stores only the positional arguments of an operator.
    columns = keys = ()
    needs_keys = True
    store = ends.Store("rows", columns, keys, needs_keys, keeps_rows)

    stored = Flow(flow, (store,))
    step = Step("repartition", (stored,), parts=parts)
    return Flow(step, (VALUES,))


def joined(name: str, sides: tuple[Flow, Flow], join: joins.JoinRows) -> Flow:
    parents = []
    for flow, keys in zip(sides, join.keys):
        parents.append(Flow(flow, (joins.Side(keys),)))

    step = Step(name, tuple(parents), join, join.how)
    is_table = any(flow.is_table for flow in sides)
    return Flow(step, (VALUES,), is_table=is_table)
