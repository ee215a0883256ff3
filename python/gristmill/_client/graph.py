"""What a Dataset consists of: flows of records from files, from shuffles and from other flows. All compare by identity."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import Any, Callable, Iterator

from gristmill._client.captures import Given
from gristmill._client.routes import end_of
from gristmill._client.stored import Stored
from gristmill._worker import operators

Operator = Callable[[Any], Any]


def each(generator: Callable[..., Any], argument: Any = None) -> Operator:
    return partial(operators.Each, generator, argument)


# A step or a stored dataset has pairs. Other records are the values of the key None.
UNKEYED, VALUES, PAIRED = each(operators.unkeyed), each(operators.values_of), each(operators.paired)
# Like UNKEYED, but batches stay batches.
STORED = each(operators.stored, operators.End("batches"))


@dataclass(eq=False)
class Files:
    name: str
    paths: list[str]
    # The current folder at the time when the paths were given.
    folder: str
    format: str | None
    # As `Read` in code/src/python/plan/mod.rs has them.
    settings: dict[str, Any] = field(default_factory=dict)
    # What must stay for the files to stay.
    owner: object = None


@dataclass(eq=False)
class Step:
    """Shuffles the pairs of its parents. Without a function, a join or an order, it concatenates them."""

    name: str
    parents: tuple[Flow, ...]
    reduce: Callable[..., Any] | None = None
    # The kind of a join.
    how: str | None = None
    # For a sort, whether it is in reverse.
    descends: bool | None = None
    # Whether that sort keeps only the first record of each key.
    keeps_first: bool = False
    # For a concatenation, the number of its parts, if that is chosen.
    parts: int | None = None

    def reduces(self) -> bool:
        return bool(self.reduce or self.how) or self.descends is not None


@dataclass(eq=False, repr=False)
class Flow:
    """The records of a source after some operators."""

    source: Files | Stored | Step | Flow
    operators: tuple[Operator, ...] = ()
    # The user's function that the operators call.
    given: Given | None = None
    # Whether the next action that needs the records stores them.
    is_cached: bool = False
    # If set, it is a job of its own that may stop after this many records.
    take: int | None = None

    def parents(self) -> tuple[Flow, ...]:
        return (self.source,) if isinstance(self.source, Flow) else getattr(self.source, "parents", ())

    def replace_by(self, stored: Stored) -> None:
        """Its parents are freed with their files, unless the user still has them."""
        self.source, self.operators, self.given, self.is_cached, self.take = stored, (VALUES,), None, False, None


def flows_of(last: Flow) -> Iterator[Flow]:
    """Each flow that `last` needs, once and after those that it needs itself. A loop may have made thousands."""
    seen: set[Flow] = set()
    stack = [(last, False)]
    while stack:
        flow, is_ready = stack.pop()
        if is_ready:
            yield flow
        elif flow not in seen:
            seen.add(flow)
            stack += [(flow, True), *((parent, False) for parent in reversed(flow.parents()))]


def uses(chain: tuple[Operator, ...], function: Any) -> bool:
    return any(getattr(operator, "func", None) is function for operator in chain)


def draws(chain: tuple[Operator, ...]) -> bool:
    """Whether the operators draw random numbers that are seeded with the number of their task."""
    end = end_of(chain)
    return uses(chain, operators.sampled) or bool(end and "shuffle" in end.route)


def sampled_from(flows: list[Flow]) -> set[Flow]:
    """The flows that a sample reads without a shuffle between. Storing one would change the sample, which goes by tasks."""
    found: set[Flow] = set()
    for flow in reversed(flows):
        if isinstance(flow.source, Flow) and not flow.source.is_cached and (flow in found or uses(flow.operators, operators.sampled)):
            found.add(flow.source)
    return found


def jobs_before(last: Flow, shares: bool) -> list[Flow]:
    """The flows that must be stored before `last` runs: the cached ones, and with `shares` those that several jobs need."""
    flows = list(flows_of(last))
    sampled, jobs = sampled_from(flows), []
    readers: dict[Flow, set[Flow | None]] = {last: {None}}
    for flow in reversed(flows):
        own = readers.pop(flow)
        is_computed = flow.given or isinstance(flow.source, Step)
        if flow.is_cached or flow.take is not None or (shares and len(own) > 1 and is_computed and flow not in sampled):
            jobs.append(flow)
            own = {flow}
        for parent in flow.parents():
            readers.setdefault(parent, set()).update(own)
    return jobs[::-1]
