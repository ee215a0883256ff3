"""What libraries attach to their values survives: indexes and missing values of pandas, shapes, and class names of Hugging Face."""

from __future__ import annotations

import json
from datetime import datetime
from typing import Any, Callable

import gristmill as gm
import pytest

pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")
pd = pytest.importorskip("pandas")
np = pytest.importorskip("numpy")

IDS = [2**53 + 1, None]


@pytest.mark.parametrize(
    ("index", "labels"),
    [
        (pd.DatetimeIndex(["2026-03-01"]), {"index": datetime(2026, 3, 1)}),
        (pd.Index(["ann"]), {"index": "ann"}),
        (pd.MultiIndex.from_tuples([("ann", 7, "x")], names=["name", None, None]), {"name": "ann", "level_2": "x"}),
        (pd.Index([7]), {}),
    ],
)
def test_labels_of_an_index_become_columns(index: Any, labels: dict[str, Any]) -> None:
    assert gm.from_list(pd.DataFrame({"price": [5]}, index)).collect() == [{**labels, "price": 5}]


def test_labels_of_a_series_are_not_dropped() -> None:
    rows = gm.from_list([{"id": 7, "n": 1}, {"id": 7, "n": 2}], parts=1)
    with pytest.raises(TypeError, match=r"series\.reset_index"):
        rows.map_batches(lambda frame: frame.groupby("id")["n"].sum(), format="pandas").collect()
    assert rows.map_batches(lambda frame: frame.groupby("id")["n"].sum().reset_index(), format="pandas").collect() == [{"id": 7, "n": 3}]


@pytest.mark.parametrize("as_table", [True, False])
@pytest.mark.parametrize("column_of", [lambda frame: frame["id"].array, lambda frame: pd.Index(frame["id"])])
def test_arrays_of_pandas_keep_their_integers(as_table: bool, column_of: Callable[[Any], Any]) -> None:
    table = pa.table({"id": IDS})
    rows = gm.from_list(table if as_table else table.to_pylist(), parts=1)
    rows = rows.with_column("copy", column_of, format="pandas").map_batches(lambda frame: {"copy": frame["copy"].values}, format="pandas")
    assert repr([row["copy"] for row in rows.collect()]) == repr(IDS)


@pytest.mark.parametrize("permutation", [None, [2, 0, 1]])
def test_arrays_fit_a_tensor_of_their_shape(permutation: list[int] | None) -> None:
    type_ = pa.fixed_shape_tensor(pa.uint8(), (2, 3, 4), permutation=permutation)
    pixels = np.arange(24, dtype="uint8").reshape(2, 3, 4).transpose(permutation or [0, 1, 2])
    output = gm.from_list([{"n": 0}]).with_column("pixels", lambda row: pixels, returns=type_).write_parquet("out").output

    assert pq.read_table("out")["pixels"].combine_chunks().storage.to_pylist() == [list(range(24))]
    assert next(output.iter_batches(format="numpy"))["pixels"].tolist() == [pixels.tolist()]
    assert [row["pixels"] for row in output.explode("pixels").collect()] == pixels.tolist()


def test_an_array_of_another_shape_fits_no_tensor() -> None:
    rows = gm.from_list([{"n": 0}]).with_column("pixels", lambda row: np.zeros((3, 2)), returns=pa.fixed_shape_tensor(pa.float64(), (2, 3)))
    with pytest.raises(ValueError, match="does not fit"):
        rows.write_parquet("out")


@pytest.mark.parametrize("as_table", [True, False])
@pytest.mark.parametrize("format_", ["pyarrow", "pandas", "polars", "numpy"])
def test_arrays_pass_a_function_over_frames(as_table: bool, format_: str) -> None:
    pytest.importorskip(format_, reason=f"needs {format_}")
    table = pa.table({"n": [1, 2]})
    rows = gm.from_list(table if as_table else table.to_pylist()).with_column("v", lambda row: np.full((2, 1), row["n"], "float32"))
    rows = rows.map_batches(lambda frame: frame, format=format_)
    assert rows.map(lambda row: (row["v"] * 2).tolist()).collect() == [[[2], [2]], [[4], [4]]]
    rows.write_parquet("out")
    assert pq.read_table("out")["v"].type.value_type.value_type == pa.float32()


def test_the_order_of_many_categories_is_not_lost() -> None:
    names = [f"category {n}" for n in reversed(range(1000))]
    rows = gm.from_list(pa.table({"kind": pa.DictionaryArray.from_arrays([0, 1], names, ordered=True)}))
    for result in (rows.repartition(2), rows.shuffle()):
        assert result.to_arrow()["kind"].chunk(0).dictionary.to_pylist() == names


