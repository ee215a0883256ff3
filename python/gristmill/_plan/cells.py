"""Decides whether an action shows any cell to Python: to a function, or to its caller."""

from __future__ import annotations

from typing import Sequence

from gristmill._operators import ends
from gristmill._operators.base import Operator
from gristmill._plan import nodes
from gristmill._plan.nodes import Node, captures_of, nodes_of

# The operations that get whole records as Python's values, even without a function of the user.
ON_RECORDS = (nodes.Transform, nodes.ByKey, nodes.JoinPairs)


def shows_cells(last: Node, sink: Sequence[Operator]) -> bool:
    if not takes_only_columns(sink):
        return True

    for node in nodes_of(last):
        # A later action may show the cells of a cache.
        if node.is_cached or captures_of(node.operation) or isinstance(node.operation, ON_RECORDS):
            return True
    return False


def takes_only_columns(sink: Sequence[Operator]) -> bool:
    end = sink[0]
    # Only arrays are stacked, and lists are not.
    if not isinstance(end, ends.End) or end.stacks:
        return False

    writes_table = isinstance(end.end, dict) and "table" in end.end
    return writes_table or not end.keeps_rows
