"""`explode`, `unnest`, row numbers, random splits, and semi and anti joins. The programs of `oracle` compare them with DuckDB."""

from __future__ import annotations

import random
from datetime import date, datetime, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import script
from gristmill._operators.choosing import hasher
from gristmill._operators.numbering import BLOCK

pytestmark = pytest.mark.filterwarnings("error::gristmill.GristmillWarning")
FORMS = [list, pa.Table.from_pylist]
POSTS = [
    {"id": 1, "tags": ["a", None], "votes": [5], "by": {"name": "ann", "age": 30}},
    {"id": 2, "tags": [], "votes": None, "by": {"name": "bo", "age": None}},
    {"id": 3, "tags": None, "votes": [7, 8], "by": None},
]


def cells(data: gm.Dataset[Any], *names: str) -> list[tuple]:
    return [tuple(row.values()) for row in data.select(*names)]


@pytest.mark.parametrize("form", FORMS)
def test_lists_and_structs_are_taken_apart(form: Any) -> None:
    posts = gm.from_list(form(POSTS), parts=1)
    assert cells(posts.explode("tags"), "id", "tags") == [(1, "a"), (1, None)]

    flat = posts.explode("tags", "votes", keep_empty=True).unnest("by", separator=".")
    wanted = [(1, "a", 5, "ann"), (1, None, None, "ann"), (2, None, None, "bo"), (3, None, 7, None), (3, None, 8, None)]
    assert cells(flat, "id", "tags", "votes", "by.name") == wanted
    assert sorted(flat.schema().names) == ["by.age", "by.name", "id", "tags", "votes"]


@pytest.mark.one_version
def test_a_result_without_rows_has_its_types() -> None:
    visit = pa.struct([("at", pa.timestamp("ns", "Asia/Tokyo")), ("n", pa.int16())])
    pq.write_table(pa.table({"id": pa.array([1], pa.int8()), "visits": pa.array([[]], pa.list_(visit))}), "in.parquet")
    data = gm.read_parquet("in.parquet").explode("visits").unnest("visits").cast({"n": pa.float32()}).with_row_index()
    wanted = pa.schema([("index", pa.int64()), ("id", pa.int8()), visit.field("at"), ("n", pa.float32())])
    for result in (data, data.random_split([0.5, 0.5])[0], data.join(gm.from_list([]), "id", how="semi")):
        assert result.schema() == wanted
        assert result.to_arrow().schema == wanted


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_a_column_of_another_kind_or_a_taken_name_is_refused(form: Any) -> None:
    posts = gm.from_list(form(POSTS))
    for data, error, message in [
        (posts.explode("id"), TypeError, "explode needs lists, but the column 'id' has"),
        (posts.unnest("tags"), TypeError, "unnest needs structs or dictionaries, but the column 'tags' has"),
        (posts.rename({"id": "name"}).unnest("by"), ValueError, "two columns 'name'"),
        (posts.with_row_index("id"), ValueError, "two columns 'id'"),
        (posts.explode("tag"), KeyError, "column 'tag' not found"),
        (posts.random_split([1], key="user")[0], KeyError, "column 'user' not found"),
    ]:
        with pytest.raises(error, match=message):
            data.collect()


def test_exploded_rows_share_no_cell() -> None:
    def with_item(row: dict) -> list:
        row["seen"].append(row["n"])
        return row["seen"]

    assert gm.from_list([{"n": (1, 2), "seen": []}]).explode("n").map(with_item).collect() == [[1], [2]]


@pytest.mark.parametrize("calls_function", [False, True])
def test_a_large_cell_is_repeated_in_several_batches(calls_function: bool) -> None:
    table = pa.table({"text": ["a", "b" * 2**20, "c"], "n": [["0"], list(map(str, range(1, 39))), ["39.0"]]})
    data = gm.from_list(table, parts=1)
    if calls_function:
        data = data.filter(lambda row: row["n"])

    # The engine cannot cast the last item, which is not in the first batch.
    result = data.explode("n").cast({"n": int}).to_arrow()
    assert result["n"].num_chunks > 1
    assert result.to_pydict() == {"text": ["a", *["b" * 2**20] * 38, "c"], "n": list(range(40))}


