"""A cell has one Python value and one Arrow type, at any depth, whatever comes before or after."""

from __future__ import annotations

import enum
import pickle
import sys
import types
import uuid
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Callable, NamedTuple

import gristmill as gm
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gristmill._codec import classes, libraries
from gristmill._codec.columns import row_builder
from gristmill._codec.libraries import as_pandas
from gristmill._codec.nearest import as_list
from gristmill._codec.tables import arrow_column

pytestmark = [pytest.mark.filterwarnings("error::gristmill.GristmillWarning"), pytest.mark.all_cases, pytest.mark.one_version]
NOON = datetime(2026, 3, 1, 12)
TOKYO = pa.timestamp("ns", "Asia/Tokyo")
EVENING = 20 * 3600 * 10**9 + 1


class Grain(enum.Enum):
    RYE = "rye"


class Point(NamedTuple):
    x: int
    name: str


@pytest.fixture(autouse=True)
def in_this_process() -> Any:
    with gm.in_process():
        yield


def parquet(**columns: Any) -> gm.Dataset[Any]:
    pq.write_table(pa.table(columns), "in.parquet")
    return gm.read_parquet("in.parquet")


def written(data: gm.Dataset[Any]) -> pa.Table:
    data.write_parquet("out", overwrite=True, allow_empty=True)
    return pq.read_table("out")


def same(batch: Any) -> Any:
    return batch


def at_each_depth(cells: list[Any]) -> dict[str, list[Any]]:
    return {"plain": cells, "list": [[cell] for cell in cells], "deep": [{"a": [{"b": cell}]} for cell in cells]}


ACCEPTED: list[list[Any]] = [
    [1, 2.5],
    [1, 2**70],
    [1, Decimal("1.25")],
    [Decimal("1E+2"), Decimal("0.5")],
    [b"a", bytearray(b"b")],
    [uuid.UUID(int=1), None],
    [pd.Timestamp(1), NOON],
    [pd.Timedelta(1), pd.NaT],
    [time(1, 2), None],
    [NOON.replace(tzinfo=timezone(timedelta(hours=9))), NOON.replace(tzinfo=timezone.utc)],
    [(1, 2), (3,)],
    [(1, "a"), (2.5, None)],
    [{3, 1}, [2]],
    [{1: "a"}, {"b": 2}],
    [Point(1, "a"), {"x": 2}],
    [Grain.RYE, "oats"],
    [np.datetime64("2026-03-01"), date(2026, 3, 2)],
    [pd.Interval(0, 18), None],
]
NUMBERS: list[list[Any]] = [[np.float32(0.5), None], [np.ones(2, "f4"), np.ones(1, "f4")], [np.ones(2, "f4"), [0.5]]]
REFUSED: list[list[Any]] = [
    [date(2026, 3, 1), NOON],
    [NOON, NOON.replace(tzinfo=timezone.utc)],
    ["a", b"a"],
    [0.5, True],
    [0.5, 2**53 + 1],
    [0.5, Decimal(1)],
    [10**38, 1],
    [NOON, 5],
    [time(1, tzinfo=timezone.utc), None],
    [1j, None],
]


@pytest.mark.parametrize("cases", [ACCEPTED, NUMBERS], ids=["plain", "numpy"])
def test_values_become_the_columns_that_a_writer_makes(cases: list[list[Any]]) -> None:
    columns = {f"{depth}{n}": nested for n, cells in enumerate(cases) for depth, nested in at_each_depth(cells).items()}
    wanted = written(gm.from_list([dict(zip(columns, row)) for row in zip(*columns.values())], parts=1).map(dict))
    for name, cells in columns.items():
        assert arrow_column(name, cells).equals(wanted[name].chunk(0)), cells


