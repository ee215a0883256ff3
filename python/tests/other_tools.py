"""Reads an output with DuckDB, Polars and pyarrow, which are told nothing about its columns."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Dict

import pyarrow.parquet
import pytest

Row = Dict[str, Any]


def read_with_other_tools(folder: str, format_: str = "parquet") -> dict[str, list[Row]]:
    """The rows that each tool finds, by the name of the tool."""
    duckdb = pytest.importorskip("duckdb")
    polars = pytest.importorskip("polars")

    files = f"{folder}/**/*.{format_}"
    tables = {"DuckDB": pyarrow.table(duckdb.sql(f"from '{files}'"))}
    if format_ == "parquet":
        is_partitioned = any(Path(folder).glob("*=*"))
        tables["Polars"] = polars.read_parquet(files, hive_partitioning=is_partitioned).to_arrow()
        tables["pyarrow"] = pyarrow.parquet.read_table(folder)
    else:
        # pyarrow guesses the types of CSV from one file, and fails if a column is empty there.
        tables["Polars"] = polars.read_csv(files).to_arrow()
    return {tool: table.to_pylist() for tool, table in tables.items()}


def check_with_other_tools(folder: str, expected: list[Row], format_: str = "parquet") -> None:
    """`expected` is in the order of its column `n`."""
    for tool, rows in read_with_other_tools(folder, format_).items():
        assert sorted(rows, key=lambda row: row["n"]) == expected, tool
