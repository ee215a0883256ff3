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
from typing import Any, Iterator, Sequence

from gristmill._calls.function import as_pair
from gristmill._codec.types import built_in_equivalent
from gristmill._operators.base import Each, Operator
from gristmill._operators.combine import Combine
from gristmill._operators.ordering import greatest, least
from gristmill._script.user_warnings import warn
from gristmill._script.values import shown
from gristmill._task.frames import Up
from gristmill._task.output import Pairs
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, UserFunction, Writer

NUMBERS = {int, float}
SUMMABLE = NUMBERS | {Decimal, timedelta}
# NumPy's codes for booleans, signed and unsigned integers, and floats.
NUMERIC_KINDS = "biuf"
# Floats hold all integers up to this one exactly.
MAX_EXACT_INT = 2**53
# The keys of `Summands`.
SUM = "gristmill:sum"
COUNT = "gristmill:count"


def as_number(value: Any) -> Any:
    """Converts booleans and NumPy scalars to Python numbers, because their own addition saturates,
    wraps or rounds.
    """
    if type(value) in SUMMABLE:
        return value
    if getattr(value, "shape", None) == ():
        dtype: Any = getattr(value, "dtype", None)
        if hasattr(dtype, "kind") and dtype.kind in NUMERIC_KINDS:
            value = built_in_equivalent(value)
    return int(value) if type(value) is bool else value


def check_summand(value: Any) -> None:
    """Rejects numeric text, which `+` would concatenate and Python's `sum` would refuse."""
    if isinstance(value, (str, bytes)) and is_numeric_text(value):
        raise TypeError(
            f"sum_by_key would join text such as {shown(value)}; "
            "convert it first, as in map_values(float)"
        )


def is_number_tuple(value: Any) -> bool:
    """Whether a value is a tuple of numbers. Such tuples are added item by item."""
    return (
        isinstance(value, tuple)
        and len(value) > 1
        and all(isinstance(as_number(item), (Number, timedelta)) for item in value)
    )


def added(a: tuple[Any, ...], b: tuple[Any, ...]) -> tuple[Any, ...]:
    check_same_length([a, b])
    return tuple(map(operator.add, a, b))


def check_same_length(tuples: Sequence[Any]) -> None:
    lengths = set(map(len, tuples))
    if len(lengths) > 1:
        raise ValueError(
            "sum_by_key adds the items of tuples, but these differ in their lengths: "
            f"{sorted(lengths)}"
        )


def is_numeric_text(text: str | bytes) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


class Summands(Each):
    """Gives all records one key. With `counts`, it counts them under a second key."""

    plan_version = 12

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

        functions: dict[str, UserFunction] = {"+": operator.add, "<": least, ">": greatest}
        self.others = Combine(functions[sign]).started(task, out)
        self.tuples = Combine(added).started(task, out)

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
            operands = map(as_number, values) if self.adds else values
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
        tuples: list[Any] = []
        others: list[Any] = []
        for pair in pairs:
            key, value = pair
            if type(value) in NUMBERS:
                folded.append(pair)
            elif self.adds and is_number_tuple(value):
                numbers = tuple(map(as_number, value))
                if can_fold_tuples([numbers]):
                    folded.append((key, numbers))
                else:
                    tuples.append((key, numbers))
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

    def end_input_frame(self, length: int) -> None:
        """Does nothing: numbers and keys are immutable, so they can stay buffered until a frame is
        full.
        """

    def flush(self) -> None:
        self.send()
        self.tuples.send()
        self.others.flush()


def can_fold_tuples(tuples: Sequence[tuple[Any, ...]]) -> bool:
    if min(map(len, tuples)) <= 1:
        return False
    items = chain.from_iterable(tuples)
    return NUMBERS.issuperset(map(type, items))


def sum_group(key: Any, values: Sequence[Any]) -> tuple[Any, Any]:
    if len(values) == 1 and type(values[0]) is Decimal:
        return key, values[0]

    kinds = set(map(type, values))
    if tuple in kinds and any(map(is_number_tuple, values)):
        others = [value for value in values if not is_number_tuple(value)]
        if others:
            raise TypeError(f"sum_by_key cannot add {shown(others[0])} to a tuple of numbers")

        check_same_length(values)
        totals = []
        for column in zip(*values):
            _, total = sum_group(key, column)
            totals.append(total)
        return key, tuple(totals)

    if not kinds <= NUMBERS:
        return key, functools.reduce(operator.add, values)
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
