"""Tables of other libraries and Parquet folders keep their rows, or the job says why not."""

from __future__ import annotations

import os
from datetime import date, datetime, timezone
from pathlib import Path
from typing import Any

import gristmill as gm
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

pytestmark = pytest.mark.filterwarnings("error::gristmill.GristmillWarning")
ROWS = [{"city": "Oslo", "sold": 1}, {"city": "Lima", "sold": 2}]


@pytest.mark.slow
def test_a_named_index_is_a_column() -> None:
    frame = pd.DataFrame(ROWS)
    for given in (frame.set_index("city"), frame.set_index(["city", "sold"]), frame.set_index("city", drop=False), frame.set_axis([7, 3])):
        assert gm.from_list(given).collect() == ROWS
    assert gm.from_list(ROWS).map_batches(lambda rows: pd.DataFrame(rows).groupby("city").sum()).collect() == ROWS
    with pytest.raises(TypeError, match="index of a Series"):
        gm.from_list(frame.groupby("city").size())


@pytest.mark.slow
def test_missing_values_large_integers_and_times_survive_pandas_and_pyarrow() -> None:
    instant = pd.Timestamp("2026-03-01T00:00:00.000000001Z")
    full = {"text": "a", "id": 2**53 + 1, "huge": 2**70, "share": 0.5, "flag": True, "at": instant, "day": date(1, 1, 1)}
    rows = [full, dict.fromkeys(full)]
    dataset = gm.from_list(rows, parts=1)
    assert gm.from_list(dataset.to_pandas()).collect() == rows == dataset.to_arrow().to_pylist()
    assert gm.from_list([{"n": 2**53 + 1}, {"n": 0.5}]).to_pandas()["n"].tolist() == [2**53 + 1, 0.5]
    for mixed in (
        [date(2026, 1, 1), datetime(2026, 1, 1, 12)],
        [datetime(2026, 1, 1), datetime(2026, 1, 1, tzinfo=timezone.utc)],
        ["a", b"a"],
    ):
        with pytest.raises(TypeError, match="'value' mixes"):
            gm.from_list(mixed).to_arrow()


@pytest.mark.one_version
@pytest.mark.slow
def test_tables_of_other_libraries_are_rows() -> None:
    import duckdb
    import polars

    table = pa.Table.from_pylist(ROWS)
    for given in (polars.DataFrame(ROWS), polars.LazyFrame(ROWS), duckdb.from_arrow(table), table.to_reader()):
        assert gm.from_list(given).collect() == ROWS
    assert gm.from_list(ROWS).map_batches(polars.from_arrow, format="pyarrow").collect() == ROWS


def test_no_column_vanishes_because_of_its_name() -> None:
    table = pa.table([[1], [2]], names=["price", "price"])
    for refused in (
        lambda: gm.from_list(table),
        lambda: gm.from_list(pd.DataFrame([[1, 2]], columns=["price", "price"])),
        lambda: gm.from_list([(1, 2)]).write_csv("out", ["price", "price"]),
        lambda: gm.from_list([(1, 2)]).to_pandas(["price", "price"]),
    ):
        with pytest.raises(ValueError, match="'price' is repeated"):
            refused()
    pq.write_table(table, "in.parquet")
    with pytest.raises(gm.JobError, match=r"in\.parquet has several columns named 'price'"):
        gm.read_parquet("in.parquet").collect()


@pytest.mark.parametrize(
    "log, format_", [("_delta_log/0.json", "Delta Lake"), (".hoodie/1.commit", "Hudi"), ("metadata/v1.metadata.json", "Iceberg")]
)
def test_a_table_with_a_log_is_refused(place: str, log: str, format_: str) -> None:
    for name in (log, "data/day=1/a.parquet"):
        os.makedirs(Path(place, "table", name).parent)
        pq.write_table(pa.table({"n": [1]}), Path(place, "table", name))
    for path in ("table", "table/**/*.parquet"):
        with pytest.raises(gm.JobError, match=f"table is a table of {format_}"):
            gm.read_parquet(f"{place}/{path}").count()
    assert gm.read_parquet([f"{place}/table/data/day=1/a.parquet"]).collect() == [{"n": 1, "day": 1}]


def test_folders_give_the_columns_that_were_written(place: str) -> None:
    results: list[Any] = [gm.from_list([{"n": 1}]).write_parquet(f"{place}/run=7/table/zip={code}") for code in ("01234", "1234")]
    assert results[0].output.collect() == [{"n": 1}]
    assert gm.read_parquet(f"{place}/run=7/table").collect() == [{"n": 1, "zip": "01234"}, {"n": 1, "zip": "1234"}]
