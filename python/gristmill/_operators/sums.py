"""Sums, minima and maxima by key.

A float sum is rounded only once, so it does not depend on how the input is split into tasks.
A list travels as a tuple, which the program can fold. An empty list among a key's values then says
that its sum is a list.
"""

from __future__ import annotations

import functools
import math
from decimal import Decimal
from fractions import Fraction
from itertools import chain
from typing import Any, Iterator, Sequence

from gristmill._calls.function import as_pair
from gristmill._operators.addition import added, as_summand, check_same_shape
from gristmill._operators.base import Each, Operator
from gristmill._operators.combine import Combine
from gristmill._operators.ordering import greatest, least
from gristmill._task.frames import Up
from gristmill._task.output import Pairs
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, UserFunction, Writer

NUMBERS = {int, float}
# Floats hold all integers up to this one exactly.
MAX_EXACT_INT = 2**53
# The keys of `Summands`.
SUM = "gristmill:sum"
COUNT = "gristmill:count"


class Summands(Each):
    """Gives all records one key. With `counts`, it counts them under a second key."""

    def __init__(self, counts: bool) -> None:
        self.counts = counts

    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            yield SUM, record
            if self.counts:
                yield COUNT, 1


class Fold(Operator):
    """Like `Combine` for `+`, `<` and `>`, but leaves integers, floats and tuples of these to the
    program (fold.rs).
    """

    label = "combine"
    holds_records = True

    def __init__(self, sign: str) -> None:
        self.sign = sign

    def begin(self) -> None:
        self.out = Numbers(self.sign, self.task, self.out)

    def write(self, records: Records) -> None:
        self.out.write(records)


class Numbers(Pairs):
    def __init__(self, sign: str, task: Task, out: Writer) -> None:
        super().__init__(task.streams, out.is_shuffled)
        self.are_hashed = False
        self.adds = sign == "+"
        frame_kind = Up.SHUFFLED if self.is_shuffled else Up.PAIRS
        self.head = bytes([ord(sign), frame_kind])

        functions: dict[str, UserFunction] = {"+": added, "<": least, ">": greatest}
        self.others = Combine(functions[sign]).started(task, out)

    def write(self, records: Records) -> None:
        items = self.items
        max_items = self.max_items
        for record in records:
            if type(record) is tuple and len(record) == 2:
                items += record
            else:
                items += as_pair(record)

            if len(items) > max_items:
                self.send()
                max_items = self.max_items

    def send(self) -> None:
        items = self.items
        values = items[1::2]
        kinds = set(map(type, values))
        if kinds == {Decimal}:
            keys = items[::2]
            self.others.write(zip(keys, values))
            items.clear()
        elif not self.can_fold(values, kinds):
            keys = items[::2]
            operands = map(as_summand, values) if self.adds else values
            foldable = self.combine_others(zip(keys, operands))
            items[:] = chain.from_iterable(foldable)
        super().send()

    def can_fold(self, values: list[Any], kinds: set[type]) -> bool:
        if kinds <= NUMBERS:
            return True
        adds_tuples = self.adds and kinds == {tuple}
        return adds_tuples and can_fold_tuples(values)

    def combine_others(self, pairs: Records) -> list[tuple[Any, Any]]:
        """Returns the pairs that the program can fold, and combines the others in Python."""
        folded: list[Any] = []
        others: list[Any] = []
        keys_of_lists: dict[Any, None] = {}
        for key, value in pairs:
            if self.adds and type(value) is list:
                keys_of_lists[key] = None
                value = tuple(value)

            is_tuple = self.adds and type(value) is tuple
            if type(value) in NUMBERS or (is_tuple and can_fold_tuples([value])):
                folded.append((key, value))
            else:
                others.append((key, value))

        self.others.write(others)
        return folded + [(key, []) for key in keys_of_lists]

    def emit(self, payload: bytes) -> None:
        self.streams.write(Up.NUMBERS, self.head, payload)

    def end_input_frame(self, length: int) -> None:
        """Does nothing: numbers and keys are immutable, so they can stay buffered until a frame is
        full.
        """

    def flush(self) -> None:
        self.send()
        self.others.flush()


def can_fold_tuples(tuples: Sequence[tuple[Any, ...]]) -> bool:
    if not all(tuples):
        return False
    items = chain.from_iterable(tuples)
    return NUMBERS.issuperset(map(type, items))


def sum_group(key: Any, values: Sequence[Any]) -> tuple[Any, Any]:
    if len(values) == 1 and type(values[0]) is Decimal:
        return key, values[0]

    kinds = set(map(type, values))
    if tuple in kinds:
        tuples = [value for value in values if type(value) is not list]
        check_same_shape(tuples)
        totals = [sum_of_items(key, items) for items in zip(*tuples)]
        return key, totals if list in kinds else tuple(totals)

    if not kinds <= NUMBERS:
        return key, functools.reduce(added, values)
    if float not in kinds:
        return key, sum(values)

    # The tasks' partial sums are exact, so the result is the float nearest to the true sum,
    # whatever the order of the values.
    try:
        are_exact = int not in kinds or max(map(abs, values)) <= MAX_EXACT_INT
        if are_exact:
            return key, math.fsum(values)
        return key, extreme_sum(values)
    except (OverflowError, ValueError):
        return key, extreme_sum(values)


def sum_of_items(key: Any, items: Sequence[Any]) -> Any:
    """Adds the items at one position of tuples. A list among these is a real one."""
    if any(type(item) is list for item in items):
        return functools.reduce(added, items)
    _, total = sum_group(key, items)
    return total


def extreme_sum(values: Sequence[Any]) -> float:
    """Sums numbers that `math.fsum` cannot: infinities, NaN, integers that no float holds exactly,
    and partial sums that overflow.
    """
    non_finite = [value for value in values if type(value) is float and not math.isfinite(value)]
    total: float | Fraction
    if non_finite:
        total = sum(non_finite)
    else:
        total = sum(map(Fraction, values))

    try:
        return float(total)
    except OverflowError:
        return math.inf if total > 0 else -math.inf
