"""The table of all operations, each beside plain Python. Workers import this module, so it needs no package.

A transformation takes pairs and gives pairs, so that programs.py can chain them. Each new operation needs a row here.
"""

from __future__ import annotations

import dataclasses
import enum
import itertools
import math
import operator
import time
import zlib
from collections import Counter
from typing import Any, Callable, NamedTuple

import gristmill as gm

Pairs = list


def shown(value: Any) -> str:
    """A text that differs if values or their types do."""
    if isinstance(value, (set, frozenset)):
        return f"{type(value).__name__}({sorted(map(shown, value))})"
    if isinstance(value, (list, tuple, dict)):
        return f"{type(value).__name__}({', '.join(map(shown, value.items() if isinstance(value, dict) else value))})"
    if dataclasses.is_dataclass(value):
        return type(value).__name__ + shown({field.name: getattr(value, field.name) for field in dataclasses.fields(value)})
    return repr(value)


def weight(value: Any) -> int:
    return value if type(value) is int else zlib.crc32(shown(value).encode())


def weight_of(pair: tuple) -> int:
    return weight(pair[1])


def rank(key: Any) -> Any:
    """The order of keys as docs/reference/job-files.md has it."""
    if isinstance(key, tuple):
        return 4, [rank(item) for item in key]
    if isinstance(key, frozenset):
        return 5, sorted(map(rank, key))
    if isinstance(key, enum.Enum) and not isinstance(key, (int, str)):
        return 5, list(type(key)).index(key)
    return (0,) if key is None else (2 if isinstance(key, bytes) else 3 if isinstance(key, str) else 1, key)


def grouped(pairs: Pairs, f: Callable[[list], Any]) -> Pairs:
    groups: dict = {}
    for key, value in pairs:
        groups.setdefault(key, []).append(value)
    return [(key, f(values)) for key, values in groups.items()]


def joined(left: Pairs, right: Pairs, keeps_left: bool, keeps_right: bool) -> Pairs:
    lefts, rights = dict(left), dict(grouped(right, list))
    both = [(key, (a, b)) for key, a in left for b in rights.get(key, [None] * keeps_left)]
    return both + [(key, (None, b)) for key, b in right if keeps_right and key not in lefts]


def with_match(left: Pairs, right: Pairs, has_match: bool) -> Pairs:
    keys = dict(right)
    return [pair for pair in left if (pair[0] in keys) == has_match]


def swapped(pair: tuple) -> tuple:
    return weight_of(pair) % 4, pair


def twice(pair: tuple) -> list:
    return [pair, (pair[0], 1)][: weight_of(pair) % 3]


def alone(value: Any) -> list:
    return [value]


def appended(values: list, value: Any) -> list:
    values.append(value)
    return values


def ninth(value: Any) -> int:
    return weight(value) % 9


def tenths(value: Any) -> float:
    return weight(value) % 1000 / 10


def by_key(f: Callable[[list], Any], value: Callable[[Any], Any]) -> Callable[[Pairs, Pairs], Pairs]:
    return lambda x, _: grouped(x, lambda values: f(list(map(value, values))))


# What a transformation does to the order of records.
KEEPS, LOSES, SETS = "keeps", "loses", "sets"


class Operation(NamedTuple):
    # Both get their input and a second one.
    on_dataset: Callable[[Any, Any], Any]
    on_list: Callable[[Pairs, Pairs], Any]
    order: str = KEEPS
    # Whether the records of its result depend on the order of its input.
    needs_order: bool = False


