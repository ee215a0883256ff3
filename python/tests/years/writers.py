"""Two ways to fill a table: a script whose function calls a service, and commands that sort and are sometimes killed."""

from __future__ import annotations

import random
import subprocess
import time
from dataclasses import dataclass
from typing import Any

import gristmill as gm
from conftest import PROGRAM, command, wait_until
from gristmill._client.places import flags
from other_tools import Row

# Maximum number of bad records that a job skips.
SKIPPED = 100


class RefusedError(Exception):
    """A job has failed."""


@dataclass
class Job:
    inputs: list[str]
    table: str
    format: str
    options: dict[str, Any]
    reads_table: bool = False


class Script:
    """Each row is treated by itself, and gives no, one or two rows."""

    def __init__(self) -> None:
        self.is_service_down = False
        # Number of calls in the latest job.
        self.calls = 0

    def recompute(self, rows: list[Row]) -> list[Row]:
        return [row for row in rows for _ in range([1, 1, 2, 0, 1][row["n"] % 5])]

    def write(self, job: Job, rival: Job | None = None) -> None:
        is_service_down = self.is_service_down

        def ask_service(row: Row) -> list[Row]:
            if is_service_down:
                raise ConnectionError("the service is down")
            gm.counter("service", "calls")
            return [row] * [1, 1, 2, 0, 1][row["n"] % 5]

        if job.reads_table:
            rows = gm.read_parquet(job.inputs)
        else:
            rows = gm.read_json(job.inputs).flat_map(ask_service, on_error="skip")

        write = getattr(rows, "write_json" if job.format == "jsonl" else f"write_{job.format}")
        try:
            result = write(job.table, only_new=True, **job.options)
        except gm.JobError as error:
            raise RefusedError(str(error)) from error
        self.calls = sum(result.counters.values())

    def compact(self, table: str) -> None:
        gm.Table(table).compact()

    def drop(self, table: str, partition: str) -> None:
        gm.Table(table).drop_partitions(partition)


class Commands:
    """The sort mixes the rows of a night's files."""

    def __init__(self, chance: random.Random, cluster: list[str]) -> None:
        """`cluster` has the flags that name one."""
        self.chance = chance
        self.cluster = cluster
        self.seconds = 0.1

    def recompute(self, rows: list[Row]) -> list[Row]:
        return rows

    def words_of(self, job: Job) -> list[str]:
        options = {**job.options, "moved": "yes" if job.options.get("moved") else None}
        formats = flags(input_format="json", output_format=job.format, skip_bad_records=SKIPPED)
        return ["run", "sort", *job.inputs, "-o", job.table, "--only-new", "--quiet", *formats, *flags(**options), *self.cluster]

    def write(self, job: Job, rival: Job | None = None) -> None:
        """The job may meet the `rival`, or itself, or a compaction."""
        words = self.words_of(job)
        if rival:
            self.interrupt(words, [words, self.words_of(rival), ["table", "compact", rival.table, *self.cluster]])
        self.finish(words)

    def compact(self, table: str) -> None:
        self.take_care("compact", table)

    def drop(self, table: str, partition: str) -> None:
        self.take_care("drop", table, partition)

    def take_care(self, *arguments: str) -> None:
        words = ["table", *arguments, *self.cluster]
        self.interrupt(words, [words])
        self.finish(words)

    def interrupt(self, words: list[str], rivals: list[list[str]]) -> None:
        """Sometimes starts a command beside a second writer, and kills it."""
        if self.chance.random() > 0.3:
            return

        commands = [words, self.chance.choice(rivals)]
        writers = [subprocess.Popen([PROGRAM, *arguments], stderr=subprocess.DEVNULL) for arguments in commands]
        time.sleep(self.chance.uniform(0, 1.5 * self.seconds))
        writers[0].kill()
        for writer in writers:
            writer.wait()

    def finish(self, words: list[str]) -> None:
        """Runs a command to its end. On a cluster, the job of a killed command may still hold the table."""

        def has_run() -> bool:
            done = command(*words)
            if done.returncode != 0 and not (self.cluster and "overlaps with" in done.stderr):
                assert done.returncode in (1, 2, 3), done.stderr
                raise RefusedError(done.stderr)
            return done.returncode == 0

        started = time.monotonic()
        wait_until(has_run)
        self.seconds = min(time.monotonic() - started, 1)
