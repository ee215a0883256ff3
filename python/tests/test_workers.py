"""Functions on several workers: a concurrency that they divide, a class that spreads over them, and functions that choose them."""

from __future__ import annotations

import contextlib
import functools
import os
import re
import socket
import socketserver
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any, Callable, Iterator

import cloudpickle
import gristmill as gm
import pytest
from conftest import PROGRAM, PYTHON, node, succeeds, wait_until

pytestmark = pytest.mark.one_version
# Workers cannot import this module.
cloudpickle.register_pickle_by_value(sys.modules[__name__])


class Cluster:
    """A master with a worker of one slot, named `node`, and a service that functions can ask."""

    def __init__(self, folder: Path, stack: contextlib.ExitStack) -> None:
        self.folder, self.stack = folder, stack
        self.at = stack.enter_context(node(folder, "--no-login", "--store=files", "--slots=1", "--name=node"))[1]
        self.wait_for("node")

    def wait_for(self, name: str) -> None:
        wait_until(lambda: re.search(rf"(?m)^{name} .*ready", subprocess.getoutput(f"{PROGRAM} workers --at={self.at}")))

    def add(self, name: str, *flags: str) -> subprocess.Popen[bytes]:
        words = f"worker --data={name} --name={name} --masters={self.at} --store=files --processes=network".split()
        worker = self.stack.enter_context(subprocess.Popen([PROGRAM, *words, *flags], cwd=self.folder, stderr=subprocess.DEVNULL))
        self.stack.callback(worker.kill)
        self.wait_for(name)
        return worker

    def connect(self, **options: Any) -> gm.Place:
        return gm.connect(at=self.at, python=PYTHON, network=True, **options)

    def service(self, answer: Callable[[str], object]) -> Callable[[object], str]:
        class Handler(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                self.wfile.write(str(answer(self.rfile.readline().decode().strip())).encode())

        server = self.stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler, False))
        server.daemon_threads, server.request_queue_size = True, 128
        server.server_bind()
        server.server_activate()
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.stack.callback(server.shutdown)
        return functools.partial(ask, server.socket.getsockname())


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with contextlib.ExitStack() as stack:
        yield Cluster(tmp_path, stack)


def ask(address: tuple[str, int], question: object) -> str:
    with socket.create_connection(address) as connection:
        connection.sendall(f"{question}\n".encode())
        return connection.makefile().read()


def worker() -> str:
    return next(part for part in reversed(Path.cwd().parts) if part in ("node", "second", "third"))


