"""Jobs over one table in Gristmill and in its peers: tables.py TOOL DATA [JOB...]. Prints the
seconds of the tool's start, and of each job.

DATA has events.jsonl and events.parquet of make.py, wide.parquet of shapes.py, and
wide-100k.parquet of habits.py. Each tool is used in its own manner: a function of Daft or PySpark
gets one column, those of Gristmill and Ray a whole row, and DuckDB has SQL in its place. Daft and
Ray report their use, so run them without a network.
"""

from __future__ import annotations

import os
import re
import sys
import tempfile
import time
from typing import Any, Callable

import pyarrow.compute as pc
import pyarrow.dataset
import pyarrow.parquet

Jobs = dict[str, Callable[[str], Any]]
INPUTS = ("events.parquet", "events.jsonl", "wide.parquet", "wide-100k.parquet")
SECTION = re.compile(r"/(\w+)/")


def section(path: str) -> str:
    found = SECTION.match(path)
    return found[1].upper() if found else ""


def is_wanted(tag: str) -> bool:
    return tag < "8"


def doubled(batch: Any) -> Any:
    return batch.append_column("twice", pc.multiply(batch["amount"], 2))


def with_section(row: dict[str, Any]) -> dict[str, Any]:
    row["section"] = section(row["path"])
    return row


class Labeller:
    """Stands for a model: it is built once, and then called for each row."""

    def __init__(self) -> None:
        self.length = 4

    def label(self, tag: str) -> str:
        return tag[: self.length].upper()

    def __call__(self, row: dict[str, Any]) -> str:
        return self.label(row["tag"])


def of_gristmill(parquet: str, json: str, wide: str, short_wide: str) -> Jobs:
    import gristmill as gm

    gm.from_list([1]).count()
    rows = gm.read_parquet(parquet)
    return {
        "batches": rows.map_batches(doubled, format="pyarrow").write_parquet,
        "class": gm.read_parquet(short_wide).with_column("label", Labeller).write_parquet,
        "column": rows.map(with_section).write_parquet,
        "copy": rows.write_parquet,
        "sort": lambda out: rows.sort_by("amount").write_parquet(out),
        "sort-by-function": rows.sort_by(lambda row: row["amount"]).write_parquet,
        "group": gm.read_json(json)
        .map(lambda row: (section(row["path"]), row["amount"]))
        .sum_by_key()
        .write_parquet,
        "json": gm.read_json(json).write_parquet,
        "to-arrow": lambda _: rows.to_arrow(),
        "wide": gm.read_parquet(wide).filter(lambda row: is_wanted(row["tag"])).write_parquet,
    }


def of_daft(parquet: str, json: str, wide: str, short_wide: str) -> Jobs:
    import daft

    daft.from_pydict({"a": [1]}).collect()
    # Without use_process, Daft's threads compete for one interpreter, and take twice as long.
    returns_string = daft.func(return_dtype=daft.DataType.string(), use_process=True)
    returns_bool = daft.func(return_dtype=daft.DataType.bool(), use_process=True)
    returns_integers = daft.func.batch(return_dtype=daft.DataType.int64())
    sections = returns_string(section)(daft.col("path"))
    wanted = returns_bool(is_wanted)(daft.col("tag"))
    twice = returns_integers(lambda amount: pc.multiply(amount.to_arrow(), 2))

    class ColumnLabeller:
        def __init__(self) -> None:
            self.labeller = Labeller()

        def __call__(self, tag: str) -> str:
            return self.labeller.label(tag)

    labeller = daft.cls(use_process=True)(ColumnLabeller)()
    return {
        "class": lambda out: (
            daft.read_parquet(short_wide)
            .with_column("label", labeller(daft.col("tag")))
            .write_parquet(out)
        ),
        "batches": lambda out: (
            daft.read_parquet(parquet)
            .with_column("twice", twice(daft.col("amount")))
            .write_parquet(out)
        ),
        "column": lambda out: (
            daft.read_parquet(parquet).with_column("section", sections).write_parquet(out)
        ),
        "copy": lambda out: daft.read_parquet(parquet).write_parquet(out),
        "sort": lambda out: daft.read_parquet(parquet).sort("amount").write_parquet(out),
        "group": lambda out: (
            daft.read_json(json)
            .with_column("section", sections)
            .groupby("section")
            .sum("amount")
            .write_parquet(out)
        ),
        "wide": lambda out: daft.read_parquet(wide).where(wanted).write_parquet(out),
    }


