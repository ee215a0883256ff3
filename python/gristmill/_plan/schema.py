"""Infers a Dataset's columns without reading rows, when they all come from Parquet files."""

from __future__ import annotations

from dataclasses import replace

from gristmill._operators.base import Operator
from gristmill._operators.columns import Projection, WithColumn
from gristmill._operators.joins import JoinRows, Side
from gristmill._plan.graph import Files, Flow, Step, flows_of


def only_filters_or_projects(operator: Operator) -> bool:
    """Whether an operator provably neither adds a column nor mutates its rows."""
    adds_column = isinstance(operator, WithColumn) or bool(
        operator.function_with_options and operator.function_with_options.column
    )
    return (
        operator.is_beginning
        or bool(operator.end)
        or (operator.takes_views and operator.is_proven() and not adds_column)
    )


def without_rows(last: Flow) -> Flow | None:
    """Returns a flow with the same columns but no rows, or None unless all its columns come from
    Parquet files.
    """
    copies: dict[Flow, Flow] = {}
    for flow in flows_of(last):
        source = flow.source
        parents = tuple(copies[parent] for parent in flow.parents())
        if isinstance(source, Files) and flow.is_table:
            no_rows = replace(source, settings={**source.settings, "has_no_rows": True})
            copies[flow] = Flow(no_rows, flow.operators, is_table=True)
        elif not (parents and all(map(only_filters_or_projects, flow.operators))):
            return None
        elif isinstance(source, Step) and source.reduce and not isinstance(source.reduce, JoinRows):
            return None
        elif len(parents) > 1 and isinstance(source, Step):
            copies[flow] = Flow(replace(source, parents=parents), flow.operators)
        else:
            kept = tuple(
                operator for operator in flow.operators if isinstance(operator, (Projection, Side))
            )
            copies[flow] = Flow(parents[0], kept) if kept else parents[0]
    return copies[last]
