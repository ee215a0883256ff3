"""Totals by column, and the sorts that drop rows early. `oracle/totals.py` has them in random programs."""

from __future__ import annotations

import json
import math
import random
import statistics
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

FUNCTIONS = ("count", "count_distinct", "sum", "mean", "std", "min", "max", "first", "last", "list")
EVERY_TOTAL = {function: ("x", function) for function in FUNCTIONS}


def sales(rows: int, keys: int) -> pa.Table:
    """Half of the rows have one key. The floats have very different magnitudes."""
    chance = random.Random(rows)
    key = [chance.choice([0, chance.randrange(keys)]) for _ in range(rows)]
    x = [chance.choice([None, 0.5, chance.uniform(-1, 1) * 10 ** chance.randint(-30, 30)]) for _ in range(rows)]
    return pa.table({"key": pa.array(key, pa.int32()), "x": x, "n": range(rows)})


def as_parquet(table: pa.Table, folder: str) -> gm.Dataset[Any]:
    pq.write_table(table, f"{folder}/in.parquet", row_group_size=len(table) // 4 + 1)
    return gm.read_parquet(f"{folder}/in.parquet")


def as_json(table: pa.Table, folder: str) -> gm.Dataset[Any]:
    rows = [{name: cell for name, cell in row.items() if cell is not None} for row in table.to_pylist()]
    Path(folder, "in.json").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return gm.read_json(f"{folder}/in.json")


SOURCES: dict[str, Callable[[pa.Table, str], gm.Dataset[Any]]] = {
    "parquet": as_parquet,
    "json": as_json,
    "dictionaries": lambda table, _: gm.from_list(table.to_pylist(), parts=3),
    "views": lambda table, folder: as_parquet(table, folder).with_column("x", lambda row: row["x"]),
    "rows of a map": lambda table, folder: as_parquet(table, folder).map(dict),
    "batches": lambda table, folder: as_parquet(table, folder).map_batches(lambda batch: batch, format="pyarrow", size=70),
}


def in_python(table: pa.Table) -> list[dict[str, Any]]:
    groups: dict[int, list[Any]] = {}
    for row in table.to_pylist():
        groups.setdefault(row["key"], []).append(row["x"])

    rows = []
    for key, cells in sorted(groups.items()):
        numbers = [cell for cell in cells if cell is not None]
        total = math.fsum(numbers) if numbers else None
        counts = {"count": len(numbers), "count_distinct": len(set(numbers))}
        sums = {"sum": total, "mean": total / len(numbers) if numbers else None}
        spread = pytest.approx(statistics.stdev(numbers), rel=1e-15, abs=0) if len(numbers) > 1 else None
        choices = {"min": min(numbers, default=None), "max": max(numbers, default=None), "first": cells[0], "last": cells[-1]}
        rows.append({"key": key, **counts, **sums, "std": spread, **choices, "list": cells})
    return rows


@pytest.mark.parametrize("source", SOURCES)
def test_totals_are_those_of_plain_python(source: str, place: str) -> None:
    table = sales(600, 100)
    assert SOURCES[source](table, place).group_by("key").agg(**EVERY_TOTAL).collect() == in_python(table)


@pytest.mark.slow
@pytest.mark.one_version
def test_totals_that_spill_equal_duckdb_and_have_the_same_files() -> None:
    duckdb = pytest.importorskip("duckdb", reason="needs DuckDB")
    table = sales(150_000, 10**6)
    totals = as_parquet(table, ".").group_by("key").agg(**EVERY_TOTAL)
    for name, options in {"tight": {"memory": "16MiB", "threads": 2}, "roomy": {"threads": 1}}.items():
        with gm.local(**options):
            totals.write_parquet(name)

    tight, roomy = ([path.read_bytes() for path in sorted(Path(name).glob("part-*"))] for name in ("tight", "roomy"))
    assert len(tight) > 1
    assert tight == roomy

    exact = "count(x), count(distinct x), min(x), max(x), first(x order by n), last(x order by n), list(x order by n)"
    expected = duckdb.sql(f"select key, {exact} from 'in.parquet' group by key order by key").fetchall()
    got = pq.read_table("tight").drop_columns(["sum", "mean", "std"])
    assert list(zip(*got.to_pydict().values())) == expected


def test_integers_and_decimals_never_wrap() -> None:
    wide = Decimal("9" * 36 + ".99")
    columns = {"key": [1, 1, 2], "signed": [2**63 - 1] * 3, "price": pa.array([wide] * 3, pa.decimal128(38, 2))}
    groups = as_parquet(pa.table(columns), ".").group_by("key")

    assert [row["sum"] for row in groups.agg(sum=("price", "sum")).collect()] == [Decimal("1" + "9" * 36 + ".98"), wide]
    integers = groups.agg(sum=("signed", "sum"))
    assert integers.collect() == [{"key": 1, "sum": 2**64 - 2}, {"key": 2, "sum": 2**63 - 1}]
    integers.write_parquet("out")
    assert pq.read_table("out")["sum"].to_pylist() == [2**64 - 2, 2**63 - 1]
    assert integers.to_arrow()["sum"].to_pylist() == [2**64 - 2, 2**63 - 1]


def test_the_types_of_totals_are_known_without_rows() -> None:
    types = {"key": pa.int8(), "price": pa.decimal128(9, 2), "wait": pa.duration("ms"), "at": pa.timestamp("ms", "Asia/Tokyo")}
    empty = as_parquet(pa.schema(types).empty_table(), ".")
    totals = empty.group_by("key").agg(n="count", sum=("price", "sum"), wait=("wait", "mean"), last=("at", "max"))

    expected = pa.schema({"key": pa.int8(), "n": pa.int64(), "sum": pa.decimal128(38, 2), "wait": pa.duration("us"), "last": types["at"]})
    totals.write_parquet("out")
    assert [totals.schema(), totals.to_arrow().schema, pq.read_table("out").schema] == [expected] * 3
    assert empty.agg(n="count", sum=("price", "sum")) == {"n": 0, "sum": None}


def test_cells_keep_their_types_after_a_function_that_declares_none() -> None:
    table = pa.table({"key": pa.array([1, None], pa.int8()), "x": pa.array([0.1, None], pa.float32())})
    rows = gm.from_list(table).map_batches(lambda batch: batch, format="pyarrow")
    totals = rows.group_by("key").agg(most=("x", "max"), all=("x", "list")).to_arrow()
    assert totals.schema.types == [pa.int8(), pa.float32(), pa.list_(pa.float32())]


def test_keys_are_equal_as_in_python_and_cells_keep_their_types() -> None:
    rows = [(1, 1), (1.0, 2), (True, 3), (Decimal("1.0"), 4), ("1", 0.5), ("1", 1), (None, None), ((1, "a"), Decimal("0.1"))]
    totals = gm.from_list([{"key": key, "x": x} for key, x in rows], parts=3).group_by("key").agg(sum=("x", "sum"), all=("x", "list"))
    expected = [(None, None, [None]), (1, 10, [1, 2, 3, 4]), ("1", 1.5, [0.5, 1]), ((1, "a"), Decimal("0.1"), [Decimal("0.1")])]
    assert repr([tuple(row.values()) for row in totals]) == repr(expected)


def test_a_table_of_the_script_keeps_its_zone() -> None:
    moment = datetime(2026, 3, 1, tzinfo=timezone(timedelta(hours=9)))
    latest = gm.from_list(pa.table({"at": [moment - timedelta(1), moment]})).agg(at=("at", "max"))["at"]
    assert latest.isoformat() == moment.isoformat()


def test_a_function_may_give_the_key() -> None:
    rows = gm.from_list([{"key": n} for n in range(5)])
    totals = rows.group_by(lambda row: row["key"] % 2).agg(all=("key", "list"))
    assert totals.collect() == [{"key": 0, "all": [0, 2, 4]}, {"key": 1, "all": [1, 3]}]


@pytest.mark.parametrize("hide", [lambda rows: rows, lambda rows: rows.map(dict)], ids=["known", "unknown"])
def test_describe_takes_columns_of_any_type(hide: Callable[[Any], Any]) -> None:
    rows = hide(gm.from_list([{"n": 1, "name": "rye", "tags": [2]}, {"n": 3, "name": "oats"}, {"n": 5, "name": None}]))
    assert [tuple(row.values()) for row in rows.describe()] == [
        ("n", 3, 0, 3.0, 2.0, "1", "5"),
        ("name", 2, 1, None, None, "oats", "rye"),
        ("tags", 1, 2, None, None, "[2]", "[2]"),
    ]
    assert rows.filter(lambda row: row["n"] > 9).mean("n") is None


@pytest.mark.parametrize(
    ("totals", "kind", "message"),
    [
        ({}, TypeError, "at least one total"),
        ({"key": "count"}, ValueError, "is a key"),
        ({"n": "sum"}, TypeError, "a column and the name of a function"),
        ({"n": ("x", "nunique")}, ValueError, "did you mean 'count_distinct'"),
        ({"n": ("x", "median")}, ValueError, "map_groups computes any other"),
        ({"n": ("y", "sum")}, KeyError, "column 'y' not found"),
        ({"n": ("x", "sum")}, gm.TaskError, "in the column 'x', \"1.4\" cannot be added; convert the text"),
    ],
)
def test_mistakes_are_named(totals: dict[str, Any], kind: type[Exception], message: str) -> None:
    Path("in.csv").write_text("key,x\na,1.4\na,0.2\n")
    with pytest.raises(kind, match=message):
        gm.read_csv("in.csv", types=str).group_by("key").agg(**totals).collect()


def test_a_row_that_lacks_a_column_is_the_record_of_the_error() -> None:
    with pytest.raises(KeyError, match="column 'x' not found") as caught:
        gm.from_list([1, 2]).map(lambda n: {"x": n} if n == 1 else {"y": n}).sum("x")
    assert caught.value.record == {"y": 2}


@pytest.mark.parametrize("records", [[1.0, None, 3.0], [timedelta(1), Decimal(1)]])
def test_a_failed_sum_shows_only_records_of_the_user(records: list[Any]) -> None:
    for action in (gm.Dataset.sum, gm.Dataset.mean):
        with pytest.raises(TypeError) as caught:
            action(gm.from_list(records, parts=1))
        assert getattr(caught.value, "record", records[0]) in records
        assert "gristmill" not in str(getattr(caught.value, "__notes__", ""))


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("key", ["key", ["key", "n"], lambda row: row["key"]], ids=["column", "columns", "function"])
def test_a_sort_with_a_limit_gives_the_first_rows_of_the_whole_sort(source: str, key: Any) -> None:
    rows = SOURCES[source](sales(900, 8), ".")
    for reverse in (False, True):
        ordered = rows.sort_by(key, reverse=reverse).map(lambda row: row["n"])
        assert ordered.take(7) == ordered.collect()[:7]


def test_tasks_pass_on_only_the_rows_that_a_sort_needs(monkeypatch: pytest.MonkeyPatch) -> None:
    records = []
    add_report = gm.Profile._add

    def note_records(profile: gm.Profile, report: Any) -> None:
        records.append(report["steps"][0]["records"])
        add_report(profile, report)

    monkeypatch.setattr(gm.Profile, "_add", note_records)
    rows = as_parquet(pa.table({"n": range(4000), "digit": list(range(10)) * 400}), ".")

    assert [row["n"] for row in rows.sort_by("n", reverse=True).take(3)] == [3999, 3998, 3997]
    assert records[-1] < 20
    assert sorted(row["n"] for row in rows.distinct("digit")) == list(range(10))
    assert records[-1] == 10
