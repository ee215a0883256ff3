"""The operations of test_chains.py. Workers import this module, so it needs no package."""

from __future__ import annotations

from collections import Counter
from operator import itemgetter
from typing import Any, Callable

Pairs = list


def grouped(pairs: Pairs, f: Callable[[list], Any]) -> Pairs:
    groups: dict = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return [(key, f(values)) for key, values in groups.items()]


def joined(left: Pairs, right: Pairs, keeps_left: bool, keeps_right: bool) -> Pairs:
    both = [(key, (a, b)) for key, a in left for other, b in right if key == other]
    lefts = [(key, (a, None)) for key, a in left if keeps_left and key not in dict(right)]
    rights = [(key, (None, b)) for key, b in right if keeps_right and key not in dict(left)]
    return [(key, mixed(values)) for key, values in both + lefts + rights]


def mixed(values: tuple) -> int:
    return sum(factor * (77 if value is None else value) for factor, value in zip((3, 5), values))


def swapped(pair: tuple) -> tuple:
    return pair[1] % 4, len(repr(pair[0]))


def twice(pair: tuple) -> list:
    return [pair, (pair[1] % 3, 1)][: pair[1] % 3]


# For each operation: on a Dataset and another, on their lists, and what it does to the order.
KEEPS, LOSES, SETS = "keeps", "loses", "sets"
OPERATIONS: dict[str, tuple[Any, Any, str]] = {
    "map": (lambda d, _: d.map(swapped), lambda x, _: [swapped(p) for p in x], KEEPS),
    "filter": (lambda d, _: d.filter(lambda p: p[1] % 3), lambda x, _: [p for p in x if p[1] % 3], KEEPS),
    "flat_map": (lambda d, _: d.flat_map(twice), lambda x, _: [q for p in x for q in twice(p)], KEEPS),
    "map_values": (lambda d, _: d.map_values(abs), lambda x, _: [(k, abs(v)) for k, v in x], KEEPS),
    "map_batches": (lambda d, _: d.map_batches(lambda b: map(swapped, b), size=3), lambda x, _: [swapped(p) for p in x], KEEPS),
    "cache": (lambda d, _: d.cache(), lambda x, _: x, KEEPS),
    "sample": (lambda d, _: d.sample(1), lambda x, _: x, KEEPS),
    "union": (lambda d, e: d.union(e), lambda x, y: x + y, KEEPS),
    "sort_by": (lambda d, _: d.sort_by(itemgetter(1)), lambda x, _: sorted(x, key=itemgetter(1)), KEEPS),
    "reverse": (lambda d, _: d.sort_by(lambda p: p[1] % 5, reverse=True), lambda x, _: sorted(x, key=lambda p: -(p[1] % 5)), KEEPS),
    "by text": (lambda d, _: d.sort_by(repr, reverse=True), lambda x, _: sorted(x, key=repr, reverse=True), SETS),
    "distinct": (lambda d, _: d.distinct(), lambda x, _: list(set(x)), LOSES),
    "group_by_key": (
        lambda d, _: d.group_by_key().map_values(lambda v: sum(v) + len(v)),
        lambda x, _: grouped(x, lambda v: sum(v) + len(v)),
        LOSES,
    ),
    "reduce_by_key": (lambda d, _: d.reduce_by_key(lambda a, b: a + b), lambda x, _: grouped(x, sum), LOSES),
    "sum_by_key": (lambda d, _: d.sum_by_key(), lambda x, _: grouped(x, sum), LOSES),
    "min_by_key": (lambda d, _: d.min_by_key(), lambda x, _: grouped(x, min), LOSES),
    "max_by_key": (lambda d, _: d.max_by_key(), lambda x, _: grouped(x, max), LOSES),
    "count_by_key": (lambda d, _: d.count_by_key(), lambda x, _: grouped(x, len), LOSES),
    "count_by_value": (
        lambda d, _: d.count_by_value().map(lambda p: (p[0][0], p[1])),
        lambda x, _: [(p[0], n) for p, n in Counter(x).items()],
        LOSES,
    ),
    "join": (lambda d, e: d.join(e).map_values(mixed), lambda x, y: joined(x, y, False, False), LOSES),
    "left_join": (lambda d, e: d.left_join(e).map_values(mixed), lambda x, y: joined(x, y, True, False), LOSES),
    "right_join": (lambda d, e: d.right_join(e).map_values(mixed), lambda x, y: joined(x, y, False, True), LOSES),
    "full_join": (lambda d, e: d.full_join(e).map_values(mixed), lambda x, y: joined(x, y, True, True), LOSES),
}
