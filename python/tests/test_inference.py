"""`read_csv` infers a column's type from all of its cells, and parses a block by columns as it does by rows."""

from __future__ import annotations

import csv
import gzip
import os
import random
from datetime import date, datetime, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import chance_for
from gristmill._plan import inference
from gristmill._plan.actions import Action

UTC = timezone.utc
# Each case has the texts of a CSV column, and the values that they become, or None if the column stays text.
COLUMNS: list[tuple[list[str], list[Any] | None]] = [
    (["0", " -7 "], [0, -7]),
    (["9223372036854775807", "-9223372036854775808"], [2**63 - 1, -(2**63)]),
    (["", "3"], [None, 3]),
    (["NA", " "], [None, " "]),
    (["1", "2.5"], [1.0, 2.5]),
    (["3.0", "4.0"], [3.0, 4.0]),
    ([".5", "1e5"], [0.5, 1e5]),
    (["1e-07", "-inf"], [1e-7, float("-inf")]),
    (["0.30000000000000004", "1.000000000000000056e-01"], [0.1 + 0.2, 0.1]),
    (["TRUE", "false"], [True, False]),
    (["2026-03-01", ""], [date(2026, 3, 1), None]),
    (["2026-03-01", "2026-03-01T09:05:01.2500000"], [datetime(2026, 3, 1), datetime(2026, 3, 1, 9, 5, 1, 250000)]),
    (["2026-03-01 09:05Z", "2026-03-01 09:05:00+02"], [datetime(2026, 3, 1, hour, 5, tzinfo=UTC) for hour in (9, 7)]),
    (["rye", ""], ["rye", None]),
    (["", ""], [None, None]),
    (["1234", "01234"], None),
    (["1.5", "01.5"], None),
    (["+4915112345678", "+4930123"], None),
    (["1", "9223372036854775808"], None),
    (["1", "10000000000000000000"], None),
    (["0.5", "9007199254740993"], None),
    (["0.5", "12345678901234567.89"], None),
    (["0.5", "1e999"], None),
    (["0.5", "1e-999"], None),
    (["123", "12E3"], None),
    (["1", "--1"], None),
    (["0x1f", "1_000"], None),
    (["Nan", "INF"], None),
    (["true", "1"], None),
    (["yes", "no"], None),
    (["2026-03-01", "2026-02-30"], None),
    (["2026-03-01", "20260301"], None),
    (["2026-03-01-17", "2026-03-01_09"], None),
    (["2026-03-01 09:05", "2026-03-01 09:05Z"], None),
    (["9999-03-01 09:05", "2026-03-01 09:05:00.000000001"], None),
    (["0001-01-01 00:00+02:00", "2026-03-01 09:05Z"], None),
]


