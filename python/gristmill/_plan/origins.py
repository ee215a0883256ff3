"""Traces a column back to the sources that have read its cells, or the nodes that have made them.

A column's type does not tell whether its text comes from CSV, and a total or a shuffle may drop its
categories. Its origins tell both.
"""

from __future__ import annotations

from typing import NamedTuple

from gristmill._plan import nodes
from gristmill._plan.nodes import Node
from gristmill._plan.schema import Depth, Ends, Resolver, makes_new_records, suffixed_names
from gristmill._plan.totals import CHOICES, with_keys


class Origin(NamedTuple):
    node: Node
    # The column's name there. None stands for the keys of pairs.
    name: str | None

    def is_undeclared(self) -> bool:
        """Whether it is a column of CSV for which the user has declared no type."""
        operation = self.node.operation
        if isinstance(operation, nodes.ReadStored):
            return self.name in operation.schema.undeclared
        if not isinstance(operation, nodes.ReadFiles) or operation.files.name != "csv":
            return False

        settings = operation.files.settings
        spelling = settings.get("types", {}).get(self.name) or settings.get("other_type")
        return self.name is not None and (not spelling or spelling["kind"] == "infer")


def origins_of(resolver: Resolver, last: Node, name: str) -> list[Origin]:
    """The origins of a column of `last`. A cache is one, even before it is filled."""
    found = []
    seen = set()
    waiting = [(last, name)]
    while waiting:
        node, name = waiting.pop()
        if (node, name) in seen:
            continue
        seen.add((node, name))

        earlier = None if node.is_cached else earlier_columns(resolver, node, name)
        if earlier is None:
            found.append(Origin(node, name))
        else:
            waiting += reversed(earlier)
    return found


def unites_sources(last: Node) -> bool:
    """Whether a node's rows may come from several sources, and not all through one function."""
    for node in nodes.nodes_of(last, ends=Ends()):
        operation = node.operation
        is_cached_csv = isinstance(operation, nodes.ReadStored) and operation.schema.undeclared
        if isinstance(operation, nodes.Union) or is_cached_csv:
            return True
    return False


def earlier_columns(resolver: Resolver, node: Node, name: str) -> list[tuple[Node, str]] | None:
    """The columns of its inputs whose cells a node passes on as `name`. None if it makes them."""
    operation = node.operation
    if not node.inputs or makes_new_records(operation) or makes_column(operation, name):
        return None
    if isinstance(operation, nodes.Union):
        return [(input_, name) for input_ in node.inputs]
    if isinstance(operation, nodes.JoinRows):
        return joined_columns(resolver, operation, node, name)

    input_ = node.inputs[0]
    names = [name]
    if isinstance(operation, nodes.Select) and name not in operation.names:
        names = []
    elif isinstance(operation, nodes.Drop) and name in operation.names:
        names = []
    elif isinstance(operation, nodes.Rename):
        candidates = dict.fromkeys([name, *operation.names])
        names = [old for old in candidates if operation.names.get(old, old) == name]
    elif isinstance(operation, nodes.Aggregate):
        totals = with_keys(operation)
        names = [total.column for total in totals if total.name == name and total.column]
    elif isinstance(operation, nodes.Unnest):
        columns = resolver.schema_of(input_, Depth.SAMPLE).columns
        if name in operation.names or name not in columns:
            return None
    return [(input_, old) for old in names]


def makes_column(operation: nodes.Operation, name: str) -> bool:
    if isinstance(operation, nodes.Call):
        return name == operation.function.column
    if isinstance(operation, nodes.Cast):
        return name in operation.targets
    if isinstance(operation, nodes.Explode):
        return name in operation.names
    if isinstance(operation, nodes.RowIndex):
        return name == operation.name
    if isinstance(operation, nodes.Aggregate):
        computed = (total for total in operation.totals if total.function not in CHOICES)
        return any(total.name == name for total in computed)
    return False


def joined_columns(
    resolver: Resolver, join: nodes.JoinRows, node: Node, name: str
) -> list[tuple[Node, str]]:
    left, right = node.inputs
    if name in join.shared_keys():
        sides = {"right": [right], "full": [left, right]}.get(join.how, [left])
        return [(side, name) for side in sides]

    left_schema = resolver.schema_of(left, Depth.ALL)
    right_schema = resolver.schema_of(right, Depth.ALL)
    if name in left_schema.columns:
        return [(left, name)]
    for old, new in suffixed_names(join, left_schema, right_schema).items():
        if new == name:
            return [(right, old)]

    if left_schema.is_closed:
        return [(right, name)]
    return [(left, name), (right, name)]
