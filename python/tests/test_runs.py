"""Quick calls go to an actor in runs. Their results, errors and crashes are those of single calls."""

from __future__ import annotations

import os
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from gristmill._calls.window import Window

ROWS = 6000
# A row that lies within a run.
LATE = ROWS - 70


@pytest.fixture
def table() -> gm.Dataset[Any]:
    pq.write_table(pa.table({"n": pa.array(range(ROWS), pa.int16()), "other": ["x"] * ROWS}), "in.parquet")
    return gm.read_parquet("in.parquet")


class Reusing:
    """Returns the same objects at each call."""

    def __init__(self) -> None:
        self.flat: dict[str, int] = {}
        self.nested: list[int] = [0]

    def __call__(self, n: int) -> Any:
        gm.counter("calls", "made")
        self.flat["n"] = n
        self.nested[0] = n
        return self.flat if n % 2 else self.nested


def test_each_result_is_copied_before_the_next_call(monkeypatch: pytest.MonkeyPatch) -> None:
    lengths = []
    add_run = Window.add_run

    def measured(window: Window, run: Any, data: bytes) -> None:
        lengths.append(len(run.offsets))
        add_run(window, run, data)

    monkeypatch.setattr(Window, "add_run", measured)
    with gm.in_process():
        results = gm.from_list(range(ROWS), parts=1).map(Reusing)
        assert results.collect() == [{"n": n} if n % 2 else [n] for n in range(ROWS)]
    assert results.counters == {"calls:made": ROWS}
    assert max(lengths) > 1


def test_rows_keep_their_other_columns(table: gm.Dataset[Any]) -> None:
    odd = table.filter(lambda row: row["n"] % 2, interpreters=1).with_column("half", lambda row: row["n"] // 2, interpreters=1)
    expected = {"n": pa.array(range(1, ROWS, 2), pa.int16()), "other": ["x"] * (ROWS // 2), "half": range(ROWS // 2)}
    assert odd.to_arrow() == pa.table(expected)


def test_an_error_names_its_own_record(table: gm.Dataset[Any]) -> None:
    with pytest.raises(ZeroDivisionError) as caught:
        table.with_column("x", lambda row: 1 / (row["n"] - LATE), interpreters=1).to_arrow()
    assert caught.value.record == {"n": LATE, "other": "x"}

    Path("in.txt").write_text("".join(f"{n}\n" for n in range(ROWS)))
    with pytest.raises(ZeroDivisionError) as caught:
        gm.read_text("in.txt").map(lambda line: 1 / (int(line) - LATE), interpreters=1).collect()
    offset = Path("in.txt").read_text().index(f"\n{LATE}\n") + 1
    assert f"near byte {offset}:" in str(caught.value.__cause__)


@pytest.mark.slow
def test_a_crash_loses_no_record(table: gm.Dataset[Any]) -> None:
    def crashing(row: Any) -> int:
        if row["n"] == LATE and not os.path.exists("crashed"):
            Path("crashed").touch()
            os._exit(1)
        return int(row["n"])

    copied = table.with_column("copy", crashing, interpreters=1).to_arrow()
    assert copied["copy"].to_pylist() == copied["n"].to_pylist() == list(range(ROWS))


def test_rows_with_times_and_decimals_are_written_as_they_are() -> None:
    def row_of(n: int) -> dict[str, Any]:
        zone = timezone.utc if n < 100 else timezone(timedelta(hours=n % 5))
        day = date(2026, 1, 1) + timedelta(n) if n % 7 else None
        return {"n": n, "day": day, "at": datetime(2026, 1, 1, n % 24, tzinfo=zone), "price": Decimal(n) / 4}

    gm.from_list(range(200), parts=1).map(row_of).write_parquet("out")
    assert pq.read_table("out").to_pylist() == [row_of(n) for n in range(200)]
