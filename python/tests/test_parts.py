"""How records are divided among tasks and files: small inputs, `parts`, `partition_by`, and ranges."""

from __future__ import annotations

import functools
import gzip
import os
import warnings
from datetime import date
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pytest


def parts_of(folder: str) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in Path(folder).rglob("part-*"))


@pytest.mark.slow
def test_small_files_fill_batches_and_parts_and_keep_their_names(place: str) -> None:
    os.mkdir(f"{place}/in")
    for n in range(150):
        # Each file has its own header, and every other lacks its last line feed.
        text = (f"a,b\n{n},x\n" if n % 2 else f"b,a\nx,{n}").encode() * (n != 7)
        Path(f"{place}/in/{n:03}.csv" + ".gz" * (n == 9)).write_bytes(gzip.compress(text) if n == 9 else text)
    rows, numbers = gm.read_csv(f"{place}/in"), [n for n in range(150) if n != 7]
    named = rows.map(lambda row: (os.path.basename(gm.input_file())[:3], int(row["a"])))
    batches = named.map_batches(lambda batch: [batch], size=64).collect()
    assert list(map(len, batches)) == [64, 64, 21] and sum(batches, []) == [(f"{n:03}", n) for n in numbers]
    # A function that asks for the file of its batch gets batches of one file.
    names = gm.read_csv(f"{place}/in/00*").map_batches(lambda batch: [os.path.basename(gm.input_file())[:3]] * len(batch))
    assert names.collect() == [f"{n:03}" for n in numbers[:9]]
    assert gm.read_text(f"{place}/in").write_text(f"{place}/out").output.count() == 2 * 149
    assert parts_of(f"{place}/out") == ["part-00000"]


@pytest.mark.slow
def test_a_checkpoint_keeps_small_files_apart_unless_they_share_batches(capsys: Any) -> None:
    for files in (3, 4):
        for n in range(files):
            Path(f"{n}.txt").write_text(f"{n}\n")
        with gm.local(checkpoint="kept"):
            assert gm.read_text("*.txt").map(int).collect() == list(range(files))
            assert gm.read_text("*.txt").map_batches(lambda batch: [len(batch)]).collect() == [files]
    assert "reused 3 of 4 map tasks" in capsys.readouterr().err


def test_errors_name_their_file_among_small_ones() -> None:
    for n in range(9):
        Path(f"{n}.json").write_text(f"{n}\n" * 3 + "{\n" * (n == 5))
    with pytest.raises(gm.DataError, match=r"5\.json.*byte 6"):
        gm.read_json("*.json").count()
    with pytest.raises(ZeroDivisionError) as raised:
        gm.read_text("*.json").map(lambda line: 1 / (int(line) - 3)).count()
    assert "3.json near byte 0" in str(raised.value.__cause__)
    gm.from_list([1]).write_parquet("table")
    Path("table/part-00001.parquet").touch()
    with pytest.raises(gm.TaskError, match="part-00001.parquet is not a Parquet file"):
        gm.read_parquet("table/*.parquet").count()


@pytest.mark.slow
def test_a_chosen_number_of_parts_has_even_sizes_and_keeps_the_order(place: str) -> None:
    data = gm.from_list(range(1000, 1100), parts=3).union(gm.from_list(range(1100, 2000), parts=1))
    assert data.repartition(8).map_batches(lambda batch: [len(batch)]).collect() == [125] * 8
    assert data.write_csv(f"{place}/out", parts=4).output.map(lambda row: int(row["value"])).collect() == list(range(1000, 2000))
    assert {os.path.getsize(f"{place}/out/{name}") for name in parts_of(f"{place}/out")} == {len("value\n") + 250 * 5}
    assert gm.from_list([]).write_text(f"{place}/none", parts=2).output.count() == 0 and len(parts_of(f"{place}/none")) == 2


def test_a_table_is_cut_within_its_batches(place: str) -> None:
    def sizes(data: Any, parts: int) -> list[int]:
        return data.repartition(parts).map_batches(lambda batch: [len(batch)], size=10**6, format="pyarrow").collect()

    pieces = [gm.from_list(pa.table({"n": range(start, end)}), parts=1) for start, end in [(0, 1), (1, 1), (1, 3), (3, 100)]]
    assert sizes(functools.reduce(gm.Dataset.union, pieces), 4) == [25] * 4

    table = pa.table({"n": range(300_000), "text": [f"{n:020}" for n in range(300_000)]})
    large = gm.from_list(table, parts=3)
    assert all(abs(size - 300_000 / 7) < 1000 for size in sizes(large, 7))
    assert large.repartition(7).to_arrow().equals(table)


