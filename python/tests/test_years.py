"""Random histories of two tables, of which one feeds the other. After each step, DuckDB compares both with their inputs.

GRISTMILL_HISTORIES sets the number of histories for each place.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
import subprocess
import time
from pathlib import Path
from typing import Iterator

import pytest
from conftest import PROGRAM, chance_for, command, node, succeeds, wait_until
from servers import needs_minio
from test_nights import bucket

pytestmark = [pytest.mark.one_version, pytest.mark.slow]
HISTORIES = int(os.environ.get("GRISTMILL_HISTORIES", 1))
STEPS = 30 if "GRISTMILL_HISTORIES" in os.environ else 10
DAYS = 4
ANSWERS = ["--only-new", "--changed=redo"]
ROWS = ["--input-format=json", "--output-format=parquet", "--quiet"]


class Owner:
    """Runs the commands of a project that has the folders `logs`, `sales` and `next`."""

    def __init__(self, chance: random.Random, name: str, store: str, cluster: list[str]) -> None:
        """The tables are below `store`, which is a bucket or empty. `cluster` has the flags that name one."""
        self.chance = chance
        self.home = name
        self.store = store
        self.cluster = cluster
        self.rows_written = 0
        self.dropped: set[int] = set()
        self.seconds = 0.1

        # Of a copied folder, some file must be as it was.
        os.makedirs(f"{name}/logs")
        Path(f"{name}/logs/first.json").write_text(json.dumps({"day": DAYS, "n": -1, "price": 5}) + "\n")

    def table(self, name: str) -> str:
        return f"{self.store}{self.home}/{name}"

    def night(self, mode: str = "--append") -> list[str]:
        choices = [mode, *ANSWERS, "--moved=yes", "--dropped=skip", "--partition-by=day"]
        return ["run", "sort", f"{self.home}/logs", "-o", self.table("sales"), *ROWS, *choices, *self.cluster]

    def follow(self, mode: str = "--append") -> list[str]:
        return ["run", "sort", self.table("sales"), "-o", self.table("next"), *ROWS, mode, *ANSWERS, *self.cluster]

    def care(self, verb: str, table: str, *more: str) -> list[str]:
        return ["table", verb, self.table(table), *more, *self.cluster]

    def finish(self, words: list[str]) -> None:
        """Runs a command to its end. On a cluster, the job of a killed command may still hold the table."""

        def has_run() -> bool:
            done = command(*words)
            assert done.returncode == 0 or (self.cluster and "overlaps with" in done.stderr), done.stderr
            return done.returncode == 0

        started = time.monotonic()
        wait_until(has_run)
        self.seconds = min(time.monotonic() - started, 1)

    def run(self, words: list[str]) -> None:
        """Runs a command. Sometimes it is first killed, or meets a second writer."""
        if self.chance.random() < 0.3:
            rival = self.chance.choice([words, self.night(), self.care("compact", "sales")])
            writers = [subprocess.Popen([PROGRAM, *command], stderr=subprocess.DEVNULL) for command in (words, rival)]
            time.sleep(self.chance.uniform(0, 1.5 * self.seconds))
            writers[0].kill()
            for writer in writers:
                writer.wait()
        self.finish(words)

    def write(self, name: str) -> None:
        lines = []
        for _ in range(self.chance.randrange(4)):
            self.rows_written += 1
            price = 5.5 if self.chance.random() < 0.1 else 5
            lines.append(json.dumps({"day": self.chance.randrange(DAYS), "n": self.rows_written, "price": price}) + "\n")
        Path(f"{self.home}/logs/{name}.json").write_text("".join(lines))

    def relocate(self) -> None:
        """Moves or copies the project. A table in a bucket stays."""
        if self.store:
            return

        moved = self.home + "m"
        if self.chance.random() < 0.5 and not self.cluster:
            os.rename(self.home, moved)
        else:
            shutil.copytree(self.home, moved, copy_function=shutil.copyfile)
        self.home = moved

    def drop_a_day(self) -> None:
        state = json.loads(succeeds(*self.care("show", "sales", "-o", "json")))
        days = [int(partition["name"].partition("=")[2]) for partition in state["partitions"]]
        day = self.chance.choice(days)
        if day != DAYS:
            self.run(self.care("drop", "sales", f"day={day}"))
            self.dropped.add(day)

    def take_step(self, number: int) -> None:
        earlier = self.chance.choice(sorted(os.listdir(f"{self.home}/logs")))
        steps = [
            (6, lambda: self.write(str(number))),
            (3, lambda: self.write(earlier[:-5].replace("first", "second"))),
            (1, lambda: os.utime(f"{self.home}/logs/{earlier}")),
            (1, lambda: None),
            (1, self.relocate),
            (1, self.drop_a_day),
            (1, lambda: self.run(self.night("--overwrite"))),
            (1, lambda: self.run(self.night("--replace-partitions"))),
            (1, lambda: self.run(self.follow("--overwrite"))),
            (2, lambda: self.run(self.care("compact", "sales"))),
            (1, lambda: self.run(self.care("compact", "next"))),
        ]
        (step,) = self.chance.choices([step for _, step in steps], [weight for weight, _ in steps])
        step()

    def catch_up(self) -> None:
        self.run(self.night())
        if self.chance.random() < 0.2:
            self.run(self.care("compact", "sales"))
        self.run(self.follow())

    def files_of(self, table: str) -> str:
        """A local folder with the files of a table, once no commit is pending."""
        folder = self.table(table)
        if self.store:
            import pyarrow.fs

            s3 = pyarrow.fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"], region="us-east-1")
            shutil.rmtree("download", ignore_errors=True)
            os.mkdir("download")
            for file in s3.get_file_info(pyarrow.fs.FileSelector(folder[len("s3://") :], recursive=True)):
                if file.type == pyarrow.fs.FileType.File:
                    path = Path("download", file.path.split(f"/{table}/", 1)[1])
                    path.parent.mkdir(exist_ok=True)
                    with s3.open_input_stream(file.path, compression=None) as content:
                        path.write_bytes(content.read())
            folder = "download"
        return folder

    def check(self) -> None:
        import duckdb

        logs = f"read_json('{self.home}/logs/*', format = 'newline_delimited', columns = {{day: bigint, n: bigint, price: double}})"
        expected = [row for row in duckdb.sql(f"select n, day, price from {logs} order by n").fetchall() if row[1] not in self.dropped]
        for table in ("sales", "next"):
            folder = self.files_of(table)
            files = [str(path) for path in Path(folder).rglob("*.parquet")]
            listed = [f"{folder}/{part['name']}" for part in json.loads(Path(folder, "_SUCCESS").read_text())["parts"]]
            # A killed writer's files stay until the next commit, and its intent says so.
            is_pending = any(Path(folder).glob("_commits/*"))
            query = f"select n, day, price from read_parquet({listed if is_pending else files}, union_by_name = true) order by n"
            assert duckdb.sql(query).fetchall() == expected, table


@contextlib.contextmanager
def cluster_flags(place: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    if place == "cluster":
        with node(Path.cwd(), "--store=files", "--no-login") as (_, address):
            wait_until(lambda: "ready" in command("workers", f"--at={address}").stdout)
            succeeds("context", "add", "years", address)
            monkeypatch.chdir("files")
            yield ["--context=years"]
    elif place == "bucket":
        with bucket(monkeypatch):
            yield []
    else:
        yield []


@pytest.mark.parametrize("place", ["folder", pytest.param("bucket", marks=needs_minio), "cluster"])
def test_two_tables_equal_a_computation_from_scratch(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster_flags(place, monkeypatch) as cluster:
        for history in range(HISTORIES):
            owner = Owner(chance_for((place, history)), f"{history}-", "s3://lake/" if place == "bucket" else "", cluster)
            owner.finish(owner.night())
            owner.finish(owner.follow())
            for number in range(STEPS):
                owner.take_step(number)
                owner.catch_up()
                owner.check()
