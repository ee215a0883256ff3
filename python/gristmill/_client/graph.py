"""What a Dataset consists of: nodes that read or shuffle, and the operators between them. Both compare by identity."""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from typing import Any, Callable

from gristmill._client.stored import Stored
from gristmill._worker import operators

Operator = Callable[[Any], Any]
# Maximum number of operators in a row. Each takes two frames of Python's stack.
MAX_OPERATORS = 100


def each(generator: Callable[..., Any], argument: Any = None) -> Operator:
    return partial(operators.Each, generator, argument)


# A step or a stored dataset has pairs. Other records are the values of the key None.
UNKEYED, VALUES = each(operators.unkeyed), each(operators.values_of)


@dataclass(eq=False)
class Files:
    name: str
    paths: list[str]
    format: str | None
    # As `Read` in code/src/python/plan.rs has them.
    settings: dict[str, Any] = field(default_factory=dict)


@dataclass(eq=False)
class Cache:
    """Stored pairs, or the flow that will give them."""

    content: Stored | Flow


@dataclass(eq=False)
class Step:
    """Shuffles the pairs of its parents, unless it has neither `reduce` nor `how`."""

    name: str
    parents: tuple[Flow, ...]
    reduce: Callable[..., Any] | None = None
    # The kind of a join.
    how: str | None = None
    # For a sort, whether it is in reverse.
    descends: bool | None = None


@dataclass(eq=False)
class Flow:
    """The records of a node after some operators."""

    node: Files | Cache | Step
    operators: tuple[Operator, ...] = ()

    def then(self, *more: Operator) -> Flow:
        if len(self.operators) < MAX_OPERATORS:
            return Flow(self.node, (*self.operators, *more))
        return Flow(Step("map", (Flow(self.node, (*self.operators, UNKEYED)),)), (VALUES, *more))
