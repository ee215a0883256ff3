"""The state that all methods of a Dataset share: its plan, and the reports of its last action."""

from __future__ import annotations

from typing import Generic, Mapping, Sequence, TypeVar

from gristmill._client import places
from gristmill._client.profile import Profile
from gristmill._client.stored import Stored
from gristmill._operators.base import Operator
from gristmill._plan.actions import Action
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import FOR_CALLER, UNKEYED
from gristmill._plan.nodes import AsTables, Node, Require, nodes_of

T = TypeVar("T", covariant=True)


class Base(Generic[T]):
    def __init__(self, node: Node) -> None:
        self._node = node
        self.counters: Mapping[str, int] = {}
        """The sums of `counter` in the last action, by "GROUP:NAME". Those of the caches that it
        has read are included.
        """
        self.bad_records = 0
        """The number of records that were skipped in the last action, or in the caches that it has
        read.
        """
        self.profile = Profile()
        """Where the last action has spent its time."""
        self._skipped: list[tuple[str, object]] = []

    def _action(self, capture: FunctionCapture | None = None) -> Action:
        newest_first = reversed(list(nodes_of(self._node)))
        place = places.current(node.created_within for node in newest_first)
        return Action(place, capture)

    def _run(
        self,
        action: Action,
        *sink: Operator,
        output: list[str] | None = None,
        take: int | None = None,
        node: Node | None = None,
    ) -> Stored:
        """Runs this Dataset's plan, or a `node` derived from it."""
        stored = action.run(node or self._node, sink, output, take)
        self._report(action)
        return stored

    def _for_caller(self) -> Stored:
        """Computes the records, to be read as Python's values."""
        action = self._action()
        # The last operator is part of what identifies a saved task.
        sink = UNKEYED if action.place._checkpoint else FOR_CALLER
        return self._run(action, sink)

    def _report(self, action: Action) -> None:
        self.counters = action.counters()
        self.bad_records = action.bad_records()
        self.profile = action.profile
        self._skipped = action.skipped()


def with_columns(node: Node, names: Sequence[str]) -> Node:
    """Prepares records for an action that names these columns."""
    return node.then(Require(list(names))) if names else node


def as_tables(node: Node, names: Sequence[str] = ()) -> Node:
    """Prepares records for an action that makes tables, of these columns or of all."""
    return with_columns(node, names).then(AsTables())
