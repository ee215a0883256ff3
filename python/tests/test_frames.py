"""A frame of pandas enters as columns, and its rows keep their own values. Narrow types survive other libraries."""

from __future__ import annotations

from typing import Any

import gristmill as gm
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest


@pytest.fixture
def frame() -> pd.DataFrame:
    times = pd.to_datetime(["2026-03-01 10:00", None, "2026-07-01 12:30"])
    vectors = [np.array([1.5, np.nan], "float32"), None, np.array([], "float32")]
    columns = {"at": times, "zoned": times.tz_localize("Europe/Berlin"), "took": times - times[0], "vector": vectors}
    return pd.DataFrame({"n": np.array([3, 1, 2], "int32"), **columns})


def described(rows: list[dict[str, Any]]) -> list[dict[str, str]]:
    """Shows the types of the cells too."""
    return [{name: repr(None if cell is pd.NaT else cell) for name, cell in row.items()} for row in rows]


def test_columns_keep_their_types_without_a_function(frame: pd.DataFrame) -> None:
    wanted = pa.Table.from_pandas(frame, preserve_index=False).sort_by("n")
    gm.from_list(frame).sort_by("n").write_parquet("out")
    for found in (pq.read_table("out"), gm.from_list(frame).sort_by("n").to_arrow()):
        assert found.schema.types == wanted.schema.types
        assert found.drop_columns("vector").equals(wanted.drop_columns("vector"))
        assert repr(found["vector"].to_pylist()) == "[None, [], [1.5, nan]]"


def test_functions_and_callers_get_the_cells_of_the_frame(frame: pd.DataFrame) -> None:
    wanted = described(frame.to_dict("records"))
    rows = gm.from_list(frame)
    assert described(rows.collect()) == wanted
    assert rows.map(lambda row: {name: repr(cell) for name, cell in row.items()}).to_arrow().to_pylist() == wanted

    cached = rows.select(*frame.columns).cache()
    cached.to_arrow()
    assert described(cached.collect()) == wanted


def test_a_function_may_change_a_vector() -> None:
    def doubled(row: dict[str, Any]) -> list[int]:
        row["vector"] *= 2
        return row["vector"].tolist()

    assert gm.from_list(pd.DataFrame({"vector": [np.array([1, 2])] * 2})).map(doubled).collect() == [[2, 4]] * 2


@pytest.mark.parametrize("type_", ["int8", "uint8", "int32", "uint32"])
@pytest.mark.parametrize("neighbour", [1, None])
def test_narrow_integers_do_not_wrap_in_numpy(type_: str, neighbour: int | None) -> None:
    greatest = int(np.iinfo(type_).max)
    rows = gm.from_list(pa.table({"n": pa.array([greatest, neighbour], type_)}), parts=1)
    assert rows.map_batches(lambda batch: {"n": batch["n"][:1] * 2}, format="numpy").collect() == [{"n": 2 * greatest}]
    assert rows.map_batches(lambda batch: {"n": batch["n"][:1]}, format="numpy").to_arrow().schema.types == [pa.type_for_alias(type_)]


@pytest.mark.parametrize(
    "other", [pa.list_(pa.float32(), 2), pa.large_list(pa.float32()), pa.list_(pa.field("x", "float32", False))], ids=str
)
def test_lists_of_different_kinds_keep_the_type_of_their_items(other: pa.DataType) -> None:
    first = gm.from_list(pa.table({"vector": pa.array([[0.5], None], pa.list_(pa.float32()))}))
    second = gm.from_list(pa.table({"vector": pa.array([[1, 2], None, [3, 4]], other)}))
    wanted = pa.table({"vector": pa.array([[1, 2], None, [3, 4], [0.5], None], pa.list_(pa.float32()))})

    second.union(first).write_parquet("union", parts=1)
    second.write_parquet("table", append=True)
    first.write_parquet("table", append=True)
    assert pq.read_table("union").equals(wanted)
    assert gm.read_parquet("table").to_arrow().equals(wanted)


@pytest.mark.skipif(int(pa.__version__.split(".")[0]) < 18, reason="this pyarrow cannot cast views")
def test_text_may_be_a_view_in_some_tables_only() -> None:
    both = gm.from_list(pa.table({"text": ["a"]})).union(gm.from_list(pa.table({"text": pa.array(["b"], pa.string_view())})))
    assert [text for batch in both.iter_batches(format="pyarrow") for text in batch["text"].to_pylist()] == ["a", "b"]


def test_distinct_takes_an_absent_field_for_none_and_compares_arrays() -> None:
    rows = gm.from_list([{"id": 1, "note": None}, {"id": 1}, {"id": 1, "note": 0}])
    assert sorted(map(repr, rows.distinct())) == ["{'id': 1, 'note': 0}", "{'id': 1, 'note': None}"]

    nested = gm.from_list([{"tags": [{"a": 1, "b": None}]}, {"tags": [{"a": 1}]}])
    assert nested.distinct().count() == 1

    vectors = gm.from_list([1, 2, 1]).map(lambda n: {"vector": np.full(2, n)})
    assert [vectors.distinct().count(), vectors.distinct("vector").count()] == [2, 2]


def test_describe_takes_values_of_numpy_and_can_be_written() -> None:
    rows = gm.from_list([1, 2]).map(lambda n: {"item": "ab"[:n], "score": np.float32(n / 2), "vector": np.ones(n)})
    rows.describe().write_parquet("summary")
    summary = pq.read_table("summary").to_pydict()
    assert summary["column"] == ["item", "score", "vector"]
    assert summary["count"] == [2, 2, 2]
    assert summary["mean"] == [None, 0.75, None]
    assert summary["max"][:2] == ["ab", "1.0"]