TRANSFORMATIONS = {
    "map": Operation(lambda d, _: d.map(swapped), lambda x, _: [swapped(p) for p in x]),
    "filter": Operation(lambda d, _: d.filter(lambda p: weight_of(p) % 3), lambda x, _: [p for p in x if weight_of(p) % 3]),
    "flat_map": Operation(lambda d, _: d.flat_map(twice), lambda x, _: [q for p in x for q in twice(p)]),
    "map_values": Operation(lambda d, _: d.map_values(alone), lambda x, _: [(k, [v]) for k, v in x]),
    "map_batches": Operation(lambda d, _: d.map_batches(lambda b: map(swapped, b), size=7), lambda x, _: [swapped(p) for p in x]),
    "cache": Operation(lambda d, _: d.cache(), lambda x, _: x),
    "sample": Operation(lambda d, _: d.sample(1), lambda x, _: x),
    "shard": Operation(lambda d, _: (e := d.filter(bool).cache()).shard(2, 0).union(e.shard(2, 1)), lambda x, _: x, LOSES),
    "random_split": Operation(lambda d, _: (parts := d.random_split([0.3, 0.7], 1))[0].union(parts[1]), lambda x, _: x, LOSES),
    "semi join": Operation(lambda d, e: d.join(e, how="semi"), lambda x, y: with_match(x, y, True), LOSES),
    "anti join": Operation(lambda d, e: d.join(e, how="anti"), lambda x, y: with_match(x, y, False), LOSES),
    "keys": Operation(lambda d, _: d.keys().map(lambda key: (key, 1)), lambda x, _: [(k, 1) for k, _ in x]),
    "values": Operation(lambda d, _: d.values().map(lambda value: (1, value)), lambda x, _: [(1, v) for _, v in x]),
    "limit": Operation(lambda d, _: d.limit(200), lambda x, _: x[:200], KEEPS, True),
    "repartition": Operation(lambda d, _: d.repartition(5), lambda x, _: x),
    "shuffle": Operation(lambda d, _: d.shuffle(1), lambda x, _: x, LOSES),
    "union": Operation(lambda d, e: d.union(e), operator.add),
    "used twice": Operation(lambda d, _: d.map_values(alone).union(d), lambda x, _: [(k, [v]) for k, v in x] + x),
    "sort_by": Operation(lambda d, _: d.sort_by(operator.itemgetter(0)), lambda x, _: sorted(x, key=lambda p: rank(p[0]))),
    "reverse": Operation(
        lambda d, _: d.sort_by(operator.itemgetter(0), reverse=True), lambda x, _: sorted(x, key=lambda p: rank(p[0]), reverse=True)
    ),
    "by text": Operation(lambda d, _: d.sort_by(shown), lambda x, _: sorted(x, key=shown), SETS),
    "distinct": Operation(lambda d, _: d.distinct(), lambda x, _: list({shown(p): p for p in x}.values()), LOSES),
    "distinct keys": Operation(lambda d, _: d.distinct(operator.itemgetter(0)), lambda x, _: grouped(x, lambda v: v[0]), LOSES, True),
    "group_by_key": Operation(lambda d, _: d.group_by_key().map_values(list), lambda x, _: grouped(x, list), LOSES, True),
    "reduce_by_key": Operation(lambda d, _: d.map_values(alone).reduce_by_key(operator.iadd), lambda x, _: grouped(x, list), LOSES, True),
    "aggregate_by_key": Operation(lambda d, _: d.aggregate_by_key([], appended, operator.iadd), lambda x, _: grouped(x, list), LOSES, True),
    "top_by_key": Operation(
        lambda d, _: d.top_by_key(2, ninth), lambda x, _: grouped(x, lambda v: sorted(v, key=ninth, reverse=True)[:2]), LOSES, True
    ),
    "sum_by_key": Operation(lambda d, _: d.map_values(tenths).sum_by_key(), by_key(math.fsum, tenths), LOSES),
    "sum of integers": Operation(lambda d, _: d.map_values(weight).sum_by_key(), by_key(sum, weight), LOSES),
    "sum of lists": Operation(
        lambda d, _: d.map_values(lambda value: [tenths(value), 1]).sum_by_key(), by_key(lambda v: [math.fsum(v), len(v)], tenths), LOSES
    ),
    "min_by_key": Operation(lambda d, _: d.map_values(weight).min_by_key(), by_key(min, weight), LOSES),
    "max_by_key": Operation(lambda d, _: d.map_values(shown).max_by_key(), by_key(max, shown), LOSES),
    "min_by_key with a key": Operation(lambda d, _: d.min_by_key(ninth), lambda x, _: grouped(x, lambda v: min(v, key=ninth)), LOSES, True),
    "max_by_key with a key": Operation(lambda d, _: d.max_by_key(ninth), lambda x, _: grouped(x, lambda v: max(v, key=ninth)), LOSES, True),
    "count_by_key": Operation(lambda d, _: d.count_by_key(), lambda x, _: grouped(x, len), LOSES),
    "count_by_value": Operation(
        lambda d, _: d.map(operator.itemgetter(0)).count_by_value(), lambda x, _: list(Counter(k for k, _ in x).items()), LOSES
    ),
    "join": Operation(lambda d, e: d.join(e), lambda x, y: joined(x, y, False, False), LOSES),
    "left_join": Operation(lambda d, e: d.left_join(e), lambda x, y: joined(x, y, True, False), LOSES),
    "right_join": Operation(lambda d, e: d.right_join(e), lambda x, y: joined(x, y, False, True), LOSES),
    "full_join": Operation(lambda d, e: d.full_join(e), lambda x, y: joined(x, y, True, True), LOSES),
}


