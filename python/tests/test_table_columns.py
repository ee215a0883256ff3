"""The columns of a table that grows: renamed ones, new ones, wider types, and empty text in a partition."""

from __future__ import annotations

import json
import os
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import command, succeeds
from other_tools import check_with_other_tools
from test_append import add, content, numbers

pytestmark = pytest.mark.one_version
NOON = datetime(2027, 1, 1, 12)
NO_VALUE = "__HIVE_DEFAULT_PARTITION__"


@pytest.mark.parametrize("format_", ["parquet", "csv", "json"])
def test_a_renamed_column_is_refused_until_it_is_called_new(place: str, format_: str) -> None:
    table = f"{place}/table"
    getattr(gm.from_list([{"n": 1, "amount": 5}]), f"write_{format_}")(table, compress="zstd")
    before = content(place)
    with pytest.raises(gm.JobError, match=r"lack the table's column 'amount', and bring the new column 'Amount';.*new_columns=\["):
        add(table, [{"n": 2, "Amount": 7, "shop": "mill"}], format_, new_columns=["shop"])
    assert content(place) == before

    assert numbers(add(table, [{"n": 2, "Amount": 7}], format_, new_columns=["Amount"]).output) == [1, 2]


@pytest.mark.parametrize("format_", ["parquet", "csv", "json"])
def test_a_column_may_be_lacking_or_new_in_different_nights(format_: str) -> None:
    for row in {"n": 1, "a": 1}, {"n": 2}, {"n": 3, "a": None, "b": 1}, {"n": 4, "a": 1}, {"n": 5, "b": 1}:
        add("table", [row], format_)
    with pytest.raises(gm.JobError, match="column 'b', and bring the new column 'c'"):
        add("table", [{"n": 6, "a": 1, "c": 1}], format_)
    assert numbers(add("table", [{"n": 6, "c": 1}], format_, new_columns=True).output) == [1, 2, 3, 4, 5, 6]


@pytest.mark.parametrize("new_columns", ["items", ["items.Price"]])
def test_a_renamed_field_is_refused_too(new_columns: Any) -> None:
    add("table", [{"n": 1, "items": [{"price": 5}]}])
    renamed = [{"n": 2, "items": [{"Price": 7}]}]
    with pytest.raises(gm.JobError, match="column 'items.price', and bring the new column 'items.Price'"):
        add("table", renamed)
    assert numbers(add("table", renamed, new_columns=new_columns).output) == [1, 2]


def test_the_command_line_notices_a_renamed_column() -> None:
    words = ["run", "sort", "in", "-o", "table", "--input-format=json", "--output-format=parquet", "--append"]
    Path("in").write_text('{"amount": 5}\n')
    succeeds(*words)

    Path("in").write_text('{"Amount": 7}\n')
    assert "--new-columns=NAME" in command(*words).stderr
    succeeds(*words, "--new-columns")
    assert gm.read_parquet("table").collect() == [{"amount": 5, "Amount": None}, {"amount": None, "Amount": 7}]


# The cells of a column in two nights.
CHANGES = {
    "float": ([5], [0.4]),
    "larger integer": (pa.array([5], pa.int8()), [2**40]),
    "signed integer": (pa.array([5], pa.uint64()), [-1]),
    "larger float": (pa.array([0.5], pa.float32()), [0.1]),
    "more places": ([Decimal("5.5")], [Decimal("5.25")]),
    "more digits": (pa.array([Decimal("1.5")]), pa.array([Decimal("10.25")])),
    "decimal": ([5], [Decimal("0." + "1" * 25)]),
    "finer time": (pa.array([NOON], pa.timestamp("ms")), [NOON + timedelta(microseconds=1)]),
    "other zone": ([NOON.replace(tzinfo=timezone.utc)], pa.array([NOON], pa.timestamp("us", "Europe/Oslo"))),
    "all None": ([None], ["late"]),
    "empty lists": ([[]], [[1.5]]),
    "items": ([[5]], [[5.5]]),
    "longer list": (pa.array([[5]], pa.list_(pa.int64(), 1)), [[5, 6]]),
    "new field": ([{"x": 1}], [{"x": 2.5, "y": "new"}]),
    "no categories": (pa.array(["rye"]).dictionary_encode(), ["oats"]),
}


def check_change(table: str, change: str) -> None:
    first, later = CHANGES[change]
    expected = []
    for n, cells in enumerate([first, later, first]):
        if isinstance(cells, list):
            add(table, [{"n": n, "day": n % 2, "cell": cells[0]}], partition_by="day")
        else:
            add(table, pa.table({"n": [n], "day": [n % 2], "cell": cells}), partition_by="day")
            cells = cells.to_pylist()
        expected.append({"n": n, "day": n % 2, "cell": {"y": None, **cells[0]} if change == "new field" else cells[0]})

    check_with_other_tools(table, expected)
    assert gm.read_parquet(table).sort_by("n").collect() == expected
    schemas = [pq.read_schema(path) for path in Path(table).glob("*/part-*")]
    assert schemas == schemas[:1] * 3


