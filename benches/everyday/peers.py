#!/usr/bin/env python3
"""peers.py PEER OUT: the jobs as users of other tools write them.

PEER is the name of a function.
"""

from __future__ import annotations

import csv
import json
import sys
from collections import defaultdict
from operator import add
from typing import Any


def plain_sumcsv() -> Any:
    sums: dict[str, int] = defaultdict(int)
    for row in csv.DictReader(open("events.csv")):
        if row["status"] == "200":
            sums[row["user"]] += int(row["amount"])
    return sums.items()


def duckdb_sumarrow() -> Any:
    import duckdb

    query = (
        "select user, sum(amount) from 'events.parquet' where status = 200 group by 1 order by 1"
    )
    duckdb.sql(f"set threads = 2; copy ({query}) to '{sys.argv[2]}' (delimiter '\t', header false)")
    sys.exit()


def spark_lines(name: str) -> Any:
    from pyspark import SparkConf, SparkContext

    settings = [
        ("spark.ui.enabled", "false"),
        ("spark.driver.host", "127.0.0.1"),
        ("spark.master", "local[2]"),
    ]
    return SparkContext.getOrCreate(SparkConf().setAll(settings)).textFile(name)


def spark_sum() -> Any:
    events = spark_lines("events.jsonl").map(json.loads)
    return (
        events.filter(lambda e: e["status"] == 200)
        .map(lambda e: (e["user"], e["amount"]))
        .reduceByKey(add)
        .collect()
    )


def spark_join() -> Any:
    users = spark_lines("users.csv").map(lambda line: tuple(line.split(",")[:2]))
    amounts = spark_lines("events.jsonl").map(json.loads).map(lambda e: (e["user"], e["amount"]))
    return users.join(amounts).values().reduceByKey(add).collect()


def spark_rank() -> Any:
    links = (
        spark_lines("links.tsv")
        .map(lambda line: tuple(map(int, line.split())))
        .groupByKey()
        .mapValues(list)
        .cache()
    )
    ranks = links.mapValues(lambda _: 1.0)
    for _ in range(10):
        shares = links.join(ranks, 2).flatMap(
            lambda x: [(x[0], 0.0)] + [(t, x[1][1] / len(x[1][0])) for t in x[1][0]]
        )
        ranks = shares.reduceByKey(add, 2).mapValues(lambda share: 0.15 + 0.85 * share)
    return ranks.collect()


def spark_kmeans() -> Any:
    import kmeans

    points = spark_lines("points.txt")
    points.context.addPyFile(kmeans.__file__)
    points = points.mapPartitions(kmeans.parsed).cache()

    def summed(centres: Any) -> Any:
        return points.map(lambda batch: kmeans.totals(batch, centres)).reduce(add)

    return kmeans.kmeans(summed)


def dask_kmeans() -> Any:
    import dask.bag
    from kmeans import kmeans, parsed, totals

    points = dask.bag.read_text("points.txt", blocksize="8MB").map_partitions(parsed).persist()
    return kmeans(lambda centres: points.map(totals, centres=centres).fold(add).compute())


if __name__ == "__main__":
    job = globals()[sys.argv[1]]
    pairs = sorted(job())
    with open(sys.argv[2], "w") as file:
        file.writelines(f"{key}\t{value}\n" for key, value in pairs)
