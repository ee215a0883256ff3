"""`map_groups` saves work on small groups and on unread columns, and no function can notice."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gristmill._task.frames import Down
from gristmill._worker.input import Input

pytestmark = pytest.mark.filterwarnings("error::gristmill.GristmillWarning")


def dataset_of(**columns: Any) -> gm.Dataset[Any]:
    pq.write_table(pa.table(columns), "table.parquet")
    return gm.read_parquet("table.parquet")


@pytest.fixture
def frames(monkeypatch: pytest.MonkeyPatch) -> list[tuple[Down, bytes]]:
    """The frames that the tasks of `in_process` receive."""
    received = []
    handle = Input.handle

    def record_and_handle(self: Input, kind: Down, payload: bytes) -> None:
        received.append((kind, payload))
        handle(self, kind, payload)

    monkeypatch.setattr(Input, "handle", record_and_handle)
    return received


# A sort stores the groups of 3 as single rows, and those of 20 as batches.
@pytest.mark.parametrize("size", [3, 20])
@pytest.mark.parametrize("format_", ["list", "pyarrow"])
def test_small_groups_share_their_frames(frames: list[tuple[Down, bytes]], size: int, format_: str) -> None:
    def numbers_of(group: Any) -> Any:
        rows = group if format_ == "list" else group.to_pylist()
        return [[row["n"] for row in rows]]

    group_count = 9000 // size
    numbers = range(9000)
    data = dataset_of(key=[n % group_count for n in numbers], n=numbers)
    with gm.in_process():
        groups = data.group_by("key").map_groups(numbers_of, format=format_).collect()

    assert groups == [list(numbers[key::group_count]) for key in range(group_count)]
    kinds = Counter(kind for kind, _ in frames)
    assert 0 < kinds[Down.BATCH] + kinds[Down.COLUMNS] < 5


def test_a_group_has_no_values_of_other_groups() -> None:
    def values_of(group: pa.RecordBatch) -> Any:
        cells = group.column(1)
        values = cells.dictionary if pa.types.is_dictionary(cells.type) else cells.values
        return [values.to_pylist()]

    letters = list("abcdef")
    for cells in (pa.array(letters).dictionary_encode(), [[letter] for letter in letters]):
        data = dataset_of(key=[0, 0, 1, 1, 2, 2], cells=cells)
        groups = data.group_by("key").map_groups(values_of, format="pyarrow").collect()
        assert groups == [["a", "b"], ["c", "d"], ["e", "f"]]


def test_neighbouring_groups_may_come_from_other_sources() -> None:
    narrow = gm.from_list(pa.table({"key": [0, 1, 4, 5, 8], "n": pa.array(range(5), "int8")}))
    wide = gm.from_list(pa.table({"key": [2, 3, 5, 6], "n": [5, 6, 7, 8]}))
    rows = gm.from_list([{"key": 6, "n": 9}, {"key": 7, "n": 10}])

    grouped = narrow.union(wide).union(rows).group_by("key")
    groups = grouped.map_groups(lambda group: [[row["n"] for row in group]]).collect()
    assert groups == [[0], [1], [5], [6], [2], [3, 7], [8, 9], [10], [4]]


def test_unread_columns_are_not_shuffled(frames: list[tuple[Down, bytes]]) -> None:
    def total(group: Any) -> Any:
        return [int(group["amount"].sum())]

    def is_sent(function: Any, **options: Any) -> bool:
        frames.clear()
        with gm.in_process():
            assert data.group_by("key").map_groups(function, format="pandas", **options).collect() == [4, 2]
        return any(b"a long remark" in payload for _, payload in frames)

    data = dataset_of(key=[0, 1, 0], remark=["a long remark"] * 3, amount=[1, 2, 3])
    assert not is_sent(total)
    assert is_sent(total, retries=1)
    assert is_sent(lambda group: total(group.copy()))


def test_a_result_with_the_name_of_an_unread_column_gets_its_type() -> None:
    def summary(group: Any) -> Any:
        return group["amount"].head(1).to_frame().assign(remark="new", code=None)

    remarks = pa.array(["old"] * 3, pa.large_string())
    data = dataset_of(key=[0, 1, 0], remark=remarks, code=pa.array([7, 8, 9], "int16"), amount=[1, 2, 3])
    grouped = data.group_by("key")
    narrow = grouped.map_groups(summary, format="pandas").to_arrow()
    whole = grouped.map_groups(lambda group: summary(group.copy()), format="pandas").to_arrow()

    assert narrow.schema.types == [pa.int64(), pa.large_string(), pa.int16()]
    assert narrow.equals(whole, check_metadata=True)


@pytest.mark.slow
def test_a_few_megabytes_of_groups_make_several_tasks() -> None:
    keys = [n % 100 for n in range(10_000)]
    data = gm.from_list(pa.table({"key": keys, "text": ["x" * 1000] * len(keys)}))
    data.group_by("key").map_groups(lambda group: group.slice(0, 1), format="pyarrow").write_parquet("out")

    parts = sorted(Path("out").glob("part-*"))
    keys_by_part = [pq.read_table(part)["key"].to_pylist() for part in parts]
    assert len(parts) > 1 and all(keys_by_part)
    assert sum(keys_by_part, []) == list(range(100))


def keys_and_types(group: pa.RecordBatch) -> list[tuple[int, int, str]]:
    return [(group["key"][0].as_py(), len(group), str(group.schema.field("key").type))]


@pytest.mark.all_cases
@pytest.mark.parametrize("key", ["key", lambda row: row["key"]], ids=["name", "function"])
def test_groups_are_tables_if_their_columns_must_first_be_found(key: Any) -> None:
    table = dataset_of(key=pa.array([0, 1, 0], "int16"), amount=[1, 2, 3])
    unnested = table.with_column("more", lambda row: {"twice": row["amount"] * 2}).unnest("more")
    united = table.union(table.map_batches(lambda batch: batch, format="pyarrow"))

    assert unnested.group_by(key).map_groups(keys_and_types, format="pyarrow").collect() == [(0, 2, "int16"), (1, 1, "int16")]
    assert united.group_by(key).map_groups(keys_and_types, format="pyarrow").collect() == [(0, 4, "int16"), (1, 2, "int16")]


@pytest.mark.all_cases
@pytest.mark.parametrize("limit", [False, True], ids=["one job", "two jobs"])
def test_groups_that_are_read_twice_are_tables(limit: bool) -> None:
    grouped = dataset_of(key=pa.array([0, 1, 0], "int16")).group_by(lambda row: row["key"])
    first = grouped.map_groups(keys_and_types, format="pyarrow")
    second = grouped.map_groups(keys_and_types, format="pyarrow")

    both = (first.limit(2) if limit else first).union(second)
    assert both.collect() == [(0, 2, "int16"), (1, 1, "int16")] * 2