def test_the_fields_of_undeclared_results_become_columns() -> None:
    rows = gm.from_list([None, {"x": 1}, {"y": 2}, {}]).map(lambda point: {"point": point})
    assert cells(rows.unnest("point"), "x", "y") == [(None, None), (1, None), (None, 2), (None, None)]


@pytest.mark.one_version
def test_rows_are_numbered_in_order_by_several_tasks(place: str) -> None:
    # The stored rows have one part, which is too large for one task.
    count = 3 * BLOCK
    pq.write_table(pa.table({"n": range(count), "text": ["x" * 300] * count}), f"{place}/in.parquet")
    numbered = gm.read_parquet(f"{place}/in.parquet").sort_by("n", reverse=True).cache().with_row_index(offset=1)
    assert numbered.to_arrow(["index", "n"]).to_pydict() == {"index": list(range(1, count + 1)), "n": list(range(count))[::-1]}
    assert [row["index"] for row in numbered.take(2)] == [1, 2]

    sizes = numbered.map_batches(lambda batch: [len(batch)], format="pyarrow", size=count).collect()
    assert len(sizes) > 1


@pytest.mark.one_version
def test_a_split_has_exact_sizes_however_its_input_is_divided() -> None:
    count = 2 * BLOCK + 1
    fractions = [0.7, 0, 0.2995, 0.0005]
    parts = [part.collect() for part in gm.from_list(range(count), parts=3).random_split(fractions, seed=1)]
    assert list(map(len, parts)) == [5735, 0, 2454, 4]
    assert sorted(sum(parts, [])) == list(range(count))
    # Later releases must give the same parts.
    assert parts[3] == [609, 1126, 5607, 6766]

    table = gm.from_list(pa.table({"n": range(count)}), parts=5)
    with gm.local(threads=1):
        assert table.random_split(fractions, seed=1)[2].to_arrow()["n"].to_pylist() == parts[2]
        assert table.random_split(fractions, seed=2)[2].to_arrow()["n"].to_pylist() != parts[2]


def test_the_parts_of_random_records_fit_together() -> None:
    mixed = gm.from_list(range(50)).sort_by(lambda _: random.random())
    train, test = mixed.random_split([0.8, 0.2])
    assert sorted(train.collect() + test.collect()) == list(range(50))


def test_a_split_by_key_is_the_same_for_tables_dictionaries_and_functions() -> None:
    rows = [{"user": n % 40 or None, "at": datetime(2026, 3, 1 + n % 2, tzinfo=timezone.utc), "n": n} for n in range(200)]
    schema = pa.schema([("user", pa.float32()), ("at", pa.timestamp("ns", "Asia/Tokyo")), ("n", pa.int16())])
    pq.write_table(pa.Table.from_pylist(rows, schema), "in.parquet")
    table = gm.read_parquet("in.parquet")

    train, test = table.random_split([0.7, 0.3], seed=3, key=["user", "at"])
    tested = test.to_arrow()
    assert tested.schema == schema
    numbers = tested["n"].to_pylist()
    assert 0 < len(numbers) < 100 and numbers == [n for n in range(200) if n % 40 in numbers]
    assert sorted(numbers + train.to_arrow()["n"].to_pylist()) == list(range(200))

    for key in (["user", "at"], lambda row: (row["user"], row["at"])):
        _, test = gm.from_list(rows).random_split([0.7, 0.3], seed=3, key=key)
        assert [row["n"] for row in test] == numbers


