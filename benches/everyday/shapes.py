"""Tables that are wide or have vectors, in Gristmill and Daft. Each job reads and writes Parquet.

    shapes.py make DATA                     writes the inputs, with DuckDB
    shapes.py gristmill|daft DATA [JOB...]  prints the seconds of each job, without the tool's start

Daft reports its use, so run it without a network.
"""

from __future__ import annotations

import hashlib
import sys
import tempfile
import time
from typing import Any, Callable

import pyarrow
import pyarrow.dataset
import pyarrow.parquet

# Each job gets the path of its output.
Jobs = dict[str, Callable[[str], Any]]
WIDE_ROWS = 500_000
FACTS = 3_000_000
USERS = 300_000
VECTORS = 100_000
DIMENSIONS = 384


def is_wanted(tag: str) -> bool:
    return tag[0] in "01234567"


def label(tag: str) -> str:
    return tag[:4].upper()


def summary(frame: Any) -> Any:
    return [{"item": frame["item"].iloc[0], "median": frame["amount"].median()}]


def make(data: str) -> None:
    import duckdb
    import numpy

    cells = [
        "(H % 1000)::int",
        "H % 100000 / 7",
        "'v' || (H % 500)",
        "date '2020-01-01' + (H % 900)::int",
    ]
    other_columns = []
    for n in range(48):
        cell = cells[n % 4].replace("H", f"hash(i + {n})")
        other_columns.append(f"{cell} c{n}")

    others = ", ".join(other_columns)
    for name, rows, columns in (
        ("wide", WIDE_ROWS, f"i id, md5(i::text) tag, {others}"),
        (
            "facts",
            FACTS,
            f"i id, (hash(i) % {USERS})::bigint uid, hash(i + 1) % 10000 / 100 amount, 'item' || (i % 977) item",
        ),
        ("users", USERS, "i uid, 'city' || (i % 311) city, md5(i::text) as name"),
    ):
        duckdb.sql(f"select {columns} from range({rows}) t(i)").write_parquet(
            f"{data}/{name}.parquet"
        )

    floats = numpy.random.default_rng(1).random(VECTORS * DIMENSIONS, numpy.float32)
    tags = [hashlib.md5(str(n).encode()).hexdigest() for n in range(VECTORS)]
    table = pyarrow.table(
        {
            "id": range(VECTORS),
            "tag": tags,
            "vector": pyarrow.FixedSizeListArray.from_arrays(floats, DIMENSIONS),
        }
    )
    pyarrow.parquet.write_table(table, f"{data}/vectors.parquet", row_group_size=10_000)


def of_gristmill(paths: list[str]) -> Jobs:
    import gristmill as gm

    gm.from_list([1]).count()
    wide, vectors, facts, users = map(gm.read_parquet, paths)
    return {
        "field": wide.with_column("label", lambda row: label(row["tag"])).write_parquet,
        "sample": wide.sample(0.5, seed=1).write_parquet,
        "vectors": vectors.filter(lambda row: is_wanted(row["tag"])).write_parquet,
        "join": facts.join(users, on="uid").write_parquet,
        "partition": lambda out: facts.write_parquet(out, partition_by="item"),
        "groups": facts.group_by("item").map_groups(summary, format="pandas").write_parquet,
    }


def of_daft(paths: list[str]) -> Jobs:
    import daft

    daft.from_pydict({"a": [1]}).collect()
    wide, vectors, facts, users = map(daft.read_parquet, paths)

    # Without use_process, Daft's threads compete for one interpreter.
    returns_bool = daft.func(return_dtype=daft.DataType.bool(), use_process=True)
    returns_string = daft.func(return_dtype=daft.DataType.string(), use_process=True)
    returns_floats = daft.func.batch(return_dtype=daft.DataType.float64())
    wanted = returns_bool(is_wanted)(daft.col("tag"))
    labels = returns_string(label)(daft.col("tag"))
    median = returns_floats(lambda amount: [amount.to_arrow().to_pandas().median()])
    return {
        "field": wide.with_column("label", labels).write_parquet,
        "sample": wide.sample(0.5, seed=1).write_parquet,
        "vectors": vectors.where(wanted).write_parquet,
        "join": facts.join(users, on="uid").write_parquet,
        "partition": lambda out: facts.write_parquet(out, partition_cols=["item"]),
        "groups": lambda out: (
            facts.groupby("item").map_groups(median(daft.col("amount"))).write_parquet(out)
        ),
    }


def main(tool: str, data: str, *names: str) -> None:
    if tool == "make":
        return make(data)

    paths = [f"{data}/{name}.parquet" for name in ("wide", "vectors", "facts", "users")]
    jobs_by_tool = {"gristmill": of_gristmill, "daft": of_daft}
    jobs = jobs_by_tool[tool](paths)
    for name in names or jobs:
        with tempfile.TemporaryDirectory() as folder:
            started = time.monotonic()
            jobs[name](f"{folder}/out")
            seconds = time.monotonic() - started
            rows = pyarrow.dataset.dataset(f"{folder}/out").count_rows()
            print(f"{tool} {name} {seconds:.2f} s, {rows} rows", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