@pytest.mark.parametrize("operation", ["copy", "sort", "join", "parts", "partition_by"])
def test_inner_categories_keep_their_order(operation: str) -> None:
    names = ["low", "unused", "high"]
    sizes = pa.DictionaryArray.from_arrays(pa.array([2, None, 0, 2], pa.int8()), names, ordered=True)
    columns = {
        "n": [3, 1, 2, 1],
        "struct": pa.StructArray.from_arrays([pa.array([1, 2, 3, 4], pa.decimal128(5, 1)), sizes], ["price", "size"]),
        "list": pa.ListArray.from_arrays([0, 1, None, 1, 4], sizes),
        "map": pa.MapArray.from_arrays([0, 1, 1, 3, 4], ["a", "b", "c", "d"], sizes),
    }
    table = pa.table(columns)
    pq.write_table(table, "in.parquet", row_group_size=2)

    rows = gm.read_parquet("in.parquet")
    if operation == "sort":
        rows = rows.sort_by("n")
    if operation == "join":
        rows = rows.join(gm.from_list(pa.table({"n": [1, 2, 3]})), on="n")
    rows.write_parquet("out", **{"parts": {"parts": 2}, "partition_by": {"partition_by": "n"}}.get(operation, {}))

    written = pq.read_table("out")
    assert sorted(written.select(list(columns)).to_pylist(), key=repr) == sorted(table.to_pylist(), key=repr)
    leaves = {"struct": lambda array: array.field("size"), "list": lambda array: array.values, "map": lambda array: array.items}
    for name, leaf_of in leaves.items():
        found = [leaf_of(chunk) for chunk in written[name].chunks]
        assert all(leaf.type.ordered for leaf in found), name
        assert all(leaf.dictionary.to_pylist() == names for leaf in found if leaf.null_count < len(leaf)), name


def test_numbers_whose_order_the_file_has_lost_are_not_ordered() -> None:
    pd.DataFrame({"grade": pd.Categorical([1, 3, 2], [3, 2, 1], ordered=True)}).to_parquet("in.parquet")
    assert gm.read_parquet("in.parquet").map_batches(lambda batch: [batch["grade"].type.ordered], format="pyarrow").collect() == [False]


def test_categories_that_rows_have_lost_are_not_sorted_as_text() -> None:
    sizes = pd.Categorical(["high", "low"], ["low", "high"], ordered=True)
    rows = gm.from_list(pd.DataFrame({"size": sizes}), parts=1)
    with pytest.raises(gm.JobError, match=r"'size' would lose their order.*with_column"):
        rows.map_batches(lambda frame: frame.assign(pair=[(1, "a")] * len(frame)), format="pandas").sort_by("size").collect()

    rows = rows.with_column("pair", lambda frame: [(1, "a")] * len(frame), format="pandas")
    assert [row["size"] for row in rows.sort_by("size").collect()] == ["low", "high"]


def labelled(path: str, names: list[str] | None) -> gm.Dataset[Any]:
    features = {"label": {"names": names, "_type": "ClassLabel"}}
    metadata = {"huggingface": json.dumps({"info": {"features": features}})} if names else None
    pq.write_table(pa.table({"id": [1], "label": [0]}, metadata=metadata), path)
    return gm.read_parquet(path)


@pytest.mark.parametrize(
    ("operation", "names"),
    [
        (lambda old, plain: old.drop("label").join(labelled("new.parquet", ["good", "bad"]), on="id"), ["good", "bad"]),
        (lambda old, plain: old.drop("label").join(plain, on="id"), None),
        (lambda old, plain: plain.join(old, on="id"), None),
        (lambda old, plain: old.drop("label").rename({"id": "label"}), None),
        (lambda old, plain: old.with_column("label", lambda row: 1 - row["label"]), None),
        (lambda old, plain: old.join(plain, on="id"), ["bad", "good"]),
        (lambda old, plain: old.filter(lambda row: row["id"]).sort_by("id"), ["bad", "good"]),
    ],
)
def test_class_names_stay_with_their_column(operation: Callable[..., Any], names: list[str] | None) -> None:
    operation(labelled("old.parquet", ["bad", "good"]), labelled("plain.parquet", None)).write_parquet("out", parts=1)
    entry = (pq.read_table("out").schema.metadata or {}).get(b"huggingface", "{}")
    features = json.loads(entry).get("info", {}).get("features", {})
    assert features.get("label", {}).get("names") == names
