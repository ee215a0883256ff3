"""With `only_new`, a job that looks across rows gives the table of one job over all files, or is refused."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pytest
from conftest import command, succeeds
from test_examples import write_json

pytestmark = pytest.mark.one_version
Rows = Any
USERS = [{"id": 1, "name": "ann"}, {"id": 9, "name": "bob"}]


def arrive(name: str, day: int, *ids: int) -> None:
    os.makedirs("logs", exist_ok=True)
    write_json(f"logs/{name}.json", [{"day": day, "id": id_} for id_ in ids])


def night(plan: Callable[[Rows], Rows], **options: Any) -> list[tuple[Any, ...]]:
    events = gm.read_json("logs")
    table = plan(events).write_parquet("table", only_new=events, **{"append": "overwrite" not in options, **options}).output
    return sorted(tuple(row[name] for name in sorted(row)) for row in table)


REFUSED: dict[str, Callable[[Rows], Rows]] = {
    "distinct": lambda rows: rows.distinct("id").map(dict),
    "totals by id": lambda rows: rows.group_by("id").agg(last=("day", "max")),
    "map_groups": lambda rows: rows.group_by("id").map_groups(lambda group: group[:1]),
    "reduce_by_key": lambda rows: rows.map(lambda row: (row["id"], 1)).reduce_by_key(max),
    "a function with state": lambda rows: rows.map(dict, stateful=True),
    "union": lambda rows: rows.union(gm.from_list(USERS)),
    "two sides that grow": lambda rows: rows.join(rows, on="id"),
    "this join would add rows": lambda rows: rows.join(gm.from_list(USERS), on="id", how="full"),
    "the side that does not grow": lambda rows: gm.from_list(USERS).join(rows, on="id", how="left"),
    "does not grow again": lambda rows: gm.from_list(USERS).join(rows, on="id", how="anti"),
}


@pytest.mark.parametrize("why", REFUSED)
def test_a_job_that_would_miss_earlier_rows_is_refused(why: str) -> None:
    arrive("monday", 1, 1, 2)
    with pytest.raises(ValueError, match=f"{why}.*per_run=True"):
        night(REFUSED[why])
    assert not os.path.exists("table")


@pytest.mark.parametrize("place", ["local", "in_process"], indirect=True)
@pytest.mark.parametrize("options", [{}, {"retries": 1}])
def test_a_function_that_turns_out_to_keep_state_is_refused(place: str, options: dict[str, Any]) -> None:
    def first_seen(**more: Any) -> Callable[[Rows], Rows]:
        seen = set()
        return lambda rows: rows.filter(lambda row: row["id"] not in seen and not seen.add(row["id"]), **options, **more)

    arrive("monday", 1, 1, 1)
    with pytest.raises(gm.JobError, match=r"remembers seen.*per_run=True.*stateful=False"):
        night(first_seen())
    assert night(first_seen(), per_run=True) == [(1, 1)]

    arrive("tuesday", 2, 2)
    assert night(first_seen(stateful=False)) == [(1, 1), (2, 2)]


def test_both_ways_out_work() -> None:
    arrive("monday", 1, 1, 2, 2)
    night(lambda rows: rows.distinct("id").select("id"), per_run=True)
    arrive("tuesday", 2, 2, 3)
    assert night(lambda rows: rows.distinct("id").select("id"), per_run=True) == [(1,), (2,), (2,), (3,)]
    assert night(lambda rows: rows.distinct("id").select("id"), overwrite=True) == [(1,), (2,), (3,)]


def test_a_lookup_may_look_across_its_rows() -> None:
    arrive("monday", 1, 2, 1)
    users = gm.from_list(USERS * 2).distinct("id")
    assert night(lambda rows: rows.join(users, on="id").sort_by("id")) == [(1, 1, "ann")]


def test_groups_within_partitions_are_added_until_a_late_row_arrives() -> None:
    def visitors(rows: Rows) -> Rows:
        return rows.distinct(["day", "id"]).group_by("day").agg(visitors=("id", "count"))

    arrive("monday", 1, 1, 2, 2)
    night(visitors, partition_by="day")
    arrive("tuesday", 2, 2)
    assert night(visitors, partition_by="day") == [(1, 2), (2, 1)]

    arrive("late", 1, 2, 3)
    with pytest.raises(gm.JobError, match=r"partition day=1 has rows of earlier runs.*overwrite=True"):
        night(visitors, partition_by="day")
    assert night(visitors, partition_by="day", overwrite=True) == [(1, 3), (2, 1)]


def test_the_app_distinct_is_refused_too() -> None:
    arrive("monday", 1, 1, 1)
    words = ["run", "distinct", "logs", "-o", "table", "--append", "--only-new"]
    refused = command(*words)
    assert (refused.returncode, "--per-run" in refused.stderr, os.path.exists("table")) == (2, True, False)
    succeeds(*words, "--per-run")
    assert gm.read_text("table").count() == 1


def test_a_job_file_cannot_join_two_inputs_that_grow() -> None:
    arrive("monday", 1, 1)
    Path("job.py").write_text("inputs = ['a', 'b']\nsteps = [step(map=lambda _, line: [(line, 1)], join=lambda key, a, b: [(key, a)])]\n")
    words = ["run", "python", "job.py", "--input=a=logs", "--input=b=logs", "-o", "table", "--append", "--only-new=a"]
    assert "two sides that grow" in command(*words, "--only-new=b").stderr
    succeeds(*words)
