"""Infers a Dataset's columns without reading rows, when they all come from Parquet files."""

from __future__ import annotations

from dataclasses import replace

from gristmill._operators.base import Operator
from gristmill._operators.columns import Projection, WithColumn
from gristmill._operators.joins import JoinRows, Side
from gristmill._plan.graph import Files, Flow, Step, flows_of


def only_filters_or_projects(operator: Operator) -> bool:
    """Whether an operator provably neither adds a column nor mutates its rows."""
    if operator.is_beginning or operator.end:
        return True
    if not (operator.takes_views and operator.only_reads_fields()):
        return False
    return not adds_column(operator)


def adds_column(operator: Operator) -> bool:
    function = operator.function_with_options
    if function and function.column:
        return True
    return isinstance(operator, WithColumn)


def is_opaque_reduce(source: object) -> bool:
    """Whether a source is a shuffle whose reducer may emit any columns."""
    if not isinstance(source, Step) or not source.reduce:
        return False
    return not isinstance(source.reduce, JoinRows)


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
        elif not parents or is_opaque_reduce(source):
            return None
        elif not all(only_filters_or_projects(operator) for operator in flow.operators):
            return None
        elif len(parents) > 1 and isinstance(source, Step):
            copies[flow] = Flow(replace(source, parents=parents), flow.operators)
        else:
            kept = tuple(
                operator for operator in flow.operators if isinstance(operator, (Projection, Side))
            )
            copies[flow] = Flow(parents[0], kept) if kept else parents[0]
    return copies[last]
