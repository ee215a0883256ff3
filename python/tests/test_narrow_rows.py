"""Functions get only the columns that they read, also if they skip records or have a checkpoint."""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import choose
from gristmill._plan import actions

ROWS = [{"id": n, "tag": "ab"[n % 2], "size": n % 3, "more": [n]} for n in range(6)]
Row = Any


@pytest.fixture
def reads(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """The columns that each job's first task sends to its functions. None stands for all."""
    found = []
    run_plan = actions.Action.run_plan

    def noting(action: Any, planner: Any, *arguments: Any) -> Any:
        chain = planner.chains["0/0"]
        if any(operator.proof() for operator in chain):
            found.append(getattr(chain[1], "reads", None))
        return run_plan(action, planner, *arguments)

    monkeypatch.setattr(actions.Action, "run_plan", noting)
    return found


def source(kind: str = "parquet", folder: str = ".", rows: list[Row] = ROWS) -> gm.Dataset[Any]:
    path = f"{folder}/in.{kind}"
    if kind == "json":
        Path(path).write_text("".join(json.dumps(row) + "\n" for row in rows))
        return gm.read_json(path)

    pq.write_table(pa.Table.from_pylist(rows), path)
    if kind == "batches":
        return gm.read_parquet(path).map_batches(lambda batch: batch, format="pyarrow")
    return gm.read_parquet(path)


def written(data: gm.Dataset[Any], folder: str = ".") -> gm.Result:
    return data.write_json(f"{folder}/out", overwrite=True)


def skipped_in(result: gm.Result) -> list[Row]:
    return [entry["record"] for entry in result.skipped]


@pytest.mark.parametrize("options", [{}, {"concurrency": 2}], ids=str)
def test_a_skipped_record_is_whole_in_each_place(place: str, options: dict[str, int], reads: list[Any]) -> None:
    data = source(folder=place).with_column("inverse", lambda row: 1 / row["size"], on_error="skip", **options)
    assert skipped_in(written(data, place)) == [ROWS[0], ROWS[3]]
    assert reads == [["size"]]


@pytest.mark.parametrize("kind", ["parquet", "json", "batches"])
def test_a_map_skips_whole_records(kind: str, reads: list[Any]) -> None:
    data = source(kind).filter(lambda row: row["id"] != 1).map(lambda row: {"inverse": 1 / row["size"]}, on_error="skip")
    result = written(data)
    assert skipped_in(result) == [ROWS[0], ROWS[3]]
    assert result.output.count() == 3
    assert kind == "batches" or reads == [["id", "size"]]


@pytest.mark.parametrize("kind", ["parquet", "batches"])
def test_a_skipped_record_has_the_columns_of_its_function(kind: str) -> None:
    data = source(kind).drop("more").rename({"tag": "name"}).with_column("size", lambda row: row["size"] - 1)
    data = data.filter(lambda row: 1 / row["size"], on_error="skip").limit(3)
    assert skipped_in(written(data)) == [{"id": 1, "name": "b", "size": 0}]


def test_a_skipped_record_keeps_a_column_that_other_files_lack() -> None:
    os.mkdir("in")
    pq.write_table(pa.table({"size": [0], "new": ["yes"]}), "in/1.parquet")
    pq.write_table(pa.table({"size": [0]}), "in/2.parquet")
    data = gm.read_parquet("in").with_column("inverse", lambda row: 1 / row["size"], on_error="skip", max_failures=1)
    whole = gm.read_parquet("in").with_column("inverse", lambda row: 1 / dict(row)["size"], on_error="skip", max_failures=1)
    assert skipped_in(written(data)) == skipped_in(written(whole))


@pytest.mark.slow
def test_a_record_that_crashes_its_interpreter_is_skipped_whole() -> None:
    data = source().filter(lambda row: row["id"] != 4 or os._exit(1), on_error="skip", interpreters=1)
    assert skipped_in(written(data)) == [ROWS[4]]


def drawn(_: object) -> str:
    """A result that shows whether its call was repeated."""
    return os.urandom(8).hex()


def by_tag(row: Row) -> str:
    return drawn(row["tag"])


def by_size(row: Row) -> str:
    return drawn(row["size"])


def by_whole_row(row: Row) -> str:
    return drawn(dict(row))


def edited(function: Any) -> Any:
    """A function with this code, and always with the same name."""
    copy = type(function)(function.__code__, function.__globals__, "paid")
    copy.__qualname__ = "paid"
    return copy


def resumed(data: gm.Dataset[Any]) -> list[Row]:
    """The rows of a run that reuses saved calls, but no saved tasks."""
    shutil.rmtree("kept/_tasks", ignore_errors=True)
    with gm.local(checkpoint="kept"):
        result = written(data)
    return result.output.collect()


@pytest.mark.parametrize("where", ["local", "cluster"])
@pytest.mark.slow
def test_a_checkpoint_narrows_rows_and_shares_calls_with_whole_ones(
    where: str, request: pytest.FixtureRequest, tmp_path: Path, reads: list[Any]
) -> None:
    table = pa.Table.from_pylist(ROWS)
    data = gm.from_list(table, parts=1).with_column("paid", lambda row: by_tag(row), concurrency=3)
    with choose(where, request, checkpoint=f"ann/{tmp_path.name}"):
        narrow = data.write_json(f"ann/{tmp_path.name}-out").output.collect()
        whole = data.collect()

    assert narrow == whole
    assert len({row["paid"] for row in whole}) == len(ROWS)
    assert reads == [["tag"], None]


@pytest.mark.slow
def test_saved_calls_outlive_an_edit_of_a_later_function() -> None:
    data = source().with_column("paid", by_tag, retries=1)
    first = resumed(data.with_column("later", lambda row: row["size"]).drop("later"))
    assert resumed(data.with_column("later", lambda row: row["id"]).drop("later")) == first


@pytest.mark.slow
def test_a_saved_call_serves_only_rows_with_the_same_input() -> None:
    def run(rows: list[Row]) -> list[Row]:
        return resumed(source(rows=rows).with_column("paid", by_tag, retries=1).filter(lambda row: row["size"] >= 0))

    first = run(ROWS)
    *same, changed = run([{**row, "size": 9, "tag": "c" if row is ROWS[-1] else row["tag"]} for row in ROWS])
    assert same == [{**row, "size": 9} for row in first[:-1]]
    assert changed["paid"] not in [row["paid"] for row in first]


@pytest.mark.parametrize(
    "kind, method, edits",
    [
        ("parquet", "with_column", [by_tag, by_size, by_whole_row]),
        ("batches", "with_column", [by_whole_row, by_tag]),
        ("parquet", "map", [by_tag, by_size]),
        ("json", "map", [by_whole_row, by_tag]),
    ],
)
@pytest.mark.slow
def test_a_version_keeps_calls_whatever_columns_an_edit_reads(kind: str, method: str, edits: list[Any]) -> None:
    def run(function: Any) -> list[Row]:
        if method == "map":
            return resumed(source(kind).map(edited(function), version="1"))
        return resumed(source(kind).with_column("paid", edited(function), version="1"))

    first, *later = map(run, edits)
    assert all(rows == first for rows in later)


@pytest.mark.slow
def test_an_old_checkpoint_changes_no_plan(reads: list[Any]) -> None:
    os.makedirs(f"kept/_calls/{'5' * 24}")
    resumed(source().with_column("paid", by_tag, version="1"))
    assert reads == [["tag"]]
