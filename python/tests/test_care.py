"""The ordinary care of a nightly table: corrected and moved inputs, rebuilds, compaction and dropped days."""

from __future__ import annotations

import csv
import io
import json
import os
import shutil
import tarfile
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import command, succeeds
from test_examples import write_json

pytestmark = pytest.mark.one_version


def arrive(home: str, name: object, *rows: dict[str, Any]) -> None:
    os.makedirs(f"{home}/logs", exist_ok=True)
    write_json(f"{home}/logs/{name}.json", list(rows))


def night(home: str, **options: Any) -> gm.Result:
    mode = {} if {"overwrite", "replace_partitions"} & set(options) else {"append": True}
    return gm.read_json(f"{home}/logs").write_parquet(f"{home}/sales", partition_by="day", only_new=True, **mode, **options)


def numbers(table: str) -> list[int]:
    return sorted(row["n"] for row in gm.read_parquet(table))


def two_nights(home: str) -> str:
    for n in (1, 2):
        arrive(home, n, {"day": 1, "n": n})
        night(home)
    return f"{home}/sales"


@pytest.mark.slow
def test_a_touched_file_is_known_and_a_corrected_one_is_refused_until_it_is_redone(place: str) -> None:
    table = two_nights(place)
    os.utime(f"{place}/logs/1.json", (0, 1))
    night(place)

    arrive(place, 2, {"day": 1, "n": 3})
    with pytest.raises(gm.JobError, match='2.json has changed.*changed="accept".*changed="redo"'):
        night(place)

    night(place, changed="redo")
    assert numbers(table) == [1, 3]
    assert [(commit["action"], commit["inputs"]) for commit in gm.Table(table).state().commits[2:]] == [("append", 0), ("redo", 1)]


@pytest.mark.slow
@pytest.mark.parametrize("mode", ["overwrite", "replace_partitions"])
def test_a_rebuild_records_its_inputs(place: str, mode: str) -> None:
    table = two_nights(place)
    arrive(place, 3, {"day": 2, "n": 3})
    night(place, **{mode: True})
    arrive(place, 4, {"day": 2, "n": 4})
    night(place)
    assert numbers(table) == [1, 2, 3, 4]


@pytest.mark.slow
def test_what_would_double_the_next_night_is_refused(place: str) -> None:
    table = two_nights(place)
    for source in gm.read_json(f"{place}/logs"), gm.read_parquet(table):
        with pytest.raises(gm.JobError, match="would forget which files it has had"):
            source.write_parquet(table, partition_by="day", overwrite=True)

    arrive(place, 3, {"day": 2, "n": 3})
    gm.read_json(f"{place}/logs").write_parquet(table, partition_by="day", replace_partitions=True)
    with pytest.raises(gm.JobError, match="3.json, and has not recorded that file"):
        night(place)

    night(place, changed="accept")
    assert numbers(table) == [1, 2, 3]


def test_a_moved_project_goes_on_and_a_copy_must_be_confirmed() -> None:
    two_nights("first")
    os.rename("first", "moved")
    night("moved")

    os.rename("moved/logs", "larger-disk")
    os.symlink("../larger-disk", "moved/logs")
    night("moved")

    shutil.copytree("moved", "copy", copy_function=shutil.copyfile)
    with pytest.raises(gm.JobError, match="looks like its input.*moved=True"):
        night("copy")

    night("copy", moved=True)
    arrive("copy", 3, {"day": 1, "n": 3})
    night("copy")
    assert numbers("copy/sales") == [1, 2, 3]


def test_a_table_of_the_last_release_goes_on_in_another_folder() -> None:
    with tarfile.open(Path(__file__).parents[2] / "tests/it/cluster/released/5.tar.gz") as sample:
        sample.extractall()

    def add(**options: Any) -> list[str]:
        rows = gm.read_json("5/logs").with_column("sold", lambda row: int(row["sold"]), on_error="skip")
        result = rows.write_parquet("5/local-sales", partition_by="day", append=True, only_new=True, **options)
        return sorted(row["item"] for row in result.output)

    with pytest.raises(gm.JobError, match="looks like its input"):
        add()
    assert add(moved=True) == ["oats", "rye", "wheat"]

    gm.Table("5/local-sales").compact()
    write_json("5/logs/2026-03-03.json", [{"day": "2026-03-03", "item": "barley", "sold": "3"}])
    assert add() == ["barley", "oats", "rye", "wheat"]


