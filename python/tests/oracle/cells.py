"""The kinds of columns that programs draw, and how cells are compared."""

from __future__ import annotations

import uuid
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple

import pyarrow as pa

# 2026-03-01 23:30 UTC, which is the next day in Tokyo.
LATE = 1_772_407_800
NANOS = [LATE * 10**9 + n for n in (1, 2, 1500)]
TOKYO = pa.timestamp("us", "Asia/Tokyo")


class Kind(NamedTuple):
    values: pa.Array
    # Whether DuckDB compares the values exactly, so that they may be keys.
    is_key: bool = False
    # Whether JSON and Python's dictionaries hold the values unchanged.
    is_plain: bool = False


KINDS = {
    "int": Kind(pa.array([-1, 0, 7, 2**53 + 1]), True, True),
    "text": Kind(pa.array(["", "rye", "Öl", "1"]), True, True),
    "float": Kind(pa.array([0.5, -2.25, 1e300]), True, True),
    "flag": Kind(pa.array([True, False]), True, True),
    "tags": Kind(pa.array([["a", "b"], ["c"], [None, "d"]]), False, True),
    "point": Kind(pa.array([{"x": 1, "y": "a"}, {"x": None, "y": "b"}]), False, True),
    "byte": Kind(pa.array([-128, 3, 127], pa.int8()), True),
    "huge": Kind(pa.array([1, 2**64 - 1], pa.uint64()), True),
    "single": Kind(pa.array([0.5, 0.1], pa.float32()), True),
    "nan": Kind(pa.array([float("nan"), 1.0])),
    "long_text": Kind(pa.array(["a", "b"], pa.large_string()), True),
    "bytes": Kind(pa.array([b"", b"\xff\0"]), True),
    "category": Kind(pa.array(["low", "high"]).dictionary_encode(), True),
    "price": Kind(pa.array([Decimal("1.10"), Decimal("-7.00")], pa.decimal128(9, 2)), True),
    "day": Kind(pa.array([date(1969, 12, 31), date(2026, 3, 1)]), True),
    "clock": Kind(pa.array([time(0), time(23, 59, 59, 5)]), True),
    "span": Kind(pa.array([timedelta(0), timedelta(1, 2, 3)]), True),
    "naive": Kind(pa.array([datetime(2026, 3, 1), datetime(1900, 1, 1, 1)], pa.timestamp("ms")), True),
    "zoned": Kind(pa.array([LATE * 10**6, 0], TOKYO), True),
    "nanos": Kind(pa.array(NANOS, pa.timestamp("ns")), True),
    "id": Kind(pa.array([uuid.UUID(int=n).bytes for n in (1, 2**127)], pa.uuid()), True),
    "vector": Kind(pa.array([[0.5, 1.0], [2.0, None]], pa.list_(pa.float32(), 2))),
    "counts": Kind(pa.array([[("a", 1)], [], [("b", None), ("c", 2)]], pa.map_(pa.string(), pa.int32()))),
    "events": Kind(pa.array([NANOS[:2], [None]], pa.list_(pa.timestamp("ns")))),
    "visit": Kind(pa.array([{"at": LATE * 10**6, "n": 1}, {"at": None, "n": None}], pa.struct([("at", TOKYO), ("n", pa.int16())]))),
}


def python_values(column: pa.ChunkedArray) -> list[Any]:
    """What the manual promises to a function: pyarrow's values, but a time without nanoseconds is a `datetime`."""
    return with_datetimes(column.to_pylist())


def with_datetimes(value: Any) -> Any:
    if isinstance(value, dict):
        return {name: with_datetimes(item) for name, item in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value)(map(with_datetimes, value))
    if getattr(value, "nanosecond", None) == 0:
        return value.to_pydatetime()
    return value


def shown(value: Any) -> str:
    """Text that differs if the types or the values differ. It tells 1 from 1.0, and None from NaN."""
    if isinstance(value, dict):
        return "{" + ", ".join(f"{name}: {shown(item)}" for name, item in value.items()) + "}"
    if isinstance(value, (list, tuple)):
        return f"{type(value).__name__}({', '.join(map(shown, value))})"
    if isinstance(value, datetime):
        return f"{type(value).__name__}({value.isoformat()})"
    return repr(value)
