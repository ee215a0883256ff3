"""A batch stays a batch, with its types, until a function asks for rows."""

from __future__ import annotations

import json
import os
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import gristmill as gm
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from conftest import choose, succeeds

pytestmark = pytest.mark.filterwarnings("error::gristmill.GristmillWarning")


@pytest.mark.one_version
@pytest.mark.parametrize("index, n", [("int8", 100), ("int8", 128), ("uint8", 200), ("int16", 11_000)])
@pytest.mark.slow
def test_inputs_with_other_categories_give_a_readable_output(index: str, n: int) -> None:
    def table(day: int) -> pa.Table:
        texts = pa.DictionaryArray.from_arrays(pa.array([*range(n), None], index), [f"{day}-{i}" for i in range(n)])
        numbers = pa.DictionaryArray.from_arrays(texts.indices, range(day * n, day * n + n))
        nested = pa.StructArray.from_arrays([pa.ListArray.from_arrays(range(n + 2), texts)], ["tags"])
        return pa.table({"text": texts, "number": numbers, "nested": nested, "kind": ["a"] * (n + 1)})

    tables = list(map(table, range(3)))
    rows, whole = [row for own in tables for row in own.to_pylist()], gm.from_list(pa.concat_tables(tables), parts=1)
    with gm.local(threads=1):
        whole.write_parquet("copy")
        gm.read_parquet("copy").map_batches(lambda batch: batch, format="pyarrow").write_parquet("mapped", parts=1)
        gm.read_parquet("copy").write_parquet("folders", partition_by="kind")
    for folder in ("copy", "mapped", "folders"):
        assert gm.read_parquet(folder).collect() == pq.read_table(folder).to_pylist() == rows
    assert pq.read_table("copy")["text"].type == tables[0]["text"].type
    assert list(pd.read_parquet("copy")["text"].dropna()) == [row["text"] for row in rows if row["text"]]


def typed(n: int) -> pa.Table:
    """Columns whose types rows would lose."""
    return pa.table(
        {
            "id": pa.array(range(n), pa.uint32()),
            "small": pa.array([i % 100 if i % 7 else None for i in range(n)], pa.int8()),
            "vector": pa.array([[i, 0.5] for i in range(n)], pa.list_(pa.float32(), 2)),
            "tags": pa.array([[("a", i)] for i in range(n)], pa.map_(pa.string(), pa.int32())),
            "price": pa.array([Decimal(i * 37 % 1000 - 500).scaleb(-2) for i in range(n)], pa.decimal128(9, 2)),
            "at": pa.array([i * 1001 for i in range(n)], pa.timestamp("ns", "Europe/Oslo")),
        }
    )


def files(folder: str) -> list[Path]:
    return sorted(Path(folder).rglob("*.parquet"))


def read(folder: str) -> pa.Table:
    """All parts, which must have one schema."""
    return pa.concat_tables(pq.ParquetFile(part).read() for part in files(folder))


def same(batch: Any) -> Any:
    return batch


