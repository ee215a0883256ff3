"""Random histories of two tables, of which one feeds the other. After each night, they must equal a plain recomputation.

Input files arrive with late rows and new columns, and are corrected, renamed, moved, compressed and deleted. Some nights
fail. GRISTMILL_HISTORIES sets the number of histories for each place.
"""

from __future__ import annotations

import contextlib
import json
import os
import random
import shutil
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pytest
from conftest import chance_for, choose
from other_tools import Row
from servers import needs_minio
from test_nights import bucket
from years.logs import Export, Logs
from years.reading import check_table, comparable
from years.writers import SKIPPED, Commands, Job, RefusedError, Script

pytestmark = [pytest.mark.one_version, pytest.mark.slow]
HISTORIES = int(os.environ.get("GRISTMILL_HISTORIES", 2))
NIGHTS = 12 if "GRISTMILL_HISTORIES" in os.environ else 6


class Owner:
    """Runs the jobs of a project that has the folders `logs`, `sales` and `next`."""

    def __init__(self, chance: random.Random, writer: Script | Commands, home: str, place: str) -> None:
        self.chance = chance
        self.writer = writer
        self.home = home
        self.place = place
        self.format = chance.choice(["parquet", "parquet", "parquet", "csv", "jsonl"])
        self.is_partitioned = chance.random() < 0.7
        self.logs = Logs(chance, f"{home}/logs")
        self.dropped: set[int] = set()
        # The options that the next night needs.
        self.answers: dict[str, Any] = {}
        # What `sales` had after the latest good job.
        self.rows: list[Row] = []

    def table(self, name: str) -> str:
        return f"s3://lake/{self.home}/{name}" if self.place == "bucket" else f"{self.home}/{name}"

    def job(self, mode: str = "append", inputs: list[str] | None = None, **options: Any) -> Job:
        options = {mode: True, **self.answers, **options}
        if self.is_partitioned:
            options.update(partition_by="day", dropped="skip")
        return Job(inputs or [self.logs.folder], self.table("sales"), self.format, options)

    def recompute(self, exports: list[Export]) -> list[Row]:
        rows = [row for export in exports for row in export.rows if row["day"] not in self.dropped]
        return self.writer.recompute(rows)

    def check(self) -> None:
        self.rows = self.recompute(self.logs.exports())
        check_table(self.table("sales"), self.format, self.rows)

    def check_refused(self, job: Job, why: str = "") -> None:
        with pytest.raises(RefusedError, match=why or None):
            self.writer.write(job)
        check_table(self.table("sales"), self.format, self.rows)

    def take(self, steps: list[tuple[int, Callable[..., object]]], *arguments: object) -> None:
        """Takes one of these steps, by their weights."""
        (step,) = self.chance.choices([step for _, step in steps], [weight for weight, _ in steps])
        print(step.__name__, *arguments)
        step(*arguments)

    # What happens to the files.

    def correct(self, export: Export) -> None:
        self.logs.correct(export)
        self.answers["changed"] = "redo"
        if not self.recompute([export]):
            self.answers["allow_empty"] = True

    def change_files(self) -> None:
        logs = self.logs
        changes = [(4, self.correct), (2, logs.rename), (1, logs.move), (2, logs.compress), (1, logs.rotate), (3, logs.delete)]
        added = [export for export in logs.present if export.is_added]
        for export in self.chance.sample(added, min(len(added), self.chance.randrange(3))):
            self.take([*changes, (1, logs.touch)], export)

        for _ in range(self.chance.randrange(3)):
            print("arrive", logs.arrive())

    def relocate(self) -> None:
        """Moves or copies the project. A table in a bucket stays."""
        if self.place == "bucket":
            return

        moved = self.home + "m"
        if self.chance.random() < 0.5 and self.place == "folder":
            os.rename(self.home, moved)
        else:
            shutil.copytree(self.home, moved, copy_function=shutil.copyfile)
            self.answers["moved"] = True
        self.home = moved
        self.logs.folder = f"{moved}/logs"

    # Nights that must fail, and leave no trace.

    def suffer_outage(self) -> None:
        if not isinstance(self.writer, Script):
            return

        if self.logs.present and self.chance.random() < 0.5:
            self.correct(self.chance.choice(self.logs.present))
        else:
            self.logs.arrive(least_rows=1)
        self.writer.is_service_down = True
        self.check_refused(self.chance.choice([self.job(allow_empty=False), self.job("overwrite", deleted="drop", allow_empty=False)]))
        self.writer.is_service_down = False

    def get_unreadable_export(self) -> None:
        export = self.logs.arrive()
        self.logs.write_text(export, "<html>\nBad Gateway\n</html>\n")
        self.check_refused(self.job())
        self.logs.write(export)

    def get_empty_export(self) -> None:
        exports = [export for export in self.logs.present if self.recompute([export])]
        if not exports:
            return

        export = self.chance.choice(exports)
        self.logs.write_text(export, "")
        inputs = [str(self.logs.path_of(export))]
        rebuild = self.job("overwrite", inputs, deleted="drop")
        # A sort would read the other files of that night too, so its input would not be empty.
        self.check_refused(self.chance.choice([rebuild, self.job(changed="redo")]) if isinstance(self.writer, Script) else rebuild)

        # With a new time, the file could be another with the same bytes, if it is also renamed tonight.
        self.logs.write(export)
        self.answers["moved"] = True

    def get_renamed_column(self) -> None:
        export = self.logs.arrive()
        self.logs.write_text(export, json.dumps({"n": 1, "day": 0, "Price": 5}) + "\n")
        self.check_refused(self.job(), "'price'.*'Price'")
        self.logs.write(export)

    # The care of the table.

    def compact(self) -> None:
        self.writer.compact(self.table("sales"))

    def drop_a_day(self) -> None:
        days = sorted({row["day"] for row in self.rows} - {0})
        if self.is_partitioned and days:
            day = self.chance.choice(days)
            self.writer.drop(self.table("sales"), f"day={day}")
            self.dropped.add(day)

    def drop_an_input(self) -> None:
        exports = [export for export in self.logs.deleted if export.rows]
        if isinstance(self.writer, Script) and exports:
            export = self.chance.choice(exports)
            gm.Table(self.table("sales")).drop_inputs(f"logs/{export.name}")
            self.logs.deleted.remove(export)

    def rebuild(self) -> None:
        if self.recompute(self.logs.deleted):
            self.check_refused(self.job("overwrite"), "deleted")

        job = self.job("overwrite", deleted="drop" if self.logs.deleted else None)
        self.writer.write(job, rival=job)
        self.logs.deleted.clear()

    def replace_days(self) -> None:
        """Writes the days of one file again, of which other files have rows too."""
        exports = [export for export in self.logs.present if self.recompute([export])]
        if not self.is_partitioned or not exports:
            return

        export = self.chance.choice(exports)
        job = self.job("replace_partitions", [str(self.logs.path_of(export))])
        try:
            self.writer.write(job, rival=self.job())
        except RefusedError:
            # After a sort, the table cannot tell this file's rows from those of other files.
            assert isinstance(self.writer, Commands)

    def rest(self) -> None:
        pass

    # Ordinary nights.

    def add_new_files(self) -> None:
        inputs = [self.logs.folder]
        if self.chance.random() < 0.1:
            inputs.append(f"{self.logs.folder}/*.json")

        job = self.job(inputs=inputs)
        try:
            self.writer.write(job, rival=job)
        except RefusedError:
            # After a sort, a correction needs the other files of its night.
            if not (isinstance(self.writer, Commands) and self.logs.deleted and "changed" in self.answers):
                raise
            self.writer.write(self.job("overwrite", deleted="drop"))
            self.logs.deleted.clear()

        unread = [export for export in self.logs.exports() if not export.is_added]
        # A doubtful file that gave no rows may be read again, which cannot double any.
        if isinstance(self.writer, Script) and "moved" not in self.answers:
            assert self.writer.calls == sum(len(export.rows) for export in unread)
        for export in unread:
            export.is_added = True
        self.answers.clear()
        self.check()

    def follow(self) -> None:
        if self.format != "parquet":
            return

        mode = "overwrite" if self.chance.random() < 0.1 else "append"
        print("follow", mode)
        job = Job([self.table("sales")], self.table("next"), self.format, {mode: True, "changed": "redo"}, reads_table=True)
        self.writer.write(job, rival=job)
        if self.chance.random() < 0.2:
            self.writer.compact(job.table)
        check_table(job.table, self.format, self.rows)

    def live_a_day(self) -> None:
        failures = [(1, self.suffer_outage), (1, self.get_unreadable_export), (1, self.get_empty_export), (1, self.get_renamed_column)]
        care = [(3, self.compact), (1, self.drop_a_day), (1, self.rebuild), (2, self.replace_days), (1, self.relocate)]
        self.take([*failures, *care, (1, self.drop_an_input), (3, self.rest)])

        self.change_files()
        self.add_new_files()
        if self.chance.random() < 0.4:
            self.follow()


