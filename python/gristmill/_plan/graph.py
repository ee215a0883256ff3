"""The flows of a job: records from files, shuffles and other flows, with their operators.

`lowering.py` builds them from the logical plan. All of them compare by identity.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Iterator

from gristmill._client.stored import Stored
from gristmill._operators import each, ends
from gristmill._operators.base import Operator
from gristmill._plan import physical
from gristmill._plan.captures import FunctionCapture

# Steps and stored datasets hold pairs. Any other record is stored as a value with the key None.
UNKEYED = each.Unkeyed()
VALUES = each.Values()
PAIRED = each.Paired()
# Like UNKEYED, but batches stay batches.
STORED = ends.Store("batches")
# Like UNKEYED, for records that only `Stored.values` reads.
FOR_CALLER = ends.ForCaller()


@dataclass(eq=False)
class Files:
    name: str
    paths: list[str]
    # The working directory when the paths were given.
    folder: str
    format: str | None
    # The fields of `Read` in runners/src/python/plan/route.rs.
    settings: dict[str, Any] = field(default_factory=dict)
    # The object that owns the files, if they are temporary. They are deleted when it is freed.
    owner: object = None

    def is_table(self) -> bool:
        """Whether its rows come in batches that keep their types."""
        return self.name == "parquet" or "is_table" in self.settings


@dataclass(eq=False)
class Step:
    """Shuffles the pairs of its parents.

    Unless it `reduces`, it just concatenates them.
    """

    name: str
    parents: tuple[Flow, ...]
    # The operator that receives the groups, or the two sides of a join.
    reduce: Operator | None = None
    # For a join that may broadcast a side: its kind, as `Join` in engine/src/graph/join.rs.
    broadcast: str | None = None
    # Whether that join may read the files of its left side itself, as for `Source::is_streamed`.
    streams_left: bool = False
    # For a sort: whether it is descending, as one flag or one per key item.
    descends: bool | list[bool] | None = None
    # Whether that sort keeps only the first record of each key.
    keeps_first: bool = False
    # Whether that sort marks where each key begins.
    marks_keys: bool = False
    # For a sort: the number of records that its readers need, if they need only the first ones.
    limit: int | None = None
    # Set if it merges the partials of totals.
    merging: physical.Merging | None = None
    # For a concatenation: the number of parts, if the user chose one.
    parts: int | None = None

    def reduces(self) -> bool:
        return bool(self.reduce) or self.sorts()

    def sorts(self) -> bool:
        """Whether the program sorts its records, without an interpreter."""
        return self.descends is not None or self.merging is not None


@dataclass(eq=False, repr=False)
class Flow:
    """The records of a source after some operators."""

    source: Files | Stored | Step | Flow
    operators: tuple[Operator, ...] = ()
    # The user's function that the operators call.
    capture: FunctionCapture | None = None
    # Whether its records may be rows of tables.
    is_table: bool = False

    def __post_init__(self) -> None:
        is_reduced = isinstance(self.source, Step) and self.source.reduce
        if is_reduced or not self.parents():
            return

        if all(passes_tables(operator) for operator in self.operators):
            self.is_table = any(parent.is_table for parent in self.parents())
        else:
            self.is_table = self.operators[0].takes_tables

    def parents(self) -> tuple[Flow, ...]:
        if isinstance(self.source, Flow):
            return (self.source,)
        if isinstance(self.source, Step):
            return self.source.parents
        return ()


def stored_in(flow: Flow) -> Stored | None:
    """The stored records that a flow passes on unchanged, if that is all it does."""
    if isinstance(flow.source, Stored) and flow.operators == (VALUES,):
        return flow.source
    return None


def passes_tables(operator: Operator) -> bool:
    return operator.takes_views or operator.is_beginning or bool(operator.end)


def flows_of(last: Flow) -> Iterator[Flow]:
    """Yields `last` and its ancestors once each, parents first.

    Iterative, because a user's loop may have chained thousands of flows.
    """
    seen: set[Flow] = set()
    # Each flow, and whether its parents have been yielded.
    stack = [(last, False)]
    while stack:
        flow, is_ready = stack.pop()
        if is_ready:
            yield flow
        elif flow not in seen:
            seen.add(flow)
            stack.append((flow, True))
            stack += [(parent, False) for parent in reversed(flow.parents())]


def sampled_from(flows: list[Flow]) -> set[Flow]:
    """The flows that feed a sample without a shuffle in between.

    A sample is seeded per task. So if such a flow is stored, each task's part stays one task.
    """
    found: set[Flow] = set()
    for flow in reversed(flows):
        if not isinstance(flow.source, Flow):
            continue
        is_sample = any(
            operator.uses_random_numbers and not operator.end for operator in flow.operators
        )
        if is_sample or flow in found:
            found.add(flow.source)
    return found