@pytest.mark.parametrize("cells", REFUSED, ids=repr)
def test_what_a_writer_refuses_is_refused(cells: list[Any]) -> None:
    with pytest.raises(gm.JobError):
        written(gm.from_list([{"cell": cell} for cell in cells], parts=1))
    for name, nested in at_each_depth(cells).items():
        with pytest.raises((TypeError, ValueError), match=f"the column '{name}"):
            arrow_column(name, nested)


def test_a_value_that_contains_itself_is_refused() -> None:
    loop: list[Any] = []
    loop.append(loop)
    with pytest.raises(ValueError, match="levels"):
        arrow_column("loop", [loop])


def test_slices_of_nested_columns_have_their_values() -> None:
    at = pa.timestamp("us", "UTC")
    type_ = pa.struct([("none", pa.null()), ("fixed", pa.list_(at, 2)), ("map", pa.map_(at, pa.large_list(at)))])
    cells = [{"fixed": [n, None], "map": [(n, [n] * n), (9, None)]} for n in range(4)]
    column = pa.array([*cells[:2], None, {}, *cells[2:]], type_)
    for start in range(7):
        for part in (column[start:], column[:start]):
            assert as_list(part) == part.to_pylist()


def events() -> gm.Dataset[Any]:
    return parquet(
        n=[1],
        at=pa.array([EVENING], TOKYO),
        utc=pa.array([1], pa.timestamp("us", "UTC")),
        naive=pa.array([1], pa.timestamp("us")),
        nested=pa.array([{"at": [-1, None]}], pa.struct([("at", pa.list_(TOKYO))])),
        span=pa.array([-1001], pa.duration("ns")),
        tensor=pa.FixedShapeTensorArray.from_numpy_ndarray(np.ones((1, 2, 2), "f4")),
        clock=pa.array([1001], pa.time64("ns")),
    )


ROUTES: dict[str, Callable[[Any], Any]] = {
    **{name: lambda data, name=name: data.map_batches(same, format=name) for name in ("pyarrow", "pandas", "polars", "numpy")},
    "retries": lambda data: data.map_batches(same, format="pandas", retries=1),
    "groups": lambda data: data.group_by("n").map_groups(same, format="pandas"),
    "column": lambda data: data.with_column("n", lambda batch: batch["n"] * 1, format="numpy"),
    "renamed": lambda data: data.map_batches(same, format="pyarrow").rename({"at": "to"}).repartition(2).rename({"to": "at"}),
    "tuples": lambda data: data.map_batches(lambda frame: frame.assign(new=[(1, "a")]), format="pandas").drop("new"),
}


@pytest.mark.parametrize("route", ROUTES)
def test_the_rows_of_a_file_do_not_depend_on_their_route(route: str) -> None:
    data = events()
    wanted = repr(data.first())
    assert ROUTES[route](data).map(repr).collect() == [wanted] == list(map(repr, ROUTES[route](data)))


def test_a_file_that_lacks_a_column_does_not_change_its_values() -> None:
    wanted = repr(events().first()["at"])
    pq.write_table(pa.table({"n": [2]}), "later.parquet")
    data = gm.read_parquet("*.parquet").map_batches(same, format="pandas").map_batches(same, format="pyarrow")
    assert repr(data.collect()[0]["at"]) == wanted


def test_a_batch_of_rows_has_the_values_of_rows() -> None:
    data = events()
    assert data.with_column("text", lambda rows: list(map(repr, rows)), format="list").first()["text"] == repr(data.first())


def localised(data: gm.Dataset[Any]) -> gm.Dataset[Any]:
    return data.with_column("local", lambda frame: frame["at"].dt.tz_convert("Asia/Seoul"), format="pandas")


def test_each_column_has_its_own_zone() -> None:
    data = localised(events())
    for route in (data, data.filter(lambda row: row["n"]).map_batches(same, format="pandas")):
        assert route.map(lambda row: (row["at"].day, row["local"].day, row["local"].nanosecond)).collect() == [(2, 2, 1)]
    given = gm.from_list(pa.table({"at": pa.array([EVENING], TOKYO)}))
    assert given.map_batches(same, format="numpy").first()["at"].day == 2


