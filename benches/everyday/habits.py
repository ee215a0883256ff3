"""One job as different people write it: add a column to 100,000 rows of 50, in Gristmill and Daft.

    habits.py make DATA                     writes the input, after `shapes.py make`
    habits.py gristmill|daft DATA [JOB...]  prints the seconds of each job, without the tool's start
    habits.py pairs DATA PYTHON [JOB...]    prints medians of five pairs; PYTHON has Daft

Daft reports its use, so run it without a network.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from typing import Any, Callable

import pyarrow.compute
import pyarrow.dataset
import pyarrow.parquet

Row = dict[str, Any]
# A job gets the paths of its input and its output.
Job = Callable[[str, str], Any]
INPUT = "wide-100k.parquet"
ROWS = 100_000
ROWS_PER_GROUP = 25_000
PAIRS = 5
COLUMN = "tag"


def label(tag: str) -> str:
    return tag[:4].upper()


def label_of(row: Row) -> str:
    return label(row["tag"])


def labelled(row: Row) -> Row:
    row["label"] = label(row["tag"])
    return row


class Model:
    def __call__(self, row: Row) -> str:
        return label(row["tag"])


# Gristmill's jobs, as changes to a Dataset.
HABITS: dict[str, Callable[[Any], Any]] = {
    "field-literal": lambda rows: rows.with_column("label", lambda row: label(row["tag"])),
    "field-helper": lambda rows: rows.with_column("label", lambda row: label_of(row)),
    "field-variable": lambda rows: rows.with_column("label", lambda row: label(row[COLUMN])),
    "field-spread": lambda rows: rows.map(lambda row: {**row, "label": label(row["tag"])}),
    "field-assigned": lambda rows: rows.map(labelled),
    "field-class": lambda rows: rows.with_column("label", Model),
    "field-retries": lambda rows: rows.with_column("label", label_of, retries=1),
    "field-checkpoint": lambda rows: rows.with_column("label", label_of, version="1"),
    "field-batches": lambda rows: rows.map_batches(with_upper_tags, format="pyarrow"),
}


def with_upper_tags(batch: Any) -> Any:
    return batch.append_column("label", pyarrow.compute.utf8_upper(batch["tag"]))


def make(data: str) -> None:
    wide = pyarrow.parquet.read_table(f"{data}/wide.parquet")
    first_rows = wide.slice(0, ROWS)
    pyarrow.parquet.write_table(first_rows, f"{data}/{INPUT}", row_group_size=ROWS_PER_GROUP)


def of_gristmill(name: str) -> Job:
    import gristmill as gm

    gm.from_list([1]).count()

    def job(path: str, out: str) -> None:
        rows = gm.read_parquet(path)
        HABITS[name](rows).write_parquet(out)

    def resumable_job(path: str, out: str) -> None:
        with gm.local(checkpoint=f"{out}-checkpoint"):
            job(path, out)

    if name == "field-checkpoint":
        return resumable_job
    return job


def of_daft(name: str) -> Job:
    """Daft has one way to add a column row by row, and saves no calls."""
    import daft

    daft.from_pydict({"a": [1]}).collect()
    text = daft.DataType.string()

    def upper(tags: Any) -> Any:
        return pyarrow.compute.utf8_upper(tags.to_arrow())

    if name == "field-batches":
        function = daft.func.batch(return_dtype=text)(upper)
    else:
        # Without use_process, Daft's threads compete for one interpreter.
        function = daft.func(return_dtype=text, use_process=True)(label)

    def job(path: str, out: str) -> None:
        rows = daft.read_parquet(path)
        rows.with_column("label", function(daft.col("tag"))).write_parquet(out)

    return job


def time_job(tool: str, data: str, name: str) -> None:
    job = {"gristmill": of_gristmill, "daft": of_daft}[tool](name)
    with tempfile.TemporaryDirectory() as folder:
        started = time.monotonic()
        job(f"{data}/{INPUT}", f"{folder}/out")
        seconds = time.monotonic() - started
        rows = pyarrow.dataset.dataset(f"{folder}/out").count_rows()

    if rows != ROWS:
        sys.exit(f"{name} of {tool} wrote {rows} rows instead of {ROWS}")
    print(f"{tool} {name} {seconds:.3f} s, {rows} rows", flush=True)


def seconds_of(python: str, tool: str, data: str, name: str) -> float:
    """Times a job in a new process, so that no job profits from an earlier one."""
    printed = subprocess.check_output([python, __file__, tool, data, name], text=True)
    last_line = printed.splitlines()[-1]
    return float(last_line.split()[2])


def compare(data: str, daft_python: str, *names: str) -> None:
    print("| job | seconds | Daft's seconds | speed |")
    for name in names or HABITS:
        ours = []
        theirs = []
        for _ in range(PAIRS):
            ours.append(seconds_of(sys.executable, "gristmill", data, name))
            theirs.append(seconds_of(daft_python, "daft", data, name))

        ratios = [daft / gristmill for gristmill, daft in zip(ours, theirs)]
        seconds = f"{statistics.median(ours):.2f} | {statistics.median(theirs):.2f}"
        speed = f"{statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        print(f"| {name} | {seconds} | {speed} |", flush=True)


def main(command: str, data: str, *arguments: str) -> None:
    if command == "make":
        return make(data)
    if command == "pairs":
        return compare(data, *arguments)

    for name in arguments or HABITS:
        time_job(command, data, name)


if __name__ == "__main__":
    main(*sys.argv[1:])
