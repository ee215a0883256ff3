"""A value keeps its meaning: each type of Arrow is crossed with each operation and each format of a batch.

pyarrow is the oracle. All types share one table, so that one job covers them. Each test is a case, and the seed chooses among them.
"""

from __future__ import annotations

import os
import uuid
from datetime import date
from decimal import Decimal
from typing import Any, Callable, Iterator

import gristmill as gm
import pytest
from conftest import chance_for

pa = pytest.importorskip("pyarrow", minversion="20")
pq = pytest.importorskip("pyarrow.parquet")
np = pytest.importorskip("numpy")
pytest.importorskip("pandas")
pytest.importorskip("polars")

pytestmark = [pytest.mark.slow, pytest.mark.one_version]

# In seconds: the two moments at which clocks in New York show 01:30 on 2026-11-01, and a time before 1970.
SECONDS = [1_793_511_000, 1_793_514_600, -86_399]
NANOS = [count * 10**9 + extra for count, extra in zip(SECONDS, (1, 0, 999))]
MICROS = [count * 10**6 + 5 for count in SECONDS]
NEW_YORK = pa.timestamp("us", "America/New_York")
PRECISE = pa.timestamp("ns", "Asia/Tokyo")
SOURCES = ["file", "table"] if "GRISTMILL_ALL_CASES" in os.environ else [chance_for("source").choice(["file", "table"])]
FORMATS = ["list", "pyarrow", "pandas", "polars", "numpy"]


def integers(type_: Any) -> Any:
    limits = np.iinfo(type_.to_pandas_dtype())
    return pa.array([limits.min, 1, limits.max], type_)


def tensors(**options: Any) -> Any:
    type_ = pa.fixed_shape_tensor(pa.int16(), (2, 3, 2), **options)
    return type_.wrap_array(pa.array(np.arange(36).reshape(3, 12).tolist(), type_.storage_type))


# Three values of each type.
COLUMNS = {
    "null": pa.nulls(3),
    "bool": pa.array([True, False, True]),
    **{f"{kind}{bits}": integers(pa.type_for_alias(f"{kind}{bits}")) for kind in ("int", "uint") for bits in (8, 16, 32, 64)},
    **{f"float{bits}": pa.array(np.array([0.1, -2.5, np.inf], f"float{bits}")) for bits in (16, 32, 64)},
    "decimal32": pa.array([Decimal("1.10"), Decimal("-7.00"), Decimal(0)], pa.decimal32(5, 2)),
    "decimal64": pa.array([Decimal("1.10"), Decimal("-7.00"), Decimal(0)], pa.decimal64(15, 2)),
    "decimal128": pa.array([Decimal("1.10"), Decimal(10**30), Decimal(0)], pa.decimal128(35, 2)),
    "decimal256": pa.array([Decimal("1.10"), Decimal(10**30), Decimal(0)], pa.decimal256(50, 2)),
    **{name: pa.array(["", "Öl", "1"], name) for name in ("string", "large_string", "string_view")},
    **{name: pa.array([b"", b"\xff\0", b"1"], name) for name in ("binary", "large_binary", "binary_view")},
    "fixed_binary": pa.array([b"a\0", b"\0\0", b"\xffb"], pa.binary(2)),
    "date32": pa.array([date(1, 1, 1), date(2026, 3, 1), date(9999, 12, 31)]),
    "date64": pa.array([date(1969, 12, 31), date(2026, 3, 1), date(2200, 1, 1)], pa.date64()),
    "time_s": pa.array([0, 1, 86_399], pa.time32("s")),
    "time_ms": pa.array([0, 1, 86_399_999], pa.time32("ms")),
    "time_us": pa.array([0, 1, 86_399_999_999], pa.time64("us")),
    "time_ns": pa.array([0, 1, 86_399_999_999_999], pa.time64("ns")),
    **{f"duration_{unit}": pa.array([-1, 0, 10**9 + 1], pa.duration(unit)) for unit in ("s", "ms", "us", "ns")},
    "naive_s": pa.array(SECONDS, pa.timestamp("s")),
    "naive_us": pa.array(MICROS, pa.timestamp("us")),
    "naive_ns": pa.array(NANOS, pa.timestamp("ns")),
    "whole_ns": pa.array([count * 1000 for count in MICROS], pa.timestamp("ns", "Europe/Paris")),
    "utc_ns": pa.array(NANOS, pa.timestamp("ns", "UTC")),
    "zoned_s": pa.array(SECONDS, pa.timestamp("s", "Asia/Tokyo")),
    "zoned_us": pa.array(MICROS, NEW_YORK),
    "zoned_ns": pa.array(NANOS, PRECISE),
    "offset": pa.array(MICROS, pa.timestamp("us", "-03:30")),
    "category": pa.array(["low", "high", "low"]).dictionary_encode(),
    "ordered": pa.DictionaryArray.from_arrays(pa.array([1, 0, 2], "int8"), ["low", "mid", "high"], ordered=True),
    "list": pa.array([[2**53 + 1, None], [], [1]]),
    "large_list": pa.array([["a", None], [], ["b"]], pa.large_list(pa.string())),
    "fixed_list": pa.array([[0.5, None], [1.0, 2.0], [3.0, 4.0]], pa.list_(pa.float32(), 2)),
    "times": pa.array([NANOS, [], [None]], pa.list_(PRECISE)),
    "clocks": pa.array([[1, None], [], [1000]], pa.list_(pa.time64("ns"))),
    "struct": pa.array(
        [(MICROS[1], 1, 2**53 + 1), (None, None, None), (0, -1, 0)],
        pa.struct([("at", NEW_YORK), ("took", pa.duration("ns")), ("n", pa.int64())]),
    ),
    "map": pa.array([[("a", NANOS[0])], [], [("b", None), ("c", 0)]], pa.map_(pa.string(), PRECISE)),
    "uuid": pa.array([uuid.UUID(int=n).bytes for n in (0, 1, 2**127)], pa.uuid()),
    "json": pa.array(['{"a": 1}', "null", "[]"], pa.json_()),
    "bool8": pa.bool8().wrap_array(pa.array([1, 0, 1], "int8")),
    "tensor": tensors(),
    "permuted": tensors(permutation=[2, 0, 1]),
}

