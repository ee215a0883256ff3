"""`translate.py` against a service that allows 100 calls in 5 s: rates.py PLACE ROWS TASKS [KIND]

PLACE is `local`, `workers` for three workers of one slot, or `killed` for the same, with the
calling worker killed after a third of the rows. KIND is the service's window, `sliding` or `fixed`,
or `denied` for a wrong key. The service runs on this machine and takes 50 ms. GRISTMILL_PROGRAM
names the program. It prints the calls from the first to the last, as a share of the allowed ones.
"""

from __future__ import annotations

import contextlib
import http.server
import json
import math
import os
import runpy
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from typing import Any, Callable
from unittest import mock

import gristmill as gm

EXAMPLE = Path(__file__).resolve().parents[2] / "examples/python/translate.py"
PROGRAM = os.environ.get("GRISTMILL_PROGRAM", "gristmill")
CALLS = 100
PERIOD = 5.0
LATENCY = 0.05
WORKERS = ("first", "second", "third")


class Service(http.server.ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self, kind: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.kind = kind
        self.lock = threading.Lock()
        self.accepted: list[float] = []
        self.refusals = 0

    def admit(self) -> float:
        """Returns 0, or the seconds after which a call would be accepted."""
        with self.lock:
            now = time.monotonic()
            free_at = now
            if len(self.accepted) >= CALLS:
                oldest = self.accepted[-CALLS]
                if self.kind == "fixed":
                    oldest -= oldest % PERIOD
                free_at = oldest + PERIOD

            if free_at > now:
                self.refusals += 1
                return free_at - now
            self.accepted.append(now)
            return 0

    def handle_error(self, *_: Any) -> None:
        """A killed worker leaves broken connections."""


class Handler(http.server.BaseHTTPRequestHandler):
    server: Service

    def do_POST(self) -> None:
        seconds = self.server.admit()
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if seconds:
            self.send_response(429)
            self.send_header("Retry-After", str(math.ceil(seconds)))
        else:
            time.sleep(LATENCY)
            self.send_response(401 if self.server.kind == "denied" else 200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


def wait_until(condition: Callable[[], Any]) -> Any:
    while not (found := condition()):
        time.sleep(0.05)
    return found


def output_of(*words: str) -> str:
    return subprocess.run([PROGRAM, *words], capture_output=True, text=True).stdout


def start(stack: contextlib.ExitStack, command: str) -> subprocess.Popen[bytes]:
    words = [PROGRAM, *command.split(), "--store=files", "--slots=1", "--processes=network"]
    process = stack.enter_context(subprocess.Popen(words, stderr=subprocess.DEVNULL))
    stack.callback(process.kill)
    return process


def start_cluster(stack: contextlib.ExitStack) -> tuple[str, dict[str, subprocess.Popen[bytes]]]:
    """Returns the master's address, and the workers by name."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        at = f"127.0.0.1:{free.getsockname()[1]}"

    # The master's own worker lacks the capability that the job requires.
    start(stack, f"serve --listen={at} --data=master --no-login")
    workers = {}
    for name in WORKERS:
        flags = f"--data={name} --name={name} --masters={at} --capability=calls"
        workers[name] = start(stack, f"worker {flags}")

    wait_until(lambda: output_of("workers", f"--at={at}").count(" ready") > len(WORKERS))
    return at, workers


def kill_caller(at: str, workers: dict[str, subprocess.Popen[bytes]]) -> None:
    listing = json.loads(output_of("workers", f"--at={at}", "--output=json"))
    busy = next(worker for worker in listing if worker["busy_slots"])
    workers[busy["name"]].kill()
    print(f"killed the worker {busy['name']}")


def translate(url: str, rows: int, tasks: int) -> None:
    """Runs the example. It gets a list, because one task would read all of a few small files."""
    texts = gm.from_list([{"text": f"row {n}"} for n in range(rows)], parts=tasks)
    sys.argv[1:] = [url, "in", "out"]
    try:
        with mock.patch.object(gm, "read_json", return_value=texts):
            runpy.run_path(str(EXAMPLE), run_name="__main__")
    except gm.JobError as error:
        print(error)
        return

    translated = gm.read_json("out/").filter(lambda row: row["translation"])
    print(f"{translated.count()} rows translated")


def main(place: str, rows: int, tasks: int, kind: str) -> None:
    with contextlib.ExitStack() as stack:
        os.chdir(stack.enter_context(tempfile.TemporaryDirectory()))
        service = stack.enter_context(Service(kind))
        threading.Thread(target=service.serve_forever, daemon=True).start()

        def kill_later() -> None:
            wait_until(lambda: len(service.accepted) > rows / 3)
            kill_caller(at, workers)

        if place != "local":
            at, workers = start_cluster(stack)
            python = "python{}.{}".format(*sys.version_info)
            stack.enter_context(gm.connect(at=at, python=python, network=True, require="calls"))
        if place == "killed":
            threading.Thread(target=kill_later, daemon=True).start()

        translate(f"http://127.0.0.1:{service.server_port}", rows, tasks)

    times = service.accepted
    seconds = times[-1] - times[0]
    share = (len(times) - 1) / (seconds * CALLS / PERIOD)
    longest_gap = max(later - earlier for earlier, later in zip(times, times[1:]))
    print(
        f"{len(times)} calls accepted in {seconds:.1f} s: {share:.1%} of the rate, "
        f"{service.refusals} refused, longest gap {longest_gap:.1f} s"
    )


if __name__ == "__main__":
    place, rows, tasks, kind, *_ = *sys.argv[1:], "sliding"
    main(place, int(rows), int(tasks), kind)
