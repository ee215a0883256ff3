"""`cast` gives the same for a column of Arrow as for its values, and never a wrong value."""

from __future__ import annotations

from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, List

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gristmill._codec.conversions import converter
from gristmill._dataset.cast_types import target_of

UTC = timezone.utc
NAN = float("nan")
MONEY = pa.decimal128(5, 2)
# A value, a type, and the result. None means that the value does not fit.
CASES = [
    (127, pa.int8(), 127),
    (128, pa.int8(), None),
    (-1, pa.uint64(), None),
    (2.5, int, 2),
    (3.5, int, 4),
    (2.0**63, int, None),
    (NAN, int, None),
    (Decimal("-2.5"), int, -3),
    (" 7 ", int, 7),
    ("1e3", int, 1000),
    ("9007199254740993.0", int, 2**53 + 1),
    ("1e999999999", int, None),
    ("0xFF", pa.int8(), None),
    ("", int, None),
    (True, int, 1),
    (1e300, pa.float32(), None),
    (70000, pa.float16(), None),
    ("1e999", float, None),
    ("-inf", float, float("-inf")),
    (0.125, MONEY, Decimal("0.13")),
    ("999.995", MONEY, None),
    ("Yes", bool, True),
    ("2", bool, None),
    (False, str, "false"),
    (b"\xff", str, None),
    ("2026-02-30", date, None),
    ("2026-03-01T23:30-05:00", date, date(2026, 3, 1)),
    ("2026-03-01 10:00:00.5Z", pa.timestamp("ms", "+09:00"), datetime(2026, 3, 1, 19, 0, 0, 500000, timezone(timedelta(hours=9)))),
    ("2026-03-01 10:00:00.000000001", pa.timestamp("ns"), None),
    (datetime(1969, 12, 31, 23, 59, 59, 9), pa.timestamp("s"), datetime(1969, 12, 31, 23, 59, 59)),
    (date(9999, 1, 1), pa.timestamp("ns"), None),
    ("10:30", time, time(10, 30)),
    (5, datetime, None),
    (["1", None], List[int], [1, None]),
    ([1, 2, 3], pa.list_(pa.int8(), 2), None),
    (np.float32(0.5), str, "0.5"),
]
COLUMNS = [
    pa.array([0, -129, 255, 2**53 + 1, -(2**63)]),
    pa.array([2**64 - 1, 1], pa.uint64()),
    pa.array([0.5, -0.4, 1.5, 127.5, 65520.0, 2.0**63, -(2.0**63), 1e300, NAN, float("inf"), 1 + 2**-11 + 2**-30]),
    pa.array([-0.0, 5e-324, 9.5e-5, 1e-4, 1e15, 9999999999999998.0, 1e16, -1.25e100]),
    pa.array([True, False]),
    pa.array([" 7\u00a0", "\x1c7", "1_0", ".5", "5.", "-Infinity", "1e999", "NO", "99999999999999999999", "e"]),
    pa.array(["2026-03-01T10:00:00Z", "2026-03-01Z", "2026-03-01 10:00:00.", "2026-03-01 10:00:00.1234567", "2026-03-01T10:00"]),
    pa.array(
        ["7", "-0", "007", "300", "+1", "0x10", "1.5", "1e40", "nan", "t", "", "٣", "2026-03-01", "2026-02-30", "0000-01-01", "23:59:59.5"]
    ),
    pa.array(
        ["1969-12-31 23:59:59.5", "2026-03-01T24:00:00", "2026-03-01 23:59:60", "2026-03-01 10:00:00", "2500-01-01 00:00:00"],
        pa.large_string(),
    ),
    pa.array(["1", "x"]).dictionary_encode(),
    pa.array([b"1", b"\xff"]),
    pa.array([Decimal("-0.001"), Decimal("999.995")]),
    pa.array([Decimal("0.000"), Decimal("-2.500"), Decimal("999.994"), Decimal("9" * 35)]),
    pa.array(["-.005", "+2.5", "999.995", "9" * 60, "1.2.3", "-", "--1", "1.e", ".", "0" * 50 + "1"]),
    pa.array([date(1969, 12, 31), date(9999, 1, 1), date(1, 1, 1)]),
    pa.array([datetime(2026, 3, 1, 23, 30, tzinfo=UTC), datetime(1, 1, 2, 0, 0, 0, 5000, tzinfo=UTC)]),
    pa.array([datetime(1969, 12, 31, 23, 59, 59, 5), datetime(9999, 1, 1)]),
    pa.array([datetime(2026, 3, 1, 23, 30, tzinfo=UTC)], pa.timestamp("ms", "Asia/Tokyo")),
    pa.array([time(23, 59, 59, 999999)]),
    pa.array([timedelta(microseconds=-1), timedelta(days=200_000)]),
    pa.array([[1, 2], [], [300, None], [1, 2, 3]]),
    pa.array([[0.5, 1e300]], pa.list_(pa.float64(), 2)),
]
TYPES = [
    *map(pa.type_for_alias, "int8 uint8 int64 uint64 float16 float32 float64 bool string large_string binary date32 date64".split()),
    *map(pa.type_for_alias, "timestamp[s] timestamp[us] timestamp[ns] time32[s] time64[us] duration[s] duration[ns]".split()),
    pa.timestamp("ms", "Asia/Tokyo"),
    MONEY,
    pa.decimal128(38, 10),
    pa.dictionary(pa.int8(), pa.string()),
    pa.list_(pa.int8()),
    pa.large_list(pa.string()),
    pa.list_(pa.float32(), 2),
]


