"""A cluster as its operator sees it: full disks, old histories, a bucket that is away, devices, and the dashboard."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import socket
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from conftest import PROGRAM, PYTHON, command, files_in, node, script, serving, succeeds, wait_until
from servers import free_port, minio, needs_minio

pytestmark = pytest.mark.one_version
PROMETHEUS = f"{os.environ['GRISTMILL_TOOLS']}/promtool/usr/bin/prometheus"
DASHBOARD = Path(__file__).parents[2] / "k8s/deploy/chart/dashboard.json"
UNSHARE = ["unshare", "--map-root-user", "--mount"]


def can_mount() -> bool:
    return bool(shutil.which("unshare")) and subprocess.run([*UNSHARE, "mount", "-t", "tmpfs", "none", "/tmp"]).returncode == 0


@pytest.mark.skipif(not can_mount(), reason="needs a mount namespace")
def test_uploads_leave_room_for_the_log() -> None:
    at = f"127.0.0.1:{free_port()}"
    os.mkdir("volume")
    Path("small").write_text("a b\n")
    Path("large").write_bytes(bytes(50 << 20))
    serve = f'mount -t tmpfs -o size=40m none volume && exec "$0" serve --no-login --data volume/node --store files --listen {at}'
    with subprocess.Popen([*UNSHARE, "sh", "-c", serve, PROGRAM]) as server:
        try:
            wait_until(lambda: command("data", "put", "small", "small", "--at", at).returncode == 0)
            refusal = command("data", "put", "large", "large", "--at", at).stderr
            held = re.search(r"no room for more than ([\d.]+) MiB", refusal)
            assert held and 20 < float(held[1]) <= 30 and "may have been" not in refusal, refusal
            succeeds("submit", "wordcount", "small", "-o", "words", "--at", at)
        finally:
            server.kill()


@pytest.mark.slow
def test_a_full_scratch_ends_the_task_that_holds_most_and_limits_are_named(tmp_path: Path) -> None:
    def write(mib: int) -> None:
        Path("own").write_bytes(bytes(mib << 20))
        time.sleep(600)

    hold = "lambda _: (open('own', 'wb').write(bytes(12 << 20)), time.sleep(600))"
    code = f"import time\ngm.connect('scratch', python='{PYTHON}')\ngm.from_list([0]).map({hold}).count()"
    with serving(tmp_path, "scratch", "--slots=3", "--scratch=40MiB"), script(code) as other, gm.connect("scratch", python=PYTHON):
        wait_until(lambda: any(path.name == "own" and stat.st_size == 12 << 20 for path, stat in files_in(tmp_path).items()))
        with pytest.raises(gm.TaskError, match=r"was the largest when the worker's tasks exceeded 30 MiB together"):
            gm.from_list([21]).map(write).count()
        assert other.poll() is None
        assert gm.from_list([1, 2]).map(lambda n: (n, n)).group_by_key().count() == 2
        with pytest.raises((OSError, gm.TaskError)) as raised:
            gm.from_list([40]).map(lambda mib: os.truncate(os.open("own", os.O_CREAT | os.O_RDWR), mib << 20)).count()
        assert "30 MiB (--task-scratch, up to the worker's --code-scratch)" in f"{raised.value} {raised.value.__cause__}"


def test_histories_and_logs_stay_until_a_retention_is_set(tmp_path: Path) -> None:
    def kept() -> list[Path]:
        return sorted(path for path in files_in("files") if {"history", "logs"} & set(path.parts))

    def run(output: str) -> None:
        succeeds("submit", "streaming", "line", "-o", output, "--mapper", "sh -c 'echo printed >&2'", "--at", at)
        wait_until(lambda: len([path for path in kept() if "history" in path.parts]) == len(list(Path("files").glob("out*"))))

    with node(tmp_path, "--no-login", "--store=files") as (_, at):
        Path("files/line").write_text("a line\n")
        run("out1")
    old = kept()
    for path in old:
        os.utime(path, (0, time.time() - 3 * 86400))
    with node(tmp_path, "--no-login", "--store=files", address=at):
        run("out2")
    new = [path for path in kept() if path not in old]
    assert len(old) > 1 and kept() == sorted(old + new)
    with node(tmp_path, "--no-login", "--store=files", "--retention=2d", address=at):
        wait_until(lambda: kept() == new)
    assert Path("files/out1/_SUCCESS").exists()
    assert "at least 1d" in command("serve", "--data=node", "--retention=1h").stderr


@pytest.mark.slow
@needs_minio
def test_a_master_restarts_while_its_bucket_is_away(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with minio(tmp_path / "minio", ["bucket"]) as variables:
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        with node(tmp_path, "--no-login", "--store=s3://bucket") as (_, at):
            succeeds("jobs", "--at", at)
    with node(tmp_path, "--no-login", "--store=s3://bucket", address=at) as (server, _):
        wait_until(lambda: server.poll() is not None or command("jobs", "--at", at).returncode == 0)
        assert server.poll() is None and "starting although the store does not answer" in Path("log").read_text()


def test_only_a_worker_with_devices_allows_what_cuda_needs(tmp_path: Path, store: Path) -> None:
    def refused(_: int) -> list[str]:
        def shared_memory() -> None:
            Path(f"/dev/shm/gristmill-test-{os.getpid()}").touch()
            os.unlink(f"/dev/shm/gristmill-test-{os.getpid()}")

        needs = {
            "memfd": lambda: os.memfd_create("x"),
            "name": lambda: Path(f"/proc/self/task/{threading.get_native_id()}/comm").write_text("cuda"),
            "modules": lambda: os.listdir("/sys/module"),
            "memory": shared_memory,
            "socket": lambda: socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET),
            "datagrams": lambda: socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM),
            "network": lambda: socket.socket(socket.AF_INET),
        }
        for name, need in list(needs.items()):
            with contextlib.suppress(PermissionError):
                need()
                del needs[name]
        return list(needs)

    with serving(tmp_path, "devices", "--sandbox-device=/dev/null"), gm.connect("devices", python=PYTHON):
        assert gm.from_list([0]).flat_map(refused).collect() == ["datagrams", "network"]
    with gm.connect("test", python=PYTHON):
        assert gm.from_list([0]).flat_map(refused).count() == 7


@pytest.mark.skipif(not os.path.exists(PROMETHEUS), reason="needs Prometheus, which .ci/tools installs")
def test_prometheus_answers_the_queries_of_the_dashboard(tmp_path: Path) -> None:
    def answer(query: str) -> Any:
        form = urllib.parse.urlencode({"query": query.replace("$namespace", ".*").replace("$__rate_interval", "1m")})
        with urllib.request.urlopen(f"http://{address}/api/v1/query?{form}") as response:
            return json.load(response)["data"]["result"]

    def has_scraped() -> bool:
        with contextlib.suppress(OSError):
            return bool(answer('rate(gristmill_jobs_ended_total{state="completed"}[1m])'))
        return False

    metrics, address = (f"127.0.0.1:{free_port()}" for _ in range(2))
    scrape = {"job_name": "gristmill", "scrape_interval": "200ms", "static_configs": [{"targets": [metrics]}]}
    Path("prometheus.yml").write_text(json.dumps({"scrape_configs": [scrape]}))
    words = [PROMETHEUS, "--config.file=prometheus.yml", "--storage.tsdb.path=series", f"--web.listen-address={address}"]
    with subprocess.Popen(words) as prometheus, contextlib.ExitStack() as stack:
        stack.callback(prometheus.kill)
        _, at = stack.enter_context(node(tmp_path, "--no-login", "--store=files", f"--metrics={metrics}"))
        Path("files/line").write_text("a line\n")
        command("submit", "streaming", "line", "-o", "none", "--mapper=false", "--max-attempts=1", "--at", at)
        succeeds("submit", "wordcount", "line", "-o", "words", "--at", at)
        wait_until(has_scraped)
        queries = [target["expr"] for panel in json.loads(DASHBOARD.read_text())["panels"] for target in panel["targets"]]
        # This cluster has no pools, and its store does not fail.
        idle = [query for query in queries if re.search("gristmill_(pool|store_errors)", query)]
        for query in queries:
            wait_until(lambda query=query: answer(query) or query in idle)
    documented = (DASHBOARD.parents[3] / "docs/reference/metrics.md").read_text()
    assert all(f"`{name}`" in documented for query in idle for name in re.findall(r"gristmill_\w+", query))
