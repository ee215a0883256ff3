"""Combines records within a task, two at a time.

Error messages read the record from the local variable `record`.
"""

from __future__ import annotations

import copy
from typing import Any

from gristmill._calls.function import as_pair
from gristmill._codec.values import copies
from gristmill._operators.base import Operator
from gristmill._operators.ordering import first_of
from gristmill._script.values import IMMUTABLE
from gristmill._task.views import View
from gristmill._task.writer import Records, Table, UserFunction

# Maximum number of keys that are combined in memory. Beyond it, the pairs are flushed to the next
# operator.
MAX_KEYS = 200_000
# `with_best` trims its candidates once it holds 2n plus this many.
SPARE_VALUES = 8
MISSING = object()


def private_copy(value: Any) -> Any:
    """Copies a value, because the function may mutate its first argument (as `a += b` does) and
    other records may share the value.
    """
    if type(value) in IMMUTABLE:
        return value
    if type(value) is tuple and IMMUTABLE.issuperset(map(type, value)):
        return value

    # Ask for two, because the last of the copies is the original.
    return next(copies(value, 2))


class Combine(Operator):
    """Reduces the values of each key within a task, before the shuffle."""

    depends_on_task_boundaries = True
    holds_records = True
    label = "combine"

    def __init__(self, function: UserFunction) -> None:
        self.function = function
        # `firsts` has the value of each key that has occurred only once. `values` has the combined
        # value of every other key.
        self.firsts: dict[Any, Any] = {}
        self.values: dict[Any, Any] = {}

    def write(self, records: Records) -> None:
        function = self.function
        firsts = self.firsts
        values = self.values
        for record in records:
            if type(record) is tuple and len(record) == 2:
                key, value = record
            else:
                key, value = as_pair(record)

            before = values.get(key, MISSING)
            if before is not MISSING:
                values[key] = function(before, value)
            elif key in firsts:
                first_value = private_copy(firsts.pop(key))
                values[key] = function(first_value, value)
            else:
                firsts[key] = value
                if len(firsts) + len(values) > MAX_KEYS:
                    self.send()

    def send(self) -> None:
        for pairs in (self.values, self.firsts):
            self.out.write(pairs.items())
            pairs.clear()

    def flush(self) -> None:
        self.send()
        self.out.flush()


class Aggregate(Combine):
    """Adds the values of each key to a copy of `zero` within a task, before the shuffle."""

    def __init__(self, zero: Any, function: UserFunction) -> None:
        super().__init__(function)
        self.zero = zero

    def write(self, records: Records) -> None:
        function = self.function
        values = self.values
        for record in records:
            if type(record) is tuple and len(record) == 2:
                key, value = record
            else:
                key, value = as_pair(record)

            before = values.get(key, MISSING)
            if before is MISSING:
                values[key] = function(copy.deepcopy(self.zero), value)
            else:
                values[key] = function(before, value)
            if len(values) > MAX_KEYS:
                self.send()


def with_value(n: int, key: UserFunction | None, best: list[Any], value: Any) -> list[Any]:
    sort_key = key(value) if key else value
    return with_best(n, best, [(sort_key, value)])


def with_best(n: int, best: list[Any], more: list[Any]) -> list[Any]:
    """Merges two lists of (sort key, value).

    Trims to the n best only once the list has grown long, to sort less often.
    """
    best += more
    if len(best) > 2 * n + SPARE_VALUES:
        return first_of(n, best)
    return best


def best_values(n: int, best: list[Any]) -> list[Any]:
    return [value for _, value in first_of(n, best)]


class Summary(Operator):
    """Folds a task's records with `step(state, records)`, starting from an empty list.

    Writes the items of the final state.
    """

    depends_on_task_boundaries = True
    holds_records = True

    def __init__(self, step: UserFunction) -> None:
        self.step = step
        self.state: list[Any] = []

    def write(self, records: Records) -> None:
        self.state = self.step(self.state, records)

    def flush(self) -> None:
        self.out.write(self.state)
        self.out.flush()


# The counter from which the pages of a cluster take the result of `count`.
COUNTED_RECORDS = "gristmill:records counted"


class Count(Operator):
    """Writes the number of a task's records."""

    takes_tables = True
    end = "count"
    count = 0

    def write(self, records: Records) -> None:
        self.count += sum(1 for _ in records)

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        self.count += len(batch)

    def write_view(self, view: View) -> None:
        self.count += len(view)

    def flush(self) -> None:
        self.task.counts[COUNTED_RECORDS] = self.count
        self.out.write([self.count])
        self.out.flush()


def reduced(function: UserFunction, before: list[Any], records: Records) -> list[Any]:
    value = before[0] if before else MISSING
    for record in records:
        if value is MISSING:
            value = private_copy(record)
        else:
            value = function(value, record)
    return [] if value is MISSING else [value]


def by_first(choose: UserFunction, a: tuple[Any, Any], b: tuple[Any, Any]) -> tuple[Any, Any]:
    chosen_key = choose(a[0], b[0])
    return a if chosen_key is a[0] else b


def same(record: Any) -> Any:
    return record


def first(earlier: Any, later: Any) -> Any:
    return earlier


def one(_: Any) -> int:
    return 1


class First(Combine):
    """Keeps the first value of each key."""

    depends_on_task_boundaries = False

    def __init__(self) -> None:
        super().__init__(first)
