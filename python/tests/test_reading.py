"""Readers take only the columns and rows that are asked for, and give cells the types that are asked for."""

from __future__ import annotations

import os
import random
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st


def damage(path: str, groups: range) -> None:
    """Overwrites the pages of some row groups, so that reading them fails."""
    metadata, content = pq.read_metadata(path), bytearray(Path(path).read_bytes())
    for column in (metadata.row_group(group).column(n) for group in groups for n in range(metadata.num_columns)):
        start = column.dictionary_page_offset or column.data_page_offset
        content[start : start + column.total_compressed_size] = b"\xff" * column.total_compressed_size
    Path(path).write_bytes(content)


def test_filters_and_count_leave_folders_and_row_groups_unread(place: str) -> None:
    for day in (1, 2, 3):
        os.makedirs(f"{place}/sales/day=2026-01-0{day}")
        pq.write_table(pa.table({"n": range(100), "text": ["a"] * 100}), f"{place}/sales/day=2026-01-0{day}/a.parquet", row_group_size=10)
        damage(f"{place}/sales/day=2026-01-0{day}/a.parquet", range(1, 8))
    assert gm.read_parquet(f"{place}/sales").count() == 300
    Path(f"{place}/sales/day=2026-01-03/a.parquet").write_text("PAR1 and no more")
    chosen = gm.read_parquet(f"{place}/sales", ["text"], filters=[("day", "=", date(2026, 1, 2)), ("n", ">=", 85)])
    assert chosen.collect() == [{"text": "a"}] * 15 and chosen.count() == 15


@pytest.mark.slow
@pytest.mark.parametrize("storing", [["Bergen", "Oslo", "Rome"], ["Bergen"], ["Rome"]], ids="+".join)
def test_filters_test_a_stored_column_and_not_its_folder(place: str, storing: list[str]) -> None:
    for city in ("Bergen", "Oslo", "Rome"):
        os.makedirs(folder := f"{place}/sales/city={city.lower()}")
        pq.write_table(pa.table({"n": [1]}), f"{folder}/a.parquet")
        pq.write_table(pa.table({"n": [2], **({"city": [city]} if city in storing else {})}), f"{folder}/b.parquet")
    rows = gm.read_parquet(f"{place}/sales").collect()
    for city in ("Bergen", "Rome", "rome"):
        chosen = gm.read_parquet(f"{place}/sales", filters=[("city", "==", city)])
        assert chosen.collect() == [row for row in rows if row["city"] == city]
    # A file that its folder excludes need not have the columns.
    pq.write_table(pa.table({"other": [1]}), f"{place}/sales/city=oslo/c.parquet")
    assert gm.read_parquet(f"{place}/sales", ["n"], filters=[("city", "in", ["Rome", "rome"])]).count() == 2


@pytest.mark.slow
def test_filters_choose_the_rows_that_pyarrow_chooses() -> None:
    chance = random.Random(7)
    values: dict[str, list[Any]] = {
        "int": list(range(-5, 6)),
        "unsigned": [1, 2**31 + 5, 2**32 - 1],
        "float": [-1.5, 0.0, 2.0, float("inf")],
        "text": ["", "a", "é", "z"],
        "price": [Decimal("-10.50"), Decimal("-0.01"), Decimal("0.00"), Decimal("9.99"), Decimal("10.00")],
        "day": [date(1969, 12, 31), date(2026, 1, 1), date(2026, 2, 1)],
        "at": [datetime(2026, 1, 1, hour, tzinfo=timezone.utc) for hour in range(3)],
    }
    columns = {name: sorted(chance.choices(own, k=60)) for name, own in values.items()}
    cells = {name: [None if chance.random() < 0.2 else cell for cell in own] for name, own in columns.items()}
    cells["float"][7] = float("nan")
    pq.write_table(
        pa.table({**cells, "unsigned": pa.array(cells["unsigned"], pa.uint32()), "n": range(60)}), "in.parquet", row_group_size=7
    )

    def condition() -> tuple[str, str, Any]:
        name, operator = chance.choice(list(values)), chance.choice(["=", "!=", "<", "<=", ">", ">=", "in", "not in"])
        return name, operator, chance.sample([*values[name], None], 2) if operator.endswith("in") else chance.choice(values[name])

    # With statistics, pyarrow itself loses NaN.
    whole = pq.read_table("in.parquet")
    for filters in ([[condition() for _ in range(chance.randint(1, 2))] for _ in range(chance.randint(1, 2))] for _ in range(60)):
        wanted = whole.filter(pq.filters_to_expression(filters))["n"].to_pylist()
        assert [row["n"] for row in gm.read_parquet("in.parquet", ["n"], filters=filters)] == wanted, filters
    for filters, message in (([("int", "=", "1")], "has integers, but its filter has text"), ([("other", "=", 1)], "no column other")):
        with pytest.raises(gm.UsageError, match=message):
            gm.read_parquet("in.parquet", filters=filters).count()
    for refused in ([("int", "~", 1)], [("int", "in", 1)], [("int", "=", None)], [("int", "=", [1])], [], [("int", "in", range(10**5))]):
        with pytest.raises((TypeError, ValueError)):
            gm.read_parquet("in.parquet", filters=refused)


