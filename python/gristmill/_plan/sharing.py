"""Finds the work that several writers have in common, so that it is done once."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Sequence

from gristmill._plan.captures import References
from gristmill._plan.jobs import sampled_from
from gristmill._plan.nodes import (
    Call,
    MapGroups,
    Node,
    Operation,
    ReadFiles,
    ReadStored,
    captures_of,
    nodes_of,
)


@dataclass
class Shared:
    """The nodes that several actions read. The first action that needs one stores it for all."""

    nodes: set[Node] = field(default_factory=set)
    # The nodes that feed a sample in any of the actions.
    sampled: set[Node] = field(default_factory=set)
    stored: dict[Node, ReadStored] = field(default_factory=dict)


def readers_of(lasts: Sequence[Node]) -> dict[Node, set[int]]:
    """For each node, inputs first: the positions of the plans that have it."""
    readers: dict[Node, set[int]] = {}
    for position, last in enumerate(lasts):
        for node in nodes_of(last):
            readers.setdefault(node, set()).add(position)
    return readers


def shared_by(lasts: Sequence[Node]) -> Shared:
    """Chooses the nodes at which the plans part, if reading them again would repeat real work."""
    readers = readers_of(lasts)
    forks = set(lasts)
    for node, positions in readers.items():
        forks.update(input_ for input_ in node.inputs if readers[input_] != positions)

    shared = Shared(sampled=sampled_from(list(readers)))
    unstorable = with_open_files(list(readers))
    unsaved: set[Node] = set()
    for node, positions in readers.items():
        has_work = is_work(node) or not unsaved.isdisjoint(node.inputs)
        if node.is_cached or not has_work:
            continue
        if node in forks and len(positions) > 1 and node not in unstorable:
            shared.nodes.add(node)
        else:
            unsaved.add(node)
    return shared


def is_work(node: Node) -> bool:
    """Parquet and whole files are read as quickly as stored rows are."""
    operation = node.operation
    if isinstance(operation, ReadFiles):
        return operation.files.name != "parquet" and operation.files.format != "whole"
    return operation.is_shuffle or bool(captures_of(operation))


def with_open_files(nodes: Sequence[Node]) -> set[Node]:
    """The nodes whose records are open files, which cannot be stored. Inputs must come first."""
    found: set[Node] = set()
    for node in nodes:
        operation = node.operation
        if isinstance(operation, ReadFiles) and operation.files.settings.get("opens_files"):
            found.add(node)
        elif not found.isdisjoint(node.inputs):
            if not isinstance(operation, Call) or operation.function.method == "filter":
                found.add(node)
    return found


def would_lose_facts(lasts: Sequence[Node], shared: Shared) -> bool:
    """Whether the plans need what stored rows lack: their files, or the records skipped before."""
    before = {node for fork in shared.nodes for node in nodes_of(fork)}
    calls = [call_of(node.operation) for node in before]
    if any(call and call.function.skips for call in calls):
        return True

    after = {node for last in lasts for node in nodes_of(last, shared.nodes)} - shared.nodes
    functions = [capture.function for node in after for capture in captures_of(node.operation)]
    return bool(before) and "input_file" in References(functions).names


def call_of(operation: Operation) -> Call | None:
    if isinstance(operation, MapGroups):
        return operation.call
    return operation if isinstance(operation, Call) else None


def reads_no_column(call: Call) -> bool:
    return call.function.proof().fields == frozenset()


def with_saved_calls(lasts: Sequence[Node], is_lasting: bool) -> list[Node]:
    """Copies plans, so that a checkpoint saves even the quick calls of their common functions.

    The jobs may read different files, so a function that reads no column would give one row's
    answer to another. So calls are pinned to their record and file. With the user's own checkpoint
    (`is_lasting`), a function with options that reads columns keeps its usual keys.
    """
    readers = readers_of(lasts)
    open_files = with_open_files(list(readers))
    copies: dict[Node, Node] = {}
    # A cache must fill the user's own nodes.
    cached = {node for node in readers if node.is_cached}
    for node, positions in readers.items():
        operation = node.operation
        call = call_of(operation)
        is_shared = len(positions) > 1 and open_files.isdisjoint(node.inputs)
        if call and is_shared and (call.is_plain or not is_lasting or reads_no_column(call)):
            call = replace(call, function=call.function._replace(is_pinned=True), is_plain=False)
            operation = MapGroups(call) if isinstance(operation, MapGroups) else call

        inputs = tuple(copies[input_] for input_ in node.inputs)
        copies[node] = node if node in cached else replace(node, operation=operation, inputs=inputs)
    return [copies[last] for last in lasts]
