"""Totals by column and other jobs over whole columns, in Gristmill, Daft and DuckDB.

    totals.py make DATA                          writes the inputs, after `habits.py make`
    totals.py gristmill|daft|duckdb DATA JOB     prints a job's seconds, without the tool's start
    totals.py pairs DATA [JOB...]                prints medians of five runs of the tools in turn
    totals.py scale DATA                         times 10 and 100 million rows with little memory

Daft reports its use, so run it without a network.
"""

from __future__ import annotations

import os
import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any, Callable

import pyarrow.compute
import pyarrow.dataset

# Each job gets the path of its output. It writes Parquet there, or returns its rows.
Jobs = dict[str, Callable[[str], Any]]
NAMES = ("few", "many", "top", "groups", "distinct", "csv", "batches", "pandas")
IN_SQL = ("few", "many", "top", "distinct")
PAIRS = 5
WIDE = "wide-100k.parquet"
# For `scale`: the rows and the memory of each size, and the SQL of the keys of row i among n.
SIZES = {10_000_000: "51MiB", 100_000_000: "512MiB"}
KEYS = {"spread": "i * 7919 % (n // 2)", "hot": "if(i % 2 = 0, 0, i * 7919 % n)"}


def make(data: str) -> None:
    import duckdb

    duckdb.sql(f"copy (from '{data}/facts.parquet') to '{data}/facts.csv'")
    for rows in SIZES:
        for name, key in KEYS.items():
            columns = f"{key} uid, hash(i) % 10000 / 100 amount"
            table = duckdb.sql(f"select {columns} from range({rows}) t(i), (select {rows} n)")
            table.write_parquet(f"{data}/{name}-{rows}.parquet")


# These functions are defined here, so that the interpreters need not import another script.
def summary(frame: Any) -> Any:
    return [{"item": frame["item"].iloc[0], "median": frame["amount"].median()}]


def with_label(batch: Any) -> Any:
    return batch.append_column("label", pyarrow.compute.utf8_upper(batch["tag"]))


def totals_by(rows: Any, key: str) -> Any:
    groups = rows.group_by(key)
    return groups.agg(n=("amount", "count"), mean=("amount", "mean"), most=("amount", "max"))


def of_gristmill(data: str) -> Jobs:
    import gristmill as gm

    gm.from_list([1]).count()
    facts = gm.read_parquet(f"{data}/facts.parquet")
    text = gm.read_csv(f"{data}/facts.csv", types={"id": int, "uid": int, "amount": float})
    wide = gm.read_parquet(f"{data}/{WIDE}")
    return {
        "few": totals_by(facts, "item").write_parquet,
        "many": totals_by(facts, "uid").write_parquet,
        "top": lambda _: facts.sort_by("amount", reverse=True).take(10),
        "groups": facts.group_by("item").map_groups(summary, format="pandas").write_parquet,
        "distinct": facts.distinct("uid").write_parquet,
        "csv": text.write_parquet,
        "batches": wide.map_batches(with_label, format="pyarrow").write_parquet,
        "pandas": lambda _: wide.to_pandas(),
    }


def of_daft(data: str) -> Jobs:
    import daft

    def facts() -> Any:
        return daft.read_parquet(f"{data}/facts.parquet")

    def totals(key: str) -> Any:
        amount = daft.col("amount")
        columns = amount.count().alias("n"), amount.mean().alias("mean"), amount.max().alias("most")
        return facts().groupby(key).agg(*columns)

    def upper(tags: Any) -> Any:
        return pyarrow.compute.utf8_upper(tags.to_arrow())

    def median(amounts: Any) -> Any:
        return [amounts.to_arrow().to_pandas().median()]

    daft.from_pydict({"a": [1]}).collect()
    wide = f"{data}/{WIDE}"
    labels = daft.func.batch(return_dtype=daft.DataType.string())(upper)(daft.col("tag"))
    medians = daft.func.batch(return_dtype=daft.DataType.float64())(median)(daft.col("amount"))
    return {
        "few": lambda out: totals("item").write_parquet(out),
        "many": lambda out: totals("uid").write_parquet(out),
        "top": lambda _: facts().sort("amount", desc=True).limit(10).to_pylist(),
        "groups": lambda out: facts().groupby("item").map_groups(medians).write_parquet(out),
        "distinct": lambda out: facts().distinct("uid").write_parquet(out),
        "csv": lambda out: daft.read_csv(f"{data}/facts.csv").write_parquet(out),
        "batches": lambda out: (
            daft.read_parquet(wide).with_column("label", labels).write_parquet(out)
        ),
        "pandas": lambda _: daft.read_parquet(wide).to_pandas(),
    }


