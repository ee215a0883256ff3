#!/usr/bin/env python3
"""datasets.py JOB OUT [connect]: the jobs as Datasets. JOB is the name of a function.

With `connect`, it runs on a cluster, whose workers need NumPy in their `python3`.
"""

from __future__ import annotations

import random
import sys
import time
from operator import add
from typing import Any

import gristmill as gm


def sum_() -> gm.Dataset[Any]:
    return (
        gm.read_json("events.jsonl")
        .filter(lambda e: e["status"] == 200)
        .map(lambda e: (e["user"], e["amount"]))
        .sum_by_key()
    )


def sumcsv() -> gm.Dataset[Any]:
    return (
        gm.read_csv("events.csv")
        .filter(lambda e: e["status"] == "200")
        .map(lambda e: (e["user"], int(e["amount"])))
        .sum_by_key()
    )


def sessions() -> gm.Dataset[Any]:
    def count(events: list[tuple[int, str]]) -> int:
        times = [t for t, _ in sorted(events)]
        return 1 + sum(b - a > 1800 for a, b in zip(times, times[1:]))

    return (
        gm.read_json("events.jsonl")
        .map(lambda e: (e["user"], (e["time"], e["path"])))
        .group_by_key()
        .map_values(count)
    )


def join() -> gm.Dataset[Any]:
    users = gm.read_csv("users.csv").map(lambda row: (row["user"], row["city"]))
    amounts = gm.read_json("events.jsonl").map(lambda e: (e["user"], e["amount"]))
    return users.join(amounts).map(lambda pair: pair[1]).sum_by_key()


def wc() -> gm.Dataset[Any]:
    return gm.read_text("prose120.txt").flat_map(str.split).count_by_value()


def rank() -> gm.Dataset[Any]:
    def spread(pair: Any) -> list[tuple[int, float]]:
        page, (targets, rank) = pair
        return [(page, 0.0)] + [(target, rank / len(targets)) for target in targets]

    links: Any = gm.read_text("links.tsv").map(lambda line: tuple(map(int, line.split())))
    links = links.group_by_key()
    ranks: gm.Dataset[Any] = links.map_values(lambda _: 1.0)
    for _ in range(10):
        ranks = (
            links.join(ranks)
            .flat_map(spread)
            .sum_by_key()
            .map_values(lambda share: 0.15 + 0.85 * share)
        )
    return ranks.map_values(lambda rank: round(rank, 4))


def kmeans() -> gm.Dataset[Any]:
    from kmeans import kmeans, parsed, totals

    points = gm.read_text("points.txt").map_batches(parsed).cache()

    def summed(centres: Any) -> Any:
        return points.map(lambda batch: totals(batch, centres)).reduce(add)

    return gm.from_list(kmeans(summed))


def tiny() -> gm.Dataset[Any]:
    """The median of 200 actions on a cached Dataset, in milliseconds."""
    numbers = gm.from_list(range(100)).map(lambda n: n + 1).cache()
    times = []
    for _ in range(200):
        begun = time.perf_counter()
        numbers.map(lambda n: n * random.random()).collect()
        times.append(time.perf_counter() - begun)

    median = sorted(times)[100]
    return gm.from_list([round(median * 1000, 1)])


if __name__ == "__main__":
    if sys.argv[3:] == ["connect"]:
        gm.connect(python="python3")

    name = "sum_" if sys.argv[1] == "sum" else sys.argv[1]
    job = globals()[name]
    job().write_text(sys.argv[2])