@pytest.mark.each_version
def test_the_hash_of_a_key_never_changes() -> None:
    hash_of = hasher(7)
    assert hash_of(1) == hash_of(1.0) == hash_of(Decimal("1.00")) != hash_of("1")
    keys = [1, "ann", None, 0.5, Decimal("0.1"), b"x", date(2026, 3, 1), datetime(2026, 3, 1), ("a", [1])]
    assert [hash_of(key) % 1000 for key in keys] == [177, 591, 466, 45, 824, 525, 443, 725, 142]


def test_fractions_must_add_up_to_one() -> None:
    for fractions in ([0.8], [], [1.5, -0.5], [float("nan")]):
        with pytest.raises(ValueError, match="add up to 1"):
            gm.from_list([1]).random_split(fractions)


@pytest.mark.slow
@pytest.mark.parametrize("form", FORMS)
def test_semi_and_anti_joins_give_each_left_row_once(form: Any) -> None:
    # An inner join of the key 1 would have 400 million rows.
    hot = 20_000
    orders = gm.from_list(form([{"buyer": buyer, "id": "x"} for buyer in [*[1] * hot, 2, 2, None]]))
    users = gm.from_list(form([{"id": id_} for id_ in [*[1] * hot, None, 3]]))
    assert orders.join(users, left_on="buyer", right_on="id", how="semi").collect() == [{"buyer": 1, "id": "x"}] * hot

    unmatched = orders.join(users, left_on="buyer", right_on="id", how="anti")
    assert unmatched.sort_by("buyer").collect() == [{"buyer": buyer, "id": "x"} for buyer in (None, 2, 2)]


@pytest.mark.one_version
def test_each_place_gives_the_same_rows(place: str) -> None:
    pq.write_table(pa.Table.from_pylist(POSTS * 3), f"{place}/in.parquet")
    rows = gm.read_parquet(f"{place}/in.parquet").explode("votes").unnest("by").cast({"votes": str})
    _, by_number = rows.random_split([0.3, 0.7], seed=1)
    _, by_key = by_number.random_split([0.3, 0.7], seed=1, key="votes")
    others = by_key.join(gm.from_list([{"id": 2}]), "id", how="anti")
    assert sorted(cells(others, "votes", "name")) == [("7", None), ("7", None), ("8", None), ("8", None)]


@pytest.mark.slow
@pytest.mark.one_version
def test_a_checkpoint_resumes_with_the_same_numbers_and_parts() -> None:
    def checked(row: dict) -> tuple:
        with open("calls", "a") as calls:
            calls.write(".")
        if row["index"] == 30 and not Path("repaired").exists():
            raise OSError("not yet")
        return row["index"], row["n"]

    def run() -> list:
        rows = gm.from_list([{"lists": {"n": [str(n), str(n + 1)]}} for n in range(0, 40, 2)], parts=4)
        numbered = rows.unnest("lists").explode("n").cast({"n": int}).with_row_index()
        parts = numbered.random_split([0.5, 0.5], seed=1, key="n")
        return sorted(parts[0].union(parts[1]).map(checked, version="1"))

    with gm.local(checkpoint="saved", threads=1):
        with pytest.raises(OSError, match="not yet"):
            run()
        Path("repaired").touch()
        assert run() == [(n, n) for n in range(40)]

    # Only the call that failed was repeated.
    assert len(Path("calls").read_text()) == 41


@pytest.mark.each_version
def test_dictionaries_need_no_pyarrow() -> None:
    code = f"""
import sys
sys.modules["pyarrow"] = None
with gm.in_process():
    rows = gm.from_list({POSTS}).explode("votes").unnest("by").cast({{"votes": str}}).with_row_index()
    (whole,) = rows.random_split([1])
    others = whole.join(gm.from_list([{{"votes": "7"}}]), "votes", how="anti")
    print(others.select("index", "votes", "name").sort_by("index").collect())
"""
    with script(code) as process:
        printed, _ = process.communicate()
    assert printed.strip() == str([{"index": 0, "votes": "5", "name": "ann"}, {"index": 2, "votes": "8", "name": None}])