def of_duckdb(data: str) -> Jobs:
    import duckdb

    duckdb.sql("select 1").fetchall()
    facts = f"from '{data}/facts.parquet'"
    totals = "count(amount) n, avg(amount) mean, max(amount) most"
    return {
        "few": lambda out: duckdb.sql(f"select item, {totals} {facts} group by 1").to_parquet(out),
        "many": lambda out: duckdb.sql(f"select uid, {totals} {facts} group by 1").to_parquet(out),
        "top": lambda _: duckdb.sql(f"{facts} order by amount desc limit 10").fetchall(),
        "distinct": lambda out: duckdb.sql(f"select distinct on (uid) * {facts}").to_parquet(out),
    }


def timed(job: Callable[[str], Any]) -> tuple[float, int]:
    """The seconds of a job, and the rows of its result."""
    with tempfile.TemporaryDirectory() as folder:
        out = f"{folder}/out"
        started = time.monotonic()
        result = job(out)
        seconds = time.monotonic() - started
        rows = pyarrow.dataset.dataset(out).count_rows() if os.path.exists(out) else len(result)
    return seconds, rows


def in_new_process(*arguments: str) -> list[float]:
    """Runs this script, so that no job profits from an earlier one. Returns what it has printed."""
    printed = subprocess.check_output([sys.executable, __file__, *arguments], text=True)
    return [float(word) for word in printed.splitlines()[-1].split()]


def compare(data: str, *names: str) -> None:
    print("| job | seconds | Daft's seconds | speed | DuckDB's seconds |")
    speeds = []
    for name in names or NAMES:
        tools = ["gristmill", "daft", "duckdb"] if name in IN_SQL else ["gristmill", "daft"]
        seconds: dict[str, list[float]] = {tool: [] for tool in tools}
        row_counts = set()
        for tool in tools * PAIRS:
            took, rows = in_new_process(tool, data, name)
            seconds[tool].append(took)
            row_counts.add(rows)
        if len(row_counts) > 1:
            sys.exit(f"the results of {name} differ in their rows: {row_counts}")

        ratios = [daft / ours for ours, daft in zip(seconds["gristmill"], seconds["daft"])]
        speeds.append(statistics.median(ratios))
        cells = [f"{statistics.median(seconds[tool]):.2f}" for tool in tools]
        cells.insert(2, f"{speeds[-1]:.2f} ({min(ratios):.2f} to {max(ratios):.2f})")
        print(f"| {name} | {' | '.join(cells)} |", flush=True)
    print(f"geometric mean of the speeds: {statistics.geometric_mean(speeds):.2f}")


def time_large_job(data: str, keys: str, rows: str) -> None:
    """Prints the seconds, the groups, and the program's peak memory in MiB."""
    import gristmill as gm
    import psutil

    gm.local(memory=SIZES[int(rows)], progress=False)
    gm.from_list([1]).count()
    totals = totals_by(gm.read_parquet(f"{data}/{keys}-{rows}.parquet"), "uid")
    seconds, groups = timed(totals.write_parquet)

    (program,) = psutil.Process().children()
    with open(f"/proc/{program.pid}/status") as status:
        peak_line = next(line for line in status if line.startswith("VmHWM"))
    print(seconds, groups, int(peak_line.split()[1]) / 1024)


def scale(data: str) -> None:
    print("| keys | rows | groups | seconds | peak, MiB |")
    for keys in KEYS:
        for rows in SIZES:
            seconds, groups, peak = in_new_process("large", data, keys, str(rows))
            print(f"| {keys} | {rows:,} | {groups:,.0f} | {seconds:.1f} | {peak:.0f} |", flush=True)


def main(command: str, data: str, *arguments: str) -> None:
    commands: dict[str, Callable[..., None]] = {
        "make": make,
        "pairs": compare,
        "scale": scale,
        "large": time_large_job,
    }
    if command in commands:
        return commands[command](data, *arguments)

    jobs = {"gristmill": of_gristmill, "daft": of_daft, "duckdb": of_duckdb}[command](data)
    (name,) = arguments
    print(*timed(jobs[name]))


if __name__ == "__main__":
    main(*sys.argv[1:])
