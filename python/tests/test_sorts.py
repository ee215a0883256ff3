"""Sorts, groups and `distinct` of tables that take several parts, and more than the job's memory."""

from __future__ import annotations

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest

pytestmark = pytest.mark.one_version

ROWS = 40_000


def write_table(folder: str = ".") -> pa.Table:
    """About 12 MB in two files. Three of four rows have the same `skewed`, so that one part has most of them."""
    chance = np.random.default_rng(1)
    numbers = chance.integers(0, 3000, ROWS)
    texts = [None if n % 11 == 0 else f"a long common prefix {n}" for n in numbers]
    table = pa.table(
        {
            "row": np.arange(ROWS),
            "number": pa.array(numbers, mask=numbers % 13 == 0),
            "skewed": np.where(numbers % 4 == 0, numbers, 1500),
            "text": texts,
            "kind": pa.array([f"kind {n % 40}" for n in numbers]).dictionary_encode(),
            "nested": [{"items": list(range(n % 4)), "flag": bool(n % 2)} if n % 7 else None for n in numbers],
            "vector": pa.FixedSizeListArray.from_arrays(pa.array(chance.random(ROWS * 40, "float32")), 40),
        }
    )
    pq.write_table(table.slice(0, 25_000), f"{folder}/1.parquet")
    pq.write_table(table.slice(25_000), f"{folder}/2.parquet")
    return table


def read(folder: str = ".") -> gm.Dataset:
    return gm.read_parquet([f"{folder}/1.parquet", f"{folder}/2.parquet"])


def assert_same(found: pa.Table, wanted: pa.Table) -> None:
    for name in wanted.column_names:
        kind = pa.string() if name == "kind" else found[name].type
        assert found[name].cast(kind).equals(wanted[name].cast(kind)), name


def test_a_sort_is_stable_and_keeps_all_types(place: str) -> None:
    table = write_table(place)
    found = read(place).sort_by(["text", "number"], reverse=[True, False]).to_arrow()
    assert found.schema == pq.read_schema(f"{place}/1.parquet")
    # A missing cell is the least.
    keys = pa.table({"text": table["text"].fill_null(""), "number": table["number"].fill_null(-1)})
    assert_same(found, table.take(pc.sort_indices(keys, [("text", "descending"), ("number", "ascending")])))


def test_a_part_may_exceed_the_memory() -> None:
    table = write_table()
    with gm.local(memory="16MiB", threads=2):
        rows = read().sort_by("skewed")
        assert_same(rows.to_arrow(), table.sort_by("skewed"))
    assert [records for _, records in rows.profile.records] == [ROWS, ROWS]


@pytest.mark.slow
def test_a_group_may_span_many_blocks() -> None:
    frame = write_table().to_pandas()
    groups = read().drop("kind").group_by("skewed")
    with gm.local(memory="16MiB", threads=2):
        found = groups.map_groups(lambda group: [group["row"].to_pylist()], format="pyarrow").collect()
    assert sorted(found) == sorted(frame.groupby("skewed")["row"].agg(list))


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["sort_by", "distinct"])
def test_a_later_sample_does_not_depend_on_threads_or_memory(operation: str) -> None:
    write_table()
    sampled = getattr(read(), operation)(["number", "row"]).sample(0.01, seed=1).select("row")
    with gm.local(memory="16MiB", threads=1):
        wanted = sampled.collect()
    with gm.local(threads=3):
        assert sampled.collect() == wanted


def test_distinct_tells_apart_long_keys_that_differ_only_at_their_end() -> None:
    texts = ["x" * length + end for length in (*range(85, 100), 5000) for end in "ab"]
    rows = [{"text": text, "n": n} for n, text in enumerate(texts * 3)]
    # The keys of a table and those of Python's rows must meet.
    both = gm.from_list(pa.Table.from_pylist(rows[:50])).union(gm.from_list(rows[50:]))
    assert sorted(both.distinct("text"), key=lambda row: row["n"]) == rows[: len(texts)]


def test_a_sort_takes_the_keys_from_each_branch_of_a_union() -> None:
    left = gm.from_list(pa.table({"k": [2, 0, 3, 1]}))
    right = gm.from_list(pa.table({"k": [1, 2], "name": ["a", "b"]}))
    both = left.join(right, on="k").union(left.join(right, on="k", how="left"))
    assert [row["k"] for row in both.sort_by("k", reverse=True)] == [3, 2, 2, 1, 1, 0]
    assert sorted(row["k"] for row in both.distinct("k")) == [0, 1, 2, 3]
