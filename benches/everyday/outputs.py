"""Times a mirror, and three outputs from one read. Each figure is a median of five.

    outputs.py mirror FOLDER FILES    a run without a change, one with 20 changes, and a full one
    outputs.py together FOLDER ROWS   the block, divided by its read and its three writes alone

The mirror's function takes about a millisecond, and returns 32 numbers.
"""

from __future__ import annotations

import hashlib
import json
import os
import random
import statistics
import sys
import time
from pathlib import Path
from typing import Any, Callable

import gristmill as gm

ROUNDS = 5
CHANGES = 10
Rows = gm.Dataset[dict[str, Any]]


def seconds_of(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return time.perf_counter() - started


def embed(file: dict[str, Any]) -> dict[str, Any]:
    digest = hashlib.pbkdf2_hmac("sha256", file["bytes"], b"", iterations=3000)
    return {"path": file["path"], "vector": [byte / 256 for byte in digest]}


def update(overwrite: bool = False) -> None:
    gm.read_files("docs").map(embed).write_parquet("index", mirror=True, overwrite=overwrite)


def mirror(files: int) -> None:
    paths = [Path(f"docs/{number // 1000}/{number}.txt") for number in range(files)]
    for path in paths:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{path} " * 50)

    random.Random(1).shuffle(paths)
    rounds = []
    for _ in range(ROUNDS):
        full = seconds_of(lambda: update(overwrite=True))
        idle = seconds_of(update)
        for _ in range(CHANGES):
            paths.pop().write_text("edited")
            paths.pop().unlink()
        changed = seconds_of(update)
        rounds.append((full, idle, changed, changed / idle, full / changed))

        # A rebuild would refuse to lose rows, but those of the deleted files are gone by now.
        assert gm.Table("index").state().rows == files - CHANGES * len(rounds)

    full, idle, changed, of_idle, of_full = map(statistics.median, zip(*rounds))
    print(f"full {full:.2f} s, idle {idle:.2f} s, changed {changed:.2f} s")
    print(f"changed is {of_idle:.2f} of idle, and 1/{of_full:.0f} of full")


def read() -> Rows:
    return gm.read_json("events.json").with_column("score", lambda row: len(row["text"]) % 10)


def write_three(rows: Rows) -> None:
    rows.filter(lambda row: row["score"] > 2).write_parquet("kept", overwrite=True)
    rows.filter(lambda row: row["score"] <= 2).write_json("rejected", overwrite=True)
    rows.group_by("user").agg(score=("score", "sum")).write_csv("totals", overwrite=True)


def write_together() -> None:
    with gm.together():
        write_three(read())


def together(count: int) -> None:
    with open("events.json", "w") as events:
        for n in range(count):
            print(
                json.dumps({"id": n, "user": f"u{n % 997}", "text": "rye " * (n % 23)}), file=events
            )

    ratios = []
    for _ in range(ROUNDS):
        cached = read().cache()
        reading = seconds_of(cached.count)
        writing = seconds_of(lambda: write_three(cached))  # noqa: B023
        block = seconds_of(write_together)
        apart = seconds_of(lambda: write_three(read()))
        ratios.append((block, block / (reading + writing), block / apart))

    block, of_parts, of_apart = map(statistics.median, zip(*ratios))
    print(f"{block:.2f} s: {of_parts:.2f} of its parts, {of_apart:.2f} of three separate jobs")


if __name__ == "__main__":
    command, folder, size = sys.argv[1:]
    os.makedirs(folder)
    os.chdir(folder)
    {"mirror": mirror, "together": together}[command](int(size))
