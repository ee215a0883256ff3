"""Tests jobs that name a column which a function adds, when a filter leaves no rows."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

Step = Callable[[Any], Any]


def with_struct(rows: Any) -> Any:
    return rows.with_column("w", lambda row: {"v": row["k"] * 10})


def adds_field(row: dict) -> bool:
    row["v"] = row["k"] * 10
    return True


def tens() -> Any:
    return gm.from_list([{"v": 30, "z": 1}])


# Ways to add the column `v` without declaring it.
ADDITIONS: dict[str, Step] = {
    "unnest": lambda rows: with_struct(rows).unnest("w"),
    "cache after unnest": lambda rows: with_struct(rows).unnest("w").cache(),
    "cache before unnest": lambda rows: with_struct(rows).cache().unnest("w"),
    "changing filter": lambda rows: rows.filter(adds_field),
}
# Operations that name `v`, each with the result expected for the row {"k": 3, "v": 30}.
USES: dict[str, tuple[Step, dict]] = {
    "select": (lambda rows: rows.select("v", "k"), {"v": 30, "k": 3}),
    "drop": (lambda rows: rows.drop("v"), {"k": 3}),
    "rename": (lambda rows: rows.rename({"v": "x"}).select("x"), {"x": 30}),
    "cast": (lambda rows: rows.cast({"v": str}), {"k": 3, "v": "30"}),
    "filter": (lambda rows: rows.select("v").filter(lambda row: row["v"]), {"v": 30}),
    "sort_by": (lambda rows: rows.sort_by("v"), {"k": 3, "v": 30}),
    "distinct": (lambda rows: rows.distinct("v"), {"k": 3, "v": 30}),
    "agg": (lambda rows: rows.group_by("v").agg(n=("k", "sum")), {"v": 30, "n": 3}),
    "join": (lambda rows: rows.join(tens(), "v"), {"k": 3, "v": 30, "z": 1}),
    "semi join": (lambda rows: tens().join(rows, "v", how="semi"), {"v": 30, "z": 1}),
}


def rows_from(least: int) -> Any:
    """Reads k = 1 from one file and k = 2, 3 from another, and keeps the rows with k >= least."""
    Path("in").mkdir(exist_ok=True)
    pq.write_table(pa.table({"k": [1]}), "in/1.parquet")
    pq.write_table(pa.table({"k": pa.array([2, 3], pa.int32())}), "in/2.parquet")
    return gm.read_parquet("in").filter(lambda row: row["k"] >= least)


@pytest.mark.parametrize("addition", ADDITIONS)
@pytest.mark.parametrize("least", [3, 4], ids=["one file is left", "nothing is left"])
def test_an_undeclared_column_can_be_named_where_no_row_is_left(addition: str, least: int) -> None:
    rows = ADDITIONS[addition](rows_from(least))
    for name, (use, row) in USES.items():
        use(rows).write_parquet(name)

        written = pq.read_table(name).to_pylist()
        expected = [row] if least == 3 else []
        assert [list(found.items()) for found in written] == [list(r.items()) for r in expected]


def test_an_empty_output_has_the_selected_columns() -> None:
    with_struct(rows_from(4)).unnest("w").select("v", "k").write_parquet("out")

    assert pq.read_table("out").column_names == ["v", "k"]


def test_a_wrong_name_is_refused_where_the_columns_are_known() -> None:
    without_rows = with_struct(rows_from(4)).cache()
    with_a_row = with_struct(rows_from(3)).unnest("w")
    without_structs = rows_from(3).with_column("w", lambda row: None).cache().unnest("w")

    for rows in (without_rows, with_a_row, without_structs):
        with pytest.raises(KeyError, match="column 'x' not found"):
            rows.select("x").write_parquet("out")