def test_a_value_is_converted_or_refused() -> None:
    for value, type_, wanted in CASES:
        got = converter("v", target_of(type_), is_strict=False)(value)
        assert repr(got) == repr(wanted), (value, type_)
        if wanted is None:
            with pytest.raises(ValueError, match="cannot cast .* in the column 'v' to"):
                converter("v", target_of(type_), is_strict=True)(value)


@pytest.mark.each_version
@pytest.mark.all_cases
@pytest.mark.parametrize("type_", TYPES, ids=str)
def test_a_column_gives_what_its_values_give(type_: pa.DataType) -> None:
    target = target_of(type_)
    convert = converter("v", target, is_strict=False)
    plain_type = {"float": pa.float64(), "text": pa.string()}.get(target.kind, type_)
    length = max(map(len, COLUMNS)) + 1
    pieces = []
    for column in COLUMNS:
        # A value that the engine declines sends its whole column the slow way, so each is also cast alone.
        pieces.append(column.take([n % len(column) for n in range(length)]))
        pieces += [column.take(pa.array([None] + [n] * (length - 1), pa.int8())) for n in range(len(column))]

    table = pa.table(pieces, names=list(map(str, range(len(pieces)))))
    result = gm.from_list(table, parts=1).cast(dict.fromkeys(table.column_names, type_), strict=False).to_arrow()
    result.validate(full=True)
    for piece, got in zip(pieces, result.columns):
        assert got.type == type_
        wanted = pa.array([convert(value) for value in piece.to_pylist()], plain_type)
        assert repr(got.cast(plain_type).to_pylist()) == repr(wanted.to_pylist()), piece


@pytest.mark.one_version
def test_tables_and_dictionaries_get_the_same_types() -> None:
    types = {
        "small": pa.int8(),
        "half": pa.float16(),
        "price": MONEY,
        "kind": pa.dictionary(pa.int8(), pa.string()),
        "at": pa.timestamp("ms", "Asia/Tokyo"),
        "vector": pa.list_(pa.float32(), 2),
        "never": pa.uint16(),
    }
    row = {"small": "7", "half": 0.1, "price": 1.005, "kind": 3, "at": "2026-03-01 10:00", "vector": [0.1, 2.0], "never": None}
    rows = [row, dict.fromkeys(row)]
    pq.write_table(pa.Table.from_pylist(rows), "in.parquet")
    table = gm.read_parquet("in.parquet").cast(types)
    dictionaries = gm.from_list(rows, parts=1).cast(types)

    assert table.schema() == dictionaries.schema() == pa.schema(types.items())
    assert table.to_arrow().schema == dictionaries.to_arrow().schema == pa.schema(types.items())
    assert table.collect() == dictionaries.collect()


@pytest.mark.slow
@pytest.mark.parametrize("form", [list, pa.Table.from_pylist])
def test_an_error_names_the_column_and_the_value(form: Any) -> None:
    data = gm.from_list(form([{"n": 1, "sizes": [1, 2]}, {"n": 300, "sizes": [3]}]), parts=1)
    with pytest.raises(ValueError, match="cannot cast 300 in the column 'n' to int8"):
        data.cast({"n": pa.int8()}).to_arrow()
    with pytest.raises(ValueError, match=r"cannot cast \[3\] in the column 'sizes' to fixed_size_list"):
        data.cast({"sizes": pa.list_(pa.int8(), 2)}).to_arrow()
    with pytest.raises(TypeError, match="cannot cast to 'int32'"):
        data.cast({"n": "int32"})


def test_the_results_of_a_function_are_cast_as_they_are() -> None:
    data = gm.from_list(pa.table({"n": pa.array([0, 1, 2], pa.int8())}), parts=1)
    mixed = data.with_column("v", lambda row: [1, 2.5, "x"][row["n"]])
    assert mixed.cast({"v": str}).to_arrow() == pa.table({"n": pa.array([0, 1, 2], pa.int8()), "v": ["1", "2.5", "x"]})


def test_times_keep_their_nanoseconds_and_floats_their_shortest_digits() -> None:
    table = pa.table({"at": pa.array([1500], pa.timestamp("ns")), "single": pa.array([0.1], pa.float32())})
    got = gm.from_list(table).cast({"at": pa.timestamp("ns", "UTC"), "single": str}).to_arrow()
    assert got == pa.table({"at": pa.array([1500], pa.timestamp("ns", "UTC")), "single": ["0.1"]})
