"""Tables are written as CSV and JSON from their columns. Python's `csv` and `json` read the same values back."""

from __future__ import annotations

import csv
import json
from datetime import date, datetime, timedelta
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import chance_for

ROWS = 3000


@pytest.fixture
def rows() -> list[dict[str, Any]]:
    """The rows of in.parquet."""
    chance = chance_for("text writers")
    draws = {
        "integer": lambda: chance.randint(-(2**63), 2**63 - 1) >> chance.randrange(64),
        "float": lambda: chance.uniform(-1, 1) * 10 ** chance.randint(-20, 20),
        "text": lambda: "x" + "".join(chance.choices('a é",;\n\\', k=chance.randrange(4))),
        "flag": lambda: chance.random() < 0.5,
        "day": lambda: date.fromordinal(chance.randint(1, date.max.toordinal())),
        "time": lambda: datetime(1, 1, 1) + timedelta(seconds=chance.randrange(10**11), microseconds=chance.choice([0, 1, 120_000])),
        "items": lambda: [chance.randrange(9) for _ in range(chance.randrange(3))],
    }
    drawn = [{"n": n, "kind": n % 3} for n in range(ROWS)]
    for row in drawn:
        # Only the later row groups have missing values.
        row.update((name, None if row["n"] > 1000 and chance.random() < 0.1 else draw()) for name, draw in draws.items())
    pq.write_table(pa.Table.from_pylist(drawn), "in.parquet", row_group_size=700)
    return drawn


def read_csv(path: Path) -> list[dict[str, Any]]:
    parsers: dict[str, Any] = {"text": str, "day": date.fromisoformat, "time": datetime.fromisoformat}
    with open(path, newline="") as file:
        return [{name: parsers.get(name, json.loads)(cell) if cell else None for name, cell in row.items()} for row in csv.DictReader(file)]


def read_json(path: Path) -> list[dict[str, Any]]:
    rows = [json.loads(line) for line in path.read_text().splitlines()]
    for row in rows:
        row["day"] = row["day"] and date.fromisoformat(row["day"])
        row["time"] = row["time"] and datetime.fromisoformat(row["time"])
    return rows


@pytest.mark.all_cases
@pytest.mark.parametrize("options", [{}, {"max_file_rows": 450}, {"max_file_size": "20KiB", "partition_by": "kind"}], ids=str)
@pytest.mark.parametrize("format_", ["csv", "json"])
def test_a_table_is_read_back(rows: list[dict[str, Any]], format_: str, options: dict[str, Any]) -> None:
    result = getattr(gm.read_parquet("in.parquet"), f"write_{format_}")("out", **options)
    read = read_csv if format_ == "csv" else read_json
    paths = sorted(Path("out").rglob("part-*"))
    files = [read(path) for path in paths]

    wanted = sorted(rows, key=lambda row: row["kind"]) if "partition_by" in options else rows
    assert [row for file in files for row in file] == wanted
    assert result.rows == ROWS
    assert max(map(len, files)) <= options.get("max_file_rows", ROWS)
    if "max_file_size" in options:
        assert 19 << 10 < max(path.stat().st_size for path in paths) <= 20 << 10


def test_tables_and_rows_share_the_columns_of_csv() -> None:
    first = gm.from_list(pa.table({"a": [1, None], "b": [None, None]}), parts=1)
    second = gm.from_list(pa.table({"c": ["=1+1"], "a": [2]}))
    first.union(second).union(gm.from_list([{"d": ""}])).write_csv("out", parts=1)
    (path,) = Path("out").glob("part-*")
    assert path.read_text() == 'a,b,c,d\n1,,,\n"",,,\n2,,"\'=1+1",\n,,,""\n'