def test_a_saved_batch_loses_the_mark_that_earlier_builds_gave_it() -> None:
    def batch_with(mark: dict[str, str]) -> pa.RecordBatch:
        schema = pa.schema([pa.field("at", TOKYO, metadata={"a": "b", **mark}), pa.field("to", TOKYO, metadata=mark or None)])
        return pa.record_batch([[1], [2]], schema=schema)

    (batch,) = libraries.batches_of(batch_with({"gristmill.from_file": ""}), keeps_rows=False)
    assert batch.equals(batch_with({}), check_metadata=True)


@pytest.mark.parametrize("cells", [[1, 2.5], [{"a": 1}, {"b": 1}], [("a", 0.5), ("b", 1.5)], [Decimal("1.5"), Decimal("1.25")]], ids=repr)
def test_returned_values_stay_as_they_are_and_other_columns_keep_their_types(cells: list[Any]) -> None:
    data = parquet(n=pa.array([0, 1], pa.int8()))
    by_row = written(data.with_column("new", lambda row: cells[row["n"]]))
    wanted = data.to_arrow().append_column("new", by_row["new"])
    for result in (
        data.with_column("new", lambda _: cells, format="list"),
        data.with_column("new", lambda _: pd.Series(cells, dtype=object), format="pandas"),
        data.map_batches(lambda arrays: {**arrays, "new": cells}, format="numpy"),
        data.map_batches(lambda frame: frame.assign(new=pd.Series(cells, dtype=object)), format="pandas"),
    ):
        assert repr([row["new"] for row in result]) == repr(cells)
        assert written(result).equals(wanted)


@pytest.mark.slow
def test_zones_and_nulls_pass_through_numpy() -> None:
    table = parquet(at=pa.array([0, None], pa.timestamp("us", "UTC")), x=[1.5, None], y=[float("nan"), 1])
    rows = table.collect()
    for data in (table, table.map(dict)):
        assert repr(data.map_batches(same, format="numpy").collect()) == repr(rows)
        for name, source in (("at", "at"), ("x", "x"), ("copy", "at"), ("copy", "x"), ("x", "y")):
            copied = data.with_column(name, lambda arrays, source=source: arrays[source], format="numpy")
            assert repr([row[name] for row in copied]) == repr([row[source] for row in rows])


@pytest.mark.parametrize("format_", ["pandas", "numpy"])
def test_a_cast_stays(format_: str) -> None:
    def narrowed(batch: Any) -> Any:
        batch["vector"] = [np.asarray(vector, "f4") for vector in batch["vector"]]
        batch["at"] = batch["at"].astype("datetime64[s]")
        return batch

    data = parquet(vector=[[0.1, 0.2], [0.3]], at=pa.array([0, 1000], pa.timestamp("ms"))).map_batches(narrowed, format=format_)
    assert written(data)["vector"].type.value_type == pa.float32()
    assert data.map_batches(lambda batch: [batch["at"].type], format="pyarrow").first() == pa.timestamp("s")


def test_bins_of_pandas_are_written_and_grouped() -> None:
    def bins(frame: pd.DataFrame) -> pd.Series:
        return pd.cut(frame["age"], [0, 18, 99])

    ages = parquet(age=[5, 40, 50])
    for data in (
        ages.with_column("band", bins, format="pandas"),
        ages.map_batches(lambda frame: frame.assign(band=bins(frame)), format="pandas"),
    ):
        assert written(data.select("band"))["band"][0].as_py() == {"left": 0, "right": 18}
        assert len(data.to_pandas()) == 3
        assert sorted(data.group_by("band").map_groups(lambda rows: [len(rows)])) == [1, 2]