@pytest.mark.parametrize("history", range(HISTORIES))
@pytest.mark.parametrize("place", ["folder", pytest.param("bucket", marks=needs_minio), "cluster"])
def test_two_tables_equal_a_computation_from_scratch(place: str, history: int, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    chance = chance_for((place, history))
    monkeypatch = request.getfixturevalue("monkeypatch")
    jobs_run_in = chance.choice(["local", "in_process", "in_process"])
    cluster = []
    if place == "cluster":
        monkeypatch.chdir(request.getfixturevalue("store"))
        jobs_run_in = "cluster"
        cluster = ["--context=test"]

    writer = Commands(chance, cluster) if history % 3 == 1 else Script()
    with bucket(monkeypatch) if place == "bucket" else contextlib.nullcontext(), choose(jobs_run_in, request, skip_bad_records=SKIPPED):
        owner = Owner(chance, writer, f"ann/{tmp_path.name}/project", place)
        owner.logs.arrive()
        owner.add_new_files()
        for _ in range(NIGHTS):
            owner.live_a_day()

        owner.follow()
        read = {"parquet": gm.read_parquet, "csv": gm.read_csv, "jsonl": gm.read_json}[owner.format]
        assert comparable(read(owner.table("sales")).collect()) == comparable(owner.rows)