def slow_third(row: dict) -> int:
    gm.counter("calls", "row")
    time.sleep(0.003)
    return row["v"] % 3


def checked_third(row: dict) -> int:
    return row["v"] % 3 + 0 // (row["v"] % 11)


def raises_value(row: dict) -> bool:
    row["v"] += 1
    return True


def thirds(x: Pairs, _: Pairs) -> Pairs:
    return [(k, v) for k, v in x if v % 3]


def by_value(x: Pairs, _: Pairs) -> Pairs:
    return sorted(x, key=lambda pair: pair[1] % 10)


def joined_rows(left: list, right: list, keys: list, how: str) -> list:
    def row(a: dict, b: dict, of_keys: dict) -> dict:
        others = {name + "_right" * (name in a): cell for name, cell in b.items() if name not in keys}
        return {**a, **{name: of_keys[name] for name in keys}, **others}

    def match(a: dict, b: dict) -> bool:
        return all(a[name] == b[name] and a[name] is not None for name in keys)

    rows = [row(a, b, b if how == "right" else a) for a in left for b in right if match(a, b)]
    rows += [row(a, dict.fromkeys(right[0]), a) for a in left if how in ("left", "full") and not any(match(a, b) for b in right)]
    return rows + [row(dict.fromkeys(left[0]), b, b) for b in right if how in ("right", "full") and not any(match(a, b) for a in left)]


WEIGHTS = [{"k": k, "w": n} for n, k in enumerate([0, 2, 2, 3, 1000])]


def by_name(how: str) -> Operation:
    def total(row: dict) -> int:
        return (row.get("v") or 0) + (row["w"] or 0)

    def on_dataset(data: Any, f: Any) -> Any:
        method = getattr(data, "join" if how == "inner" else f"{how}_join")
        return method(gm.from_list(WEIGHTS, parts=2), "k").with_column("v", f(total)).select("k", "v").sort_by(["k", "v"])

    def on_list(pairs: Pairs, _: Pairs) -> Pairs:
        rows = joined_rows([{"k": k, "v": v} for k, v in pairs] or [{"k": None}], WEIGHTS, ["k"], how)
        return sorted((row["k"], total(row)) for row in rows if row["k"] is not None)

    return Operation(on_dataset, on_list)


def last_two(group: Any) -> Any:
    gm.counter("calls", "group")
    time.sleep(0.003)
    return group[max(len(group) - 2, 0) :]


def in_one_dictionary(row: dict) -> Any:
    reused = dict(row)
    for step in range(2):
        reused["v"] = row["v"] + step
        yield reused


def in_halves(batch: dict) -> Any:
    for part in (slice(None, 3), slice(3, None)):
        yield {name: cells[part] for name, cells in batch.items()}


