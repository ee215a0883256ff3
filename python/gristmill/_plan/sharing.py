"""Finds the work that several writers have in common, so that it is done once."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Sequence

from gristmill._plan.jobs import sampled_from
from gristmill._plan.nodes import (
    Call,
    MapGroups,
    Node,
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
    unsaved: set[Node] = set()
    for node, positions in readers.items():
        has_work = is_work(node) or not unsaved.isdisjoint(node.inputs)
        if node.is_cached or not has_work:
            continue
        if node in forks and len(positions) > 1:
            shared.nodes.add(node)
        else:
            unsaved.add(node)
    return shared


def is_work(node: Node) -> bool:
    """Parquet is read as quickly as stored rows are, and each reader gets only its own columns."""
    operation = node.operation
    if isinstance(operation, ReadFiles):
        return operation.files.name != "parquet"
    return operation.is_shuffle or bool(captures_of(operation))


def with_saved_calls(lasts: Sequence[Node]) -> list[Node]:
    """Copies plans, so that a checkpoint saves even the quick calls of their common functions."""
    copies: dict[Node, Node] = {}
    # A cache must fill the user's own nodes.
    cached = {node for last in lasts for node in nodes_of(last) if node.is_cached}
    for node, positions in readers_of(lasts).items():
        operation = node.operation
        if len(positions) > 1 and isinstance(operation, Call):
            operation = replace(operation, is_plain=False)
        elif len(positions) > 1 and isinstance(operation, MapGroups):
            operation = MapGroups(replace(operation.call, is_plain=False))

        inputs = tuple(copies[input_] for input_ in node.inputs)
        copies[node] = node if node in cached else replace(node, operation=operation, inputs=inputs)
    return [copies[last] for last in lasts]
