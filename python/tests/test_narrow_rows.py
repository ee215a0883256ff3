"""Functions get only the columns that they read, also if they skip records or have a checkpoint."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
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


@pytest.mark.parametrize("options", [{}, {"interpreters": 1}, {"concurrency": 2}], ids=str)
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
    data = gm.read_parquet("in").with_column("inverse", lambda row: 1 / row["size"], on_error="skip")
    whole = gm.read_parquet("in").with_column("inverse", lambda row: 1 / dict(row)["size"], on_error="skip")
    assert skipped_in(written(data)) == skipped_in(written(whole))


@pytest.mark.slow
def test_a_record_that_crashes_its_interpreter_is_skipped_whole() -> None:
    data = source().filter(lambda row: row["id"] != 4 or os._exit(1), on_error="skip", interpreters=1)
    assert skipped_in(written(data)) == [ROWS[4]]