class Tensor:
    """Like a tensor of PyTorch, it is pickled with all of its storage."""

    layout = "strided"
    requires_grad = False

    def __init__(self, storage: bytes, start: int, size: int) -> None:
        self.storage = storage
        self.start = start
        self.size = size

    def untyped_storage(self) -> Any:
        return types.SimpleNamespace(nbytes=self.storage.__len__)

    def numel(self) -> int:
        return self.size

    def element_size(self) -> int:
        return 1

    def detach(self) -> Tensor:
        return self

    def requires_grad_(self, _: bool) -> Tensor:
        return self

    def clone(self) -> Tensor:
        return Tensor(self.storage[self.start : self.start + self.size], 0, self.size)


def test_a_row_of_a_tensor_is_stored_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "torch", types.SimpleNamespace(Tensor=Tensor, strided="strided"))
    (row,) = pickle.loads(classes.dumps([{"vector": Tensor(b"abcdef", 2, 2)}]))
    assert row["vector"].storage == b"cd"


@pytest.mark.parametrize("width", [1, 16, 17, 256, 257])
def test_rows_of_any_width_are_built_alike(width: int) -> None:
    # A repeated name keeps its first position and its last cell.
    names = [f"column {n % 200}" for n in reversed(range(width))]
    cells = [tuple(range(start, start + width)) for start in range(3)]
    rows = row_builder(width)(iter(cells), *names)
    assert repr(rows) == repr([dict(zip(names, row)) for row in cells])


def test_rows_with_the_same_names_are_written_as_any_others(tmp_path: Path) -> None:
    """Rows whose names have the same order are read straight into columns."""
    columns = {
        "numbers": [1, 2.5, None],
        "wide": [None, 1, 2**70],
        "decimals": [Decimal("1.5"), 2, Decimal("0.25")],
        "days": [None, date.min, date.max],
        "moments": [NOON, None, NOON],
        "text": ["", None, "é"],
        "missing": [None, None, None],
        "lists": [[], [1, 2.5], None],
        "records": [{"a": 1}, None, {"b": "x"}],
    }
    rows = [dict(zip(columns, cells)) for cells in zip(*columns.values())]
    reordered = [*rows[:-1], dict(reversed(rows[-1].items()))]

    def written(rows: list[dict[str, Any]], name: str) -> pa.Table:
        gm.from_list([rows]).flat_map(lambda rows: rows).write_parquet(tmp_path / name)
        return pq.read_table(tmp_path / name)

    assert written(rows, "same").equals(written(reordered, "reordered"))


@pytest.mark.each_version
@pytest.mark.parametrize("length, more_columns", [(0, 0), (2, 0), (2, 120)])
@pytest.mark.filterwarnings("error::pandas.errors.PerformanceWarning")
def test_a_frame_is_what_the_constructor_of_pandas_makes_of_its_columns(length: int, more_columns: int) -> None:
    moments = pa.array([1, 2], pa.timestamp("s"))
    columns = {
        "int": [1, 2],
        "text": ["a", None],
        "byte": pa.array([1, 2], "uint8"),
        "float": [0.5, None],
        "other int": pa.chunked_array([[3], [4]]),
        "flag": [True, False],
        "missing flag": [True, None],
        "category": pa.array(["a", "b"]).dictionary_encode(),
        "moment": moments,
        "zoned": moments.cast(pa.timestamp("s", "Europe/Oslo")),
        "span": pa.array([1, None], pa.duration("ms")),
        "day": pa.array([1, 2], pa.date32()),
        "nothing": [None, None],
        **{f"bytes {n}": [b"a", b"b"] for n in range(more_columns)},
    }
    table = pa.table(columns).slice(0, length)
    expected = pd.DataFrame({name: table[name].to_pandas() for name in columns})

    frame = as_pandas(table)
    pd.testing.assert_frame_equal(frame, expected, check_index_type=True, check_column_type=True)

    # pandas warns if a frame that gets a column is fragmented.
    frame["added"] = 0

    # Arrow's own memory is read-only.
    for position in range(len(columns) if length else 0):
        frame.iat[1, position] = frame.iat[0, position]
        assert str(frame.iat[1, position]) == str(expected.iat[0, position])
