"""Divides a logical plan into jobs, and finds the nodes of which only the first records count."""

from __future__ import annotations

from typing import Container

from gristmill._plan.nodes import (
    Aggregate,
    AsTables,
    Call,
    Counted,
    Drop,
    Head,
    JoinRows,
    MapGroups,
    Node,
    Operation,
    ReadFiles,
    Rename,
    Require,
    Sample,
    Select,
    Sort,
    Union,
    Unnest,
    capture_of,
    nodes_of,
)
from gristmill._plan.schema import makes_new_records, schema_of_new_records


def jobs_before(last: Node, others: Container[Node] = ()) -> list[Node]:
    """The nodes that must be stored before `last` runs: caches, limits, records to number, the
    `others`, and nodes that several jobs need.
    """
    nodes = list(nodes_of(last))
    jobs = []
    # The jobs that read each node. None is the job of the action itself.
    readers: dict[Node, set[Node | None]] = {last: {None}}
    for node in reversed(nodes):
        reading_jobs = readers.pop(node)
        is_computed = node.operation.is_shuffle or capture_of(node.operation)
        is_shared = is_computed and len(reading_jobs) > 1
        needs_job = isinstance(node.operation, (Head, Counted)) and not is_counted_in_place(node)
        if node.is_cached or is_shared or needs_job or node in others:
            jobs.append(node)
            reading_jobs = {node}

        for input_ in node.inputs:
            readers.setdefault(input_, set()).update(reading_jobs)
    return jobs[::-1]


def is_counted_in_place(node: Node) -> bool:
    """Whether it numbers the rows of Parquet files, whose footers tell how many each task gets."""
    if not isinstance(node.operation, Counted) or node.is_cached:
        return False

    (input_,) = node.inputs
    read = input_.operation
    is_parquet = isinstance(read, ReadFiles) and read.files.name == "parquet" and not read.decoder
    return is_parquet and not input_.is_cached


def stored_for_columns(last: Node, unresolved: Container[Node] = ()) -> set[Node]:
    """The results of functions that are stored, because an operation must know all their columns.

    `unresolved` has the nodes of which an operation needs more columns than are known.
    """
    found = set()
    undeclared: set[Node] = set()
    # The nodes that have both undeclared results and other rows. The other rows lack any name that
    # is not known.
    mixed: set[Node] = set()
    for node in nodes_of(last):
        needed = input_that_needs_columns(node)
        if needed and needed in undeclared:
            found.add(needed)
            undeclared.remove(needed)

        operation = node.operation
        if makes_new_records(operation):
            is_undeclared = not schema_of_new_records(operation).is_closed
        else:
            keeps_all = not isinstance(operation, (Select, Aggregate))
            is_undeclared = keeps_all and not undeclared.isdisjoint(node.inputs)

        if not is_undeclared or node.is_cached:
            continue

        is_mixed = isinstance(operation, Union) and not undeclared.issuperset(node.inputs)
        if not makes_new_records(operation) and not mixed.isdisjoint(node.inputs):
            is_mixed = True

        if is_mixed and node in unresolved:
            found.add(node)
            continue

        undeclared.add(node)
        if is_mixed:
            mixed.add(node)
    return found | with_unknown_fields(last, unresolved)


def with_unknown_fields(last: Node, unresolved: Container[Node]) -> set[Node]:
    """The unresolved nodes after an `unnest`. A row whose struct is missing lacks its fields, so
    only all rows together show the columns.
    """
    found = set()
    unnested: set[Node] = set()
    for node in nodes_of(last):
        operation = node.operation
        keeps_all = not (makes_new_records(operation) or isinstance(operation, Select))
        follows_unnest = keeps_all and not unnested.isdisjoint(node.inputs)
        if node.is_cached or not (follows_unnest or isinstance(operation, Unnest)):
            continue

        if node in unresolved:
            found.add(node)
        else:
            unnested.add(node)
    return found


def input_that_needs_columns(node: Node) -> Node | None:
    """The left side of a join decides the names of the right one. A frame has all columns."""
    operation = node.operation
    if isinstance(operation, JoinRows):
        return node.inputs[0]
    if isinstance(operation, MapGroups) and operation.call.function.format != "list":
        (keyed,) = node.inputs
        return keyed.inputs[0]
    return None


def sampled_from(nodes: list[Node]) -> set[Node]:
    """The nodes that feed a sample without a shuffle or a cache in between.

    See `graph.sampled_from`.
    """
    found: set[Node] = set()
    for node in reversed(nodes):
        if node.operation.is_shuffle:
            continue
        if node in found or isinstance(node.operation, Sample):
            found.update(input_ for input_ in node.inputs if not input_.is_cached)
    return found


def read_to_the_end(last: Node, may_stop: bool) -> set[Node]:
    """The nodes whose records are all computed. `may_stop` means that the action may stop early."""
    found: set[Node] = set() if may_stop else {last}
    for node in reversed(list(nodes_of(last))):
        if node.is_cached or node.operation.is_shuffle:
            found.add(node)
        if node in found and not isinstance(node.operation, Head):
            found.update(node.inputs)
    return found


def limited_sort(last: Node, ends: Container[Node]) -> Node | None:
    """The sort whose first records become those of `last`, one for one. It is not among `ends`."""
    node = last
    while node not in ends:
        if isinstance(node.operation, Sort):
            return node
        is_own_head = node is last and isinstance(node.operation, Head)
        if not (is_own_head or keeps_positions(node.operation)):
            return None
        (node,) = node.inputs
    return None


def keeps_positions(operation: Operation) -> bool:
    """Whether it gives one record for each, which does not depend on later ones."""
    if isinstance(operation, Call):
        function = operation.function
        is_one_for_one = function.method in ("map", "map_values", "with_column")
        return operation.is_plain and is_one_for_one and not function.is_batched
    return isinstance(operation, (Select, Drop, Rename, Require, AsTables))
