"""Measures how busy a model is. A function that sleeps stands for one on a GPU.

    busy.py local|cluster|kill FILES ROW_BYTES

The job prepares rows, has the model answer each batch in 0.1 s, and writes Parquet. A cluster has
two workers that prepare, and one in the model's pool. With `kill`, that pool has two workers, the job
has a checkpoint, and one worker of each pool is killed.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import socket
import subprocess
import sys
import tempfile
import threading
import time
from typing import Any, Iterator

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

ROWS = 16_000
BATCH = 64
CALL_SECONDS = 0.1
PREPARE_SECONDS = 0.0005
PROGRAM = os.environ.get("GRISTMILL_PROGRAM", "gristmill")
# By its start: the start of a call, when its batch was ready, its rows, its worker, and its end or 0.
Calls = dict[float, list[float]]


def prepare(row: dict[str, Any], row_bytes: int, is_timed: bool) -> dict[str, Any]:
    """A checkpoint would not know a row again that has the time in it."""
    time.sleep(PREPARE_SECONDS)
    ready = time.time() if is_timed else np.inf
    return {"id": row["id"], "ready": ready, "data": np.full(row_bytes, 7, "uint8")}


class Model:
    """Reports the start and the end of each call, so that those of killed workers count too."""

    def __init__(self, address: tuple[str, int]) -> None:
        self.address = address
        # A worker runs code inside its own folder.
        numbers = re.findall(r"/w(\d)/", os.getcwd())
        self.worker = int(numbers[-1]) if numbers else 0

    def __call__(self, batch: dict[str, Any]) -> dict[str, Any]:
        call = [time.time(), float(batch["ready"].max()), len(batch["id"]), self.worker]
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.sendto(json.dumps([*call, 0]).encode(), self.address)
            time.sleep(CALL_SECONDS)
            sender.sendto(json.dumps([*call, time.time()]).encode(), self.address)
        return {"id": batch["id"]}


@contextlib.contextmanager
def cluster(model_workers: int) -> Iterator[tuple[str, list[subprocess.Popen[bytes]]]]:
    """Yields the master's address, and the workers."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        at = f"127.0.0.1:{free.getsockname()[1]}"

    commands = [f"master --data=master --listen={at} --no-login"]
    pools = ["", ""] + ["--capability=pool:gpu --capability=reserved"] * model_workers
    for number, pool in enumerate(pools):
        commands.append(
            f"worker --data=w{number} --name=w{number} --masters={at} --slots=2 "
            f"--processes=network {pool}"
        )

    with contextlib.ExitStack() as stack:
        nodes = []
        for command in commands:
            words = [PROGRAM, *command.split(), "--store=store"]
            nodes.append(stack.enter_context(subprocess.Popen(words, stderr=subprocess.DEVNULL)))
            stack.callback(nodes[-1].kill)
        while subprocess.getoutput(f"{PROGRAM} workers --at={at}").count("ready") < len(pools):
            time.sleep(0.2)
        yield at, nodes[1:]


def collect_reports(receiver: socket.socket, calls: Calls) -> None:
    while True:
        start, *rest = json.loads(receiver.recv(200))
        calls[start] = [start, *rest]


def kill_midway(calls: Calls, at: str, workers: list[subprocess.Popen[bytes]]) -> None:
    """Kills the worker of the model, and later one that has a task."""
    while len(calls) < 0.3 * ROWS / BATCH:
        time.sleep(0.01)
    *_, number, _ = calls[max(calls)]
    workers[int(number)].kill()

    while len(calls) < 0.6 * ROWS / BATCH:
        time.sleep(0.01)
    listed = json.loads(subprocess.check_output([PROGRAM, "workers", f"--at={at}", "-o", "json"]))
    name = next(worker["name"] for worker in listed[:2] if worker["jobs"])
    workers[int(name[1:])].kill()


def run(place: str, files: int, row_bytes: int, stack: contextlib.ExitStack) -> None:
    os.makedirs("store/in")
    for number, ids in enumerate(np.array_split(np.arange(ROWS), files)):
        pq.write_table(pa.table({"id": ids}), f"store/in/{number:05}.parquet")

    receiver = socket.socket(type=socket.SOCK_DGRAM)
    receiver.bind(("127.0.0.1", 0))
    calls: Calls = {}
    threading.Thread(target=collect_reports, args=(receiver, calls), daemon=True).start()

    if place == "local":
        os.chdir("store")
    else:
        at, workers = stack.enter_context(cluster(2 if place == "kill" else 1))
        checkpoint = "saved" if place == "kill" else None
        gm.connect(at=at, python=sys.executable, network=True, checkpoint=checkpoint)
        if place == "kill":
            threading.Thread(target=kill_midway, args=(calls, at, workers), daemon=True).start()

    rows = gm.read_parquet("in").map(lambda row: prepare(row, row_bytes, is_timed=place != "kill"))
    address = receiver.getsockname()
    answers = rows.map_batches(
        Model, args=[address], size=BATCH, format="numpy", interpreters=1, pool="gpu"
    )
    started = time.time()
    result = answers.write_parquet("out")
    seconds = time.time() - started

    is_exact = [row["id"] for row in result.output.collect()] == list(range(ROWS))
    starts, ready, sizes, _, ends = np.array(sorted(calls.values())).T
    busy_seconds = (ends - starts)[ends > 0].sum()
    print(f"{place}, {files} files, {row_bytes} bytes: {seconds:.1f} s, exact: {is_exact}")
    if place == "kill":
        print(f"{len(calls)} calls, {sizes.sum() - ROWS:.0f} rows repeated")
    else:
        print(f"busy {busy_seconds / (ends.max() - starts[0]):.1%}")
        print(f"first call {starts[0] - ready.min():.2f} s after its batch")


def main(place: str, files: str, row_bytes: str) -> None:
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
        os.chdir(folder)
        run(place, int(files), int(row_bytes), stack)


if __name__ == "__main__":
    main(*sys.argv[1:])
