"""Counts how many interpreters each shape of a job keeps busy. The function sleeps, so two cores
can stand for sixteen.

    width.py FOLDER                    16 threads of this machine; naps of 5 ms
    width.py FOLDER ADDRESS [SECONDS]  a cluster with 16 slots and the store FOLDER; naps of 100 ms
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pyarrow
import pyarrow.parquet

WIDTH = 16
RECORDS = 3200


def write_inputs() -> None:
    os.makedirs("files", exist_ok=True)
    documents = [{"id": n, "text": "x" * 2000 + str(n)} for n in range(RECORDS)]
    Path("urls.txt").write_text("".join(f"https://example.org/page/{n}\n" for n in range(RECORDS)))
    Path("documents.jsonl").write_text(
        "".join(json.dumps(document) + "\n" for document in documents)
    )
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(documents), "one.parquet")
    for n in range(RECORDS):
        Path(f"files/{n}.txt").write_text(f"{n}\n")


def pairs() -> Any:
    return gm.from_list([(n, n) for n in range(RECORDS)])


SHAPES: dict[str, Callable[[], Any]] = {
    "a list": lambda: gm.from_list(range(RECORDS)),
    "a small file": lambda: gm.read_text("urls.txt"),
    "6 MB of JSON Lines": lambda: gm.read_json("documents.jsonl"),
    "many small files": lambda: gm.read_text("files"),
    "one row group": lambda: gm.read_parquet("one.parquet"),
    "sum_by_key": lambda: pairs().sum_by_key(),
    "group_by_key of 6 MB": lambda: (
        gm.read_json("documents.jsonl").map(lambda row: (row["id"], row)).group_by_key()
    ),
    "join": lambda: pairs().join(pairs()),
    "distinct": lambda: gm.from_list(range(RECORDS)).distinct(),
    "sort_by of 6 MB": lambda: gm.read_json("documents.jsonl").sort_by(lambda row: row["id"]),
    "union": lambda: gm.from_list(range(RECORDS // 2)).union(gm.from_list(range(RECORDS // 2))),
    "flat_map of one record": lambda: gm.from_list([RECORDS]).flat_map(range),
    "a cached sum": lambda: pairs().sum_by_key().cache(),
}


def main(folder: str, address: str | None = None, seconds: str = "0.1") -> None:
    os.makedirs(folder, exist_ok=True)
    os.chdir(folder)
    write_inputs()
    pause = float(seconds) if address else 0.005

    def nap(record: Any) -> Any:
        time.sleep(pause)
        return record

    if address:
        session = gm.connect(at=address, python="python3", progress=False)
    else:
        session = gm.local(threads=WIDTH, progress=False)

    with session:
        # This starts the interpreters.
        gm.from_list(range(64), parts=64).map(nap).count()
        for name, shape in SHAPES.items():
            started = time.monotonic()
            count = shape().map(nap).count()
            assert count == RECORDS
            took = time.monotonic() - started
            busy = RECORDS * pause / took
            print(f"{name:24} {took:6.2f} s  {busy:5.1f} of {WIDTH} busy", flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