def test_a_quiet_night_calls_no_function(place: str) -> None:
    table = two_nights(place)
    for n in (1, 2):
        os.unlink(f"{place}/logs/{n}.json")

    logs = gm.read_json(f"{place}/logs")
    other = gm.from_list([{"day": 1, "n": 9}]).map(lambda row: gm.counter("paid", "calls") or row)
    result = logs.union(other).write_parquet(table, partition_by="day", append=True, only_new=logs, per_run=True)
    assert (result.counters, gm.Table(table).state().version) == ({}, 2)

    with pytest.raises(gm.JobError, match="lgos"):
        gm.read_json(f"{place}/lgos").write_parquet(table, partition_by="day", append=True, only_new=True)


@pytest.mark.parametrize("format_, compress", [("parquet", None), ("parquet", "zstd"), ("csv", None), ("csv", "gzip"), ("json", "zstd")])
def test_compaction_keeps_all_rows_in_order(place: str, format_: str, compress: str | None) -> None:
    table = f"{place}/table"
    # CSV reads a missing value as empty text.
    shops = ["007", "a b", ""] if format_ == "csv" else ["007", "a b", "", None]
    for n in range(3):
        rows = [{"shop": shop, "note": f'line\n"{n}"'} for shop in shops]
        output = getattr(gm.from_list(rows), f"write_{format_}")(table, partition_by="shop", compress=compress, append=True).output
    before = output.collect()

    for _ in range(2):
        gm.Table(table).compact()
    state = gm.Table(table).state()
    assert (state.version, state.parts, state.rows) == (4, len(shops), 3 * len(shops))
    assert sorted(output, key=lambda row: repr(row["shop"])) == sorted(before, key=lambda row: repr(row["shop"]))
    assert succeeds("cat", table)


def test_compaction_leaves_large_files() -> None:
    for row in {"a": 1}, {"a": 2}, {"a": 3, "b": 4}, {"a": 5, "b": 6}, {"a": "x" * 1000}:
        gm.from_list([row]).write_csv("table", append=True)
    for _ in range(2):
        gm.Table("table").compact(max_file_size=1000)
    assert [path.read_text()[:12] for path in sorted(Path("table").glob("part-*"))] == ["a,b\nxxxxxxxx", "a,b\n1,\n2,\n3,"]
    assert gm.Table("table").state().version == 6


@pytest.mark.slow
def test_a_table_follows_another_by_its_commits(place: str) -> None:
    table = two_nights(place)

    def follow(**options: Any) -> int:
        rows = gm.read_parquet(table).map(lambda row: gm.counter("rows", "read") or row)
        return sum(rows.write_parquet(f"{place}/next", append=True, only_new=True, **options).counters.values())

    assert follow() == 2
    gm.Table(table).compact()
    assert follow() == 0

    gm.read_parquet(table).filter(lambda row: row["n"] == 2).write_parquet(table, partition_by="day", replace_partitions=True)
    with pytest.raises(gm.JobError, match="version 4 of its input .*sales \\(replace\\)"):
        follow()
    assert (follow(changed="redo"), numbers(f"{place}/next")) == (1, [2])


@pytest.mark.slow
def test_cached_rows_do_not_replace_later_ones(place: str) -> None:
    table = two_nights(place)
    cached = gm.read_parquet(f"{table}/day=1").cache()
    cached.count()
    arrive(place, "late", {"day": 1, "n": 3})
    night(place)
    with pytest.raises(gm.JobError, match="another job has written to day=1"):
        cached.write_parquet(table, partition_by="day", replace_partitions=True)
    assert numbers(table) == [1, 2, 3]


