"""Runs the users, kills nodes, upgrades the cluster, takes samples, and checks the outcome: main.py MINUTES"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import random
import secrets
import signal
import statistics
import subprocess
import sys
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from installation import HERE, STATE, USERS, gristmill, installed, output, pods, process_of, upgrade, variables

SECONDS = float(sys.argv[1]) * 60
# The share of the time after which the cluster is upgraded.
UPGRADE = 0.1
# Seconds: the mean between two kills, between two samples, between the turns of a user, and the longest turn.
KILLS, SAMPLES, PAUSE, PATIENCE = 60, 30, 3, 600
SECRET = secrets.token_hex(32)


class Soak:
    def __init__(self) -> None:
        self.begun = time.monotonic()
        self.is_upgraded = False
        self.problems: list[str] = []
        self.counts: Counter[str] = Counter()
        self.samples: list[dict[str, float]] = []
        # The containers that were killed on purpose.
        self.killed: set[str] = set()

    def age(self) -> float:
        return time.monotonic() - self.begun

    def goes_on(self, pause: float) -> bool:
        time.sleep(max(min(pause, SECONDS - self.age()), 0))
        return self.age() < SECONDS

    def fail(self, problem: str) -> None:
        if problem not in self.problems:
            self.problems.append(problem)
            print(f"after {self.age():.0f} s: {problem}", flush=True)

    def work(self, user: str) -> None:
        """Users upgrade their package after the workers. Bob has the secret. Eve misbehaves, once the cluster should withstand that."""
        for turn in itertools.takewhile(lambda _: self.goes_on(PAUSE), itertools.count()):
            release = "new" if self.is_upgraded else "old"
            kind = {"ann": "dataset", "bob": "secret", "eve": "excess"}[user] if release == "new" and turn % 3 == 0 else "dataset"
            words, log = [sys.executable, str(HERE / "user.py"), user, kind, f"{user} {turn}"], Path(f"turns/{user}-{turn}")
            with log.open("w") as file:
                limited = ["timeout", "--kill-after=10", str(PATIENCE), *words]
                code = subprocess.run(limited, stdout=file, stderr=file, env=variables(user, release)).returncode
            if code and release == "old" and "run the script again" in log.read_text():
                self.counts["turns of the earlier package that a new worker refused"] += 1
            elif code:
                self.fail(f"{log} has ended with {code}: {log.read_text()[-300:]}")
            self.counts[f"turns: {kind}"] += 1

    def disturb(self) -> None:
        while self.goes_on(random.uniform(0.5, 1.5) * KILLS):
            if not self.is_upgraded and self.age() > UPGRADE * SECONDS:
                upgrade(SECRET)
                # Only new workers have the secret.
                while not all(pod["spec"]["containers"][0]["image"].endswith(":new") for pod in pods("worker")) and self.goes_on(2):
                    pass
                self.is_upgraded, self.counts["seconds until the end of the upgrade"] = True, round(self.age())
            else:
                self.kill(random.choice(["master", "worker"]))

    def kill(self, component: str) -> None:
        all_ = pods(component)
        statuses = [status for pod in all_ for status in pod["status"].get("containerStatuses", [{}])]
        # Kubernetes waits ever longer before it restarts a container. Two masters must stay.
        if not all_ or (component == "master" and not all(status.get("ready") for status in statuses)):
            return
        if process := process_of(pod := random.choice(all_)):
            self.killed.add(pod["status"]["containerStatuses"][0]["containerID"])
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(process.name), signal.SIGKILL)
                self.counts[f"kills: {component}"] += 1

    def watch(self) -> None:
        while self.goes_on(SAMPLES):
            self.look()

    def look(self) -> None:
        masters = pods("master")
        for status in (status for pod in masters for status in pod["status"].get("containerStatuses", [])):
            if (end := status["lastState"].get("terminated")) and end["containerID"] not in self.killed:
                self.fail(f"a master has ended by itself: {end}")
        if "Evicted" in output("kubectl", "get", "events", "-o=jsonpath={.items[*].reason}"):
            self.fail("a pod was evicted")
        places = [
            "minio",
            "turns",
            *(str(path) for pattern in ("volumes", "*/var/log", "*/var/lib/kubelet/pods") for path in STATE.glob(pattern)),
        ]
        found = subprocess.run(["grep", "-rlsF", "--devices=skip", "-f", "-", *places], input=SECRET, text=True, stdout=subprocess.PIPE)
        if found.stdout:
            self.fail(f"the secret is in {found.stdout.split()}")
        # MinIO keeps each object in a folder. Histories, logs and the code of jobs cannot expire within a day.
        objects = [folder for folder, _, names in os.walk("minio/soak") if "xl.meta" in names]
        expire = sum(bool({"history", "logs", "apps"} & set(Path(folder).parts)) for folder in objects)
        self.samples.append(
            {
                "seconds": round(self.age()),
                "largest master, MiB": max(map(memory_of, masters)),
                "largest worker, MiB": max(map(memory_of, pods("worker")), default=0),
                "largest log, MiB": max(map(size_of, STATE.glob("volumes/*/**/raft"))),
                "objects that stay for a day": expire,
                "other objects": len(objects) - expire,
            }
        )
        Path("samples.json").write_text(json.dumps(self.samples, indent=1))

    def report(self) -> None:
        print(*(f"{name}: {count}" for name, count in sorted(self.counts.items())), sep="\n")
        sixths = [[one for one in self.samples if n < one["seconds"] * 6 / SECONDS <= n + 1] for n in range(6)]
        print("medians of each sixth of the time")
        for name in list(self.samples[0])[1:]:
            print(f"{name:>32}", *(f"{statistics.median(one[name] for one in own):8.1f}" for own in sixths if own))


def memory_of(pod: Any) -> float:
    """Without mapped files."""
    with contextlib.suppress(OSError, IndexError):
        if process := process_of(pod):
            return int((process / "status").read_text().partition("RssAnon:")[2].split()[0]) / 1024
    return 0


def size_of(folder: Path) -> float:
    return int(subprocess.run(["du", "-sk", folder], capture_output=True).stdout.split()[0]) / 1024


def main() -> None:
    os.mkdir("turns")
    with installed(), ThreadPoolExecutor(len(USERS) + 2) as threads:
        soak = Soak()
        for future in [threads.submit(soak.disturb), threads.submit(soak.watch), *(threads.submit(soak.work, user) for user in USERS)]:
            if error := future.exception():
                soak.fail(repr(error))
        gristmill("admin", "new", "cluster", "backup")
        soak.look()
        if not all(soak.counts[name] for name in ("turns: secret", "turns: excess", "kills: master", "kills: worker")):
            soak.fail("the time was too short for some of the disturbances")
        Path("masters.log").write_text(output("kubectl", "logs", "--prefix", "--tail=-1", "-l=app.kubernetes.io/component=master"))
    soak.report()
    sys.exit(f"{len(soak.problems)} checks have failed" if soak.problems else 0)


if __name__ == "__main__":
    main()
