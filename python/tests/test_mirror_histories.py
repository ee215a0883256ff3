"""Seeded histories of a folder of documents, its script, and its mirror. Plain Python is the oracle.

`GRISTMILL_LONG` runs a hundred histories of 30 steps.
"""

from __future__ import annotations

import contextlib
import os
import random
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Iterator

import gristmill as gm
import pyarrow.fs
import pytest
from conftest import CONNECT, SEED, choose, succeeds, wait_until
from servers import needs_minio
from test_nights import bucket

pytestmark = [pytest.mark.one_version, pytest.mark.slow]
HISTORIES, STEPS = (34, 30) if os.environ.get("GRISTMILL_LONG") else (1, 8)
# Each call of `ask` gives another ticket, so a repeated call shows in the rows.
SCRIPT = """
import os
import gristmill as gm

def ask(row):
    return os.urandom(8).hex()

def split(file):
    return {{"name": file["path"].rpartition("/")[2], "word": file["bytes"].decode().split()}}

def update():
    rows = gm.read_files("{home}/docs").map(split).explode("word")
    rows = rows.with_column("ticket", ask, reads="word", version="1")
    rows = rows.with_column("edition", lambda row: {edition})
    return rows.write_parquet("{home}/index", mirror=True, deleted="drop")
"""


class History:
    def __init__(self, where: str, number: int, home: str, request: pytest.FixtureRequest) -> None:
        self.chance = random.Random(f"{SEED} {where} {number}")
        self.where = where
        self.home = home
        self.request = request
        self.checkpoint = f"{home}/kept" if where == "cluster" else "kept"
        self.documents: dict[str, list[str]] = {}
        self.tickets: dict[str, str] = {}
        self.edition = 0
        self.seconds = 1.0

        self.files: pyarrow.fs.FileSystem = pyarrow.fs.LocalFileSystem()
        self.folder = os.path.abspath(f"{home}/docs")
        if where == "bucket":
            self.files = pyarrow.fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"], region="us-east-1")
            self.folder = f"{home}/docs"[len("s3://") :]
        else:
            os.makedirs(self.folder)

    def word(self) -> str:
        return f"{self.chance.getrandbits(48):x}"

    def put(self, name: str, words: list[str]) -> None:
        self.documents[name] = words
        with self.files.open_output_stream(f"{self.folder}/{name}") as file:
            file.write(" ".join(words).encode() + b"\n")

    def remove(self, name: str) -> list[str]:
        self.files.delete_file(f"{self.folder}/{name}")
        return self.documents.pop(name)

    def change_files(self) -> None:
        kind = self.chance.choice(["add", "edit", "rename", "delete"]) if len(self.documents) > 1 else "add"
        name = self.chance.choice(sorted(self.documents) or [""])
        new_words = [self.word() for _ in range(self.chance.randint(1, 3))]
        if kind == "add":
            self.put(self.word(), new_words)
        elif kind == "edit":
            self.put(name, self.documents[name][1:] + new_words)
        elif kind == "rename":
            self.put(self.word(), self.remove(name))
        else:
            self.remove(name)

    def script(self) -> str:
        return SCRIPT.format(home=self.home, edition=self.edition)

    def expected(self) -> list[tuple[str, str, int]]:
        return sorted((name, word, self.edition) for name, words in self.documents.items() for word in words)

    def rows(self) -> list[tuple[str, str, int]]:
        rows = gm.read_parquet(f"{self.home}/index").collect()
        for row in rows:
            assert self.tickets.setdefault(row["word"], row["ticket"]) == row["ticket"], "a call was repeated"
        return sorted((row["name"], row["word"], row["edition"]) for row in rows)

    def run_and_kill(self) -> None:
        """The mirror then has its earlier rows, or the new ones."""
        before = self.rows()
        place = f"{CONNECT[:-1]}, " if self.where == "cluster" else "gm.local("
        code = f"{self.script()}\n{place}checkpoint={self.checkpoint!r})\nprint(flush=True)\nupdate()"
        with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE, start_new_session=True) as script:
            assert script.stdout and script.stdout.readline()
            time.sleep(self.chance.uniform(0, 2 * self.seconds))
            with contextlib.suppress(ProcessLookupError):
                os.killpg(script.pid, signal.SIGKILL)

        if self.where == "cluster":
            wait_until(lambda: not {"running", "queued", "publishing"} & set(succeeds("jobs", "--context=test").split()))
        assert self.rows() in (before, self.expected())

    def run(self) -> None:
        variables: dict[str, object] = {"__name__": "__main__"}
        exec(self.script(), variables)
        started = time.monotonic()
        with choose("cluster" if self.where == "cluster" else "local", self.request, checkpoint=self.checkpoint):
            variables["update"]()  # type: ignore[operator]
        self.seconds = time.monotonic() - started
        assert self.rows() == self.expected()

    def step(self) -> None:
        kind = self.chance.choice(["files"] * 6 + ["script", "compact", "kill", "kill"])
        if kind == "compact":
            gm.Table(f"{self.home}/index").compact()
        if kind == "script" or (kind == "kill" and self.chance.random() < 0.3):
            self.edition += 1

        for _ in range(self.chance.randint(1, 3)):
            self.change_files()
        if kind == "kill":
            self.run_and_kill()
        self.run()


@pytest.fixture(params=["folder", pytest.param("bucket", marks=needs_minio), "cluster"])
def where(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[str]:
    with contextlib.ExitStack() as stack:
        if request.param == "bucket":
            stack.enter_context(bucket(monkeypatch))
        if request.param == "cluster":
            monkeypatch.chdir(request.getfixturevalue("store"))
            stack.enter_context(choose("cluster", request))
        yield request.param


@pytest.mark.parametrize("number", range(HISTORIES))
def test_a_mirror_equals_a_full_run_after_each_step(where: str, number: int, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    home = {"folder": "home", "bucket": "s3://lake/home", "cluster": f"ann/{tmp_path.name}"}[where]
    history = History(where, number, home, request)
    for _ in range(4):
        history.change_files()
    history.run()
    for _ in range(STEPS):
        history.step()