class RunningSum:
    total = 0

    def __call__(self, row: Any) -> int:
        self.total += row["v"]
        return self.total


def as_levels(frame: Any) -> Any:
    import pandas

    levels = pandas.Categorical.from_codes(frame["v"] % 3, ["low", "medium", "high"], ordered=True)
    return pandas.Series(levels, frame.index)


def of_groups(x: Pairs, _: Pairs) -> Pairs:
    return [(k, v) for k, values in sorted(grouped(x, list)) for v in values[-2:]]


# These take and give rows with the columns `k` and `v`, which plain Python has as pairs. They get the way to give a function to a
# method: as it is, or within another one, so that nothing is proven about it.
OF_ROWS = {
    "filter": Operation(lambda d, f: d.filter(f(lambda row: row["v"] % 3)), thirds),
    "slow filter": Operation(lambda d, f: d.filter(f(slow_third)), thirds),
    "filter in actors": Operation(lambda d, f: d.filter(f(slow_third), concurrency=3), thirds),
    "filter on its own workers": Operation(lambda d, f: d.filter(f(slow_third), require="tests"), thirds),
    "changing filter": Operation(lambda d, f: d.filter(f(raises_value)), lambda x, _: [(k, v + 1) for k, v in x]),
    "with_column": Operation(lambda d, f: d.with_column("v", f(slow_third)), lambda x, _: [(k, v % 3) for k, v in x]),
    "with_column of a sorted frame": Operation(
        lambda d, _: d.with_column("v", lambda frame: frame.sort_values("v")[["v"]] % 3, format="pandas", size=7),
        lambda x, _: [(k, v % 3) for k, v in x],
    ),
    "with_column saved by rows": Operation(
        lambda d, _: d.with_column("v", lambda batch: batch["v"] % 3, format="numpy", size=7, save="rows"),
        lambda x, _: [(k, v % 3) for k, v in x],
    ),
    "with_column with state": Operation(
        lambda d, _: d.with_column("v", RunningSum, stateful=True),
        lambda x, _: list(zip((k for k, _ in x), itertools.accumulate(v for _, v in x))),
    ),
    "with_column with undeclared state": Operation(
        lambda d, _: d.with_column("v", RunningSum),
        lambda x, _: list(zip((k for k, _ in x), itertools.accumulate(v for _, v in x))),
    ),
    "reused rows": Operation(lambda d, _: d.flat_map(in_one_dictionary), lambda x, _: [(k, v + step) for k, v in x for step in range(2)]),
    "yielded batches": Operation(lambda d, _: d.map_batches(in_halves, format="numpy", size=7), lambda x, _: x),
    "skipping with_column": Operation(
        lambda d, f: d.with_column("v", f(checked_third), on_error="skip", max_failures=1),
        lambda x, _: [(k, v % 3) for k, v in x if v % 11],
    ),
    "drop": Operation(lambda d, f: d.with_column("w", f(lambda row: [row["v"] % 3])).filter(f(lambda row: row["w"][0])).drop("w"), thirds),
    "rename": Operation(lambda d, _: d.rename({"k": "v", "v": "k"}).select("k", "v"), lambda x, _: [(v, k) for k, v in x]),
    "select": Operation(lambda d, f: d.with_column("w", f(lambda row: row["k"])).select("v", "k"), lambda x, _: x),
    "sample": Operation(lambda d, _: d.sample(1), lambda x, _: x),
    "cast": Operation(lambda d, _: d.cast({"v": str}).cast({"v": int}), lambda x, _: x),
    "explode": Operation(
        lambda d, f: d.with_column("v", f(lambda row: [row["v"]] * (row["v"] % 3))).explode("v"),
        lambda x, _: [(k, v) for k, v in x for _ in range(v % 3)],
    ),
    "unnest": Operation(lambda d, f: d.with_column("w", f(lambda row: {"v": row["v"]})).drop("v").unnest("w"), lambda x, _: x),
    "with_row_index": Operation(lambda d, _: d.drop("v").with_row_index("v"), lambda x, _: [(k, n) for n, (k, _) in enumerate(x)]),
    "limit": Operation(lambda d, _: d.limit(25), lambda x, _: x[:25]),
    **{f"{how} join by name": by_name(how) for how in ("inner", "left", "right", "full")},
    "join with itself": Operation(
        lambda d, _: d.select("k").join(d.distinct("k"), "k").sort_by("k"), lambda x, _: sorted((k, dict(x[::-1])[k]) for k, _ in x)
    ),
    "group_by": Operation(lambda d, f: d.group_by(f(lambda row: row["k"])).map_groups(last_two), of_groups),
    "agg": Operation(lambda d, _: d.group_by("k").agg(v=("v", "sum")), lambda x, _: sorted(grouped(x, sum))),
    "groups of Arrow": Operation(lambda d, _: d.group_by("k").map_groups(last_two, format="pyarrow"), of_groups),
    "groups in actors": Operation(lambda d, _: d.group_by("k").map_groups(last_two, format="pyarrow", concurrency=2), of_groups),
    "sort_by": Operation(lambda d, f: d.sort_by(f(lambda row: row["v"] % 10)), by_value),
    "sort_by categories": Operation(
        lambda d, _: d.with_column("w", as_levels, format="pandas", size=7).cache().sort_by("w").drop("w"),
        lambda x, _: sorted(x, key=lambda pair: pair[1] % 3),
    ),
    "directions": Operation(
        lambda d, _: d.sort_by(["k", "v"], reverse=[True, False]), lambda x, _: sorted(x, key=lambda pair: (-pair[0], pair[1]))
    ),
    "distinct": Operation(
        lambda d, f: d.distinct(f(lambda row: row["v"] % 10)).sort_by(f(lambda row: row["v"] % 10)),
        lambda x, y: by_value(list({v % 10: (k, v) for k, v in reversed(x)}.values()), y),
    ),
}


