"""A column that no function changes comes out as it went in, and functions get only the columns that they read."""

from __future__ import annotations

import decimal
import functools
import json
import operator
import os
import sys
import time
from collections import UserDict
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gristmill._script.subscripts import fields_read
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from programs import hidden
from test_batches import files, read, same, typed

pytestmark = pytest.mark.filterwarnings("error::gristmill.GristmillWarning")
KEY = "a"


def assigns(row: Any) -> Any:
    row["a"] = 1
    return row["b"]


def rebinds(row: Any, other: Any = None) -> Any:
    row = other or row["a"]
    return row["b"]


def counts(row: Any) -> Any:
    row["a"] += 1


def branches(row: Any) -> Any:
    limit = 3
    for _ in range(limit):
        limit, first = limit + 1, row["a"]
    return [word for word in row["b"] if word > first] or (lambda: row["c"])()


@pytest.mark.each_version
def test_the_proof_finds_the_fields_or_gives_up() -> None:
    proven: list[tuple[Any, str]] = [
        (lambda row: row["a"] < "8" and not row["b"], "ab"),
        (lambda row, least=2: least < row["a"][0]["x"], "a"),
        (lambda row: row.get("a") or row.get("b", 0) or row.get("c", "none"), "abc"),
        (lambda row: any(word in row["a"] for word in row["b"]), "ab"),
        (lambda row: row[KEY] if "b" in row else None, "ab"),
        (lambda _: 1, ""),
        (operator.itemgetter("a", "b"), "ab"),
        (branches, "abc"),
    ]
    for function, fields in proven:
        assert fields_read(function) == set(fields), function
    unproven: list[Any] = [
        *(assigns, rebinds, counts, len, same, operator.itemgetter(0), functools.partial(same)),
        lambda row: row["a" + KEY],
        lambda row: row.get("a".upper()),
        lambda row: row.get("a", row),
        lambda row: row.pop("a"),
        lambda row: (row, row["a"]),
        lambda row, other: {row: other["a"]},
        lambda row: [same(row) for _ in "x"],
        lambda row: any(row for _ in row["a"]),
        lambda row: locals()["row"],
        lambda *rows: rows[0]["a"],
    ]
    assert [function for function in unproven if fields_read(function) is not None] == []

    # Python 3.14 compiles this to one subscript in each branch, and the proof then finds both.
    assert fields_read(lambda row: row["a" if KEY else "b"]) in (None, {"a", "b"})


def is_even(row: Any) -> bool:
    return row["id"] % 2 == 0


