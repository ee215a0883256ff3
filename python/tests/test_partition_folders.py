"""Folders such as `day=1` as columns, compared with what pyarrow and DuckDB write and read."""

from __future__ import annotations

import json
import random
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from conftest import succeeds

pytestmark = pytest.mark.one_version


def write(path: str, text: str) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def random_rows(seed: int) -> list[dict[str, Any]]:
    chance = random.Random(seed)
    days = [None, *chance.sample(range(-3, 40), 3)]
    shops = ["mill", "a/b c", "50%", "é=1"]
    return [{"n": n, "day": chance.choice(days), "shop": chance.choice(shops)} for n in range(40)]


def write_partitioned(rows: list[dict[str, Any]], folder: str, format_: str) -> None:
    table = pa.Table.from_pylist(rows)
    stored_format = "parquet" if format_ == "parquet" else "csv"
    ds.write_dataset(table, folder, format=stored_format, partitioning=["day", "shop"], partitioning_flavor="hive")
    if format_ != "json":
        return

    # pyarrow writes no JSON.
    for path in list(Path(folder).rglob("*.csv")):
        numbers = path.read_text().split()[1:]
        path.with_suffix(".jsonl").write_text("".join(json.dumps({"n": int(n)}) + "\n" for n in numbers))
        path.unlink()


@pytest.mark.parametrize("format_", ["csv", "json", "parquet"])
def test_rows_come_back_from_the_folders_of_pyarrow(place: str, format_: str) -> None:
    rows = random_rows(seed=len(format_))
    write_partitioned(rows, place, format_)
    options = {"types": "infer"} if format_ == "csv" else {}
    read = getattr(gm, f"read_{format_}")

    assert read(place, **options).sort_by("n").collect() == rows
    shops = read(place, **options).map(lambda row: (row["n"], row["shop"]))
    assert sorted(shops.collect()) == [(row["n"], row["shop"]) for row in rows]
    assert read(place, ["day"], **options).sum("day") == sum(row["day"] or 0 for row in rows)


def test_a_folder_gives_csv_one_more_cell() -> None:
    write("t/month=01/a.csv", "a,b\nx\n")
    write("t/month=02/b.csv", "a,b\ny,z\n")
    assert gm.read_csv("t").collect() == [{"a": "x", "b": None, "month": "01"}, {"a": "y", "b": "z", "month": "02"}]
    assert gm.read_csv("t", ["month"], types="infer").collect() == [{"month": 1}, {"month": 2}]


def test_stored_values_take_precedence() -> None:
    write("j/day=1/a.jsonl", '{"day": null}\n{"in": {"day": 5}}\n[7]\n')
    write("j/z.jsonl", "{}\n")
    assert gm.read_json("j").collect() == [{"day": None}, {"in": {"day": 5}, "day": 1}, [7], {}]

    gm.from_list([{"k": "", "n": 1}]).write_csv("c", partition_by="k")
    assert gm.read_csv("c").collect() == [{"k": "", "n": "1"}]


def test_null_of_duckdb_is_a_missing_value() -> None:
    for number, folder in enumerate(["year=2026/shop=mill", "year=NULL/shop=NULL"]):
        Path("t", folder).mkdir(parents=True)
        pq.write_table(pa.table({"n": [number]}), f"t/{folder}/data_0.parquet")

    expected = [{"n": 0, "year": 2026, "shop": "mill"}, {"n": 1, "year": None, "shop": None}]
    assert gm.read_parquet("t").collect() == expected


def test_other_tools_find_a_column_with_punctuation() -> None:
    name = "price (net), 5%"
    gm.from_list([{name: 1, "n": 2}]).write_parquet("out", partition_by=name)
    assert name in pq.read_table("out").column_names
    duckdb = pytest.importorskip("duckdb", reason="needs DuckDB")
    assert name in duckdb.sql("from 'out/**/*.parquet'").columns
    assert gm.read_parquet("out").collect() == [{"n": 2, name: 1}]
    assert json.loads(succeeds("cat", "out")) == {"n": 2, name: 1}


@pytest.mark.parametrize("name", ["_day", "a/b", "a%20b"])
def test_a_column_that_other_tools_would_miss_is_refused(name: str) -> None:
    with pytest.raises(gm.JobError, match="rename the column"):
        gm.from_list([{name: 1, "n": 2}]).write_parquet("out", partition_by=name)
    assert not Path("out").exists()
