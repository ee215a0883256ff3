"""Sources that other libraries or the calling program provide."""

from __future__ import annotations

import os
import re
import tracemalloc
from pathlib import Path

import gristmill as gm
import pyarrow as pa
import pyarrow.csv as csv
import pyarrow.dataset as ds
import pyarrow.orc
import pyarrow.parquet as pq
import pytest
from kinds import KINDS, pairs
from operations import shown

TABLE = pa.table({"n": pa.array(range(1000), pa.int16()), "day": [n // 400 for n in range(1000)], "tags": [["a"], None] * 500})


def dataset_in(format_: str) -> ds.Dataset:
    if format_ == "memory":
        return ds.dataset(TABLE)
    if format_ == "union":
        pq.write_table(TABLE.drop_columns("day"), "old")
        return ds.dataset([dataset_in("feather"), ds.dataset("old")])
    if format_ == "orc":
        pyarrow.orc.write_table(TABLE, "in")
        return ds.dataset("in", format="orc")
    ds.write_dataset(TABLE, "in", format=format_, partitioning=["day"], partitioning_flavor="hive", max_rows_per_group=150)
    return ds.dataset("in", format=format_, partitioning="hive")


@pytest.mark.parametrize("format_", ["parquet", "feather", "orc", "union", "memory"])
def test_a_dataset_gives_what_pyarrow_gives(format_: str) -> None:
    dataset = dataset_in(format_)
    rows, whole = gm.read_dataset(dataset), dataset.to_table()
    assert rows.to_arrow() == whole and rows.collect() == whole.to_pylist() and rows.count() == len(whole)
    assert rows.filter(lambda row: row["n"] < 7).to_arrow() == dataset.to_table(filter=ds.field("n") < 7)
    assert rows.map(lambda row: row["n"]).take(500) == whole["n"].to_pylist()[:500]
    for day in (1, 9):
        chosen, wanted = gm.read_dataset(dataset, ["n"], filters=[("day", "=", day)]), dataset.to_table(["n"], ds.field("day") == day)
        chosen.write_parquet(f"out-{day}")
        assert pq.read_table(f"out-{day}") == wanted and chosen.count() == len(wanted)


@pytest.mark.one_version
def test_a_dataset_may_have_a_file_system_of_fsspec() -> None:
    import fsspec

    pq.write_table(TABLE, "in")
    rows = gm.read_dataset(ds.dataset("in", filesystem=fsspec.filesystem("dir", path=os.getcwd(), target_protocol="file")))
    assert rows.map(lambda row: (gm.input_file(), row["n"])).sum_by_key().collect() == [("in", sum(range(1000)))]


def test_a_dataset_of_csv_keeps_the_options_of_its_format() -> None:
    for content, options in [
        ("a,b\ncafé,1\n".encode("utf-16"), {"read_options": csv.ReadOptions(encoding="utf-16")}),
        ("a,b\nÃ©,1\n".encode("latin-1"), {"read_options": csv.ReadOptions(encoding="latin-1")}),
        (b"a,b\n1,2\n3\n", {"parse_options": csv.ParseOptions(invalid_row_handler=lambda _: "skip")}),
    ]:
        Path("in").write_bytes(content)
        dataset = ds.dataset("in", format=ds.CsvFileFormat(**options))
        assert gm.read_dataset(dataset).to_arrow() == dataset.to_table()

    assert gm.read_dataset(dataset).map(lambda _: gm.input_file()).collect() == dataset.files
    assert gm.read_dataset(dataset, ["a"], filters=ds.field("b") > 2).to_arrow() == dataset.to_table(["a"], ds.field("b") > 2)


def test_a_column_of_a_dataset_may_be_a_nested_field() -> None:
    pq.write_table(pa.table({"id": [100], "user": [{"id": 1, "home": {"city": "Oslo"}}]}), "in")
    dataset = ds.dataset("in")
    for columns in (["user.id"], ["user.home.city", "id"]):
        assert gm.read_dataset(dataset, columns).to_arrow() == dataset.to_table(columns)
    with pytest.raises(ValueError, match="'id' is repeated"):
        gm.read_dataset(dataset, ["id", "user.id"])
    with pytest.raises(ValueError, match="a scan of its own"):
        gm.read_dataset(dataset, ["id", "__fragment_index"])
    with pytest.raises(TypeError, match="a list of names"):
        gm.read_dataset(dataset, {"key": ds.field("id")})


def test_a_dataset_with_a_filter_of_its_own_is_refused() -> None:
    with pytest.raises(ValueError, match="filter"):
        gm.read_dataset(dataset_in("union").filter(ds.field("n") < 7))


@pytest.mark.slow
def test_a_checkpoint_reads_a_dataset_again_but_keeps_its_calls() -> None:
    def paid(row: dict[str, int]) -> int:
        os.mkdir(f"call-{row['n']}")
        return row["n"]

    for numbers in ([1, 2], [1, 3]):
        pq.write_table(pa.table({"n": numbers}), "in")
        with gm.local(checkpoint="kept"):
            assert gm.read_dataset(ds.dataset("in")).map(paid, retries=0).collect() == numbers


def test_a_cache_outlives_the_files_of_its_dataset() -> None:
    rows = gm.read_dataset(dataset_in("orc")).cache()
    rows.count()
    os.unlink("in")
    assert rows.to_arrow() == TABLE


@pytest.mark.slow
@pytest.mark.one_version
def test_the_refusal_of_a_delta_table_has_the_line_that_reads_it() -> None:
    import deltalake

    deltalake.write_deltalake('a "table"', TABLE, partition_by="day")
    deltalake.DeltaTable('a "table"').delete("n % 400 > 0")
    with pytest.raises(gm.UsageError) as refusal:
        gm.read_parquet('a "table"').count()
    rows = eval(re.findall("write (gm.*);", str(refusal.value))[0]).sort_by("n")
    assert rows.collect() == TABLE.take([0, 400, 800]).to_pylist()


@pytest.mark.parametrize("kind", KINDS)
def test_a_generator_gives_the_records_and_the_parts_of_a_list(kind: str) -> None:
    records = pairs(kind, 50)[0]
    of_generator, of_list = (gm.from_list(own, parts=3).map_batches(lambda batch: [batch]) for own in (iter(records), records))
    assert shown(of_generator.collect()) == shown(of_list.collect())


def test_a_generator_is_not_held_in_memory() -> None:
    tracemalloc.start()
    data = gm.from_list({"bytes": bytes(1 << 20)} for _ in range(40))
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 15 << 20 and data.count() == 40