def test_json_gives_the_columns_that_are_asked_for() -> None:
    Path("in.jsonl").write_text('{"b": [1, {"a": 2}], "c": "\\u00e9", "a": 1, "a": 3}\n{"c": 2}\n')
    rows = [{"a": 3, "b": [1, {"a": 2}]}, {"a": None, "b": None}]
    data = gm.read_json("in.jsonl", ["a", "b"])
    assert repr(data.collect()) == repr(rows) == repr(data.write_json("out").output.collect())
    Path("in.jsonl").write_text('{"a": 1, "b": null}\n[1]\n{"a": 1, "c": tru}\n')
    with gm.local(skip_bad_records=2):
        result = data.write_parquet("skipped")
    assert (result.output.collect(), result.bad_records) == ([{"a": 1, "b": None}], 2)


@pytest.mark.parametrize("odd", ['{"a": 1, "a": 2}', "7", '{"a": 1' + "0" * 30 + "}", '{"a": {}}', '{"a": NaN}', "{}"])
@pytest.mark.one_version
def test_json_is_written_the_same_with_and_without_a_function(odd: str) -> None:
    Path("in.jsonl").write_text('{"b": 1, "long": "%s"}\n' % ("x" * 99) * 3000 + odd + '\n{"b": 0.5}\n')
    for writer in ("write_json", "write_csv", "write_parquet"):
        seen = []
        for data in (gm.read_json("in.jsonl"), gm.read_json("in.jsonl").map(lambda row: row)):
            try:
                seen.append(repr(getattr(data, writer)("out", overwrite=True).output.collect()))
            except gm.DataError as error:
                seen.append(str(error))
        assert seen[0] == seen[1]


def test_csv_cells_get_their_types(place: str) -> None:
    Path(place, "in.csv").write_text(
        "n;price;share;day;at;ok;clock;other;text\n"
        '-1.200; 1.234,50 ;,5;31.12.2026;2026-01-01T01:00:00.5+01:00;TRUE;09:30;x; a\n;;;;;;;;""\n'
    )
    types = {"n": int, "price": Decimal, "share": float, "day": (date, "%d.%m.%Y"), "at": datetime, "ok": bool, "clock": time}
    data = gm.read_csv(f"{place}/in.csv", ["text", *types], types=types, decimal=",", thousands=".")
    at = datetime(2026, 1, 1, tzinfo=timezone.utc) + timedelta(seconds=0.5)
    first = dict(zip(["text", *types], [" a", -1200, Decimal("1234.50"), 0.5, date(2026, 12, 31), at, True, time(9, 30)]))
    rows = [first, {"text": "", **dict.fromkeys(types)}]
    assert repr(data.collect()) == repr(rows) == repr(data.cache().collect())
    assert data.write_parquet(f"{place}/out").output.collect() == rows


def test_cells_may_have_any_form_of_iso_8601() -> None:
    noon = datetime(2026, 3, 1, 12, tzinfo=timezone.utc)
    forms: list[tuple[Any, list[str]]] = [
        (date(2026, 3, 1), ["20260301", "2026-W09-7", "2026W097", "2026-3-1"]),
        (time(12), ["12", "T1200", "120000", "12:00:00,0", "12:00:00.0000000000"]),
        (time(12, 1, 1), ["120101"]),
        (datetime(2026, 3, 1), ["2026-03-01", "20260301T00", "2026-03-01t00:00", "2026-3-1 0:00"]),
        (noon, ["2026-03-01T12:00Z", "20260301T1330+0130", "2026-03-01 11-01", "2026-03-01 13:00 +0100", "2026-03-01T12:00:30+00:00:30"]),
    ]
    for value, texts in forms:
        Path("in.csv").write_text("cell;other\n" + "".join(f"{text};x\n" for text in texts))
        assert gm.read_csv("in.csv", ["cell"], types={"cell": type(value)}).collect() == [{"cell": value}] * len(texts)


@pytest.mark.one_version
def test_cells_and_casts_read_what_datetime_writes() -> None:
    chance = random.Random(1)
    texts = []
    for _ in range(1000):
        zone = timezone(timedelta(minutes=chance.randrange(-1439, 1440)))
        moment = datetime(1, 1, 3, tzinfo=zone) + timedelta(days=3_652_000) * chance.random()
        texts.append(moment.isoformat(chance.choice("T "), chance.choice(["minutes", "seconds", "milliseconds", "auto"])))
    Path("in.csv").write_text("at,other\n" + "".join(f"{text},x\n" for text in texts))

    expected = [{"at": datetime.fromisoformat(text)} for text in texts]
    assert gm.read_csv("in.csv", ["at"], types={"at": datetime}).collect() == expected
    assert gm.read_csv("in.csv", ["at"], types="infer").collect() == expected
    assert gm.read_csv("in.csv", ["at"]).cast({"at": pa.timestamp("us", "UTC")}).collect() == expected