def of_ray(parquet: str, json: str, wide: str, short_wide: str) -> Jobs:
    import ray

    ray.init(
        num_cpus=2, include_dashboard=False, _node_ip_address="127.0.0.1", logging_level="ERROR"
    )
    ray.data.DataContext.get_current().enable_progress_bars = False
    ray.data.range(4).map(lambda row: row).count()

    def pair(row: dict[str, Any]) -> dict[str, Any]:
        return {"section": section(row["path"]), "amount": row["amount"]}

    class RowLabeller:
        def __init__(self) -> None:
            self.labeller = Labeller()

        def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
            row["label"] = self.labeller(row)
            return row

    # Half a core each, so that two actors leave room for the tasks that read and write.
    actors = {"compute": ray.data.ActorPoolStrategy(size=2), "num_cpus": 0.5}
    return {
        "class": lambda out: (
            ray.data.read_parquet(short_wide).map(RowLabeller, **actors).write_parquet(out)
        ),
        "batches": lambda out: (
            ray.data.read_parquet(parquet)
            .map_batches(doubled, batch_format="pyarrow")
            .write_parquet(out)
        ),
        "column": lambda out: ray.data.read_parquet(parquet).map(with_section).write_parquet(out),
        "sort": lambda out: ray.data.read_parquet(parquet).sort("amount").write_parquet(out),
        "group": lambda out: (
            ray.data.read_json(json).map(pair).groupby("section").sum("amount").write_parquet(out)
        ),
        "wide": lambda out: (
            ray.data.read_parquet(wide).filter(lambda row: is_wanted(row["tag"])).write_parquet(out)
        ),
    }


def of_spark(parquet: str, json: str, wide: str, short_wide: str) -> Jobs:
    from pyspark.sql import SparkSession, functions

    # Otherwise Spark's workers run the python3 in PATH.
    os.environ["PYSPARK_PYTHON"] = sys.executable
    settings = {
        "spark.ui.enabled": "false",
        "spark.driver.host": "127.0.0.1",
        "spark.driver.memory": "4g",
        "spark.sql.shuffle.partitions": "2",
    }
    spark = SparkSession.builder.master("local[2]").config(map=settings).getOrCreate()
    spark.range(4).select(functions.udf(str)("id")).collect()
    sections = functions.udf(section, useArrow=True)("path")
    wanted = functions.udf(is_wanted, "boolean", useArrow=True)("tag")
    twice = functions.arrow_udf(lambda amount: pc.multiply(amount, 2), "long")("amount")
    # Spark has no functions with state, so each worker gets a copy of the instance.
    labels = functions.udf(Labeller().label, useArrow=True)("tag")
    fields = "time long, user string, path string, status long, amount long, agent string"
    return {
        "batches": lambda out: (
            spark.read.parquet(parquet).withColumn("twice", twice).write.parquet(out)
        ),
        "class": lambda out: (
            spark.read.parquet(short_wide).withColumn("label", labels).write.parquet(out)
        ),
        "column": lambda out: (
            spark.read.parquet(parquet).withColumn("section", sections).write.parquet(out)
        ),
        "sort": lambda out: spark.read.parquet(parquet).sort("amount").write.parquet(out),
        "group": lambda out: (
            spark.read.json(json, fields)
            .groupby(sections.alias("section"))
            .sum("amount")
            .write.parquet(out)
        ),
        "wide": lambda out: spark.read.parquet(wide).where(wanted).write.parquet(out),
    }


def of_duckdb(parquet: str, json: str, wide: str, short_wide: str) -> Jobs:
    import duckdb

    duckdb.sql("select 1").fetchall()
    sections = f"upper(regexp_extract(path, '^{SECTION.pattern}', 1))"
    return {
        "batches": lambda out: (
            duckdb.read_parquet(parquet).select("*, amount * 2 as twice").to_parquet(out)
        ),
        "class": lambda out: (
            duckdb.read_parquet(short_wide)
            .select("*, upper(left(tag, 4)) as label")
            .to_parquet(out)
        ),
        "column": lambda out: (
            duckdb.read_parquet(parquet).select(f"*, {sections} as section").to_parquet(out)
        ),
        "copy": lambda out: duckdb.read_parquet(parquet).to_parquet(out),
        "sort": lambda out: duckdb.read_parquet(parquet).order("amount").to_parquet(out),
        "group": lambda out: (
            duckdb.read_json(json).aggregate(f"{sections} as section, sum(amount)").to_parquet(out)
        ),
        "json": lambda out: duckdb.read_json(json).to_parquet(out),
        "wide": lambda out: duckdb.read_parquet(wide).filter("tag < '8'").to_parquet(out),
    }


def of_pyarrow(parquet: str, *_: str) -> Jobs:
    return {"to-arrow": lambda _: pyarrow.parquet.read_table(parquet)}


def main(tool: str, data: str, *names: str) -> None:
    start = time.perf_counter()
    start_tool = globals()[f"of_{tool}"]
    jobs = start_tool(*(f"{data}/{name}" for name in INPUTS))
    print(f"{tool} start {time.perf_counter() - start:.2f} s", flush=True)
    for name in names or jobs:
        with tempfile.TemporaryDirectory() as folder:
            start = time.perf_counter()
            result = jobs[name](f"{folder}/out")
            seconds = time.perf_counter() - start
            if name == "to-arrow":
                rows = len(result)
            else:
                rows = pyarrow.dataset.dataset(f"{folder}/out", format="parquet").count_rows()
        print(f"{tool} {name} {seconds:.2f} s, {rows} rows", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
