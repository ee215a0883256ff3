"""A column whose cells Arrow would change stays as it is, and costs the other columns nothing."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Callable

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

pytestmark = pytest.mark.one_version

SIZES = pa.DictionaryArray.from_arrays(pa.array([n % 2 for n in range(12)], pa.int8()), ["small", "large", "unused"], ordered=True)
TABLE = pa.table({"n": pa.array(range(12), pa.int16()), "size": SIZES, "items": [[n, n + 1] for n in range(12)]})
OTHER = pa.table({"n": pa.array(range(0, 14, 2), pa.int16()), "rate": pa.array(range(7), pa.float32())})


@dataclass
class Point:
    x: int


ODD_CELLS: list[Any] = [(1, "a"), 1, 1.5, None, {3}, Point(2), b"\xff", Decimal("1.50"), {1: 2}, [], 2**70, "text"]
OPERATIONS: dict[str, Callable[[Any], Any]] = {
    "cache": lambda data: data.cache(),
    "sort": lambda data: data.sort_by("n", reverse=True),
    "sort by a function": lambda data: data.sort_by(lambda row: -row["n"]),
    "shuffle": lambda data: data.shuffle(seed=1),
    "distinct": lambda data: data.union(data).distinct("n"),
    "repartition": lambda data: data.repartition(5),
    "limit": lambda data: data.limit(20),
    "left of a join": lambda data: data.join(gm.from_list(OTHER), on="n", how="left").drop("rate"),
    "right of a join": lambda data: gm.from_list(TABLE.select(["n"])).join(data, on="n"),
    "filter after a sort": lambda data: data.sort_by("n").filter(lambda row: row["n"] >= 0).cache(),
    "cast": lambda data: data.cast({"n": pa.int16()}).cache(),
    "explode": lambda data: data.explode("items").filter(lambda row: row["items"] == row["n"]).cache(),
}


@pytest.mark.parametrize("name", OPERATIONS)
def test_objects_come_back_and_other_columns_keep_their_types(name: str, capsys: Any) -> None:
    result = OPERATIONS[name](gm.from_list(TABLE, parts=2).with_column("odd", lambda row: ODD_CELLS[row["n"]]))
    cells = [row["odd"] for row in sorted(result.collect(), key=lambda row: row["n"])]
    assert list(map(repr, cells)) == list(map(repr, ODD_CELLS))

    table = result.drop("odd").to_arrow()
    assert table.select(["n", "size"]).schema == TABLE.select(["n", "size"]).schema
    assert table["size"].chunk(0).dictionary == SIZES.dictionary
    assert "loses their types" not in capsys.readouterr().err


def test_arrays_reach_a_writer_and_a_function_over_batches_after_a_sort() -> None:
    vectors = gm.from_list(TABLE, parts=2).with_column("vector", lambda row: np.full(3, row["n"], "float32")).sort_by("n")
    vectors.write_parquet("out")
    written = pq.read_table("out")
    assert [written.schema.field(name).type for name in ("n", "size")] == [pa.int16(), SIZES.type]
    assert written["vector"].type.value_type == pa.float32()
    assert written["vector"].to_pylist() == [[n] * 3 for n in range(12)]

    assert vectors.map_batches(lambda batch: batch, format="pyarrow").to_arrow().schema.field("n").type == pa.int16()


def test_a_column_from_batches_may_have_objects_and_leaves_others_alone() -> None:
    pairs = gm.from_list(TABLE, parts=1).with_column("pair", lambda frame: [(n, "a") for n in frame["n"].tolist()], format="pandas")
    assert pairs.cache().drop("pair").to_arrow().schema == TABLE.schema

    by_rows = gm.from_list(TABLE, parts=1).with_column("pair", lambda row: (row["n"], "a"))
    for data in (pairs, pairs.cache(), by_rows):
        doubled = data.with_column("twice", lambda frame: frame["n"] * 2, format="pandas")
        assert [(row["pair"], row["twice"]) for row in doubled.collect()] == [((n, "a"), 2 * n) for n in range(12)]


def test_objects_are_keys_and_are_totalled() -> None:
    data = gm.from_list(TABLE, parts=2).with_column("odd", lambda row: row["n"] if row["n"] % 2 else row["n"] + 0.5).cache()
    assert [row["n"] for row in data.sort_by("odd", reverse=True).take(3)] == [11, 10, 9]
    assert data.agg(total=("odd", "sum"), rows="count") == {"total": 69.0, "rows": 12}


def test_exploded_rows_share_no_object() -> None:
    def mark(row: dict[str, Any]) -> int:
        row["seen"].add(row["pair"])
        return len(row["seen"])

    data = gm.from_list(TABLE, parts=1).with_column("seen", lambda row: set()).with_column("pair", lambda row: [(1,), (2, "b")])
    marked = data.explode("pair").with_column("count", mark).cache()
    assert [(row["pair"], row["count"]) for row in marked.collect()] == [((1,), 1), ((2, "b"), 1)] * 12
    assert marked.select("n").to_arrow().schema.field("n").type == pa.int16()


def test_a_table_keeps_its_types_in_a_join_with_odd_dictionaries(place: str) -> None:
    others = gm.from_list([{"n": n, "odd": (n, [1, 1.5])} for n in range(12)])
    joined = gm.from_list(TABLE).join(others, on="n")
    assert sorted(row["odd"] for row in joined.collect()) == [(n, [1, 1.5]) for n in range(12)]
    assert joined.drop("odd").to_arrow().schema == TABLE.schema


@pytest.mark.parametrize("is_nested", [False, True])
def test_no_input_can_claim_to_have_objects(is_nested: bool) -> None:
    """They are unpickled."""
    field = pa.field("cell", pa.binary(), metadata={"ARROW:extension:name": "gristmill.objects"})
    schema = pa.schema([("cell", pa.list_(field)) if is_nested else field])
    table = pa.table([pa.nulls(1, schema[0].type)], schema=schema)
    pq.write_table(table, "in.parquet")

    returned = gm.from_list([1]).map_batches(lambda batch: table).cache
    for data in (lambda: gm.read_parquet("in.parquet"), lambda: gm.from_list(table), returned):
        with pytest.raises(gm.JobError, match="reserved type gristmill.objects"):
            data().collect()