@pytest.mark.one_version
def test_no_part_of_a_date_or_a_time_is_dropped() -> None:
    bad = ["2026-03-01T10:00,,", ",10:00+02:00,", ",23:59:60,", ",,2016-12-31T23:59:60Z", ",,2026-03-01T10:00[Asia/Tokyo]"]
    Path("in.csv").write_text("day,time,at\n" + "\n".join(bad) + "\n2026-03-01,,\n")
    data = gm.read_csv("in.csv", types={"day": date, "time": time, "at": datetime})
    with gm.local(skip_bad_records=len(bad)):
        assert data.collect() == [{"day": date(2026, 3, 1), "time": None, "at": None}]


@pytest.mark.slow
def test_a_cell_that_does_not_fit_is_a_bad_record() -> None:
    bad = ["1,5;;", "1.5;;", "12.34.567;;", "0.123;;", ";1.5;", ";1e300;", ";;1.1.26", ";;31.02.2026", ";;2026-01-01", "1;1;1.1.2026;more"]
    Path("in.csv").write_text("n;price;day\n" + "1;1,5;01.01.2026\n" * 20_000 + "\n".join(bad) + "\n")
    data = gm.read_csv("in.csv", types={"n": int, "price": Decimal, "day": (date, "%d.%m.%Y")}, decimal=",", thousands=".")
    with pytest.raises(gm.DataError, match=r'byte 340012.*column n: cannot parse "1,5" as int'):
        data.count()
    with gm.local(skip_bad_records=len(bad)):
        assert (data.map(lambda row: row["price"]).sum(), data.count(), data.bad_records) == (30_000, 20_000, len(bad))
    with pytest.raises(gm.JobError, match="no column m; its columns are n, price, day"):
        gm.read_csv("in.csv", ["m"]).count()
    for arguments in ({"types": {"n": list}}, {"types": {"day": (date, "%Q")}}, {"decimal": ","}, {"types": {"n": int}, "thousands": "."}):
        with pytest.raises((TypeError, ValueError)):
            gm.read_csv("in.csv", **arguments)


@pytest.mark.one_version
@settings(max_examples=5, deadline=None, derandomize=True, suppress_health_check=list(HealthCheck))
@given(
    st.lists(st.tuples(st.integers(-(10**30), 10**30), st.decimals(-(10**20), 10**20, places=3), st.datetimes()), min_size=50, max_size=50),
    st.sampled_from([".,", ",.", ", ", ".'"]),
)
def test_written_cells_are_parsed_back(rows: list[tuple[int, Decimal, datetime]], signs: str) -> None:
    def line(n: int, price: Decimal, at: datetime) -> str:
        return f"{n:,};{price:,f};".translate(str.maketrans(".,", signs)) + f"{at:%m/%d/}{at.year:04} {at:%I.%M.%S.%f %p}\n"

    Path("in.csv").write_text("n;price;at\n" + "".join(line(*row) for row in rows))
    types = {"n": int, "price": Decimal, "at": (datetime, "%m/%d/%Y %I.%M.%S.%f %p")}
    assert [tuple(row.values()) for row in gm.read_csv("in.csv", types=types, decimal=signs[0], thousands=signs[1])] == rows


def test_rows_of_parquet_have_the_values_of_pyarrow() -> None:
    cells: list[tuple[Any, list[Any]]] = [
        (pa.decimal128(19, 2), [Decimal(n).scaleb(-2) for n in (0, -1, 2**63 - 1, -(2**63))]),
        (pa.decimal128(38, 9), [Decimal("1E+20"), Decimal("0E-9")]),
        (pa.decimal128(9, 0), list(map(Decimal, range(300)))),
        (pa.string(), ["", "é"]),
        (pa.string(), ["a\0b"]),
        (pa.uint64(), [2**64 - 1]),
        (pa.date32(), [date.min, date.max]),
        (pa.timestamp("us"), [datetime.min, datetime.max]),
        (pa.float64(), [-0.0]),
        (pa.decimal128(5, 1), []),
    ]
    for copies in (1, 7):
        columns = [pa.array(([None, *own] * 600)[:600], of) for of, own in cells * copies]
        pq.write_table(table := pa.table(columns, names=[f"'{n}" for n in range(len(columns))]), "in.parquet")
        assert repr(gm.read_parquet("in.parquet").collect()) == repr(table.to_pylist())