# The columns that a format refuses, with a word of the error.
REFUSALS: dict[str, dict[str, str]] = {"polars": {"offset": "time zone"}}


@pytest.fixture(autouse=True)
def in_process() -> Iterator[None]:
    """A new interpreter would spend most of its time on imports."""
    with gm.in_process():
        yield


def meaning_of(cell: Any) -> Any:
    """What a scalar of pyarrow stands for, whatever its width, unit or encoding."""
    type_ = cell.type
    if not cell.is_valid:
        return None
    if isinstance(type_, pa.FixedShapeTensorType):
        stored = np.reshape(cell.value.as_py(), type_.shape)
        return stored.transpose(type_.permutation or range(stored.ndim)).tolist()
    if pa.types.is_dictionary(type_):
        return meaning_of(cell.value)
    if pa.types.is_struct(type_):
        fields = {name: meaning_of(cell[name]) for name in type_.names}
        # The entry of a map is a pair in a row, and then a struct with other names.
        return list(fields.values()) if type_.names in (["key", "value"], ["_1", "_2"]) else fields
    if pa.types.is_nested(type_):
        return [meaning_of(item) for item in cell.values]
    if hasattr(type_, "unit"):
        nanoseconds = cell.value * {"s": 10**9, "ms": 10**6, "us": 1000, "ns": 1}[type_.unit]
        return str(type_)[:4], nanoseconds, getattr(type_, "tz", None)

    value = cell.as_py()
    return str(value) if isinstance(value, bool) else value


def meanings_of(table: Any) -> dict[str, list[Any]]:
    order = np.argsort(table["id"].to_numpy())
    return {name: [meaning_of(table[name][n]) for n in order] for name in table.column_names}


def drawn_table(purpose: object, names: list[str]) -> Any:
    """All values of these columns in a random order. In half of the draws, some are missing."""
    chance = chance_for(purpose)
    has_nulls = chance.random() < 0.5
    columns = {"id": pa.array(range(5))}
    for name in names:
        values = COLUMNS[name]
        cells = [values.slice(n, 1) for n in (0, 1, 2, chance.randrange(3))]
        # Parquet's readers cannot take a missing list of a fixed size.
        may_be_null = has_nulls and name not in ("fixed_list", "tensor", "permuted", "ordered")
        cells.append(pa.nulls(1, values.type) if may_be_null else cells[0])
        chance.shuffle(cells)
        columns[name] = pa.concat_arrays(cells)
    return pa.table(columns)


def source_of(kind: str, table: Any) -> tuple[gm.Dataset[Any], Any]:
    """A Dataset with the rows of a table, and the table as pyarrow has it from there."""
    if kind == "table":
        return gm.from_list(table), table
    pq.write_table(table, "in.parquet")
    return gm.read_parquet("in.parquet"), pq.read_table("in.parquet")


def written(rows: gm.Dataset[Any]) -> Any:
    rows.write_parquet("out")
    return pq.read_table("out")


def differences(got: Any, wanted: Any) -> dict[str, Any]:
    got_cells = meanings_of(got)
    return {name: (got_cells.get(name), cells) for name, cells in meanings_of(wanted).items() if got_cells.get(name) != cells}


def as_rows(rows: gm.Dataset[Any]) -> gm.Dataset[Any]:
    return rows.map(lambda row: {**row})


def ids() -> gm.Dataset[Any]:
    return gm.from_list([{"id": n, "other": (n, "a")} for n in range(5)])


def firsts(rows: gm.Dataset[Any]) -> gm.Dataset[Any]:
    return rows.group_by("id").agg(**{name: (name, "first") for name in COLUMNS})


