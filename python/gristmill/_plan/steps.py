"""Builds the flows that begin with a shuffle."""

from __future__ import annotations

from typing import Any, Callable

from gristmill._operators import each, ends, groups, joins
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import VALUES, Flow, Step


def by_key(
    name: str, pairs: Flow, reduce: Callable[..., Any], capture: FunctionCapture | None = None
) -> Flow:
    return Flow(Step(name, (pairs,), groups.Reduce(reduce)), (), capture)


def ordered(pairs: Flow, descends: bool | list[bool] = False) -> Flow:
    """A flow of the values of these pairs, sorted by their keys."""
    return Flow(Step("sort_by", (pairs,), descends=descends), (each.Sorted(descends),))


def in_parts(flow: Flow, parts: int, keeps_rows: bool = True) -> Flow:
    stored = Flow(flow, (ends.Store("rows", (), (), True, keeps_rows),))
    return Flow(Step("repartition", (stored,), parts=parts), (VALUES,))


def joined(name: str, sides: tuple[Flow, Flow], join: joins.JoinRows) -> Flow:
    parents = tuple(Flow(flow, (joins.Side(keys),)) for flow, keys in zip(sides, join.keys))
    return Flow(
        Step(name, parents, join, join.how),
        (VALUES,),
        is_table=any(flow.is_table for flow in sides),
    )