@pytest.mark.slow
def test_a_concurrency_holds_while_the_cluster_grows(cluster: Cluster) -> None:
    running: list[str] = []
    seen: list[tuple[int, int]] = []
    has_grown = threading.Event()

    def answer(task: str) -> None:
        running.append(task)
        seen.append((len(running), len(set(running))))
        if seen[-1][1] > 4:
            has_grown.set()
        if not has_grown.wait(90):
            has_grown.set()
        running.remove(task)

    call = cluster.service(answer)
    with cluster.connect(detach=True):
        job = gm.from_list(range(160), parts=8).map(lambda n: call(n // 20) and {"n": n}, concurrency=32).write_json("out").job
        wait_until(lambda: len(running) == 8)
        cluster.add("second", "--slots=7")
        assert gm.result_of(job).output.count() == 160
    assert max(calls for calls, _ in seen) <= 32 and max(tasks for _, tasks in seen) > 4


@pytest.mark.slow
def test_a_rate_holds_across_workers_and_tasks(cluster: Cluster) -> None:
    times: list[float] = []
    call = cluster.service(lambda _: times.append(time.monotonic()))
    cluster.add("second", "--slots=3")
    with cluster.connect():
        numbers = gm.from_list(range(40), parts=4).repartition(4)
        assert numbers.map(call, rate="10/s", concurrency=40).count() == 40

    # Tasks that each took the whole rate would overlap. These make one call in 0.1 s, or fewer on a slow machine.
    assert len(times) == 40 and max(times) - min(times) > 2


@pytest.mark.slow
def test_a_wrong_key_stops_a_job_on_several_workers_early(cluster: Cluster) -> None:
    calls: list[str] = []
    call = cluster.service(calls.append)
    cluster.add("second", "--slots=3")
    with cluster.connect(), pytest.raises(gm.JobError, match="max_failures=0.05; the last error was ValueError"):
        numbers = gm.from_list(range(4000), parts=8)
        numbers.map(lambda n: int(call(n)), concurrency=200, rate="90/s", on_error="skip", max_failures=0.05).count()
    assert 6 <= len(calls) <= 2 * 16


class Model:
    """Is slow until its service says otherwise."""

    def __init__(self, call: Callable[[object], str]) -> None:
        self.call = call

    def __call__(self, n: int) -> tuple[int, str]:
        gm.counter("model", "calls")
        answer = self.call(f"{worker()} {n}")
        if answer == "crash":
            os._exit(1)
        time.sleep(0.05 * (answer == "slow"))
        return n, worker()


@pytest.mark.slow
def test_a_class_spreads_over_idle_workers_and_saves_their_calls(cluster: Cluster) -> None:
    calls: list[list[str]] = []
    call = cluster.service(lambda text: calls.append(text.split()) or ("slow" if len(dict(calls)) < 3 else "quick"))
    for name in ("second", "third"):
        cluster.add(name, "--slots=1")
    with cluster.connect(checkpoint="kept"):
        made = gm.from_list(range(1500), parts=1).map(Model, args=[call], version="1").map(lambda pair: dict(n=pair[0], at=pair[1]))
        result = made.write_json("first")
        rows = result.output.collect()
        assert [row["n"] for row in rows] == list(range(1500)) and {row["at"] for row in rows} == {"node", "second", "third"}
        assert len(calls) == result.counters["model:calls"] == 1500
        assert made.collect() == rows and len(calls) == 1500


@pytest.mark.slow
def test_a_task_outlives_the_classes_of_its_helpers(cluster: Cluster, capfd: pytest.CaptureFixture[str]) -> None:
    workers: list[str] = []

    def answer(text: str) -> str:
        workers.append(text.split()[0])
        return "crash" if workers[-1] != workers[0] else "slow" if len(set(workers)) == 1 else "quick"

    cluster.add("second", "--slots=1")
    with cluster.connect():
        made = gm.from_list(range(1500), parts=1).map(Model, args=[cluster.service(answer)]).collect()
    assert made == [(n, workers[0]) for n in range(1500)] and "repeats calls of Model" in capfd.readouterr().err


@pytest.mark.parametrize("is_remote", [False, True])
def test_a_job_whose_pool_has_gone_says_what_it_needs(cluster: Cluster, is_remote: bool) -> None:
    second = cluster.add("second", "--capability=pool:gpu")
    with cluster.connect(detach=True):
        rows = gm.from_list([600]).map(abs) if is_remote else gm.from_list([600])
        job = rows.map(time.sleep, pool="gpu").write_text("out").job
    second.terminate()

    notice = "the job needs a worker with pool:gpu, and there is none"
    wait_until(lambda: notice in succeeds("job", "show", job, f"--at={cluster.at}"))
    assert notice in succeeds("jobs", f"--at={cluster.at}", "-o", "json")


@pytest.mark.slow
def test_a_function_runs_on_the_workers_that_it_requires(cluster: Cluster) -> None:
    cluster.add("second", "--capability=gpu", "--capability=reserved")
    cluster.add("third", "--capability=pool:large", "--capability=reserved")

    def marked(row: dict[str, Any]) -> dict[str, Any]:
        return {**row, "way": f"{row['way']} {worker()}"}

    with cluster.connect():
        rows = gm.from_list([{"n": n, "way": ""} for n in range(40)], parts=4).map(marked)
        scored = rows.map(marked, require="gpu").map_batches(lambda rows: list(map(marked, rows)), size=7, require=["gpu"])
        both = scored.select("way").union(rows.map(marked, pool="large")).map(marked).map(lambda row: (row["way"], 1))
        assert dict(both.sum_by_key().collect()) == {" node second second node": 40, " node third node": 40}
        assert scored.map(lambda row: (0, worker()), pool="large").reduce_by_key(min).collect() == [(0, "third")]
        with pytest.raises(gm.ClusterError, match="no worker offers .* with the capabilities tpu.* or require others"):
            rows.map(marked, require="tpu").count()
    numbers = gm.from_list(range(9)).map(abs).map(str, require="gpu")
    assert numbers.collect() == list("012345678")
    with pytest.raises(TypeError, match="take words"):
        numbers.map(abs, require="two words")


class Remote:
    """Tells a service about each instance and each batch, and returns where it has run."""

    def __init__(self, tell: Callable[[object], str]) -> None:
        self.tell = tell
        self.place = f"{worker()}/{os.environ.get('CUDA_VISIBLE_DEVICES')}"
        tell(f"built {self.place}")

    def __call__(self, batch: list[tuple[int, bytes]]) -> list[tuple[int, bytes]]:
        self.tell(f"call {self.place} {batch[0][0]}")
        return batch


@pytest.mark.slow
def test_large_batches_flow_to_the_gpus_of_another_worker_while_rows_are_prepared(cluster: Cluster) -> None:
    heard: list[str] = []
    is_called = threading.Event()

    def answer(text: str) -> None:
        heard.append(text)
        if text.startswith("call"):
            is_called.set()
            time.sleep(0.1)
        if text.startswith("prepared"):
            is_called.wait(90)

    tell = cluster.service(answer)

    def prepare(number: int) -> tuple[int, bytes]:
        if number == 23:
            tell(f"prepared {worker()}")
        return number, bytes([number]) * (3 << 20)

    cluster.add("second", "--gpus=3,5", "--capability=reserved")
    with cluster.connect():
        rows = gm.from_list(range(24), parts=1).map(prepare)
        made = rows.map_batches(Remote, args=[tell], size=2, num_gpus=1)
        sums = made.map(lambda row: (row[0], row[1].count(row[0]), worker())).collect()

    assert sums == [(number, 3 << 20, "node") for number in range(24)]
    assert is_called.is_set() and heard.index("prepared node") > 1
    assert sorted(text for text in heard if text.startswith("built")) == ["built second/3", "built second/5"]
    assert sorted(int(text.split()[2]) for text in heard if text.startswith("call")) == list(range(0, 24, 2))


@pytest.mark.slow
def test_a_remote_function_fails_skips_and_crashes_as_a_local_one(cluster: Cluster) -> None:
    def risky(batch: list[int]) -> list[int]:
        if 5 in batch:
            os._exit(3)
        if 12 in batch:
            raise KeyError("twelve")
        return batch

    class Broken:
        def __init__(self) -> None:
            raise OSError("no weights")

        def __call__(self, number: int) -> int:
            return number

    cluster.add("second", "--capability=pool:gpu", "--capability=reserved")
    rows = gm.from_list(range(20), parts=1).map(abs)
    with cluster.connect():
        kept = rows.map_batches(risky, size=4, pool="gpu", on_error="skip")
        assert kept.collect() == [n for n in range(20) if n not in (5, 12)]
        assert kept.skipped.map(lambda row: row["record"]).collect() == [5, 12]
        with pytest.raises(KeyError, match="twelve"):
            rows.filter(lambda n: n > 5).map_batches(risky, size=4, pool="gpu").count()
        with pytest.raises(gm.JobError, match="crashed its interpreter"):
            rows.map(lambda n: risky([n]), pool="gpu").count()
        with pytest.raises(OSError, match="no weights"):
            rows.map(Broken, pool="gpu").count()


@pytest.mark.slow
def test_a_lost_worker_of_a_model_repeats_only_its_calls_in_flight(cluster: Cluster) -> None:
    workers = {name: cluster.add(name, "--capability=gpu", "--capability=reserved") for name in ("second", "third")}
    calls: list[int] = []

    def answer(text: str) -> None:
        if text.startswith("call"):
            _, place, number = text.split()
            calls.append(int(number))
            if len(calls) == 10:
                workers[place.split("/")[0]].kill()
            time.sleep(0.05)

    with cluster.connect(checkpoint="saved"):
        rows = gm.from_list(range(40), parts=1).map(lambda number: (number, b""))
        made = rows.map_batches(Remote, args=[cluster.service(answer)], size=1, require="gpu", version="1")
        assert made.keys().collect() == list(range(40))
        first_run = len(calls)
        assert made.keys().collect() == list(range(40))

    # A worker holds three batches for each interpreter.
    assert 40 < first_run <= 43 and len(calls) == first_run


@pytest.mark.slow
def test_a_model_passes_over_a_broken_worker_and_finishes_its_calls_on_one_that_drains(cluster: Cluster) -> None:
    class Picky(Remote):
        def __init__(self, tell: Callable[[object], str]) -> None:
            if worker() == "second":
                raise OSError("no device")
            super().__init__(tell)

    cluster.add("second", "--capability=gpu", "--capability=reserved")
    third = cluster.add("third", "--capability=gpu", "--capability=reserved")
    calls: list[str] = []

    def answer(text: str) -> None:
        if text.startswith("call"):
            calls.append(text)
            subprocess.run([PROGRAM, "worker", "drain", "third", f"--at={cluster.at}"], timeout=60, check=True)
            time.sleep(2)

    with cluster.connect():
        rows = gm.from_list([7], parts=1).map(lambda number: (number, b""))
        assert rows.map_batches(Picky, args=[cluster.service(answer)], require="gpu").collect() == [(7, b"")]
    assert calls == ["call third/None 7"] and third.wait(60) == 0
