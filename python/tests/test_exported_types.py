"""`types="infer"` reads dates, times and signs as databases and agencies export them."""

from __future__ import annotations

import csv
from datetime import date, datetime, time, timezone
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pytest

UTC = timezone.utc
DAYS = [date(2025, 12, 31), date(2026, 1, 2)]
MOMENTS = [datetime(2025, 12, 31, 13, 5), datetime(2026, 1, 2, 0, 5, 1)]
INSTANTS = [moment.replace(tzinfo=UTC) for moment in MOMENTS]
# The texts of a column, and the values that they become, or None if the column stays text.
COLUMNS: list[tuple[list[str], list[Any] | None]] = [
    (["12/31/2025", "1/2/2026"], DAYS),
    (["12/31/25", "01/02/26"], DAYS),
    (["31/12/2025", "02/01/2026"], DAYS),
    (["31-12-2025", "02-01-2026"], DAYS),
    (["31-DEC-25", "2 January 2026"], DAYS),
    (["2025/12/31", "2026-1-2"], DAYS),
    (["01.02.2026", "2.1.2026"], [date(2026, 2, 1), date(2026, 1, 2)]),
    (["12/31/2025 1:05 PM", "01/02/2026 12:05:01 AM"], MOMENTS),
    (["31.12.2025 13:05", "02.01.2026 00:05:01"], MOMENTS),
    (["2025-12-31 13:05:00 UTC", "2026-01-02T00:05:01Z"], INSTANTS),
    (["2025/12/31 14:05:00+01", "2026/01/02 00:05:01+00"], INSTANTS),
    (["9:05", "23:59:01.5"], [time(9, 5), time(23, 59, 1, 500_000)]),
    (["+5", "-3"], [5, -3]),
    (["+0.25", "+2"], [0.25, 2.0]),
    (["−1.5", "−2"], [-1.5, -2.0]),
    (["+49", "+1"], None),
    (["+4930123456", "4930123457"], None),
    (["12/31/2025", "31/12/2025"], None),
    (["10.11.12", "1.2.13"], None),
    (["2026.1.2", "2025.12.3"], None),
    (["3:1", "2:2"], None),
    (["2026-03-01 09:05 EST", "2026-03-01 09:05 UTC"], None),
]


def write_columns(*columns: list[str]) -> None:
    with open("in.csv", "w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow(f"c{n}" for n in range(len(columns)))
        writer.writerows(zip(*columns))


def test_each_column_is_read_in_the_one_way_that_fits_all_cells() -> None:
    write_columns(*(texts for texts, _ in COLUMNS))
    rows = gm.read_csv("in.csv", types="infer").collect()
    for n, (texts, values) in enumerate(COLUMNS):
        cells = [row[f"c{n}"] for row in rows]
        assert [(type(cell), cell) for cell in cells] == [(type(value), value) for value in values or texts]


@pytest.mark.parametrize("texts", [["01/02/2026", "03/04/2026"], ["25/12/31", "26/01/02"]])
def test_dates_that_fit_two_orders_are_refused(texts: list[str]) -> None:
    write_columns(texts, ["1", "2"])
    with pytest.raises(ValueError, match="column 'c0' do not show whether the day"):
        gm.read_csv("in.csv", types="infer").collect()
    assert gm.read_csv("in.csv", types={"c0": str, ...: "infer"}).first() == {"c0": texts[0], "c1": 1}


def test_digits_beyond_microseconds_are_kept() -> None:
    Path("a.csv").write_text("at\n1970-01-01 00:00:01\n")
    Path("b.csv").write_text("at\n1970-01-01 00:00:00.1234567\n")
    column = gm.read_csv("*.csv", types="infer").to_arrow()["at"]
    assert column.type == pa.timestamp("ns")
    assert column.cast(pa.int64()).to_pylist() == [10**9, 123_456_700]


def test_a_declared_time_may_name_utc() -> None:
    write_columns(["2025-12-31 13:05:00 UTC"])
    assert gm.read_csv("in.csv", types=datetime).collect() == [{"c0": INSTANTS[0]}]
