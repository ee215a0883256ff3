"""Operations without a function run in the engine, and give what they give with an interpreter."""

from __future__ import annotations

import json
import os
import random
import sys
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import chance_for, script, succeeds

ROWS = [{"n": n, "text": str(n % 7), "items": list(range(n % 4)), "point": {"x": n, "y": None}} for n in range(200)]
OPERATIONS: dict[str, Callable[[Any], Any]] = {
    "columns": lambda data: data.drop("point").rename({"n": "m"}).select("text", "m"),
    "explode": lambda data: data.explode("items", keep_empty=True),
    "unnest": lambda data: data.unnest("point", separator="_"),
    "cast": lambda data: data.cast({"text": int, "n": str}),
    "row index": lambda data: data.with_row_index("number", offset=5),
    "sample": lambda data: data.sample(0.3, seed=4),
    "after a sort": lambda data: data.sort_by("text").explode("items").drop("point"),
    "after a join": lambda data: data.join(data.select("n").sample(0.5, seed=1), on="n", how="anti").cast({"n": float}),
}


@pytest.mark.one_version
@pytest.mark.parametrize("name", OPERATIONS)
def test_a_table_gives_what_its_dictionaries_give(place: str, name: str) -> None:
    operation = OPERATIONS[name]
    wanted = operation(gm.from_list(ROWS, parts=1)).collect()
    assert operation(gm.from_list(pa.Table.from_pylist(ROWS), parts=1)).to_arrow().to_pylist() == wanted


@pytest.mark.one_version
def test_a_missing_struct_may_have_a_field_without_values() -> None:
    table = pa.table({"point": [{"x": 1, "y": None}, None]})
    assert gm.from_list(table, parts=1).unnest("point").to_arrow().to_pydict() == {"x": [1, None], "y": [None, None]}


@pytest.mark.one_version
def test_an_interpreter_continues_where_the_engine_has_stopped() -> None:
    # One task reads all files. The engine cannot cast the text of the second.
    os.mkdir("in")
    texts = [["1"] * 50, ["2e0"] * 50, ["3"] * 50]
    for number, column in enumerate(texts):
        pq.write_table(pa.table({"text": column}), f"in/{number}.parquet")

    def chosen(data: Any) -> Any:
        return data.with_row_index("number").sample(0.5, seed=9).cast({"text": int})

    wanted = chosen(gm.from_list([{"text": text} for column in texts for text in column], parts=1)).collect()
    assert {row["text"] for row in wanted} == {1, 2, 3}
    assert chosen(gm.read_parquet("in")).to_arrow().to_pylist() == wanted


@pytest.mark.one_version
def test_rows_of_parquet_are_numbered_across_tasks_without_being_stored(place: str) -> None:
    count = 400_000
    path = f"{place}/in.parquet"
    pq.write_table(pa.table({"n": range(count)}), path, row_group_size=30_000, compression="none")
    numbered = gm.read_parquet(path, filters=[("n", ">=", 10)]).with_row_index("number", offset=10)
    table = numbered.to_arrow()
    assert table["number"].equals(table["n"]) and len(table) == count - 10


def uneven_row(chance: random.Random, number: int) -> dict[str, Any]:
    """Its fields come in any order, and some are absent, None, or of several types."""

    def point() -> dict[str, Any] | None:
        fields = chance.sample([("x", number), ("y", "text"), ("z", [1.5])], chance.randint(0, 3))
        return chance.choice([dict(fields), dict(fields), None])

    fields = {
        "key": chance.choice([0, 1, 2, None]),
        "amount": chance.choice([1, 2.5, 2**40]),
        "items": chance.choice([[], None, [point(), point()]]),
        "point": point(),
    }
    chosen = chance.sample(list(fields.items()), chance.randint(2, 4))
    return {"n": number, **dict(chosen)}


def joined(data: Any, how: str) -> Any:
    return data.join(gm.read_json("other.jsonl"), on="key", how=how)


UNEVEN_OPERATIONS: dict[str, Callable[[Any], Any]] = {
    "select": lambda data: data.select("point", "n", "amount"),
    "drop and rename": lambda data: data.drop("items").rename({"amount": "price", "n": "m"}),
    "explode": lambda data: data.explode("items", keep_empty=True),
    "unnest": lambda data: data.unnest("point", separator="_"),
    "explode and unnest": lambda data: data.explode("items").unnest("items"),
    "cast": lambda data: data.cast({"amount": float, "key": str}),
    "sample": lambda data: data.sample(0.5, seed=2).drop("key"),
    "row index": lambda data: data.with_row_index("number"),
    **{f"{how} join": lambda data, how=how: joined(data, how) for how in ("inner", "left", "right", "full", "anti")},
}


@pytest.mark.one_version
@pytest.mark.parametrize("name", UNEVEN_OPERATIONS)
def test_uneven_rows_give_what_they_give_beside_a_function(name: str) -> None:
    chance = chance_for(name)
    Path("in.jsonl").write_text("".join(json.dumps(uneven_row(chance, n)) + "\n" for n in range(60)))
    Path("other.jsonl").write_text('{"key": 1, "amount": 5}\n{"more": [1, 0.5], "key": 2}\n{"key": 7}\n')

    result = UNEVEN_OPERATIONS[name](gm.read_json("in.jsonl"))
    result.write_json("engine")
    result.filter(lambda row: True).write_json("interpreter")
    # The text also shows the order of the fields, and the types of the numbers.
    lines = gm.read_text("engine").collect()
    assert len(lines) > 10 and lines == gm.read_text("interpreter").collect()


