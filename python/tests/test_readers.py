"""Other tools read the Parquet that jobs write, also in versions that are two years old."""

from __future__ import annotations

import math
import os
import subprocess
import sys
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

pytestmark = [pytest.mark.one_version, pytest.mark.all_cases]
OLD_PYTHON = f"{os.environ['GRISTMILL_TOOLS']}/readers/bin/python"
needs_old_readers = pytest.mark.skipif(not os.path.exists(OLD_PYTHON), reason="needs the old readers, which .ci/tools installs")
# Prints what each reader finds in a file.
READ = """
import sys, duckdb, polars, pyarrow.parquet
path = sys.argv[1]
print(pyarrow.parquet.read_table(path).to_pylist())
print(polars.read_parquet(path).to_dicts())
print(duckdb.read_parquet(path).fetchall())
for name in ("double", "single", "zero", "some_nan", "all_nan"):
    for bound in (-1.0, 0.0, 5.0):
        print(pyarrow.parquet.read_table(path, filters=[(name, ">=", bound)])["n"].to_pylist())
        print(polars.scan_parquet(path).filter(polars.col(name) >= bound).collect()["n"].to_list())
        print(duckdb.sql(f'select n from "{path}" where "{name}" >= {bound}').fetchall())
"""
TABLE = pa.table(
    {
        "n": pa.array([1, 2], pa.uint8()),
        "double": [-0.5, None],
        "single": pa.array([0.5, math.inf], pa.float32()),
        "zero": [-0.0, -0.0],
        "some_nan": [1.0, math.nan],
        "all_nan": [math.nan, math.nan],
        "vector": pa.array([[0.5, 1.5], [2.5, 3.5]], pa.list_(pa.float32(), 2)),
        "scores": [[0.5], None],
        # No list in a struct: Polars 1.18 panics if it filters such a file, also one of pyarrow.
        "nested": [{"score": 0.5, "name": "rye"}, None],
        "category": pa.array(["rye", "oats"]).dictionary_encode(),
        "flag": [True, None],
        "bytes": [b"\xff", b""],
        "price": [Decimal("1.10"), None],
        "day": [date(2026, 3, 1), None],
        "moment": [datetime(2026, 3, 1, 12), None],
        "clock": [time(12), None],
        "duration": [timedelta(1), None],
    }
)


@pytest.mark.parametrize("python", [pytest.param(sys.executable, id="new"), pytest.param(OLD_PYTHON, id="old", marks=needs_old_readers)])
def test_readers_find_the_same_rows_as_in_a_file_of_pyarrow(python: str) -> None:
    # Without statistics, the readers test each row.
    pq.write_table(TABLE, "theirs.parquet", write_statistics=False)
    gm.read_parquet("theirs.parquet").write_parquet("out")

    ours = subprocess.check_output([python, "-c", READ, "out/part-00000.parquet"], text=True)
    theirs = subprocess.check_output([python, "-c", READ, "theirs.parquet"], text=True)
    assert ours.splitlines() == theirs.splitlines()


@pytest.mark.parametrize("order", [b"\x1c", b"\x2c"], ids=["type order", "total order"])
def test_a_filter_on_floats_skips_row_groups(order: bytes) -> None:
    gm.from_list([{"x": n + 0.5} for n in range(1000)], parts=1).write_parquet("out")
    content = bytearray(Path("out/part-00000.parquet").read_bytes())
    # The footer ends with the column's order. The release of format version 5 wrote the total order.
    content[-12:-11] = order
    # Only a reader that skips the pages succeeds.
    content[16:2016] = bytes(2000)
    Path("damaged.parquet").write_bytes(content)

    assert gm.read_parquet("damaged.parquet", filters=[("x", ">", 999.5)]).collect() == []
    with pytest.raises(gm.DataError):
        gm.read_parquet("damaged.parquet", filters=[("x", ">=", 999.5)]).collect()
