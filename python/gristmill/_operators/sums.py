"""Sums, minima and maxima by key.

A float sum is rounded only once, so it does not depend on how the input is split into tasks.
"""

from __future__ import annotations

import functools
import math
import operator
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from itertools import chain
from numbers import Number
from typing import Any, Sequence

from gristmill._calls.function import as_pair
from gristmill._codec.types import simpler
from gristmill._operators.base import Operator
from gristmill._operators.combine import Combine
from gristmill._operators.ordering import greatest, least
from gristmill._script.user_warnings import warn
from gristmill._script.values import shown
from gristmill._task.frames import Up
from gristmill._task.output import Pairs
from gristmill._task.task import Task
from gristmill._task.writer import Records, Writer

NUMBERS = {int, float}
SUMMABLE = NUMBERS | {Decimal, timedelta}


def as_number(value: Any) -> Any:
    """Converts booleans and NumPy scalars to Python numbers, because their own addition saturates,
    wraps or rounds.
    """
    if type(value) in SUMMABLE:
        return value
    is_scalar = (
        getattr(value, "shape", None) == ()
        and getattr(getattr(value, "dtype", None), "kind", "O") in "biuf"
    )
    if is_scalar:
        value = simpler(value)
    return int(value) if type(value) is bool else value


def check_summand(value: Any) -> None:
    """Rejects numeric text, which `+` would concatenate and Python's `sum` would refuse."""
    if isinstance(value, (str, bytes)) and is_number(value):
        raise TypeError(
            f"sum_by_key would join text such as {shown(value)}; "
            "convert it first, as in map_values(float)"
        )


def is_numbers(value: Any) -> bool:
    """Whether a value is a tuple of numbers. Such tuples are added item by item."""
    return (
        isinstance(value, tuple)
        and len(value) > 1
        and all(isinstance(as_number(item), (Number, timedelta)) for item in value)
    )


def added(a: tuple[Any, ...], b: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple(map(operator.add, *same_length([a, b])))


def same_length(tuples: Sequence[Any]) -> Sequence[Any]:
    lengths = set(map(len, tuples))
    if len(lengths) > 1:
        raise ValueError(
            "sum_by_key adds the items of tuples, but these differ in their lengths: "
            f"{sorted(lengths)}"
        )
    return tuples


def is_number(text: str | bytes) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


class Fold(Operator):
    """Like `Combine` for `+`, `<` and `>`, but leaves integers, floats and tuples of these to the
    program (fold.rs).
    """

    label = "combine"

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
        self.head = bytes([ord(sign), Up.SHUFFLED if self.is_shuffled else Up.PAIRS])
        if self.adds:
            self.others = Combine(operator.add).started(task, out)
        else:
            self.others = Combine(least if sign == "<" else greatest).started(task, out)
        self.tuples = Combine(added).started(task, out)

    def write(self, records: Records) -> None:
        items = self.items
        max_items = self.max_items
        for record in records:
            items += record if type(record) is tuple and len(record) == 2 else as_pair(record)
            if len(items) > max_items:
                self.send()
                max_items = self.max_items

    def send(self) -> None:
        items = self.items
        values = items[1::2]
        kinds = set(map(type, values))
        if kinds == {Decimal}:
            self.others.write(zip(items[::2], values))
            items.clear()
        elif not (kinds <= NUMBERS or (self.adds and kinds == {tuple} and are_folded(values))):
            pairs = zip(items[::2], map(as_number, values) if self.adds else values)
            items[:] = chain.from_iterable(self.folded(pairs))
        super().send()

    def folded(self, pairs: Records) -> list[tuple[Any, Any]]:
        """Returns the pairs that the program can fold, and combines the others in Python."""
        folded: list[Any] = []
        tuples: list[Any] = []
        others: list[Any] = []
        for pair in pairs:
            if type(pair[1]) in NUMBERS:
                folded.append(pair)
            elif self.adds and is_numbers(pair[1]):
                numbers = tuple(map(as_number, pair[1]))
                if are_folded([numbers]):
                    folded.append((pair[0], numbers))
                else:
                    tuples.append((pair[0], numbers))
            else:
                others.append(pair)

        joined = []
        if self.adds:
            joined = [value for _, value in others if isinstance(value, (str, bytes, tuple, list))]
        for value in joined:
            check_summand(value)

        for kind in set(map(type, joined)):
            warn(
                f"sum_by_key joins values of type {kind.__name__}; "
                "if you mean that, write reduce_by_key(operator.add)"
            )

        self.tuples.write(tuples)
        self.others.write(others)
        return folded

    def emit(self, payload: bytes) -> None:
        self.streams.write(Up.NUMBERS, self.head, payload)

    def hold(self, length: int) -> None:
        """Does nothing: numbers and keys are immutable, so they can stay buffered until a frame is
        full.
        """

    def flush(self) -> None:
        self.send()
        self.tuples.send()
        self.others.flush()


def are_folded(tuples: Sequence[tuple[Any, ...]]) -> bool:
    return min(map(len, tuples)) > 1 and NUMBERS.issuperset(map(type, chain.from_iterable(tuples)))


def sum_group(key: Any, values: Sequence[Any]) -> tuple[Any, Any]:
    if len(values) == 1 and type(values[0]) is Decimal:
        return key, values[0]

    kinds = set(map(type, values))
    if tuple in kinds and any(map(is_numbers, values)):
        others = [value for value in values if not is_numbers(value)]
        if others:
            raise TypeError(f"sum_by_key cannot add {shown(others[0])} to a tuple of numbers")
        return key, tuple(sum_group(key, items)[1] for items in zip(*same_length(values)))

    if not kinds <= NUMBERS:
        return key, functools.reduce(operator.add, values)
    if float not in kinds:
        return key, sum(values)

    # The tasks' partial sums are exact, so the result is the float nearest to the true sum,
    # whatever the order of the values.
    try:
        if int not in kinds or max(map(abs, values)) <= 2**53:
            return key, math.fsum(values)
        return key, extreme_sum(values)
    except (OverflowError, ValueError):
        return key, extreme_sum(values)


def extreme_sum(values: Sequence[Any]) -> float:
    """Sums numbers that `math.fsum` cannot: infinities, NaN, integers that no float holds exactly,
    and partial sums that overflow.
    """
    special = [x for x in values if type(x) is float and not math.isfinite(x)]
    total = sum(special or map(Fraction, values))
    try:
        return float(total)
    except OverflowError:
        return math.inf if total > 0 else -math.inf