@pytest.mark.parametrize("change", CHANGES)
def test_other_tools_read_a_column_whose_type_has_changed(change: str) -> None:
    check_change("table", change)


@pytest.mark.slow
def test_earlier_parts_are_rewritten_in_each_place(place: str) -> None:
    check_change(f"{place}/table", "more places")


@pytest.mark.parametrize("format_", ["parquet", "csv"])
def test_other_tools_read_a_new_column(format_: str) -> None:
    add("table", [{"n": 1, "note": 'two\n"lines"'}], format_)
    add("table", [{"shop": "mill", "note": "one", "n": 2}], format_)
    check_with_other_tools("table", [{"n": 1, "note": 'two\n"lines"', "shop": None}, {"n": 2, "note": "one", "shop": "mill"}], format_)


def test_other_tools_read_a_column_that_had_no_missing_values() -> None:
    required = pa.schema([pa.field("n", pa.int64()), pa.field("sold", pa.int64(), nullable=False)])
    add("table", pa.table({"n": [1], "sold": [5]}, required))
    add("table", [{"n": 2, "sold": None}])
    check_with_other_tools("table", [{"n": 1, "sold": 5}, {"n": 2, "sold": None}])


def test_other_tools_read_a_new_value_of_an_enum() -> None:
    polars = pytest.importorskip("polars")
    for n, grains in enumerate([["rye"], ["oats", "rye"]]):
        add("table", polars.DataFrame({"n": [n], "grain": polars.Series(grains[:1], dtype=polars.Enum(grains))}))
    check_with_other_tools("table", [{"n": 0, "grain": "rye"}, {"n": 1, "grain": "oats"}])


def test_a_column_of_tuples_takes_more_tuples() -> None:
    for n in 1, 2.5:
        add("table", [{"n": n, "pair": ("rye", n)}])
    check_with_other_tools("table", [{"n": n, "pair": {"_1": "rye", "_2": n}} for n in (1, 2.5)])


def test_a_decimal_that_has_no_room_for_more_places_changes_nothing() -> None:
    add("table", [{"price": Decimal("9" * 37 + ".5")}])
    before = content("table")
    with pytest.raises(gm.JobError, match="column price needs more than 38 digits"):
        add("table", [{"price": Decimal("5.25")}])
    assert content("table") == before


REGIONS = [{"n": 1, "region": None}, {"n": 2, "region": ""}, {"n": 3, "region": NO_VALUE.lower()}]


def store_as_earlier_releases(table: str) -> None:
    """Moves the part of empty text into the folder of missing values, and marks its name."""
    (path,) = Path(table, "region=").iterdir()
    marked = f"region={NO_VALUE}/{path.stem}-empty-1{path.suffix}"
    path.rename(Path(table, marked))
    path.parent.rmdir()

    manifest = Path(table, "_SUCCESS")
    manifest.write_text(manifest.read_text().replace(json.dumps(f"region=/{path.name}"), json.dumps(marked)))


def test_other_tools_tell_empty_text_from_none_in_a_partition() -> None:
    add("table", REGIONS, partition_by="region")
    check_with_other_tools("table", REGIONS)
    assert gm.read_parquet("table").sort_by("n").collect() == REGIONS


@pytest.mark.parametrize("is_earlier", [False, True])
@pytest.mark.parametrize("n, partition", [(1, f"region={NO_VALUE}"), (2, "region=")])
def test_empty_text_and_none_are_different_partitions(n: int, partition: str, is_earlier: bool) -> None:
    for table in "replaced", "dropped":
        gm.from_list(REGIONS).write_parquet(table, partition_by="region")
        if is_earlier:
            store_as_earlier_releases(table)
    others = [row for row in REGIONS if row["n"] != n]
    assert gm.Table("dropped").state().partitions[partition] == 1

    gm.Table("dropped").drop_partitions(partition)
    assert gm.read_parquet("dropped").sort_by("n").collect() == others

    new_row = {**REGIONS[n - 1], "n": 4}
    replaced = add("replaced", [new_row], partition_by="region", replace_partitions=True)
    assert replaced.output.sort_by("n").collect() == [*others, new_row]


def test_lines_of_an_empty_key_do_not_replace_those_of_none() -> None:
    add("table", [(None, "1"), ("", "2")], "text", partition_by="key")
    replaced = add("table", [("", "3")], "text", partition_by="key", replace_partitions=True)
    assert sorted(replaced.output) == ["1", "3"]
    assert os.path.isdir("table/key=")
