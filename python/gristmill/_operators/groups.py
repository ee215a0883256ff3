"""The operators that begin the chain of a Dataset after a shuffle: they reduce groups, or join the
values of two sources.
"""

from __future__ import annotations

import functools
from typing import Any, Iterable, Iterator, Sequence

from gristmill._codec.values import copies, unpickled
from gristmill._operators.base import Each
from gristmill._operators.each import Calling
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, UserFunction


class Reduce(Calling):
    """Calls a function that turns a key and its values into a pair."""

    resizes = True
    may_share_results = False

    def apply(self, groups: Records) -> Iterator[Record]:
        function = self.function
        position = self.task.position
        for key, values in groups:
            position.current = key
            yield function(key, values)


def group(key: Any, values: Sequence[Any]) -> tuple[Any, Any]:
    return key, values


def first_of_group(key: Any, values: Sequence[Any]) -> tuple[None, Any]:
    return None, values[0]


def reduce_group(function: UserFunction, key: Any, values: Sequence[Any]) -> tuple[Any, Any]:
    return key, functools.reduce(function, values)


class Join(Each):
    resizes = True

    def __init__(self, how: str) -> None:
        self.how = how

    def apply(self, records: Records) -> Iterator[Record]:
        position = self.task.position
        for key, left, right in joined(records, self.how, self.task):
            position.current = key
            yield key, (left, right)


def joined(records: Records, how: str, task: Task) -> Iterator[tuple[Any, Any, Any]]:
    """Yields (key, left, right) for each join result.

    Values are copied as needed, so that a function may mutate them.
    """
    pass_ = task.description.pass_
    if pass_ and pass_["work"] == "probe":
        return probes(records, pass_["source"])
    return nested_loops(records, how)


def nested_loops(groups: Records, how: str) -> Iterator[tuple[Any, Any, Any]]:
    """Joins the groups of two sorted sources."""
    keeps_left = how in ("left", "full")
    keeps_right = how in ("right", "full")
    for key, (lefts, rights) in groups:
        if not rights:
            rights = [None] if keeps_left else []
        if not lefts:
            lefts = [None] if keeps_right else []

        is_shared = len(lefts) > 1
        for left in lefts:
            left_copies = copies(left, len(rights))
            for left_copy, right in zip(left_copies, rights):
                if is_shared:
                    # Ask for two, because the last of the copies is the original.
                    right = next(copies(right, 2))
                yield key, left_copy, right


def probes(
    found: Iterable[tuple[Any, Any, list[Any]]], source: int
) -> Iterator[tuple[Any, Any, Any]]:
    """Joins each key and value of the probing `source` with its matches from the other side."""
    probes_right = source != 0
    for key, value, matches in found:
        if len(matches) == 1 and type(matches[0]) is not bytes:
            # A single match that is not pickled needs no copies.
            if probes_right:
                yield key, matches[0], value
            else:
                yield key, value, matches[0]
            continue

        matches = unpickled(matches) or [None]
        value_copies = copies(value, len(matches))
        for value_copy, match in zip(value_copies, matches):
            if probes_right:
                yield key, match, value_copy
            else:
                yield key, value_copy, match
