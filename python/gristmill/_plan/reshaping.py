"""Lowers `explode`, `unnest`, `cast`, `with_row_index` and `random_split`.

Each function is an entry of `lowering.METHODS`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable

from gristmill._codec.schemas import Column, Columns, declared_in
from gristmill._operators import choosing, columns, numbering, reshaping
from gristmill._plan import nodes
from gristmill._plan.graph import Flow, stored_in
from gristmill._plan.jobs import is_counted_in_place
from gristmill._plan.nodes import Node
from gristmill._plan.reshaped import columns_within

if TYPE_CHECKING:
    from gristmill._plan.lowering import Lowering


def explode(lowering: Lowering, operation: nodes.Explode, node: Node, flow: Flow) -> Flow:
    flow, known = prepared(lowering, operation.names, node, flow)
    operator = reshaping.Explode(declared_in(known), operation.names, operation.keeps_empty)
    return reshaped(flow, operator)


def unnest(lowering: Lowering, operation: nodes.Unnest, node: Node, flow: Flow) -> Flow:
    flow, known = prepared(lowering, operation.names, node, flow)
    fields = {}
    for name in operation.names:
        within = columns_within(name, known.get(name, Column()), separator=None)
        fields[name] = [field for field, column in within.items() if not column.may_be_absent]
    return reshaped(flow, reshaping.Unnest(declared_in(known), fields, operation.separator))


def cast(lowering: Lowering, operation: nodes.Cast, node: Node, flow: Flow) -> Flow:
    flow, known = prepared(lowering, list(operation.targets), node, flow)
    arguments = (declared_in(known), operation.targets, operation.columns, operation.is_strict)
    return reshaped(flow, reshaping.CastColumns(*arguments))


def prepared(lowering: Lowering, names: list[str], node: Node, flow: Flow) -> tuple[Flow, Columns]:
    """Checks the names, and gives them to all rows. Also returns the input's columns."""
    (input_,) = node.inputs
    known = lowering.resolver.with_names(input_, names).columns
    absent = lowering.absent_among(names, input_)
    # Even without names, `Fill` lets a table arrive as a view, and other records as rows.
    return Flow(flow, (columns.Fill(absent),)), known


def reshaped(flow: Flow, operator: reshaping.Reshaping) -> Flow:
    result = Flow(flow, (operator,))
    result.is_table = flow.is_table
    return result


def counted(_: Lowering, __: nodes.Counted, ___: Node, flow: Flow) -> Flow:
    return flow


def row_index(lowering: Lowering, index: nodes.RowIndex, node: Node, flow: Flow) -> Flow:
    sizes = task_sizes(lowering, node, flow)
    return Flow(flow, (numbering.RowIndex(sizes, index.name, index.offset),))


def split_by_number(lowering: Lowering, split: nodes.SplitByNumber, node: Node, flow: Flow) -> Flow:
    sizes = task_sizes(lowering, node, flow)
    return Flow(flow, (numbering.SplitByNumber(sizes, split.fractions, split.part, split.seed),))


def task_sizes(lowering: Lowering, node: Node, flow: Flow) -> dict[int, int]:
    """The records of each task. Empty while the plan is only checked, and nothing is stored."""
    (counted_node,) = node.inputs
    source = stored_in(flow)
    if source or is_counted_in_place(counted_node):
        return lowering.resolver.sources.task_sizes(source or counted_node, flow)
    return {}


def split_by_key(lowering: Lowering, split: nodes.SplitByKey, node: Node, flow: Flow) -> Flow:
    key = split.key
    if key.capture:
        by_function = choosing.SplitByFunction(key.capture.function, split.seed, split.hashes)
        return Flow(flow, (by_function,), key.capture)

    assert key.names, "a split by key has a key"
    absent = lowering.absent_among(key.names, node.inputs[0])
    return Flow(flow, (choosing.SplitByColumns(key.names, absent, split.seed, split.hashes),))


METHODS: dict[type[nodes.Operation], Callable[..., Flow]] = {
    nodes.Explode: explode,
    nodes.Unnest: unnest,
    nodes.Cast: cast,
    nodes.Counted: counted,
    nodes.RowIndex: row_index,
    nodes.SplitByNumber: split_by_number,
    nodes.SplitByKey: split_by_key,
}
