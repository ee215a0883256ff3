"""Times keep their zones and their nanoseconds in rows, and Parquet's intervals keep their months."""

from __future__ import annotations

import pickle
import sys
from datetime import date, datetime, time, timedelta, timezone
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from gristmill._calls import arguments
from gristmill._codec import moments, tags
from gristmill._script.failures import UserError

pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")
pd = pytest.importorskip("pandas")
ZoneInfo = pytest.importorskip("zoneinfo").ZoneInfo

NEW_YORK = ZoneInfo("America/New_York")
# It is already March 2 in UTC.
LATE = datetime(2026, 3, 1, 23, 30, tzinfo=NEW_YORK)
TICKS = [1_700_000_000_000_000_001, 1_700_000_000_000_000_002]


def read(**columns: Any) -> gm.Dataset[Any]:
    pq.write_table(pa.table(columns), "in.parquet")
    return gm.read_parquet("in.parquet")


def test_a_row_has_the_zone_of_its_column_and_is_written_with_it(place: str) -> None:
    pq.write_table(pa.table({"at": [LATE, None]}), f"{place}/in.parquet")
    rows = gm.read_parquet(f"{place}/in.parquet").filter(lambda row: row["at"])
    rows.map(lambda row: {"at": row["at"], "hour": row["at"].hour}).write_parquet(f"{place}/out")

    table = pq.read_table(f"{place}/out")
    assert table.to_pylist() == [{"at": LATE, "hour": 23}]
    assert table["at"].type.tz == "America/New_York"


def test_times_of_different_zones_are_written_in_utc() -> None:
    times = [LATE, LATE.astimezone(ZoneInfo("Asia/Tokyo"))]
    gm.from_list([{"at": at} for at in times], parts=2).write_parquet("out")
    assert pq.read_table("out")["at"].combine_chunks() == pa.array(times, pa.timestamp("us", "UTC"))


def test_equal_times_of_different_zones_are_one_key() -> None:
    rows = read(at=[LATE], n=[1])
    in_utc = gm.from_list([{"at": LATE.astimezone(timezone.utc), "n": 2}])
    assert [row["n_right"] for row in rows.join(in_utc, on="at").collect()] == [2]
    assert [row["n"] for row in rows.union(in_utc).group_by("at").agg(n=("n", "sum")).collect()] == [3]
    assert gm.read_parquet("in.parquet", filters=[("at", "==", LATE.astimezone(timezone.utc))]).count() == 1


@pytest.mark.parametrize(
    "value",
    [
        LATE,
        datetime(2026, 11, 1, 1, 30, tzinfo=NEW_YORK),
        datetime(2026, 3, 1, tzinfo=timezone(timedelta(hours=-3, minutes=-30))),
    ],
)
def test_a_tagged_time_is_restored_exactly(value: datetime) -> None:
    assert repr(tags.without_tags(tags.with_tags([value]))) == repr([value])


def test_a_time_that_its_zone_skips_is_not_tagged() -> None:
    assert tags.with_tags([datetime(2026, 3, 8, 2, 30, tzinfo=NEW_YORK)]) is None


def test_the_hour_that_clocks_repeat_has_keys_of_its_own() -> None:
    first = datetime(2026, 11, 1, 1, 30, tzinfo=NEW_YORK)
    times = [first.replace(fold=1), first, first.replace(minute=45), first.replace(fold=1)]
    pairs = read(at=times, clock=pa.array([1, 2, 3, 1], "time64[ns]")).map(lambda row: ((row["at"], row["clock"]), 1))

    for keyed in (pairs, pairs.map(lambda pair: (pair[0][0], 1))):
        assert [count for _, count in keyed.reduce_by_key(lambda a, b: a + b).sort_by(lambda pair: pair[0]).collect()] == [1, 1, 2]
    assert pairs.keys().max()[0].isoformat() == "2026-11-01T01:30:00-05:00"


def test_the_end_of_time_has_no_zone_east_of_greenwich() -> None:
    never = datetime.max.replace(tzinfo=timezone.utc)
    assert read(at=pa.array([never], pa.timestamp("us", "Asia/Tokyo"))).collect() == [{"at": never}]


@pytest.mark.parametrize("as_table", [True, False])
def test_casts_read_the_clock_of_the_zone(as_table: bool) -> None:
    summer = datetime(2040, 7, 1, 0, 30, tzinfo=NEW_YORK)
    columns = {"day": [LATE], "far": [summer], "clock": [LATE], "text": [LATE], "parsed": [LATE.isoformat()]}
    rows = read(**columns) if as_table else gm.from_list(pa.table(columns).to_pylist())
    types = {"day": date, "far": date, "clock": pa.time64("us"), "text": str, "parsed": date}
    assert rows.cast(types).collect() == [
        {"day": LATE.date(), "far": summer.date(), "clock": time(23, 30), "text": "2026-03-01 23:30:00-05:00", "parsed": LATE.date()}
    ]


