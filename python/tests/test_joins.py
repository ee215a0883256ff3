"""Joins by the names of columns, and groups of rows, for tables and for dictionaries."""

from __future__ import annotations

import itertools
import math
import os
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any
from uuid import UUID

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from operations import joined_rows
from test_batches import read, same, typed

pytestmark = pytest.mark.filterwarnings("error::gristmill.GristmillWarning")
HOWS = {"inner": "join", "left": "left_join", "right": "right_join", "full": "full_join"}
ORDERS = [{"user": user, "day": date(2026, 1, 1 + n % 2), "note": f"o{n}"} for n, user in enumerate([1, 2, 2, None, 5, 1, 2])]
USERS = [{"note": f"u{n}", "user": user, "day": date(2026, 1, 1), "score": n / 2} for n, user in enumerate([2, 1, None, 2, 9])]


def ordered(rows: Any) -> list[str]:
    return sorted(map(repr, rows))


@pytest.mark.parametrize("how", HOWS)
def test_tables_and_dictionaries_join_alike(place: str, how: str) -> None:
    forms = [(gm.from_list(rows, parts=2), gm.from_list(pa.Table.from_pylist(rows), parts=2)) for rows in (ORDERS, USERS)]
    for (left, right), keys in zip(itertools.product(*forms), itertools.cycle([["user"], ["user", "day"], ["user", "day"]])):
        assert ordered(getattr(left, HOWS[how])(right, keys)) == ordered(joined_rows(ORDERS, USERS, keys, how))


@pytest.mark.parametrize("how", HOWS)
@pytest.mark.parametrize("is_table", [True, False])
# Older versions of pyarrow cannot read a missing list of a fixed size.
@pytest.mark.one_version
def test_the_columns_of_a_table_come_out_whole(how: str, is_table: bool) -> None:
    levels = pa.DictionaryArray.from_arrays(pa.array([n % 2 + 1 for n in range(60)], pa.int8()), ["low", "mid", "high"], ordered=True)
    table = typed(60).append_column("kind", pa.array(["a"] * 60).dictionary_encode())
    table = table.append_column(pa.field("level", levels.type, metadata={"unit": "m"}), levels).replace_schema_metadata({"geo": "{}"})
    pq.write_table(table, "in.parquet", row_group_size=25)
    others = [{"n": n, "text": str(n)} for n in range(30, 90)]
    other = gm.from_list(pa.Table.from_pylist(others) if is_table else others)
    getattr(other, HOWS[how])(gm.read_parquet("in.parquet"), left_on="n", right_on="id").write_parquet("out")
    got = read("out")
    assert len(got) == {"inner": 30, "full": 90}.get(how, 60) and got.schema.metadata == {b"geo": b"{}"}
    own = got.filter(got["id"].is_valid()).sort_by("id").drop_columns(["n", "text"])
    assert own.equals(table.slice(0 if how in ("right", "full") else 30)) and own.schema.field("level").metadata == {b"unit": b"m"}


@dataclass
class User:
    id: Any
    tags: Any


@pytest.mark.parametrize("how", ["left", "full"])
@pytest.mark.slow
def test_values_that_arrow_would_change_stay_as_they_are(how: str, capsys: pytest.CaptureFixture[str]) -> None:
    left = gm.from_list(pa.table({"id": pa.array([1, 2, 3, 4], pa.int8())}))
    right = gm.from_list([User(1.0, {"a"}), {"id": Decimal(2), "pair": (1, 2.5)}, {"id": True, "tags": np.ones(1), "more": b"x"}])
    wanted = [{"id": 1, "tags": {"a"}}, {"id": 2, "pair": (1, 2.5)}, {"id": 1, "tags": np.ones(1), "more": b"x"}]
    wanted += [{"id": n, "tags": None, "pair": None, "more": None} for n in (3, 4)]
    assert ordered(getattr(left, HOWS[how])(right, "id")) == ordered(wanted)
    assert "loses their types" in capsys.readouterr().err


