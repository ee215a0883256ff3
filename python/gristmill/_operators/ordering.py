"""Minimum, maximum and top n, with a fixed order for NaN.

The results of Python's built-ins depend on where a NaN occurs in the input, and so would depend on
task boundaries.
"""

from __future__ import annotations

from operator import itemgetter
from typing import Any, Callable, Iterable, Sequence

# `largest` trims its candidates once it holds 2n plus this many.
SPARE = 256


class Extreme:
    """A stand-in for NaN in comparisons.

    It is either less than all other values, or greater than all of them.
    """

    def __init__(self, is_greatest: bool) -> None:
        self.is_greatest = is_greatest

    def __lt__(self, other: object) -> bool:
        return other is not self and not self.is_greatest

    def __gt__(self, other: object) -> bool:
        return other is not self and self.is_greatest


LEAST = Extreme(is_greatest=False)
GREATEST = Extreme(is_greatest=True)


def comparable(value: Any, nan: Extreme) -> Any:
    if type(value) is list:
        return [comparable(item, nan) for item in value]
    if isinstance(value, tuple) and type(value).__lt__ is tuple.__lt__:
        return tuple([comparable(item, nan) for item in value])
    is_nan = hasattr(value, "__float__") and value != value
    return nan if is_nan else value


def least(a: Any, b: Any) -> Any:
    """Like `min`, but returns NaN if either value is NaN."""
    if b < a:
        return b
    if a < b:
        return a
    return b if comparable(b, LEAST) < comparable(a, LEAST) else a


def greatest(a: Any, b: Any) -> Any:
    if a < b:
        return b
    if b < a:
        return a
    return b if comparable(a, GREATEST) < comparable(b, GREATEST) else a


def largest(
    n: int, key: Callable[[Any], Any] | None, best: list[tuple[Any, Any]], records: Iterable[Any]
) -> list[tuple[Any, Any]]:
    """Merges records into `best`, the top n (key, record) pairs.

    As in `sort_by`, NaN is the greatest number.
    """
    is_full = bool(best) and len(best) == n
    bound = least_key(best) if is_full else None

    for record in records:
        sort_key = key(record) if key else record
        if is_full and sort_key < bound:
            continue

        best.append((sort_key, record))
        if len(best) > 2 * n + SPARE:
            best = first_of(n, best)
            is_full = bool(best)
            bound = least_key(best) if is_full else None
    return first_of(n, best)


def least_key(best: list[tuple[Any, Any]]) -> Any:
    key, _ = best[-1]
    return comparable(key, GREATEST)


def first_of(n: int, pairs: Sequence[tuple[Any, Any]]) -> list[tuple[Any, Any]]:
    """The n pairs with the greatest keys. Ties go to the earlier pair."""
    ranked = [(comparable(pair[0], GREATEST), pair) for pair in pairs]
    ranked.sort(key=itemgetter(0), reverse=True)
    return [pair for _, pair in ranked[:n]]