def write_csv(path: str, columns: dict[str, list[str]], **options: Any) -> None:
    with open(path, "w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file, **options)
        writer.writerow(columns)
        writer.writerows(zip(*columns.values()))


def with_types(rows: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Makes 1, 1.0 and True differ."""
    return [{name: (type(cell), cell) for name, cell in row.items()} for row in rows]


def test_each_column_gets_the_type_that_its_cells_fit(place: str) -> None:
    cells = {f"c{n}": texts for n, (texts, _) in enumerate(COLUMNS)}
    expected = [{f"c{n}": (values or texts)[row] for n, (texts, values) in enumerate(COLUMNS)} for row in (0, 1)]
    write_csv(f"{place}/whole.csv", cells)
    for row in (0, 1):
        write_csv(f"{place}/row-{row}.csv", {name: [texts[row]] for name, texts in cells.items()}, quoting=csv.QUOTE_ALL)

    for path in ("whole.csv", "row-*.csv"):
        rows = gm.read_csv(f"{place}/{path}", types="infer", null_values="NA")
        assert with_types(rows.collect()) == with_types(expected)
        assert with_types(rows.map(dict).collect()) == with_types(expected)


@pytest.mark.slow
@pytest.mark.one_version
def test_a_late_cell_decides_even_for_the_first_rows(place: str) -> None:
    os.mkdir(f"{place}/in")
    Path(place, "in/a.csv").write_text("zip,price,n\n" + "75001,1,1\n" * 200_000 + "01234,1,1\n")
    Path(place, "in/b.csv.gz").write_bytes(gzip.compress(b"day,price\n2026-03-01,0.5\n"))
    rows = gm.read_csv(f"{place}/in", types="infer")
    assert with_types(rows.take(1)) == with_types([{"zip": "75001", "price": 1.0, "n": 1}])

    schema = pa.schema({"zip": pa.string(), "price": pa.float64(), "n": pa.int64(), "day": pa.date32()})
    rows.write_parquet(f"{place}/out")
    assert rows.schema() == schema
    assert {pq.read_schema(part) == schema for part in Path(place, "out").glob("part-*")} == {True}


def test_a_file_without_values_gets_the_types_of_the_others() -> None:
    Path("a.csv").write_text("id,at,utc,flag\na,,,\n")
    Path("b.csv").write_text("id,at,utc,flag\nb,2026-03-01 09:05,2026-03-01 09:05Z,true\n")
    rows = gm.read_csv("*.csv", types="infer")
    types = [pa.string(), pa.timestamp("us"), pa.timestamp("us", "UTC"), pa.bool_()]
    assert rows.schema().types == rows.to_arrow().schema.types == types


@pytest.mark.slow
def test_columns_keep_their_types_if_their_values_are_dropped(place: str) -> None:
    Path(place, "in.csv").write_text("n,price,day\n1,2.5,2026-03-01\n10,,\n")
    rows = gm.read_csv(f"{place}/in.csv", types="infer")
    last = rows.filter(lambda row: row["n"] > 1)
    none = rows.filter(lambda row: False).sort_by("n")
    assert last.collect() == [{"n": 10, "price": None, "day": None}]
    assert last.write_parquet(f"{place}/out").output.schema() == none.to_arrow().schema == rows.schema()


@pytest.mark.slow
def test_blocks_with_and_without_bad_rows_stay_in_order() -> None:
    lines = [f"{n},{n % 7},{'x' * 50}" for n in range(15_000)]
    lines[7000] += ",surplus"
    Path("in.csv").write_text("\n".join(["n,weekday,text", *lines]))
    with gm.local(skip_bad_records=3):
        rows = gm.read_csv("in.csv", types="infer").with_column("inverse", lambda row: 1 / (row["n"] - 14_000), on_error="skip")
        numbers = [n for n in range(15_000) if n not in (7000, 14_000)]
        assert rows.to_arrow()["n"].to_pylist() == numbers
        assert rows.skipped.collect()[1]["record"] == {"n": 14_000, "weekday": 0, "text": "x" * 50}
        assert [row["n"] for row in rows.sort_by("weekday")] == sorted(numbers, key=lambda n: n % 7)


def test_declared_and_inferred_types_mix() -> None:
    Path("in.csv").write_text("a;b;c\n1;1.200,5;\n")

    def first(types: Any) -> str:
        return repr(list(gm.read_csv("in.csv", types=types, decimal=",", thousands=".").first().values()))

    assert first("infer") == "[1, 1200.5, None]"
    assert first(float) == "[1.0, 1200.5, None]"
    assert first({"a": "infer"}) == "[1, '1.200,5', '']"
    assert first({"b": Decimal, "c": str, ...: "infer"}) == "[1, Decimal('1200.5'), '']"
    assert first({"a": str, ...: float}) == "['1', 1200.5, None]"
    with pytest.raises(gm.JobError, match="no column d"):
        first({"d": int, ...: "infer"})


def test_a_point_between_semicolons_may_separate_thousands() -> None:
    columns = {"unclear": ["3", "-1.200"], "small": ["1.200", "0.125"], "short": ["1.200", "1.25"]}
    write_csv("commas.csv", columns)
    write_csv("semicolons.csv", columns, delimiter=";")
    assert gm.read_csv("commas.csv", types="infer").schema().types == [pa.float64()] * 3
    assert gm.read_csv("semicolons.csv", types="infer").schema().types == [pa.string(), pa.float64(), pa.float64()]
    assert gm.read_csv("semicolons.csv", types="infer", decimal=",", thousands=".").collect()[1]["unclear"] == -1200


@pytest.mark.parametrize("types", ["auto", "", True, False, list, [int, float], {"a": "int"}, {0: int}, {"a": (date, 1)}], ids=repr)
@pytest.mark.all_cases
def test_wrong_types_are_refused(types: Any) -> None:
    with pytest.raises(TypeError, match="must be one of str, int|keys of types must be column names"):
        gm.read_csv("in.csv", types=types)


def test_a_shifted_row_is_bad_and_decides_no_type() -> None:
    Path("in.csv").write_text("name,age\nann,34\nLee, Bo,50\n")
    with pytest.raises(gm.DataError, match="it has 3 cells, but the header has 2"):
        gm.read_csv("in.csv", types="infer").collect()
    with gm.local(skip_bad_records=1):
        assert gm.read_csv("in.csv", types="infer").collect() == [{"name": "ann", "age": 34}]


def test_sources_that_are_read_once_are_refused() -> None:
    os.mkfifo("pipe")
    with pytest.raises(ValueError, match="types of a pipe"):
        gm.read_csv("pipe", types="infer").count()

    Path("in.csv").write_text("n\n1\n")
    with pytest.raises(ValueError, match="only_new cannot infer types"):
        gm.read_csv("in.csv", types="infer").write_parquet("out", append=True, only_new=True)
    assert gm.read_csv("in.csv", types=int).write_parquet("out", append=True, only_new=True).output.collect() == [{"n": 1}]


@pytest.mark.parametrize("path", ["in", "in/*.csv"])
def test_types_are_remembered_until_a_file_changes(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    probes = []
    probe = Action.probe
    monkeypatch.setattr(Action, "probe", lambda *arguments: probes.append(1) or probe(*arguments))
    monkeypatch.setattr(inference, "TIME_RESOLUTION_NS", 0)
    os.mkdir("in")
    Path("in/a.csv").write_text("n\n1\n")
    rows = gm.read_csv(path, types="infer")
    assert repr(rows.first()) == repr(rows.first()) == "{'n': 1}"
    assert len(probes) == 1

    Path("in/b.csv").write_text("n\n0.5\n")
    assert repr(rows.first()) == "{'n': 1.0}"
    Path("in/b.csv").write_text("n\n0123\n")
    assert repr(rows.first()) == "{'n': '1'}"


def test_a_cell_that_arrives_after_the_inference_is_not_misread(monkeypatch: pytest.MonkeyPatch) -> None:
    probe = Action.probe

    def probe_and_change(*arguments: Any) -> Any:
        result = probe(*arguments)
        Path("in.csv").write_text("zip\n75001\n01234\n")
        return result

    monkeypatch.setattr(Action, "probe", probe_and_change)
    Path("in.csv").write_text("zip\n75001\n")
    with pytest.raises(gm.DataError, match='cannot parse "01234" as int; the file has changed'):
        gm.read_csv("in.csv", types="infer").collect()


def drawn_columns(chance: random.Random) -> dict[str, list[str]]:
    """Columns of one or two kinds of cells. DuckDB reads a mix of booleans and numbers, or of dates and timestamps, otherwise."""

    def moment() -> datetime:
        return datetime.fromtimestamp(chance.randrange(4 * 10**15) / 10**6, UTC)

    kinds: dict[str, Callable[[], object]] = {
        "small": lambda: chance.randint(-999, 999),
        "large": lambda: chance.randint(-(2**63), 2**63 - 1),
        "price": lambda: f"{chance.uniform(-999, 999):.2f}",
        "float": lambda: chance.uniform(-1, 1) * 10.0 ** chance.randint(-30, 30),
        "code": lambda: f"0{chance.randrange(9999)}",
        "word": lambda: chance.choice(["rye", "Öl", 'a "b", c', "two\nlines", "a long text of several words"]),
        "flag": lambda: chance.choice(["true", "False", "TRUE"]),
        "day": lambda: moment().date(),
        "naive": lambda: moment().replace(tzinfo=None).isoformat(" "),
        "zoned": lambda: moment().isoformat(),
    }
    mixes = [(name,) for name in kinds] + [("small", "price"), ("small", "float"), ("small", "code"), ("price", "word"), ("day", "word")]
    columns = {"id": [str(n) for n in range(60)]}
    for mix in chance.sample(mixes, 10):
        cells = [str(kinds[chance.choice(mix)]()) for _ in columns["id"]]
        columns["_".join(mix)] = ["" if chance.random() < 0.2 else cell for cell in cells]
    return columns


@pytest.mark.parametrize("number", range(12))
@pytest.mark.one_version
def test_types_and_values_equal_those_of_duckdb(number: int) -> None:
    import duckdb

    chance = chance_for(f"inference {number}")
    options = {
        "delimiter": chance.choice(",;\t"),
        "lineterminator": chance.choice(["\n", "\r\n"]),
        "quoting": chance.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
    }
    write_csv("in.csv", drawn_columns(chance), **options)
    if chance.random() < 0.5:
        Path("in.csv").write_bytes(b"\xef\xbb\xbf" + Path("in.csv").read_bytes())

    with duckdb.connect(config={"threads": 1}) as database:
        database.execute("set TimeZone = 'UTC'")
        expected = pa.table(database.sql("from read_csv('in.csv', sample_size = -1)"))

    rows = gm.read_csv("in.csv", types="infer")
    assert rows.schema() == expected.schema
    assert rows.to_arrow() == expected
    assert with_types(rows.map(dict).collect()) == with_types(expected.to_pylist())
