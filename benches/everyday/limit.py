#!/usr/bin/env python3
"""limit.py JOB OUT: the functions of a job, called for each record in two processes with nothing
else in the way.

It has a native JSON parser, no collector of cycles, one table for each process, no sorting until
the end, and no checks.
"""

from __future__ import annotations

import gc
import marshal
import os
import runpy
import sys
import types
from collections import defaultdict
from multiprocessing import Pool
from typing import Any, Iterator

import orjson

job, out = sys.argv[1:]
sys.modules["gristmill"] = types.SimpleNamespace(step=dict)  # type: ignore[assignment]
job_path = os.path.join(os.path.dirname(__file__), "jobs", f"{job}.py")
user = types.SimpleNamespace(**runpy.run_path(job_path))
gc.disable()


def blocks(name: str, half: int) -> Iterator[bytes]:
    size = os.path.getsize(name)
    with open(name, "rb") as file:
        file.seek(size // 2)
        file.readline()
        middle = file.tell()
        start = 0 if half == 0 else middle
        end = middle if half == 0 else size
        file.seek(start)
        while file.tell() < end:
            block = file.read(min(1 << 18, end - file.tell()))
            if not block.endswith(b"\n"):
                block += file.readline()
            yield block


def events(half: int) -> Iterator[Any]:
    for block in blocks("events.jsonl", half):
        yield from map(orjson.loads, block.splitlines())


def work(half: int) -> bytes:
    table: dict[Any, Any] = defaultdict(list if job == "sessions" else int)
    if job == "sessions":
        for event in events(half):
            for key, value in user.map(None, event):
                table[key].append(value)
    elif job == "sum":
        for event in events(half):
            for key, value in user.map(None, event):
                table[key] += value
    elif job == "join":
        cities = dict(line.split(",")[:2] for line in open("users.csv"))
        for event in events(half):
            for key, value in user.event(None, event):
                for city, amount in user.spent(key, cities[key], value):
                    table[city] += amount
    elif job == "wc":
        for block in blocks("prose120.txt", half):
            for line in block.decode().split("\n"):
                for key, value in user.map(None, line):
                    table[key] += value
    return marshal.dumps(dict(table))


if __name__ == "__main__":
    with Pool(2) as pool:
        first, second = map(marshal.loads, pool.map(work, (0, 1)))
    for key, value in second.items():
        first[key] = first[key] + value if key in first else value
    with open(out, "w") as file:
        file.writelines(
            f"{key}\t{user.reduce(key, first[key]) if job == 'sessions' else first[key]}\n"
            for key in sorted(first)
        )
    os._exit(0)