class Gather(gm.Sink):
    def write(self, batches: Any) -> list:
        return [record for batch in batches for record in batch]

    def commit(self, receipts: list) -> list:
        return [record for receipt in receipts for record in receipt]


# Each transformation ends in `collect`. These are the other actions, and they give lists too.
ACTIONS = {
    "iter_batches": Operation(lambda d, _: [pair for batch in d.iter_batches(7, format="list") for pair in batch], lambda x, _: x),
    "stream": Operation(lambda d, _: list(d.stream()), lambda x, _: x),
    "to_sequence": Operation(lambda d, _: d.to_sequence()[:], lambda x, _: x),
    "write_to": Operation(lambda d, _: d.write_to(Gather(), size=7), lambda x, _: x),
    "foreach": Operation(lambda d, _: [d.foreach(weight_of)], lambda x, _: [None]),
    "take": Operation(lambda d, _: d.take(50), lambda x, _: x[:50]),
    "first": Operation(lambda d, _: [d.first()], lambda x, _: x[:1]),
    "sum": Operation(lambda d, _: [d.values().map(tenths).sum()], lambda x, _: [math.fsum(tenths(v) for _, v in x) if x else 0]),
    "mean": Operation(lambda d, _: [d.map(weight_of).mean()], lambda x, _: [sum(map(weight_of, x)) / len(x)]),
    "min": Operation(lambda d, _: [d.min(ninth)], lambda x, _: [min(x, key=ninth)]),
    "max": Operation(lambda d, _: [d.map(shown).max()], lambda x, _: [max(map(shown, x))]),
    "count": Operation(lambda d, _: [d.count()], lambda x, _: [len(x)]),
    "reduce": Operation(lambda d, _: d.map(alone).reduce(operator.iadd), lambda x, _: x),
    "top": Operation(lambda d, _: d.top(5, lambda p: weight_of(p) % 9), lambda x, _: sorted(x, key=lambda p: -(weight_of(p) % 9))[:5]),
}
