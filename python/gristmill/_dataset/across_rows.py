"""Refuses to append only new files with a plan that looks across rows, such as `distinct`.

It would not see the rows of earlier runs, so the table would differ from the output of one job over
all files. Sorts and samples are allowed, because they decide about no row by looking at another.
So are totals without keys, which plainly give one row for each run.
"""

from __future__ import annotations

from typing import Sequence

from gristmill._client.advice import WORDS
from gristmill._plan import nodes
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import Files
from gristmill._plan.nodes import Node


def check_across_rows(
    last: Node, growing_files: Sequence[Files], partition_columns: Sequence[str]
) -> dict[str, object]:
    """Raises `ValueError` if the table would differ. Otherwise returns flags for the program."""
    if not growing_files:
        return {}

    # The program would check the steps again, and cannot tell their keys.
    flags: dict[str, object] = {"per_run": True}
    growing = growing_nodes(last, growing_files)
    # The last problem is named, because an earlier one may be a detail of it, as in a semi join.
    problem = ""
    for node in growing:
        sides_that_grow = [input_ in growing for input_ in node.inputs]
        if keeps_to_partitions(node, partition_columns, is_last=node is last):
            flags["new_partitions"] = True
        else:
            problem = problem_of(node.operation, sides_that_grow) or problem

    if problem:
        raise ValueError(f"with only_new, {problem}; {WORDS['rebuild_or_per_run']}")
    return flags


def growing_nodes(last: Node, growing_files: Sequence[Files]) -> dict[Node, None]:
    """The nodes that get rows of new files, inputs first."""
    growing: dict[Node, None] = {}
    for node in nodes.nodes_of(last):
        operation = node.operation
        is_new_files = isinstance(operation, nodes.ReadFiles) and operation.files in growing_files
        if is_new_files or any(input_ in growing for input_ in node.inputs):
            growing[node] = None
    return growing


def functions_of_new_rows(last: Node, growing_files: Sequence[Files]) -> set[FunctionCapture]:
    """The job is refused if one of these turns out to keep state, such as the ids it has seen."""
    operations = [node.operation for node in growing_nodes(last, growing_files)]
    return {capture for operation in operations for capture in nodes.captures_of(operation)}


def keeps_to_partitions(node: Node, partition_columns: Sequence[str], is_last: bool) -> bool:
    """Whether each of its groups lies in one partition, so that it is right for a new partition."""
    if not partition_columns:
        return False

    operation = node.operation
    if isinstance(operation, nodes.MapGroups):
        operation = node.inputs[0].operation
    elif isinstance(operation, nodes.GroupKeys):
        return False

    if isinstance(operation, nodes.Aggregate):
        return set(partition_columns) <= set(operation.keys)
    if not isinstance(operation, (nodes.Distinct, nodes.GroupKeys)) or operation.key.capture:
        return False
    if operation.key.names is None:
        return is_last
    return set(partition_columns) <= set(operation.key.names)


def problem_of(operation: nodes.Operation, sides_that_grow: list[bool]) -> str:
    """Why this operation gives other rows if it runs once for each run's files. Empty if not."""
    name = name_if_across_rows(operation)
    if name:
        return f"{name} would see only the new files, and not the rows of earlier runs"

    if isinstance(operation, nodes.Union) and not all(sides_that_grow):
        return "union would add the rows of its other side again in each run"
    if not isinstance(operation, (nodes.JoinRows, nodes.JoinPairs, nodes.SemiJoin)):
        return ""
    if all(sides_that_grow):
        return "a join of two sides that grow would miss the matches between different runs"

    left_grows, _ = sides_that_grow
    if isinstance(operation, nodes.SemiJoin):
        keeps_other_side = not left_grows
    else:
        keeps_other_side = operation.how not in ("inner", "left" if left_grows else "right")
    if keeps_other_side:
        return "this join would add rows of the side that does not grow again in each run"
    return ""


def name_if_across_rows(operation: nodes.Operation) -> str:
    if isinstance(operation, nodes.Distinct):
        return "distinct"
    if isinstance(operation, nodes.Aggregate) and operation.keys:
        return f"the totals by {', '.join(operation.keys)}"
    if isinstance(operation, nodes.MapGroups):
        return "map_groups"
    if isinstance(operation, nodes.ByKey):
        return operation.name
    if any(capture.is_stateful for capture in nodes.captures_of(operation)):
        return "a function with state"
    return ""
