"""The state that all methods of a Dataset share: its flow, and the reports of its last action."""

from __future__ import annotations

from typing import Generic, Mapping, TypeVar

from gristmill._client import places
from gristmill._client.profile import Profile
from gristmill._client.stored import Stored
from gristmill._operators.base import Operator
from gristmill._plan.actions import Action
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import Flow, flows_of

T = TypeVar("T", covariant=True)


class Base(Generic[T]):
    def __init__(self, flow: Flow) -> None:
        self._flow = flow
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
        newest_first = reversed(list(flows_of(self._flow)))
        place = places.current(flow.created_within for flow in newest_first)
        return Action(place, capture)

    def _run(
        self,
        action: Action,
        *sink: Operator,
        output: list[str] | None = None,
        take: int | None = None,
        flow: Flow | None = None,
    ) -> Stored:
        """Runs this Dataset's flow, or a `flow` derived from it."""
        stored = action.run(flow or self._flow, sink, output, take)
        self._report(action)
        return stored

    def _report(self, action: Action) -> None:
        self.counters = action.counters()
        self.bad_records = action.bad_records()
        self.profile = action.profile
        self._skipped = action.skipped()