@pytest.mark.parametrize("where", ["local", "cluster"])
@pytest.mark.slow
def test_types_survive_each_operation_on_batches(where: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if where == "cluster":
        monkeypatch.chdir(request.getfixturevalue("store"))
    os.makedirs("ann/typed")
    pq.write_table(table := typed(3000), "ann/typed/in.parquet", row_group_size=700)

    def mapped(data: Any) -> Any:
        # The interpreters of the cluster lack pyarrow, and need none without a function.
        return data if where == "cluster" else data.map_batches(same, format="pyarrow", size=500)

    with choose(where, request):
        data = mapped(gm.read_parquet("ann/typed/in.parquet")).cache()
        again = mapped(data.union(gm.from_list(table)).shuffle(1).distinct("id").repartition(3))
        again.sort_by(["price", "at"], reverse=True).write_parquet("ann/typed/out")
        assert data.to_arrow().equals(table)
    assert read("ann/typed/out").equals(table.sort_by([("price", "descending"), ("at", "descending")]))


def test_what_no_function_touches_enters_no_interpreter(monkeypatch: pytest.MonkeyPatch) -> None:
    from gristmill._task.frames import Down
    from gristmill._worker.input import HANDLERS, Input

    pq.write_table(typed(3000), "in.parquet")
    Path("in.jsonl").write_text("".join(json.dumps({"id": n, "text": "é" * (n % 3)}) + "\n" for n in range(3000)))
    Path("in.csv").write_text("id,text\n" + "".join(f"{n},a\n" for n in range(3000)))
    seen: list[Any] = []
    monkeypatch.setattr(Input, "write", lambda _, lists: seen.extend(lists))
    monkeypatch.setitem(HANDLERS, Down.PAIRS, lambda _, frame: seen.append(frame))
    batches = gm.read_parquet("in.parquet")
    mixed = batches.union(batches).shuffle(1).distinct("id").repartition(2)
    with gm.in_process():
        for n, data in enumerate([mixed, gm.read_json("in.jsonl"), gm.read_csv("in.csv", types={"id": int})]):
            data.sort_by("id").write_parquet(f"out{n}")
            assert read(f"out{n}")["id"].to_pylist() == list(range(3000)) and data.count() == len(data.to_arrow()) == 3000
    assert seen == []


def test_batches_have_their_size_in_each_format() -> None:
    table = pa.table({"n": pa.array(range(2500), pa.int16()), "vector": pa.array([[1, 2]] * 2500, pa.list_(pa.float32(), 2))})
    pq.write_table(table, "in.parquet", row_group_size=300)
    Path("in.jsonl").write_text(
        "".join(json.dumps({"n": n, "long": "x" * 300, **({"late": 0.5} if n > 1700 else {})}) + "\n" for n in range(2500))
    )
    for data in (gm.read_parquet("in.parquet"), gm.read_json("in.jsonl"), gm.from_list(table, parts=1)):
        for format_, kind in (("list", list), ("pyarrow", pa.RecordBatch), ("pandas", pd.DataFrame), ("numpy", dict)):
            seen = data.map_batches(
                lambda batch: [(type(batch), len(batch["n"] if type(batch) is dict else batch))], size=1000, format=format_
            )
            assert seen.collect() == [(kind, 1000), (kind, 1000), (kind, 500)]
    doubled = gm.from_list(table).map_batches(lambda arrays: {**arrays, "vector": arrays["vector"] * 2}, format="numpy").to_arrow()
    assert doubled.schema == table.schema and doubled["vector"].to_pylist() == [[2, 4]] * 2500
    assert [len(batch) for batch in gm.from_list(table).iter_batches(999)] == [999, 999, 502]
    assert [arrays["vector"].shape for arrays in gm.from_list(table).iter_batches(2000, format="numpy")] == [(2000, 2), (500, 2)]
    assert list(gm.from_list(range(3)).iter_batches(2, format="list")) == [[0, 1], [2]]


def test_a_function_may_use_its_memory_again() -> None:
    memory = np.zeros(3)

    def numbered(rows: list[int]) -> pa.Table:
        memory[:] = rows
        return pa.table({"n": memory})

    data = gm.from_list(range(9), parts=1).map_batches(numbered, size=3).map_batches(same, format="pyarrow")
    assert [row["n"] for row in data] == list(range(9))


@pytest.mark.slow
def test_rows_of_stored_batches_are_those_of_their_library() -> None:
    table = typed(5)
    frame = pd.DataFrame({"at": pd.to_datetime(["2026-01-01"]), "set": [{1}]})
    table_rows = table.to_pylist()
    for row in table_rows:
        # In a row, only a time with nanoseconds is a Timestamp.
        if row["at"] is not None and not row["at"].nanosecond:
            row["at"] = row["at"].to_pydatetime()

    for given_, rows in ((table, table_rows), (frame, frame.to_dict("records")), (frame[["at"]], frame[["at"]].to_dict("records"))):
        assert repr(gm.from_list(given_).repartition(2).collect()) == repr(rows)
    large = gm.from_list(pa.table({"n": [2**53 + 1, None]})).map_batches(same, format="pandas")
    assert large.collect() == [{"n": 2**53 + 1}, {"n": None}]


@pytest.mark.slow
def test_tasks_that_disagree_get_one_schema(place: str) -> None:
    first = pa.table({"n": pa.array([1], pa.int8()), "kept": pa.array([1], pa.int16()), "late": pa.array([None], pa.float64())})
    second = pa.table({"late": ["a"], "n": [0.5], "new": pa.array([2], pa.uint8())})
    pq.write_table(first, f"{place}/a.parquet")
    data = gm.read_parquet(f"{place}/a.parquet").union(gm.from_list([{"n": 3}])).union(gm.from_list(second))
    wanted = pa.table(
        {
            "n": [1, 3, 0.5],
            "kept": pa.array([1, None, None], pa.int16()),
            "late": [None, None, "a"],
            "new": pa.array([None, None, 2], pa.uint8()),
        }
    )
    data.write_parquet(f"{place}/out", parts=3)
    assert read(f"{place}/out").equals(wanted)
    assert gm.from_list(first).union(gm.from_list(second)).sort_by("n").collect() == [*second.to_pylist(), *first.to_pylist()]
    with pytest.raises(gm.JobError, match="column n has integers, but also text"):
        gm.from_list(first).union(gm.from_list(pa.table({"n": ["one"]}))).write_parquet(f"{place}/mixed")


def test_columns_that_keep_appearing_are_all_written() -> None:
    rows = [{"text": "x" * 200, f"c{n // 1500}": n} for n in range(12_000)]
    gm.from_list(rows, parts=1).write_parquet("out", parts=1, compress="zstd")
    assert [{name: cell for name, cell in row.items() if cell is not None} for row in read("out").to_pylist()] == rows
    assert pq.ParquetFile(files("out")[0]).metadata.row_group(0).column(0).compression == "ZSTD"


def test_an_empty_result_keeps_its_columns() -> None:
    table = typed(10)
    pq.write_table(table, "in.parquet")
    pq.write_table(table.slice(0, 0), "empty.parquet")
    for n, data in enumerate(
        [
            gm.read_parquet("empty.parquet").map_batches(same, format="pyarrow"),
            gm.read_parquet("in.parquet").map_batches(lambda batch: batch.slice(0, 0), format="pyarrow").sort_by("id"),
            gm.read_parquet("in.parquet", filters=[("id", ">", 99)]),
        ]
    ):
        data.write_parquet(f"out{n}", partition_by=["small"] * (n == 2))
        assert read(f"out{n}").equals(table.slice(0, 0)) and data.to_arrow().equals(table.slice(0, 0))
    data.write_csv("csv")
    assert succeeds("cat", "csv") == ",".join(table.schema.names) + "\n"
    assert gm.read_parquet("empty.parquet").map_batches(lambda batch: batch[0][0].as_py(), format="pyarrow").to_arrow().num_rows == 0


@pytest.mark.slow
def test_a_schema_gives_the_types_or_says_why_not() -> None:
    schema = pa.schema([pa.field("n", pa.int8(), False), ("vector", pa.list_(pa.float32(), 2)), ("tags", pa.map_(pa.string(), pa.int8()))])
    row = {"n": 1, "vector": [0.5, 1], "tags": [("a", 1)]}
    for n, (records, rows) in enumerate(
        [
            ([{**row, "other": 1}], [row]),
            ([tuple(row.values())], [row]),
            (pa.table({"n": [2], "vector": [[1, 2]]}), [{"n": 2, "vector": [1, 2]}]),
            ([], []),
        ]
    ):
        gm.from_list(records).write_parquet(f"out{n}", schema=schema)
        assert read(f"out{n}").equals(pa.Table.from_pylist(rows, schema))
    named = pa.schema([("who", pa.struct([("name", pa.string()), ("age", pa.int8())]))])
    assert gm.from_list([{"who": ("ann", 5)}]).write_parquet("named", schema=named).output.first() == {"who": {"name": "ann", "age": 5}}
    for cell in (300, 1.5, None, "one"):
        with pytest.raises(ValueError, match="the column 'n'"):
            gm.from_list([{"n": cell}]).write_parquet("refused", schema=schema)


def test_partitions_of_batches_keep_their_types() -> None:
    table = typed(500)
    gm.from_list(table).write_parquet("out", partition_by="small")
    assert len(files("out")) == len(set(table["small"].to_pylist()))
    assert read("out/small=3").equals(table.filter(pc.equal(table["small"], 3)).drop_columns("small"))


def test_columns_order_rows_and_batches_alike() -> None:
    prices = [Decimal(text) for text in ("0.10", "-0.10", "0.50", "-7.25", "1.00", "12345678901234567890.10", "12345678901234567890.09")]
    rows = [{"price": price, "day": date(2026, 1, 1 + n % 2), "list": [n % 3], "n": n} for n, price in enumerate(prices)]
    both = gm.from_list(rows).union(gm.from_list(pa.Table.from_pylist(rows)))
    for names in (["price"], ["day", "list"]):
        assert both.sort_by(names).collect() == sorted(rows * 2, key=lambda row: [row[name] for name in names])  # noqa: B023
    assert both.distinct("price").count() == len(rows) and [row["n"] for row in both.distinct("day")] == [0, 1]
    with pytest.raises(KeyError, match="column 'prize' not found; the columns are 'price'"):
        both.sort_by("prize").count()


@pytest.mark.one_version
def test_neighbours_read_a_dataset_and_are_read_by_it() -> None:
    import duckdb
    import polars

    class Exporter:
        def __arrow_c_stream__(self, requested_schema: object = None) -> object:
            return typed(9).__arrow_c_stream__(requested_schema)

    assert pa.table(gm.from_list(Exporter())).equals(typed(9))
    data = gm.from_list([{"n": 1}, {"n": 0.5, "text": "a"}], parts=2).cache()
    wanted = [{"n": 1, "text": None}, {"n": 0.5, "text": "a"}]
    assert polars.DataFrame(data).to_dicts() == wanted and duckdb.sql("select sum(n) from data").fetchall() == [(1.5,)]
    assert gm.from_list(data).collect() == data.collect()
    narrow = gm.from_list(pa.table({"n": pa.array([1], pa.int8())})).map_batches(
        lambda frame: frame.with_columns(m=frame["n"]), format="polars"
    )
    assert narrow.to_arrow().schema.types == [pa.int8()] * 2
    assert repr(gm.from_list(duckdb.sql("select sum(range) as n from range(4)")).collect()) == "[{'n': 6}]"


def test_a_job_file_keeps_the_types_of_its_tables() -> None:
    pq.write_table(typed(50), "in.parquet")
    Path("job.py").write_text("batch_format = 'pyarrow'\ndef map_batch(_, batch): return batch\n")
    gm.run("job.py", "in.parquet", "out", map_only=True, output_format="parquet")
    assert read("out").equals(typed(50))


def test_masks_of_different_sizes_keep_their_shapes() -> None:
    masks = [[[True], [False]], None, [[False, True]]]
    pq.write_table(pa.table({"mask": masks}), "in.parquet")
    rows = gm.read_parquet("in.parquet")

    shapes = rows.map_batches(lambda batch: [getattr(cell, "shape", None) for cell in batch["mask"]], format="numpy")
    assert shapes.collect() == [(2, 1), None, (1, 2)]
    assert rows.map_batches(dict, format="numpy").to_arrow()["mask"].to_pylist() == masks


def test_images_of_different_sizes_keep_their_shapes() -> None:
    def image(row: dict[str, int]) -> Any:
        return np.full((row["n"], 2, 3), row["n"], "uint8") if row["n"] else None

    def describe(batch: dict[str, Any]) -> list[str]:
        return ["none" if cell is None else f"{cell.dtype} {cell.shape}" for cell in batch["image"]]

    pq.write_table(pa.table({"n": [2, 0, 3]}), "in.parquet")
    images = gm.read_parquet("in.parquet").with_column("image", image)
    described = images.with_column("form", describe, format="numpy")
    assert described.to_arrow()["form"].to_pylist() == ["uint8 (2, 2, 3)", "none", "uint8 (3, 2, 3)"]
    assert images.map_batches(dict, format="numpy").to_arrow().to_pydict() == images.to_arrow().to_pydict()
    assert described.map(lambda row: getattr(row["image"], "shape", None)).collect() == [(2, 2, 3), None, (3, 2, 3)]


@pytest.mark.parametrize(
    "type_, whole, incomplete",
    [
        (pa.list_(pa.int8(), 2), [100, 1], [2, None]),
        (pa.list_(pa.list_(pa.uint8(), 1), 2), [[200], [1]], [[2], [None]]),
        (pa.list_(pa.uint8(), 2), [200, 1], None),
        (pa.list_(pa.list_(pa.int64(), 1)), [[2**60 + 1]], [None]),
        (pa.list_(pa.bool_()), [True], [None]),
        (pa.list_(pa.int8()), [100, 1], [None]),
        (pa.large_list(pa.float32()), [0.1], [None]),
        (pa.list_(pa.list_(pa.int16())), [[30_000], [1]], [[2], [None, 3]]),
        (pa.struct({"items": pa.list_(pa.int8())}), {"items": [100]}, {"items": [None]}),
    ],
    ids=str,
)
def test_a_missing_item_does_not_change_the_arrays_of_other_rows(type_: pa.DataType, whole: object, incomplete: object) -> None:
    def doubled(batch: dict[str, Any]) -> list[str]:
        cell = batch["cell"][0]
        return [repr(2 * (cell["items"] if type(cell) is dict else cell))]

    def rows(*cells: object) -> gm.Dataset[Any]:
        return gm.from_list(pa.table({"cell": pa.array(cells, type_)}), parts=1)

    mixed = rows(whole, incomplete, None, whole)
    assert mixed.map_batches(doubled, format="numpy").collect() == rows(whole).map_batches(doubled, format="numpy").collect()
    assert mixed.map_batches(lambda batch: batch, format="numpy").to_arrow().equals(mixed.to_arrow())