@pytest.mark.slow
@pytest.mark.parametrize("hide", [same, hidden])
def test_choosing_rows_and_columns_keeps_the_types(place: str, hide: Any) -> None:
    table = typed(3000)
    table = table.cast(table.schema.set(1, table.schema.field(1).with_metadata({"unit": "kg"})))
    pq.write_table(table, f"{place}/in.parquet", row_group_size=700)
    data = gm.read_parquet(f"{place}/in.parquet").filter(hide(lambda row: row["id"] % 2 == 0))
    data = data.rename({"id": "n"}).with_column("m", hide(lambda row: -row["n"]))
    data = data.sort_by(hide(lambda row: row["m"])).distinct(hide(lambda row: row["n"] // 4)).drop("price").sort_by("n").limit(500)
    data.sample(1).select("m", "at", "tags", "vector", "small").write_parquet(f"{place}/out")
    wanted = table.take(list(range(2, 2000, 4))).select(["at", "tags", "vector", "small"]).add_column(0, "m", [range(-2, -2000, -4)])
    assert read(f"{place}/out").equals(wanted)
    assert read(f"{place}/out").schema.field("small").metadata == {b"unit": b"kg"}


def test_a_function_gets_only_the_columns_that_it_reads(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    from gristmill._task.views import Source

    pq.write_table(typed(50), "in.parquet")
    decoded: set[str] = set()
    columns = Source.columns
    monkeypatch.setattr(Source, "columns", lambda *arguments: decoded.update(columns(*arguments)) or columns(*arguments))
    data = gm.read_parquet("in.parquet").filter(is_even).rename({"small": "s"}).with_column("id", lambda row: row["s"])
    with gm.in_process():
        assert data.to_arrow()["id"].to_pylist() == typed(50)["small"].to_pylist()[::2]
    assert decoded == {"id", "small"}
    data.explain()
    assert "in.parquet -> columns id, s, small -> filter is_even" in capsys.readouterr().out


@pytest.mark.parametrize("kind", ["parquet", "json"])
@pytest.mark.slow
def test_a_map_gets_only_the_fields_that_it_reads(place: str, kind: str) -> None:
    def inverse(row: Any) -> Any:
        time.sleep(0.002 * (row["n"] > 19_000))
        # The proof does not follow a call, so this one sees the row.
        return 1 / (row["n"] - 19_900), row.get("none", 0), fields_of_caller()

    def fields_of_caller() -> list[str]:
        return list(sys._getframe(1).f_locals["row"])

    rows = [{"text": f"{n:040}", "n": n, "items": [n]} for n in range(20_000)]
    getattr(gm.from_list(rows, parts=1), f"write_{kind}")(f"{place}/in")
    data = getattr(gm, f"read_{kind}")(f"{place}/in")
    assert data.filter(lambda row: row["items"][0] % 2).map(inverse).take(1) == [(1 / -19_899, 0, ["n", "items"])]
    with pytest.raises(ZeroDivisionError) as raised:
        data.map(inverse).count()
    assert raised.value.record == rows[19_900]  # type: ignore[attr-defined]
    with pytest.raises(KeyError) as missing:
        data.flat_map(lambda row: row["other"]).count()
    assert missing.value.record in rows  # type: ignore[attr-defined]


@pytest.mark.slow
def test_a_map_decodes_only_the_columns_that_it_reads(place: str) -> None:
    path, table = f"{place}/in.parquet", pa.table({"text": [f"{n:040}" for n in range(999)], "n": range(999)})
    pq.write_table(table, path, compression="none", use_dictionary=False)
    with open(path, "r+b") as file:
        file.seek(pq.read_metadata(path).row_group(0).column(0).data_page_offset)
        file.write(b"\xff" * 99)
    data = gm.read_parquet(path)
    assert (data.map(lambda row: row["n"]).sum(), data.map(lambda _: 1).sum()) == (sum(range(999)), 999)
    with pytest.raises(gm.JobError, match="damaged"):
        data.map(lambda row: row["text"]).count()
    with pytest.raises(gm.JobError, match="whose other columns cannot be read"):
        data.map(lambda row: 1 / row["n"]).count()


@pytest.mark.parametrize("failing", [7, 50_003, 99_999])
def test_the_row_of_an_error_is_found_again_among_those_that_pass_the_filters(failing: int) -> None:
    numbers = range(100_000)
    table = pa.table({"text": [f"{n * 7919:0200}" for n in numbers], "n": numbers, "odd": [n % 2 for n in numbers], "other": numbers})
    os.makedirs("in/day=3")
    pq.write_table(table, "in/day=3/rows.parquet", row_group_size=60_000, compression="none")
    data = gm.read_parquet("in", ["day", "n", "text"], filters=[("odd", "=", 1)]).filter(lambda row: row["n"] % 5).rename({"n": "m"})
    with pytest.raises(ZeroDivisionError) as raised:
        data.map(lambda row: row["day"] / (row["m"] - failing)).count()
    assert raised.value.record == {"day": 3, "m": failing, "text": table["text"][failing].as_py()}  # type: ignore[attr-defined]


@pytest.mark.one_version
def test_a_column_of_batches_needs_only_the_columns_that_it_reads() -> None:
    # Polars cannot hold the first column.
    data = gm.from_list(pa.table({"wide": pa.array([Decimal(10**60)], pa.decimal256(70, 0)), "n": [2]}))
    for options in ({}, {"retries": 1}):
        assert data.with_column("n", lambda frame: frame["n"] * 2, format="polars", **options).first() == {"wide": 10**60, "n": 4}
    with pytest.raises(KeyError) as raised:
        data.with_column("m", lambda batch: batch["n"] + batch["m"], format="numpy").count()
    assert list(raised.value.record) == ["wide", "n"]  # type: ignore[attr-defined]


@pytest.mark.parametrize("options", [{}, {"retries": 1}])
def test_the_record_of_an_error_is_whole(place: str, options: Any) -> None:
    pq.write_table(pa.table({"id": range(9), "text": list("abcdefghi"), "gone": range(9)}), f"{place}/in.parquet")
    data = gm.read_parquet(f"{place}/in.parquet").with_column("m", lambda row: row["id"] - 5).drop("gone").rename({"text": "t"})
    with pytest.raises(ZeroDivisionError) as raised:
        data.filter(lambda row: 1 / row["m"], **options).count()
    assert raised.value.record == {"id": 5, "t": "f", "m": 0}  # type: ignore[attr-defined]
    assert data.filter(lambda row: 1 / row["m"], **options).drop("m").limit(5).count() == 5


def test_a_function_that_changes_its_row_is_obeyed() -> None:
    table = pa.table({"n": pa.array(range(4), pa.int8()), "kept": pa.array(range(4), pa.int8()), "items": [[1]] * 4, "zero": [0.0] * 4})
    changes: list[Callable[[Any], Any]] = [
        lambda row: row.update(n=float(row["n"]), zero=-0.0) or True,
        lambda row: row["items"].append(row["n"]) or True,
        lambda row: row.update(new=1) or row.pop("n") + 1,
        lambda row: row["n"] % 2 or row.update(new=1) or True,
    ]
    for n, change in enumerate(changes):
        data = gm.from_list(table, parts=1).filter(change).cache()
        assert repr(data.collect()) == repr(list(filter(change, table.to_pylist())))
        assert n == 3 or data.to_arrow().schema.field("kept").type == pa.int8()


def test_new_cells_stay_as_they_are() -> None:
    shared: list[int] = []
    table = pa.table({"n": pa.array(range(4), pa.int8())})
    makers: list[Callable[[int], Any]] = [
        lambda n: {"at": [datetime(2026, 1, 1 + n)], "price": Decimal(n).scaleb(-2), "day": date.min if n else None},
        lambda n: shared.clear() or shared.append(n) or shared,  # type: ignore[func-returns-value]
        lambda n: n or 0.5,
        lambda n: (n, "a"),
        lambda n: {str(n): n},
        lambda n: Decimal(1).scaleb(-n),
        lambda n: {n},
    ]
    for make in makers:
        data = gm.from_list(table, parts=1).with_column("new", lambda row, make=make: make(row["n"])).repartition(2).cache()
        assert [repr(row["new"]) for row in data] == [repr(make(n)) for n in range(4)]
        assert data.drop("new").to_arrow().schema == table.schema
    with pytest.raises(gm.JobError, match="column new has text, but also integers"):
        gm.from_list(table).with_column("new", lambda row: row["n"] or "none").write_parquet("out")


@pytest.mark.one_version
@pytest.mark.parametrize("options", [{}, {"concurrency": 4, "on_error": "skip"}])
@pytest.mark.slow
def test_rows_find_their_table_again_after_other_interpreters(options: Any) -> None:
    def slow(row: Any) -> int:
        time.sleep(0.002)
        return 100 // (row["id"] % 7 if options else 1)

    pq.write_table(table := typed(900), "in.parquet", row_group_size=50)
    with gm.local(threads=4):
        data = gm.read_parquet("in.parquet").filter(lambda row: row["id"] // 50 % 3).with_column("new", slow, **options).filter(is_even)
        data.map_batches(same, format="pyarrow", size=64).filter(lambda row: slow(row) > 0).write_parquet("out")
    kept = [n for n in range(0, 900, 2) if n // 50 % 3 and (n % 7 or not options)]
    assert read("out").equals(table.take(kept).append_column("new", [[100 // (n % 7 if options else 1) for n in kept]]))


@pytest.mark.one_version
@pytest.mark.slow
def test_a_checkpoint_sees_a_change_in_a_column_that_no_function_reads() -> None:
    for n, text in enumerate("ab"):
        pq.write_table(pa.table({"id": [1, 2], "text": [text] * 2}), "in.parquet")
        with gm.local(checkpoint="kept"):
            assert gm.read_parquet("in.parquet").filter(is_even).write_parquet(f"out{n}").output.collect() == [{"id": 2, "text": text}]


@pytest.mark.slow
def test_dictionaries_and_tables_refuse_the_same_columns() -> None:
    rows = [{"a": 1, "b": 2}]
    for data in (gm.from_list(rows), gm.from_list(pa.Table.from_pylist(rows)).filter(lambda row: row["a"])):
        for wrong in (data.select("a", "c"), data.drop("c"), data.rename({"c": "d"}).with_column("e", lambda _: 1)):
            with pytest.raises(KeyError, match="column 'c' not found; the columns are 'a', 'b'"):
                wrong.count()
        with pytest.raises(ValueError, match="two columns 'b'"):
            data.rename({"a": "b"}).count()
        assert data.rename({"a": "b", "b": "a", "c": "d"}, strict=False).drop("a", "c", strict=False).to_arrow().to_pylist() == [{"b": 1}]
    with pytest.raises(TypeError, match="expected a row"):
        gm.from_list([1]).drop("a").count()


def test_an_empty_result_has_the_columns_of_its_table() -> None:
    pq.write_table(table := typed(10), "in.parquet")
    gm.read_parquet("in.parquet").filter(lambda row: row["id"] < 0).sort_by(is_even).drop("at").write_parquet("out")
    assert read("out").equals(table.drop_columns("at").slice(0, 0))


def test_each_column_has_its_direction_and_can_rank() -> None:
    rows = [{"shop": shop, "sold": sold} for sold in (1, None, 30, 2) for shop in ("ab", "b", "a")]
    wanted = [{"shop": shop, "sold": sold} for shop in ("b", "ab", "a") for sold in (None, 1, 2, 30)]
    for data in (gm.from_list(rows), gm.from_list(pa.Table.from_pylist(rows))):
        assert data.sort_by(["shop", "sold"], reverse=[True, False]).collect() == wanted
        assert (data.min("sold"), data.max(["shop", "sold"]), data.top(1, "sold")) == (rows[0], wanted[3], [rows[6]])
    with pytest.raises(ValueError, match="a column for each direction"):
        data.sort_by(len, reverse=[False])


@pytest.mark.slow
def test_arrays_keep_their_type_and_are_stacked() -> None:
    def image(n: int) -> Any:
        return np.full((2, 3), n, np.uint8)

    numbers = gm.from_list(pa.table({"n": range(6)}), parts=2)
    for n, data in enumerate(
        [numbers.map(lambda row: {**row, "pixels": image(row["n"])}), numbers.with_column("pixels", lambda row: image(row["n"]))]
    ):
        forms = data.map_batches(lambda batch: [(batch["pixels"].shape, batch["pixels"].dtype.name)], format="numpy")
        assert forms.collect() == [((3, 2, 3), "uint8")] * 2
        assert np.array_equal(next(data.iter_batches(6, format="numpy"))["pixels"], np.stack(list(map(image, range(6)))))
        ragged = data.with_column("vector", lambda row: np.ones(row["n"], np.float32) if row["n"] != 4 else None)
        ragged.with_column("score", lambda row: np.float32(row["n"])).write_parquet(f"out{n}", parts=2)
        assert read(f"out{n}").schema.types == [pa.int64(), pa.list_(pa.list_(pa.uint8())), pa.list_(pa.float32()), pa.float32()]
        wanted = [{"n": n, "pixels": image(n).tolist(), "vector": [1] * n if n != 4 else None, "score": n} for n in range(6)]
        assert read(f"out{n}").to_pylist() == wanted


@pytest.mark.slow
def test_what_a_function_returns_for_a_batch_becomes_rows() -> None:
    rows = [{"text": "a b"}, {"text": "c"}]
    data, words = gm.from_list(rows, parts=1), [["a", "b"], ["c"]]
    tokens = data.map_batches(lambda batch: UserDict(words=[text.split() for text in batch["text"]], n=np.arange(2)), format="numpy")
    assert tokens.collect() == [{"words": own, "n": n} for n, own in enumerate(words)]
    assert data.map_batches(lambda batch: (batch.slice(n, 1) for n in range(2)), format="pyarrow").collect() == rows
    assert gm.from_list([rows]).flat_map(pd.DataFrame).collect() == gm.from_list([rows]).flat_map(pd.DataFrame, retries=1).collect() == rows
    for source in (data, gm.from_list(pa.Table.from_pylist(rows))):
        split = source.with_column("words", lambda frame: frame["text"].str.split(), format="pandas")
        assert [row["words"] for row in split] == words
    for wrong, message in (({"a": [1], "b": [1, 2]}, "differ in their lengths"), ({"a": [1], "b": "x"}, "its column 'b' is 'x'")):
        with pytest.raises((TypeError, ValueError), match=message):
            data.map_batches(lambda _, wrong=wrong: wrong).count()
    with pytest.raises(ValueError, match="1 values for the column 'new' of 2 rows"):
        data.with_column("new", lambda _: [1], format="list").count()


def test_to_arrow_gives_the_columns_that_a_writer_gives() -> None:
    joined = gm.from_list([("ann", "Oslo"), ("bo", "Lima")]).left_join(gm.from_list([("ann", 5)])).sort_by(operator.itemgetter(0))
    totals = gm.from_list([{"total": 0}, {"total": Decimal("1.5")}, {"total": Decimal("-10.25")}], parts=3)
    kinds, zones = pa.array(["a"]), [pa.array([1], pa.timestamp("us", zone)) for zone in ("Europe/Oslo", "Asia/Tokyo")]
    first, second = (gm.from_list(pa.table({"kind": kind, "at": at})) for kind, at in zip([kinds, kinds.dictionary_encode()], zones))
    for n, data in enumerate([joined, totals, first.union(second)]):
        data.write_parquet(f"out{n}")
        assert data.to_arrow().to_pylist() == read(f"out{n}").to_pylist()
        assert pa.Table.from_batches(data.iter_batches()).equals(read(f"out{n}"))
    with pytest.raises((TypeError, ValueError), match="the column 'price'"):
        gm.from_list([{"price": "n/a"}, {"price": 4.25}], parts=1).map_batches(same, format="pyarrow").count()


def test_declared_columns_of_csv_have_their_types_without_values(capsys: pytest.CaptureFixture[str]) -> None:
    types, schema = {"n": int, "price": Decimal}, pa.schema([("n", pa.int64()), ("price", pa.decimal128(38, 0)), ("note", pa.string())])
    for n, text in enumerate(["", "NA,\\N,NA\n,,x\n"]):
        Path("in.csv").write_text("n,price,note\n" + text)
        data = gm.read_csv("in.csv", schema.names, types=types, null_values=["NA", "\\N"])
        data.write_parquet(f"out{n}")
        assert read(f"out{n}").schema == schema == data.to_arrow().schema
    assert data.collect() == [dict.fromkeys(schema.names), {"n": None, "price": None, "note": "x"}]
    assert "no effect" not in capsys.readouterr().err
    with pytest.raises(gm.DataError, match=r'add null_values=\["NA"\]'):
        gm.read_csv("in.csv", types=types).count()
    Path("in.csv").write_text("n,price\n12.00,0E-8\n-3.0,1.25E+1\n+4,-15e2\n")
    wanted = [(12, "0E-8"), (-3, "12.5"), (4, "-1500")]
    assert [(row["n"], str(row["price"])) for row in gm.read_csv("in.csv", types=types)] == wanted


def test_formats_of_times_mean_what_they_mean_to_strptime() -> None:
    formats = [
        "%Y-%m",
        "%Y",
        "%d %b",
        "%y%m%d %H",
        "%Y-%m-%d %H:%M:%S,%f",
        "%c",
        "%x %X %Z",
        "%Y %j %I %p",
        "%G-W%V-%u",
        "%Y %U %a",
        "%M%%f",
    ]
    moments = [datetime(1969, 12, 31, 12, 5, 9, 120_000), datetime(2026, 3, 1, 0, 59, 0, 7)]
    cells = [{format_: at.strftime(format_.replace("%Z", "UTC")) for format_ in formats} for at in moments]
    Path("in.csv").write_text("".join(",".join(map(json.dumps, row)) + "\n" for row in [formats, *map(dict.values, cells)]))
    got = gm.read_csv("in.csv", types={format_: (datetime, format_) for format_ in formats}).collect()
    assert got == [{format_: datetime.strptime(text, format_) for format_, text in row.items()} for row in cells]


@pytest.mark.slow
def test_the_schema_of_files_needs_none_of_their_rows(place: str) -> None:
    pq.write_table(table := typed(9), path := f"{place}/in.parquet")
    data = gm.read_parquet(path).filter(lambda row: 1 / row["id"]).sort_by("id").limit(5).rename({"id": "n"})
    assert data.schema() == table.rename_columns({"id": "n"}).schema
    assert data.select("n").left_join(gm.read_parquet(path, ["id", "small"]), left_on="n", right_on="id").schema().names == [
        "n",
        "id",
        "small",
    ]
    made = gm.read_parquet(path).select("small").with_column("new", lambda row: row["small"] and 0.5)
    assert made.schema() == pa.schema([("small", pa.int8()), ("new", pa.float64())]) == made.to_arrow().schema
    assert gm.from_list([{"a": None}, {"a": 1, "b": "x"}]).schema() == pa.schema([("a", pa.int64()), ("b", pa.string())])


@pytest.mark.one_version
@pytest.mark.parametrize("compress", [None, "gzip", "zstd"])
@pytest.mark.slow
def test_categories_keep_their_order(compress: Any) -> None:
    import duckdb

    names = ["low", "unused", "mid", "high"]
    cells = ["high"] * 600 + ["mid", None, "low", "high"] * 6000
    frame = pd.DataFrame({"level": pd.Categorical(cells, names, True), "kind": pd.Categorical(cells, names), "n": range(len(cells))})
    frame.to_parquet("in.parquet")
    data = gm.read_parquet("in.parquet")
    data.write_parquet("copy", compress=compress)
    pd.testing.assert_frame_equal(pd.read_parquet("copy"), frame)
    assert (
        gm.read_parquet("copy", filters=[("level", "=", "low")]).count()
        == duckdb.sql("from 'copy/*.parquet' where level = 'low'").shape[0]
        == 6000
    )
    data.shuffle(1).sort_by("n").limit(700).write_parquet("sorted")
    pd.testing.assert_series_equal(pd.read_parquet("sorted")["level"], frame["level"][:700])
    assert data.sort_by("level", reverse=True).first()["level"] == frame["level"].max()
    frame.assign(level=frame["level"].cat.reorder_categories(names[::-1])).to_parquet("other.parquet")
    gm.read_parquet("*.parquet").write_parquet("both")
    assert not pd.read_parquet("both")["level"].cat.ordered


def stored_bytes(data: Any) -> int:
    data.cache().count()
    return sum(data._node.operation.stored.sizes.values())


@pytest.mark.slow
def test_a_large_dictionary_is_not_repeated_in_each_batch() -> None:
    table = pa.table({"user": pa.array([f"user-{n:030}" for n in range(150_000)]).dictionary_encode()})
    pq.write_table(table, "in.parquet", dictionary_pagesize_limit=1 << 30)
    for data in (gm.read_parquet("in.parquet"), gm.from_list(table).sample(1)):
        assert stored_bytes(data) < 2 * table.nbytes and data.to_arrow()["user"].to_pylist() == table["user"].to_pylist()


@pytest.mark.slow
def test_the_metadata_of_a_file_stays_unless_it_is_stale(place: str) -> None:
    kept, n = {b"geo": b"x" * 50_000}, 20_000
    for name in "ab":
        own = {**kept, "name": name, "pandas": "{}", "org.apache.spark.sql.parquet.row.metadata": "{}"}
        schema = pa.schema([pa.field("n", pa.int64(), metadata=kept), ("k", pa.int64())], own)
        pq.write_table(pa.table([range(n), [1] * n], schema=schema), f"{place}/{name}.parquet")
    data = gm.read_parquet(f"{place}/*.parquet")
    mixed = data.shuffle(1).filter(lambda row: row["n"] % 2).distinct("n").sort_by("n", reverse=True).limit(9)
    assert mixed.to_arrow().schema.metadata == data.schema().metadata == kept
    mixed.write_parquet(f"{place}/mixed", partition_by="k")
    assert mixed.to_arrow().field("n").metadata == pq.read_schema(files(f"{place}/mixed")[0]).field("n").metadata == kept
    data.shuffle(1).map(dict).write_parquet(f"{place}/rows")
    gm.from_list([{"n": 1}]).write_parquet(f"{place}/given", schema=pa.schema([("n", pa.int8())], kept))
    for folder, wanted in (("mixed", kept), ("rows", {}), ("given", kept)):
        found = pq.read_metadata(files(f"{place}/{folder}")[0]).metadata
        assert {key: value for key, value in found.items() if not key.startswith((b"ARROW", b"gristmill"))} == wanted


def test_geoparquet_keeps_only_what_holds_for_all_rows() -> None:
    def geo(types: list[str], **more: Any) -> dict[str, Any]:
        return {"primary_column": "g", "columns": {"g": {"encoding": "WKB", "geometry_types": types, **more}}}

    for n, kind in enumerate(["Point", "Polygon"]):
        pq.write_table(pa.table({"g": [b""]}, metadata={"geo": json.dumps(geo([kind], bbox=[n] * 4))}), f"{n}.parquet")
    gm.read_parquet("*.parquet").write_parquet("out")
    assert json.loads(pq.read_metadata(files("out")[0]).metadata[b"geo"]) == geo(["Point", "Polygon"])


@pytest.mark.parametrize("is_table", [True, False])
def test_partitions_come_back_with_their_types(is_table: bool) -> None:
    columns: dict[str, list[Any]] = {
        "flag": [True, False, None],
        "hour": [datetime(2026, 3, 1, hour) for hour in (9, 10, 11)],
        "share": [0.5, 1.0, -2.0],
        "month": ["01", "2", "3"],
        "name": ["5 \u20ac", None, ""],
    }
    table = pa.table({"n": range(3), **columns, "small": pa.array(range(3), pa.int8() if is_table else None)})
    for n, by in enumerate([table.schema.names[1:], ["name"]]):
        data = gm.from_list(table if is_table else table.to_pylist()).write_parquet(f"out{n}", partition_by=by).output
        assert data.sort_by("n").to_arrow().select(table.schema.names).equals(table)
    assert sorted(os.listdir("out1"))[-3:] == ["name=", "name=5%20\u20ac", "name=__HIVE_DEFAULT_PARTITION__"]
    for name, value in [*((name, cells[2 if name == "name" else 0]) for name, cells in columns.items()), ("flag", "true"), ("month", 1)]:
        assert gm.read_parquet("out0", ["n"], filters=[(name, "=", value)]).collect() == [{"n": 2 if name == "name" else 0}]
    os.rename("out0/flag=true", "out0/flag=maybe")
    assert gm.read_parquet("out0/flag=maybe").first()["flag"] == "maybe"


@pytest.mark.one_version
@pytest.mark.slow
def test_a_wide_table_is_written_whole() -> None:
    columns = {f"c{n}": np.arange(9000) + n for n in range(1000)}
    table = pa.table({**columns, "kind": pa.array(["b", "a"] * 4500).dictionary_encode(), "nested": [{"a": 1, "b": [2]}] * 9000})
    gm.from_list(table, parts=1).write_parquet("out", parts=1)
    assert read("out").equals(table) and pq.read_metadata(files("out")[0]).num_row_groups == 2


def test_wide_decimals_sort_and_match_as_in_python() -> None:
    texts = ["1e45", "-1e45", "0.5", "-0.1", "1e-45", "-1e-45", "-255." + "0" * 44 + "1", "0", f"{2**52}." + "5" * 45, "1" * 40 + ".25"]
    for scale in (0, 45, 30):
        with decimal.localcontext() as context:
            context.prec = 200
            numbers = [n for n in map(Decimal, texts) if n == round(n, scale) and n.adjusted() < 76 - scale]
        data = gm.from_list(pa.table({"n": pa.array(numbers, pa.decimal256(76, scale))}))
        assert [row["n"] for row in data.sort_by("n")] == sorted(numbers)
        assert data.join(gm.from_list([{"n": n, "odd": {1}} for n in numbers]), "n").count() == len(numbers)


def test_a_frame_has_the_values_of_the_rows() -> None:
    rows = [{"stock": {"rye": 1}, "id": 2**64}, {"stock": {"oats": 2}, "id": 1}]
    for n, own in enumerate([rows, rows[:1], rows[1:]]):
        Path(f"{n}.json").write_text("".join(json.dumps(row) + "\n" for row in own))
    for paths in ("0.json", ["1.json", "2.json"]):
        assert repr(gm.read_json(paths).to_pandas().to_dict("records")) == repr(rows)


@pytest.mark.one_version
@pytest.mark.parametrize("format_", ["numpy", "pandas", "polars"])
def test_nanoseconds_and_wide_decimals_pass_each_format_at_any_depth(format_: str) -> None:
    def last_two(batch: Any) -> Any:
        return {name: column[1:] for name, column in batch.items()} if format_ == "numpy" else batch[1:]

    columns = {}
    for of, cells in (pa.time64("ns"), [5, 86_399_999_999_999, 1000]), (pa.decimal256(50, 2), list(map(Decimal, ("1", "-2.5", "1e30")))):
        shapes = [(of, [*cells[:2], None]), (pa.list_(of, 3), [cells] * 3), (pa.large_list(of), [None, cells, [None]])]
        shapes.append((pa.struct([("a", pa.map_(pa.string(), of)), ("b", pa.int8())]), [{"a": [("k", one)], "b": 1} for one in cells]))
        columns.update({str(own): pa.array(values, own) for own, values in shapes})
    pq.write_table(pa.table(columns), "in.parquet")
    gm.read_parquet("in.parquet").map_batches(last_two, format=format_).write_parquet("out")
    assert read("out").equals(pq.read_table("in.parquet").slice(1))


LEAVES: list[tuple[Any, Any]] = [
    (pa.null(), st.none()),
    (pa.bool_(), st.booleans()),
    *((of, st.integers(0, 127)) for of in (pa.int8(), pa.int16(), pa.int32(), pa.uint8(), pa.uint16(), pa.uint32())),
    (pa.int64(), st.integers(-(2**63), 2**63 - 1)),
    (pa.uint64(), st.integers(0, 2**64 - 1)),
    *((of, st.floats(allow_nan=False, width=32)) for of in (pa.float32(), pa.float64())),
    *((of, st.text(max_size=20)) for of in (pa.string(), pa.large_string())),
    *((of, st.binary(min_size=3, max_size=3)) for of in (pa.binary(), pa.large_binary(), pa.binary(3))),
    *((of, st.decimals(-99, 99, places=2)) for of in (pa.decimal128(5, 2), pa.decimal128(30, 2), pa.decimal256(50, 2))),
    *((of, st.dates()) for of in (pa.date32(), pa.date64())),
    *((pa.timestamp(unit, zone), st.integers(-(10**9), 10**9)) for unit in ("s", "ms", "us", "ns") for zone in (None, "Asia/Tokyo")),
    *((of, st.integers(0, 86_399)) for of in (pa.time32("s"), pa.time32("ms"), pa.time64("us"), pa.time64("ns"))),
    *((pa.duration(unit), st.integers(-(10**9), 10**9)) for unit in ("s", "ns")),
]


def nested(inner: Any) -> Any:
    """Types with the strategies of their values."""

    def optional(cells: Any) -> Any:
        return st.none() | cells

    wrappers: list[Callable[[Any, Any], Any]] = [
        lambda of, cells: (pa.list_(of), optional(st.lists(cells, max_size=3))),
        lambda of, cells: (pa.large_list(of), optional(st.lists(cells, max_size=3))),
        lambda of, cells: (pa.struct([("a", of), ("b", pa.int8())]), optional(st.fixed_dictionaries({"a": cells}))),
        lambda of, cells: (pa.map_(pa.string(), of), optional(st.lists(st.tuples(st.just("k"), cells), max_size=1))),
    ]
    return st.tuples(st.sampled_from(wrappers), inner).map(lambda both: both[0](*both[1]))


@st.composite
def tables(draw: Any) -> pa.Table:
    leaves = st.sampled_from(LEAVES).map(lambda leaf: (leaf[0], st.none() | leaf[1]))
    # pyarrow cannot read a missing list of a fixed size, nor one within something that is missing.
    fixed = st.sampled_from(LEAVES[1:]).map(lambda leaf: (pa.list_(leaf[0], 2), st.lists(leaf[1], min_size=2, max_size=2)))
    columns, rows = draw(st.lists(st.recursive(leaves, nested, max_leaves=3) | fixed, min_size=4, max_size=12)), draw(st.integers(0, 5))
    arrays = [pa.array(draw(st.lists(cells, min_size=rows, max_size=rows)), of) for of, cells in columns]
    for index in draw(st.lists(st.sampled_from([pa.int8(), pa.uint8(), pa.int32()]), max_size=2)):
        indices = pa.array(draw(st.lists(st.none() | st.integers(0, 2), min_size=rows, max_size=rows)), index)
        arrays.append(pa.DictionaryArray.from_arrays(indices, ["b", "c", "a"], ordered=draw(st.booleans())))
    arrays, metadata = [pa.array(range(rows), pa.int8()), *arrays], st.dictionaries(st.text("ab", min_size=1), st.text(), max_size=2)
    fields = [pa.field(f"c{n}", array.type, metadata=draw(metadata)) for n, array in enumerate(arrays)]
    return pa.table(arrays, schema=pa.schema(fields, draw(metadata)))


KEEPERS: dict[str, Callable[[Any], Any]] = {
    "filter": lambda data: data.filter(lambda row: row["c0"] >= 0).sample(1),
    "sort_by": lambda data: data.sort_by(lambda row: row["c0"]).distinct(lambda row: row["c0"]).sort_by("c0").limit(9),
    "with_column": lambda data: data.with_column("new", lambda row: row["c0"]).rename({"new": "old"}).drop("old"),
    "shuffle": lambda data: data.shuffle(1).repartition(2).union(data).cache().distinct("c0").select(data.schema().names),
    "join": lambda data: data.select("c0").join(data, "c0").full_join(data.select("c0"), "c0").sort_by("c0"),
    "map_groups": lambda data: data.group_by("c0").map_groups(same, format="pyarrow"),
    "column of a batch": lambda data: data.with_column("new", lambda batch: batch["c0"], format="pyarrow").drop("new"),
    **{name: operator.methodcaller("map_batches", same, format=name, size=3) for name in ("pyarrow", "numpy", "pandas", "polars")},
}


@pytest.mark.one_version
@pytest.mark.parametrize("name", KEEPERS)
@settings(
    max_examples=100 if os.environ.get("GRISTMILL_LONG") else 4, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck)
)
@given(table=tables())
def test_random_schemas_come_out_whole(name: str, table: pa.Table) -> None:
    pq.write_table(table, "in.parquet")
    KEEPERS[name](gm.read_parquet("in.parquet")).write_parquet("out", overwrite=True, allow_empty=True)
    got, wanted = read("out"), pq.read_table("in.parquet")
    assert got.schema == wanted.schema and (got.schema.metadata or {}) == (wanted.schema.metadata or {})
    for field, own, column in zip(wanted.schema, got.schema, got.columns):
        assert (own.metadata or {}) == (field.metadata or {})
        # Only the categories of an ordered dictionary pass a shuffle.
        is_loose = pa.types.is_dictionary(field.type) and not (field.type.ordered and len(wanted))
        assert column.to_pylist() == wanted[field.name].to_pylist() if is_loose else column.equals(wanted[field.name])