def test_functions_compute_with_nanoseconds() -> None:
    rows = read(start=pa.array(TICKS[:1], "timestamp[ns]"), end=pa.array(TICKS[1:], "timestamp[ns]"))
    rows.map(lambda row: {"took": row["end"] - row["start"]}).write_parquet("out")
    assert pq.read_table("out")["took"].combine_chunks() == pa.array([1], "duration[ns]")


def test_nanoseconds_of_int96_are_refused() -> None:
    table = pa.table({"id": [1, 2], "at": pa.array([None, TICKS[0]], "timestamp[ns]"), "whole": pa.array([None, -1000], "timestamp[ns]")})
    pq.write_table(table, "in.parquet", use_deprecated_int96_timestamps=True)
    with pytest.raises(gm.JobError, match="column at has INT96 timestamps with nanoseconds"):
        gm.read_parquet("in.parquet").write_parquet("out")
    assert gm.read_parquet("in.parquet", columns=["whole"]).collect() == table.select(["whole"]).to_pylist()
    assert gm.read_dataset(pytest.importorskip("pyarrow.dataset").dataset("in.parquet")).collect() == table.to_pylist()


def test_whole_microseconds_stay_datetimes() -> None:
    rows = read(at=pa.array([1000, 1001], "timestamp[ns]"))
    assert rows.map(lambda row: type(row["at"]).__name__).collect() == ["datetime", "Timestamp"]


def test_nanoseconds_are_refused_without_pandas(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "pandas", None)
    assert moments.moment_of(1000) == datetime(1970, 1, 1, microsecond=1)
    with pytest.raises(UserError, match=r"nanoseconds.*install pandas"):
        moments.moment_of(1001)


def test_times_of_day_compare_by_their_nanoseconds() -> None:
    clocks = [moments.time_of(count) for count in (1000, 1001, 1002, 2000)]
    for n, clock in enumerate(clocks):
        for m, other in enumerate(clocks):
            assert (clock < other, clock <= other, clock == other, clock != other, clock > other) == (n < m, n <= m, n == m, n != m, n > m)
    assert str(clocks[1]) == "00:00:00.000001001"


@pytest.mark.parametrize("library", ["polars", "duckdb"])
def test_new_times_of_other_libraries_keep_their_nanoseconds(library: str) -> None:
    table = pa.table({"at": pa.array(TICKS, "timestamp[ns]")})
    assert gm.from_list(pytest.importorskip(library).from_arrow(table)).collect() == table.to_pylist()


def test_keys_of_saved_calls_are_those_of_pyarrows_values() -> None:
    batch = pa.record_batch({"at": pa.array([1000], "timestamp[ns]"), "zoned": [LATE], "half": pa.array([1.0]).cast("float16")})
    for name in ("at", "zoned", "half"):
        (key,) = arguments.of_rows(batch, [name])
        assert key.startswith(arguments.encoded(batch[name][0].as_py()))
    assert b"gristmill._codec.nearest" in pickle.dumps(moments.time_of(1))


def test_a_copy_has_the_logical_types_of_its_input() -> None:
    duckdb = pytest.importorskip("duckdb")
    duckdb.sql("copy (select 1 as id, uuid() as u, '[1]'::json as j, timetz '10:00:00+02' as utc, time '10:00' as t) to 'in.parquet'")
    gm.read_parquet("in.parquet").sort_by("id").write_parquet("out")
    assert duckdb.read_parquet("out/*.parquet").types == duckdb.read_parquet("in.parquet").types


@pytest.mark.parametrize("format_", [None, "pyarrow", "pandas"])
def test_intervals_keep_their_months(format_: str | None) -> None:
    duckdb = pytest.importorskip("duckdb")
    term = "interval '14 months 3 days 5 seconds'"
    duckdb.sql(f"copy (select 1 as id, {term} as term, [{term}, null] as terms) to 'in.parquet'")
    rows = gm.read_parquet("in.parquet").sort_by("id")
    if format_:
        rows = rows.map_batches(lambda batch: batch, format=format_)
    rows.write_parquet("out")

    before, after = (duckdb.sql(f"select term::text, terms::text from '{path}'").fetchall() for path in ("in.parquet", "out/*.parquet"))
    assert after == before
    with pytest.raises(gm.JobError, match="column term has intervals"):
        rows.map(lambda row: {**row}).write_parquet("rows")
    assert not Path("rows").exists()
