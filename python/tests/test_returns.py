"""What a function over a batch or a group returns is understood as its library means it, or refused."""

from __future__ import annotations

from collections import namedtuple
from typing import Any, Callable

import gristmill as gm
import pandas as pd
import pyarrow as pa
import pytest

pytestmark = [pytest.mark.filterwarnings("error::gristmill.GristmillWarning"), pytest.mark.all_cases]
SALES = pa.table({"user": ["bo", "ann", "bo", "ann"], "day": [3, 0, 1, 2], "code": ["a-1", "b-2", "c", "d-4"], "sold": [100, 1, 200, 2]})
COLUMNS = {
    "frame": lambda frame: frame["code"].str.extract(r"(\d+)"),
    "sorted": lambda frame: frame.sort_values("day").groupby("user")["sold"].cumsum(),
    "sorted frame": lambda frame: frame.sort_values("sold")[["day"]],
    "sorted in place": lambda frame: frame.sort_values("day", inplace=True) or frame["sold"].cumsum(),
}


@pytest.fixture(params=["table", "rows"])
def sales(request: pytest.FixtureRequest) -> gm.Dataset[Any]:
    return gm.from_list(SALES if request.param == "table" else SALES.to_pylist(), parts=1)


def rows_of(frame: pd.DataFrame) -> list[dict[str, Any]]:
    return pa.Table.from_pandas(frame, preserve_index=False).to_pylist()


@pytest.mark.filterwarnings("ignore:The inplace keyword")
@pytest.mark.parametrize("name", COLUMNS)
def test_a_new_column_is_what_pandas_assigns(sales: gm.Dataset[Any], name: str) -> None:
    expected = SALES.to_pandas()
    expected["new"] = COLUMNS[name](SALES.to_pandas())
    for options in ({}, {"retries": 1}):
        assert sales.with_column("new", COLUMNS[name], format="pandas", **options).collect() == rows_of(expected)


def test_a_series_that_a_column_labels_keeps_its_order(sales: gm.Dataset[Any]) -> None:
    def cells(function: Callable[[Any], Any]) -> list[Any]:
        return [row["new"] for row in sales.with_column("new", function, format="pandas")]

    ages = pd.Series({"ann": 34, "bo": 51})
    assert cells(lambda frame: ages.loc[frame["user"]]) == [51, 34, 51, 34]
    assert cells(lambda frame: frame.set_index("day")["sold"]) == [100, 1, 200, 2]
    assert cells(lambda frame: frame.set_index(["user", "day"])["sold"]) == [100, 1, 200, 2]


@pytest.mark.one_version
def test_a_table_of_one_column_is_that_column(sales: gm.Dataset[Any]) -> None:
    expected = SALES.append_column("new", SALES["sold"]).to_pylist()
    for format_, function in [
        ("pyarrow", lambda batch: batch.select(["sold"])),
        ("polars", lambda frame: frame.select("sold")),
        ("polars", lambda frame: frame.lazy().select("sold")),
    ]:
        assert sales.with_column("new", function, format=format_).collect() == expected


def test_the_series_of_a_dictionary_are_aligned(sales: gm.Dataset[Any]) -> None:
    def columns(frame: pd.DataFrame) -> dict[str, Any]:
        return {"total": frame.sort_values("day")["sold"].cumsum(), "user": frame["user"], "day": frame["day"].to_numpy()}

    assert sales.map_batches(columns, format="pandas").collect() == rows_of(pd.DataFrame(columns(SALES.to_pandas())))


def test_a_series_with_named_cells_is_the_row_of_its_group(sales: gm.Dataset[Any]) -> None:
    for function, options in [
        (lambda frame: frame.loc[frame["sold"].idxmax()], {}),
        (lambda frame: frame[["day", "sold"]].sum(), {"retries": 1}),
        (lambda frame: pd.Series({"user": frame["user"].iloc[0], "mean": frame["sold"].mean()}), {}),
    ]:
        expected = SALES.to_pandas().groupby("user")[SALES.column_names].apply(function)
        assert sales.group_by("user").map_groups(function, format="pandas", **options).collect() == rows_of(expected)
    assert sales.group_by("user").map_groups(lambda frame: frame["sold"] * 2, format="pandas").collect() == [2, 4, 200, 400]


def test_a_tuple_of_cells_is_the_record_of_its_group(sales: gm.Dataset[Any]) -> None:
    sizes = sales.group_by("user").map_groups(lambda frame: (frame["user"].iloc[0], len(frame)), format="pandas")
    assert sizes.collect() == [("ann", 2), ("bo", 2)]


@pytest.mark.parametrize(
    "method, function, message",
    [
        ("with_column", lambda frame: frozenset(frame["sold"]), "a column is a list"),
        ("with_column", lambda frame: frame, "a table with the columns"),
        ("with_column", lambda frame: frame.groupby("user")["sold"].rolling(1).sum(), "does not match the rows"),
        ("with_column", lambda frame: frame.set_index("user").sort_index()["sold"], "does not match the rows"),
        ("map_batches", lambda frame: frame[["day", "sold"]].sum(), "text labels"),
        ("map_batches", lambda frame: {"a": frame["day"][:2], "b": frame["day"][2:]}, "different indexes"),
        ("map_batches", lambda frame: namedtuple("Shape", "rows columns")(*frame.shape), "for one record"),
    ],
)
def test_a_result_without_one_meaning_is_refused(sales: gm.Dataset[Any], method: str, function: Any, message: str) -> None:
    arguments = ["new", function] if method == "with_column" else [function]
    with gm.in_process(), pytest.raises((TypeError, ValueError), match=message):
        getattr(sales, method)(*arguments, format="pandas").collect()