@pytest.mark.one_version
def test_a_cast_of_uneven_rows_writes_the_table_that_it_writes_beside_a_function() -> None:
    rows = [{"n": 1}, {"note": "a", "n": 2}, {"n": 3, "items": [1], "note": None}]
    Path("in.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))

    result = gm.read_json("in.jsonl").cast({"n": pa.float32()})
    result.write_parquet("engine")
    result.filter(lambda row: True).write_parquet("interpreter")
    wanted = {"n": pa.array([1, 2, 3], pa.float32()), "note": [None, "a", None], "items": [None, None, [1]]}
    assert pq.read_table("engine") == pq.read_table("interpreter") == pa.table(wanted)


@pytest.mark.one_version
def test_the_caller_gets_the_rows_of_batches_and_other_records_in_their_order(place: str) -> None:
    table = pa.Table.from_pylist(ROWS)
    data = gm.from_list(table).with_column("pair", lambda row: (row["n"], b"x"))
    mixed = data.union(gm.from_list([b"bytes", 0, None])).union(gm.from_list(table).select("text"))

    wanted = [{**row, "pair": (row["n"], b"x")} for row in ROWS] + [b"bytes", 0, None] + [{"text": row["text"]} for row in ROWS]
    assert mixed.collect() == list(mixed) == wanted
    assert list(mixed.iter_batches(400, format="list")) == [wanted[:400], wanted[400:]]


@pytest.mark.one_version
@pytest.mark.parametrize("place", ["cluster"], indirect=True)
def test_a_cluster_counts_the_rows_that_the_caller_gets(place: str) -> None:
    def records_of_last_job() -> str:
        header, last_job, *_ = succeeds("jobs", "--context=test", "--output=wide").splitlines()
        return last_job[header.index("RECORDS") :].split()[0]

    data = gm.from_list(pa.Table.from_pylist(ROWS))
    data.collect()
    assert records_of_last_job() == "200"
    data.union(data.select("n")).collect()
    assert records_of_last_job() == "400"


@pytest.mark.one_version
def test_a_cell_that_python_cannot_hold_fails_the_job_of_the_caller() -> None:
    pq.write_table(pa.table({"at": pa.array([2**62], pa.timestamp("us"))}), "far.parquet")
    with pytest.raises(gm.DataError, match="far.parquet.*outside of the years 1 to 9999"):
        gm.read_parquet("far.parquet").collect()

    pq.write_table(pa.table({"at": pa.array([1], pa.timestamp("us", "Mars/Olympus"))}), "zone.parquet")
    with pytest.raises(gm.TaskError, match="has the time zone 'Mars/Olympus'"):
        gm.read_parquet("zone.parquet").collect()


WITHOUT_FUNCTIONS = """
import glob, os, sys
import gristmill as gm

def children(process):
    lists = glob.glob(f"/proc/{process}/task/*/children")
    return [child for path in lists for child in open(path).read().split()]

data = gm.read_parquet("in.parquet")
numbered = data.with_row_index("number").cast({"text": int}).drop("point").sort_by("text")
numbered.write_parquet("sorted")
data.join(data.select("n").sample(0.5, seed=1), on="n", how="semi").distinct("text").select("n").write_csv("joined")
data.group_by("text").agg(total=("n", "sum"), kinds=("n", "count_distinct")).write_json("totals")
gm.read_parquet("large.parquet").with_row_index("number").cast({"n": float}).write_parquet("one row group")
assert len(data.collect()) == 200
has_pyarrow = "pyarrow" in sys.modules

uneven = gm.read_json("in.jsonl")
uneven.explode("items").sample(0.9, seed=1).distinct(["n", "key"]).sort_by("n").drop("n").write_json("uneven")
uneven.select("n", "key").join(uneven.rename({"n": "m"}), on="key").write_json("uneven pairs")
gm.read_csv("joined").rename({"n": "m"}).write_csv("renamed", parts=2)
data.explode("items").unnest("point").write_parquet("flat")
uneven.unnest("point").write_json("uneven flat")
uneven.drop("items", "point").select("n", "key").cast({"n": float}).write_parquet("uneven floats")
assert len(list(uneven)) == 60
print(has_pyarrow, [child for program in children(os.getpid()) for child in children(program)])
"""


@pytest.mark.one_version
@pytest.mark.skipif(sys.platform != "linux", reason="finds processes in /proc")
def test_jobs_without_a_function_start_no_interpreter() -> None:
    pq.write_table(pa.Table.from_pylist(ROWS), "in.parquet")
    # Only one of its tasks gets rows.
    pq.write_table(pa.table({"n": range(400_000)}), "large.parquet", compression="none")
    chance = chance_for("no interpreter")
    Path("in.jsonl").write_text("".join(json.dumps(uneven_row(chance, n)) + "\n" for n in range(60)))
    with script(WITHOUT_FUNCTIONS) as process:
        output, _ = process.communicate()
    assert output == "False []\n"