CITIES = ["Oslo", "a/b=c%20 ?", "", None, "null", "..", "東京", "007"]
ROWS = [{"n": n, "city": CITIES[n % 8], "year": 2025 + n % 3} for n in range(100)]


def test_partitions_are_read_back_as_they_were(place: str) -> None:
    for write in ("write_parquet", "write_json"):
        output = getattr(gm.from_list(ROWS), write)(f"{place}/{write}", partition_by=["year", "city"]).output
        assert output.sort_by(lambda row: row["n"]).collect() == ROWS and len(parts_of(f"{place}/{write}")) == 24
    assert gm.from_list([]).write_parquet(f"{place}/none", ["a", "b"], partition_by="a").output.count() == 0
    gm.from_list([(date(2026, 1, n % 2 + 1), n) for n in range(5)]).write_text(f"{place}/text", partition_by="day")
    assert Path(f"{place}/text/day=2026-01-02/part-00000").read_text() == "1\n3\n"


@pytest.mark.one_version
def test_other_tools_prune_partitions() -> None:
    import duckdb
    import pyarrow.dataset as ds

    gm.from_list(ROWS).write_parquet("out", partition_by=["city", "year"])
    table = ds.dataset("out", partitioning="hive")
    assert table.to_table().sort_by("n").to_pylist() == ROWS and len(list(table.get_fragments(ds.field("city") == CITIES[1]))) == 3
    assert duckdb.sql("select n, city, year from 'out/*/*/*.parquet' order by n").fetchall() == [tuple(row.values()) for row in ROWS]


@pytest.mark.parametrize(
    "record, by, message",
    [
        ({"a": 1}, "b", 'lacks the column "b"'),
        ({"a": 1}, "a", "needs a column besides"),
        ({"a": [1], "b": 1}, "a", "a cannot name a folder"),
        ({"a": "x" * 300, "b": 1}, "a", "more than 255 bytes"),
    ],
)
def test_what_names_no_folder_is_refused(record: Any, by: str, message: str) -> None:
    with pytest.raises(gm.JobError, match=message):
        gm.from_list([record]).write_parquet("out", partition_by=by)
    assert not os.path.exists("out")


@pytest.mark.one_version
def test_a_large_row_group_is_divided_among_tasks(place: str) -> None:
    import pyarrow.parquet

    rows = [{"n": n, "noise": [os.urandom(500)] * (n % 3)} for n in range(9000)]
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), f"{place}/one.parquet", compression="none", use_dictionary=False)
    batches = gm.read_parquet(f"{place}/one.parquet").map_batches(lambda batch: [batch], size=10**6).collect()
    assert len(batches) >= 3 and sum(batches, []) == rows


def test_a_group_on_disk_is_closed_without_a_warning() -> None:
    sizes = gm.from_list(range(9)).map(lambda n: (0, os.urandom(1 << 20))).group_by_key().map_values(len)
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("default")
        assert sizes.collect() == [(0, 9)] and not caught


def test_a_range_is_no_list() -> None:
    assert gm.from_list(range(10**15, 0, -3)).limit(2).collect() == [10**15, 10**15 - 3]
    assert gm.from_list(range(0)).collect() == [] and gm.from_list(range(5), parts=9).collect() == list(range(5))


@pytest.mark.slow
def test_shuffle_mixes_all_parts_by_its_seed(place: str) -> None:
    data = gm.from_list(range(500), parts=2).union(gm.from_list(range(500, 1000), parts=2))
    first, again, other = (data.shuffle(seed).collect() for seed in (1, 1, 2))
    assert first == again != other and sorted(first) == list(range(1000))
    assert {n // 250 for n in first[:40]} == {0, 1, 2, 3} and not any(abs(a - b) == 500 for a, b in zip(first[:9], first[1:]))


def test_many_unions_keep_their_order() -> None:
    data = gm.from_list([0])
    for n in range(1, 20):
        data = data.union(gm.from_list([n]).count_by_value().keys() if n % 7 == 0 else gm.from_list([n]))
    assert data.union(data).collect() == [*range(20)] * 2


def test_show_prints_text_as_text(capsys: Any) -> None:
    gm.from_list([{"city": "東京", "note": "\x1b[2J\n"}, {"city": "x" * 50}, {}]).show(2)
    header = [f"{'city':42}note", f"{'str':42}str", "-" * 40 + "  " + "-" * 11]
    expected = [*header, '"東京"' + " " * 36 + r'"\x1b[2J\n"', '"' + "x" * 38 + "…", "(the first 2 records)"]
    assert capsys.readouterr().out.splitlines() == expected
    for action in ("first", "min", "max", "mean"):
        with pytest.raises(ValueError, match=f"{action} of an empty Dataset"):
            getattr(gm.from_list([]), action)()