Operation = Callable[[Any], Any]
# The operations that keep the types of the columns, and those that only keep their meaning.
TYPED: dict[str, Operation] = {
    "copy": lambda rows: rows,
    "filter": lambda rows: rows.filter(lambda row: len(list(row.values())) > 0),
    "with_column": lambda rows: rows.with_column("text", lambda row: str(row)),
    "rename": lambda rows: rows.rename({"id": "n"}).rename({"n": "id"}),
    "cast": lambda rows: rows.cast({"id": pa.int32()}).cast({"id": int}),
    "explode": lambda rows: rows.with_column("items", lambda row: [1]).explode("items"),
    "with_row_index": lambda rows: rows.with_row_index("n"),
    "limit": lambda rows: rows.limit(5),
    "cache": lambda rows: rows.cache(),
    "shuffle": lambda rows: rows.shuffle(seed=1),
    "repartition": lambda rows: rows.repartition(2),
    "sort_by": lambda rows: rows.sort_by("id"),
    "distinct": lambda rows: rows.union(rows).distinct("id"),
    "join": lambda rows: rows.join(rows.select("id"), on="id"),
}
UNTYPED: dict[str, Operation] = {
    "map": as_rows,
    "flat_map": lambda rows: rows.flat_map(lambda row: [row]),
    "sorted_rows": lambda rows: as_rows(rows.sort_by("id")),
    "rows_sorted": lambda rows: as_rows(rows).sort_by("id"),
    "rows_cached": lambda rows: as_rows(as_rows(rows).cache()),
    "pairs": lambda rows: rows.map(lambda row: (row["id"], row)).reduce_by_key(lambda first, _: first).values(),
    "join_with_rows": lambda rows: rows.join(ids(), on="id").drop("other"),
    "odd_column": lambda rows: rows.with_column("odd", lambda row: (1, "a")).shuffle(seed=1).drop("odd"),
    "unnest": lambda rows: rows.map(lambda row: {"all": row}).unnest("all"),
    "collect": lambda rows: gm.from_list(rows.collect()),
    "stream": lambda rows: gm.from_list(list(rows.stream())),
    "to_arrow": lambda rows: gm.from_list(as_rows(rows).to_arrow()),
    "agg": firsts,
    "agg_of_rows": lambda rows: firsts(as_rows(rows)),
}
BATCHED: dict[str, Callable[[Any, str], Any]] = {
    "map_batches": lambda rows, format_: rows.map_batches(lambda batch: batch, format=format_),
    "map_groups": lambda rows, format_: rows.group_by("id").map_groups(lambda group: group, format=format_),
    "then_rows": lambda rows, format_: as_rows(rows.map_batches(lambda batch: batch, format=format_)),
    "of_rows": lambda rows, format_: as_rows(rows).map_batches(lambda batch: batch, format=format_),
    "with_column": lambda rows, format_: rows.with_column("id", lambda batch: ids_of(batch), format=format_),
}


def ids_of(batch: Any) -> Any:
    return [row["id"] for row in batch] if isinstance(batch, list) else batch["id"]


def stored_types(table: Any) -> dict[str, Any]:
    """The types that pyarrow gives a table's columns after it has written them itself."""
    pq.write_table(table, "types.parquet")
    schema = pq.read_schema("types.parquet")
    return dict(zip(schema.names, schema.types))


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("operation", [*TYPED, *UNTYPED])
def test_operations(source: str, operation: str) -> None:
    rows, wanted = source_of(source, drawn_table((source, operation), list(COLUMNS)))
    got = written({**TYPED, **UNTYPED}[operation](rows))
    assert differences(got, wanted) == {}

    if operation in TYPED and source == "file":
        assert {name: got[name].type for name in wanted.column_names} == stored_types(wanted)


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize("format_", FORMATS)
@pytest.mark.parametrize("operation", BATCHED)
def test_formats(source: str, format_: str, operation: str) -> None:
    names = [name for name in COLUMNS if name not in REFUSALS.get(format_, ())]
    rows, wanted = source_of(source, drawn_table((source, format_, operation), names))
    assert differences(written(BATCHED[operation](rows, format_)), wanted) == {}


@pytest.mark.parametrize("source", SOURCES)
def test_rows_have_the_values_of_pyarrow(source: str) -> None:
    # pyarrow gives a tensor flat, and cuts the nanoseconds of a time of day.
    names = [name for name in COLUMNS if name not in ("tensor", "permuted", "time_ns", "clocks")]
    rows, wanted = source_of(source, drawn_table(source, names))
    texts = rows.map(lambda row: {name: described(cell) for name, cell in row.items()}).collect()
    assert texts == [{name: described(cell) for name, cell in row.items()} for row in wanted.to_pylist()]


@pytest.mark.parametrize(("format_", "name"), [(format_, name) for format_, names in REFUSALS.items() for name in names])
def test_refusals(format_: str, name: str) -> None:
    rows, _ = source_of("file", drawn_table(name, [name]))
    with pytest.raises(Exception, match=REFUSALS[format_][name]):
        written(BATCHED["map_batches"](rows, format_))


def described(cell: Any) -> Any:
    """A cell with its times as text. Equal times may differ in their zones."""
    if isinstance(cell, dict):
        return {name: described(item) for name, item in cell.items()}
    if isinstance(cell, (list, tuple)):
        return [described(item) for item in cell]
    return cell.isoformat() if isinstance(cell, date) else cell