@pytest.mark.one_version
@pytest.mark.slow
def test_large_sides_are_sorted_and_a_frequent_key_goes_to_disk() -> None:
    n, frequent = 1_300_000, 400_000
    ids = np.arange(n)
    left, right = pa.table({"id": ids, "a": ids * 2}), pa.table({"id": np.where(ids < frequent, 7, ids + n // 2), "b": ids})
    with gm.local(threads=2, memory="256MiB"):
        data = gm.from_list(left).union(gm.from_list(left.slice(7, 1))).left_join(gm.from_list(right), "id")
        got = data.to_arrow()
    assert data.profile.hottest_keys[0] == ("[7]", frequent + 2)
    wanted = pa.concat_tables([left, left.slice(7, 1)]).join(right, "id")
    assert got.sort_by([("id", "ascending"), ("b", "ascending")]).equals(wanted.sort_by([("id", "ascending"), ("b", "ascending")]))


@pytest.mark.parametrize("how", ["inner", "full"])
@pytest.mark.slow
def test_a_row_may_have_many_matches_and_feed_any_step(how: str) -> None:
    left, right = gm.from_list(pa.table({"k": [1] * 3, "a": range(3)})), gm.from_list(pa.table({"k": [1] * 30_000, "b": range(30_000)}))
    data = getattr(left, HOWS[how])(right, "k")
    assert data.count() == 90_000 and len(data.take(5)) == 5
    assert data.filter(lambda row: row["b"] < 2).with_column("c", lambda row: row["a"]).join(left, "a").count() == 6
    assert data.map_batches(same, format="pyarrow").union(data).map(lambda row: row["b"]).sum() == 6 * sum(range(30_000))


@pytest.mark.one_version
@pytest.mark.parametrize("how", ["inner", "left", "semi", "anti"])
def test_files_beside_a_small_side_give_what_a_stored_side_gives(place: str, how: str) -> None:
    # The rows of one batch have more matches than a task writes at once.
    left = pa.table({"key": [n % 3 if n % 7 else None for n in range(300)], "n": range(300), "day": [n // 100 for n in range(300)]})
    right = gm.from_list(pa.table({"key": [0, 1] * 150, "text": [f"{n:0200}" for n in range(300)]}))
    pq.write_to_dataset(left, f"{place}/left", partition_cols=["day"])

    def joined(rows: Any) -> Any:
        return rows.left_join(right, "key") if how == "left" else rows.join(right, "key", how=how)

    wanted = joined(gm.from_list(left)).to_arrow()
    found = joined(gm.read_parquet(f"{place}/left"))
    order = [(name, "ascending") for name in wanted.column_names]
    table = found.to_arrow()
    assert table.sort_by(order).equals(wanted.sort_by(order))
    assert found.map(lambda row: row["n"]).take(400) == table["n"][:400].to_pylist()


def test_a_folder_may_have_the_name_of_a_stored_side() -> None:
    os.mkdir("0-1-map1")
    pq.write_table(pa.table({"key": [1, 2]}), "0-1-map1/left.parquet")
    assert gm.read_parquet("0-1-map1").join(gm.from_list([{"key": 2}]), "key").collect() == [{"key": 2}]


def test_a_side_without_a_match_keeps_its_metadata() -> None:
    data, ids = gm.from_list(pa.table({"id": [1], "a": [2]}, metadata={"geo": "{}"})), gm.from_list(pa.table({"id": [9]}))
    assert [join(data, "id").to_arrow().schema.metadata for join in (ids.join, ids.left_join)] == [{b"geo": b"{}"}] * 2


def test_an_empty_side_still_has_its_columns() -> None:
    pq.write_table(table := typed(5), "in.parquet")
    data, ids = gm.read_parquet("in.parquet"), gm.from_list([{"id": 9}])
    assert ids.left_join(data.filter(lambda row: row["id"] > 9), "id").collect() == [{**dict.fromkeys(table.schema.names), "id": 9}]
    assert ids.full_join(gm.from_list([]), "id").collect() == [{"id": 9}] == gm.from_list([]).right_join(ids, "id").collect()
    data.join(gm.from_list(pa.table({"id": [9], "n": pa.array([1], pa.int8())})), "id").write_parquet("out")
    assert read("out").equals(table.slice(0, 0).append_column("n", pa.array([], pa.int8())))


@pytest.mark.parametrize("form", [list, pa.Table.from_pylist])
def test_mistakes_are_named(form: Any) -> None:
    data = gm.from_list(form([{"id": 1, "a": 2, "a_right": 3}]))
    with pytest.raises(KeyError, match="column 'key' not found; the columns are 'id'"):
        data.join(data, "key").count()
    with pytest.raises((ValueError, gm.JobError), match="two columns 'a_right'.*another suffix"):
        data.join(data, "id").count()
    for method in (data.join, data.full_join):
        with pytest.raises(TypeError, match="their types are int and str"):
            method(gm.from_list(form([{"id": "1"}])), "id").count()
    for options, message in (({"on": "id", "kind": "left"}, "unknown join option"), ({"left_on": "id"}, "both left_on and right_on")):
        with pytest.raises(TypeError, match=message):
            data.join(data, **options)


@pytest.mark.slow
@pytest.mark.parametrize("keys", [3, 700])
def test_a_group_has_all_its_rows_in_order_and_keeps_their_types(place: str, keys: int) -> None:
    table = typed(3000).append_column("key", pa.array([n % keys or None for n in range(3000)], pa.int16()))
    pq.write_table(table, f"{place}/in.parquet", row_group_size=700)
    groups = gm.read_parquet(f"{place}/in.parquet").group_by("key")
    groups.map_groups(lambda batch: batch, format="pyarrow").write_parquet(f"{place}/out")
    assert read(f"{place}/out").equals(table.take(sorted(range(3000), key=lambda n: n % keys)))
    wanted = [list(range(key, 3000, keys)) for key in range(keys)]
    assert groups.map_groups(lambda batch: [batch["id"].tolist()], format="numpy").collect() == wanted


def test_a_group_may_mix_tables_and_dictionaries() -> None:
    table = pa.table({"k": [1.0, math.nan] * 20, "n": range(40)})
    data = gm.from_list(table, parts=1).union(gm.from_list([{"k": 1, "n": 40}, {"k": math.nan, "n": 41}])).union(gm.from_list(table[:2]))
    wanted = [[*range(first, 42, 2), first] for first in (0, 1)]
    assert data.group_by("k").map_groups(lambda frame: [list(frame["n"])], format="pandas").collect() == wanted
    assert data.group_by(lambda row: row["n"] % 2).map_groups(lambda rows: [[row["n"] for row in rows]]).collect() == wanted


@pytest.mark.parametrize("options", [{}, {"concurrency": 2}])
def test_a_group_is_skipped_as_a_whole(options: Any) -> None:
    rows = [{"k": n % 2, "n": n} for n in range(5)]
    data = gm.from_list(rows).group_by("k").map_groups(lambda own: [1 / (3 - len(own))], on_error="skip", **options)
    assert data.collect() == [1.0] and [one["record"] for one in data.skipped] == [rows[::2]]


@pytest.mark.slow
@pytest.mark.one_version
def test_no_group_is_cut_between_tasks() -> None:
    ids = np.arange(3_000_000)
    data = gm.from_list(pa.table({"k": ids % 5, "n": ids, "m": ids})).group_by("k")
    assert data.map_groups(lambda batch: [len(batch)], format="pyarrow").collect() == [600_000] * 5


def test_a_table_keeps_its_types_beside_uneven_dictionaries() -> None:
    table = gm.from_list(pa.table({"id": [1, 2], "size": pa.array([3, 4], pa.int8())}))
    joined = table.join(gm.from_list([{"id": 1, "sold": 5, "note": None}, {"id": 2, "note": None}], parts=1), "id")
    assert ordered(joined) == ordered([{"id": 1, "size": 3, "sold": 5, "note": None}, {"id": 2, "size": 4, "note": None}])
    joined.write_parquet("out")
    for result in (joined.to_arrow(), pq.read_table("out")):
        assert result.schema.field("size").type == pa.int8()
        assert result.sort_by("id")["sold"].to_pylist() == [5, None]


def test_uuids_of_a_table_join_with_dictionaries() -> None:
    key = UUID(int=2**100 + 7)
    users = gm.from_list([{"id": key, "n": 1}]).write_parquet("users").output
    assert users.join(gm.from_list([{"id": key, "sold": 5}]), "id").collect() == [{"id": key, "n": 1, "sold": 5}]