def test_a_dropped_day_stays_dropped(place: str) -> None:
    table = two_nights(place)
    for _ in range(2):
        gm.Table(table).drop_partitions("day=1")
        assert numbers(table) == pq.read_table(table)["n"].to_pylist() == []
    with pytest.raises(gm.JobError, match="no partition"):
        gm.Table(table).drop_partitions("day=7")

    arrive(place, 3, {"day": 2, "n": 3})
    night(place)
    with pytest.raises(gm.JobError, match='day=1 was dropped.*dropped="skip"'):
        night(place, overwrite=True)

    assert numbers(table) == [row["n"] for row in night(place, overwrite=True, dropped="skip").output] == [3]
    night(place, overwrite=True, dropped="restore")
    assert numbers(table) == [1, 2, 3]


def test_a_partition_is_not_replaced_under_another_spelling() -> None:
    gm.from_list([{"year": 2026.0, "n": 1}]).write_json("table", partition_by="year")
    with pytest.raises(gm.JobError, match="year=2026.0, but the job writes year=2026;"):
        gm.from_list([{"year": 2026, "n": 2}]).write_json("table", partition_by="year", replace_partitions=True)


@pytest.mark.slow
def test_a_partition_with_a_file_of_another_tool_is_not_replaced(place: str) -> None:
    table = two_nights(place)
    pq.write_table(pa.table({"n": [3]}), f"{table}/day=1/late.parquet")
    with pytest.raises(gm.JobError, match="day=1 has the file late.parquet"):
        gm.read_parquet(table).write_parquet(table, partition_by="day", replace_partitions=True)
    assert numbers(table) == [1, 2, 3]


def test_other_tools_find_a_partition_column_with_a_space() -> None:
    import duckdb

    gm.from_list([{"order date": 1, "n": 2}]).write_parquet("table", partition_by="order date")
    assert duckdb.sql("from 'table/**/*.parquet'").columns == pq.read_table("table").column_names == ["n", "order date"]


def test_skipped_records_are_those_of_the_rows_that_a_table_has(place: str) -> None:
    def add(**options: Any) -> list[object]:
        rows = gm.read_json(f"{place}/logs").with_column("n", lambda row: int(row["n"]), on_error="skip")
        rows.write_parquet(f"{place}/sales", partition_by="day", append=True, only_new=True, **options)
        return [entry["record"]["n"] for entry in gm.read_skipped(f"{place}/sales")]

    arrive(place, 1, {"day": 1, "n": 1})
    assert add() == []
    arrive(place, 2, {"day": 2, "n": 2}, {"day": 2, "n": "two"})
    assert add() == ["two"]
    arrive(place, 2, {"day": 2, "n": 2}, {"day": 2, "n": "2"})
    assert add(changed="redo") == []


def test_a_commit_that_stops_half_way_lists_no_skipped_record() -> None:
    gm.from_list([{"day": 1, "n": 1}]).write_parquet("sales", partition_by="day", append=True)
    rows = gm.from_list(["2", "two"]).map(lambda text: {"day": 2, "n": int(text)}, on_error="skip")
    Path("sales/day=2").touch()
    with pytest.raises(gm.JobError):
        rows.write_parquet("sales", partition_by="day", append=True)

    os.unlink("sales/day=2")
    rows.write_parquet("sales", partition_by="day", append=True)
    assert gm.read_skipped("sales").count() == 1


@pytest.mark.all_cases
@pytest.mark.parametrize("flags", [[], ["--context=test"]])
def test_the_command_line_takes_care_too(store: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path, flags: list[str]) -> None:
    monkeypatch.chdir(store)
    table = two_nights(f"ann/{tmp_path.name}")
    assert "has 2 rows in 1 part; it had 2 rows in 2 parts" in command("table", "compact", table, *flags).stderr
    shown = succeeds("table", "show", table, *flags)
    assert "day=1" in shown and "compact" in shown

    succeeds("table", "drop", table, "day=1", *flags)
    state = json.loads(succeeds("table", "show", table, "-o", "json", *flags))
    assert (state["rows"], state["inputs"], state["dropped"]) == (0, 2, ["day=1"])

    missing = command("table", "compact", f"{table}-missing", *flags)
    assert missing.returncode == 1 and "is not the output of a job" in missing.stderr


def test_only_its_owner_takes_care_of_a_table(store: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(store)
    table = two_nights(f"shared/{tmp_path.name}")
    for verb in ["compact", table], ["drop", table, "day=1"]:
        refused = command("table", *verb, "--context=test")
        assert refused.returncode == 1 and "your own files are below ann/" in refused.stderr
    assert gm.Table(table).state().version == 2


@pytest.mark.parametrize("hide", [gm.Dataset.cache, lambda rows: rows.limit(9)], ids=["cache", "limit"])
def test_an_overwrite_that_hides_its_files_is_refused(place: str, hide: Any) -> None:
    table = two_nights(place)
    with pytest.raises(gm.OutputExistsError, match="would forget which files"):
        hide(gm.read_json(f"{place}/logs")).write_parquet(table, partition_by="day", overwrite=True)

    night(place)
    assert numbers(table) == [1, 2]


@pytest.mark.parametrize("name", ["late.parquet", "part-0.parquet", "part-00000-5f1c2a-c000.snappy.parquet"])
def test_a_file_of_another_tool_is_read_whatever_its_name(tmp_path: Path, name: str) -> None:
    table = two_nights(str(tmp_path))
    pq.write_table(pa.table({"n": [3]}), f"{table}/day=1/{name}")
    assert numbers(table) == [1, 2, 3]

    with pytest.raises(gm.JobError, match="which no job has written"):
        gm.read_parquet(table).write_parquet(table, partition_by="day", replace_partitions=True)


def test_cat_prints_a_grown_table_with_one_header(tmp_path: Path) -> None:
    table = str(tmp_path / "sales")
    gm.from_list([{"item": 'two\n"lines"'}]).write_csv(table, append=True)
    gm.from_list([{"item": "oats", "sold, net": 2, "shop": "mill"}]).write_csv(table, append=True)

    printed = succeeds("cat", table)
    assert list(csv.reader(io.StringIO(printed))) == [["item", "sold, net", "shop"], ['two\n"lines"', "", ""], ["oats", "2", "mill"]]


@pytest.mark.parametrize("is_copied", [False, True], ids=["moved", "copied"])
def test_a_source_that_has_no_earlier_file_left_moves_with_its_table(tmp_path: Path, is_copied: bool) -> None:
    old, new = str(tmp_path / "old"), str(tmp_path / "new")
    two_nights(old)
    os.remove(f"{old}/logs/1.json")
    (shutil.copytree if is_copied else shutil.move)(old, new)
    arrive(new, 2, {"day": 1, "n": 20})

    with pytest.raises(gm.JobError, match="moved=True" if is_copied else "2.json has changed"):
        night(new)
    night(new, changed="redo", **({"moved": True} if is_copied else {}))
    assert numbers(f"{new}/sales") == [1, 20]


@pytest.mark.slow
def test_a_corrected_row_does_not_stay_in_its_old_partition(place: str) -> None:
    arrive(place, 1, {"day": 20, "n": 1})
    night(place)
    arrive(place, 1, {"day": 2, "n": 1})

    with pytest.raises(gm.JobError, match="would keep earlier rows in day=20"):
        night(place, replace_partitions=True)
    night(place, changed="redo")
    assert numbers(f"{place}/sales") == [1]


def test_skipping_a_dropped_day_does_not_remove_its_later_rows(place: str) -> None:
    table = two_nights(place)
    gm.Table(table).drop_partitions("day=1")
    arrive(place, 3, {"day": 1, "n": 9}, {"day": 3, "n": 3})
    night(place)
    arrive(place, 3, {"day": 1, "n": 9}, {"day": 3, "n": 30})

    with pytest.raises(gm.JobError, match="has got rows since it was dropped"):
        night(place, changed="redo", dropped="skip")
    night(place, changed="redo", dropped="restore")
    assert numbers(table) == [9, 30]
