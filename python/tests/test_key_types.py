"""Keys of different types match where CSV is the reason, and are refused elsewhere. DuckDB gives the right joins."""

from __future__ import annotations

import json
import uuid
from datetime import date, datetime, time, timezone
from decimal import Decimal
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import chance_for, script

HOWS = ("inner", "left", "right", "full", "semi", "anti")
MOMENT = datetime(2026, 3, 31, 10, 30)


def csv_of(keys: list[Any], name: str = "a", **options: Any) -> gm.Dataset[Any]:
    Path(f"{name}.csv").write_text(f"id,{name}\n" + "".join(f'"{key}",{name}{n}\n' for n, key in enumerate(keys)))
    return gm.read_csv(f"{name}.csv", **options)


def rows_of(keys: list[Any], name: str) -> list[dict[str, Any]]:
    return [{"id": key, name: f"{name}{n}"} for n, key in enumerate(keys)]


def parquet_of(keys: list[Any], name: str = "b") -> gm.Dataset[Any]:
    pq.write_table(pa.Table.from_pylist(rows_of(keys, name)), f"{name}.parquet")
    return gm.read_parquet(f"{name}.parquet")


def json_of(keys: list[Any], name: str = "b") -> gm.Dataset[Any]:
    Path(f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows_of(keys, name)))
    return gm.read_json(f"{name}.jsonl")


def mapped(keys: list[Any], name: str = "b") -> gm.Dataset[Any]:
    return gm.from_list(rows_of(keys, name)).map(dict)


@pytest.mark.parametrize("is_csv_left", [True, False])
@pytest.mark.parametrize("how", HOWS)
def test_csv_joins_numbers_as_in_duckdb(how: Any, is_csv_left: bool) -> None:
    chance = chance_for(f"key types {how} {is_csv_left}")
    texts = ["1", "01", *chance.choices(["1", "2", "02", "3.0", "10", "", "7"], k=chance.choice([6, 120]))]
    numbers = [1, *chance.choices([1, 2, 3, 10, None, 8], k=6)]
    sides = [csv_of(texts), chance.choice([parquet_of, json_of, mapped])(numbers)]

    duckdb = pytest.importorskip("duckdb", reason="needs DuckDB")
    database = duckdb.connect()
    database.register("b", pa.Table.from_pylist(rows_of(numbers, "b")))
    database.sql("create table a as from read_csv('a.csv', types={'id': 'double'})")
    left, right = ("a", "b") if is_csv_left else ("b", "a")
    names = [left] if how in ("semi", "anti") else [left, right]
    wanted = database.sql(
        f"select id, {', '.join(f'{name}.{name}' for name in names)} from {left} {how} join {right} using (id)"
    ).fetchall()

    first, second = sides if is_csv_left else sides[::-1]
    rows = first.join(second, "id", how=how).collect()
    assert {tuple(row) for row in rows} <= {("id", *names)}
    got = [(None if row["id"] in (None, "") else float(row["id"]), *map(row.get, names)) for row in rows]
    assert sorted(got, key=lambda row: repr(row[1:])) == sorted(wanted, key=lambda row: repr(row[1:]))


def test_a_join_keeps_the_cells_and_types_of_its_keys() -> None:
    texts = csv_of(["007", "8"])
    numbers = gm.from_list(pa.table({"id": pa.array([7, 9], pa.int8()), "b": pa.array([1, 2], pa.int8())}))
    assert texts.join(numbers, "id").collect() == [{"id": "007", "a": "a0", "b": 1}]
    assert numbers.join(texts, "id").to_arrow().schema.types == [pa.int8(), pa.int8(), pa.string()]
    assert sorted(texts.full_join(numbers, "id").to_arrow()["id"].to_pylist()) == ["007", "8", "9"]
    assert sorted(texts.right_join(numbers, "id").to_arrow()["id"].to_pylist()) == [7, 9]

    joined = texts.join(numbers.rename({"id": "number"}), left_on="id", right_on="number")
    assert joined.collect() == [{"id": "007", "a": "a0", "number": 7, "b": 1}]
    assert texts.join(json_of([7, 8], "a"), ["a", "id"]).count() == 2
    assert texts.cache().join(numbers.cache(), "id").count() == 1


@pytest.mark.parametrize(
    "text, key",
    [
        ("0.1", 0.1),
        ("0.10", Decimal("0.1")),
        ("9007199254740993", 2**53 + 1),
        ("TRUE", True),
        ("2026-03-31", MOMENT.date()),
        ("31.03.2026", MOMENT.date()),
        ("2026-03-31 10:30:00", MOMENT),
        ("2026-03-31T12:30+02:00", MOMENT.replace(tzinfo=timezone.utc)),
        ("10:30", time(10, 30)),
        (str(uuid.UUID(int=5)), uuid.UUID(int=5)),
    ],
)
@pytest.mark.one_version
def test_csv_is_read_as_the_other_side(text: str, key: Any) -> None:
    assert csv_of([text]).join(parquet_of([key]), "id").collect() == [{"id": text, "a": "a0", "b": "b0"}]


def test_inferred_numbers_match_as_their_text_would() -> None:
    numbers = csv_of([75001, 1234], types="infer")
    for codes in (csv_of(["75001", "01234", "SW1A"], "b", types="infer"), json_of(["75001", "01234"])):
        assert [row["a"] for row in numbers.join(codes, "id")] == ["a0"]
        assert [row["b"] for row in codes.join(numbers, "id", how="semi")] == ["b0"]


@pytest.mark.parametrize("source", [parquet_of, pytest.param(mapped, marks=pytest.mark.slow)])
@pytest.mark.parametrize(
    "left, right, types",
    [
        ("1", 1, "str and int"),
        (b"a", "a", "bytes and str"),
        ("2026-03-31", date(2026, 3, 31), "str and date"),
        (MOMENT.date(), MOMENT, "date and datetime"),
        (MOMENT, MOMENT.replace(tzinfo=timezone.utc), "datetime and datetime with a zone"),
    ],
)
def test_keys_that_never_match_are_refused(source: Any, left: Any, right: Any, types: str) -> None:
    how: Any = chance_for(f"refused {types}").choice(HOWS)
    sides = [source([left], "a"), source([right], "b")]
    with pytest.raises(TypeError, match=f"their types are {types}; give both one type") as refusal:
        sides[0].join(sides[1], "id", how=how).write_json("out")
    assert not Path("out").exists()

    # The advice must work.
    first, second = (eval("side." + str(refusal.value).partition("as in ")[2], {"side": side, **globals()}) for side in sides)
    assert first.join(second, "id").count() == 1


def test_csv_that_is_text_is_refused() -> None:
    for texts in (csv_of(["1"], "c", types={"id": str}), csv_of(["1", "guest"])):
        with pytest.raises(TypeError, match="their types are str and int"):
            texts.join(parquet_of([1]), "id").count()
    with pytest.raises(TypeError, match="str and datetime with a zone"):
        csv_of(["2026-03-31 10:30"]).join(parquet_of([MOMENT.replace(tzinfo=timezone.utc)]), "id").count()
    assert csv_of([]).right_join(parquet_of([1]), "id").count() == 1


@pytest.mark.parametrize("how", ["full", "anti"])
def test_pairs_that_never_match_are_refused(how: Any, place: str) -> None:
    texts = gm.from_list(range(20)).map(lambda n: (str(n), n))
    with pytest.raises(TypeError, match="keys of the types str and int; convert"):
        texts.join(gm.from_list([(1, 1), (2, 2)]), how=how).collect()


def test_the_items_of_tuples_are_compared() -> None:
    with pytest.raises(TypeError, match=r"tuple\(str, str\) and tuple\(str, number\)"):
        gm.from_list([(("a", "1"), 1)]).join(gm.from_list([(("a", 1), 1)])).collect()


@pytest.mark.parametrize("parts", [1, 2])
def test_keys_of_mixed_types_are_meant_to_differ(parts: int) -> None:
    mixed = gm.from_list([(1, "x" * 99), ("a", "y" * 99)], parts=parts).map(tuple)
    assert [key for key, _ in mixed.join(gm.from_list([("a", 1)]))] == ["a"]
    assert mixed.join(gm.from_list([("b", 1)])).collect() == []
    assert json_of([1, "a"], "a").join(json_of(["a"]), "id").count() == 1


def test_a_job_file_that_joins_text_with_numbers_fails() -> None:
    Path("in.txt").write_text("1\n2\n")
    Path("job.py").write_text(
        "from gristmill import step\n"
        "inputs = {'texts': 'lines', 'numbers': 'lines'}\n"
        "def text(_, line): yield line, 1\n"
        "def number(_, line): yield int(line), 1\n"
        "def both(key, left, right): yield key, left\n"
        "steps = [step(name='both', map={'texts': text, 'numbers': number}, join=both)]\n"
    )
    with pytest.raises(gm.JobError, match="cannot match keys of the types number and str; convert"):
        gm.run("job.py", {"texts": "in.txt", "numbers": "in.txt"}, "out")
    assert not Path("out").exists()


def test_a_union_gives_its_keys_one_type() -> None:
    both = csv_of(["10", "9"]).union(json_of([9, 2]))
    for data in (both, both.select("id").cache()):
        assert data.group_by("id").agg(n="count").collect() == [{"id": 2, "n": 1}, {"id": 9, "n": 2}, {"id": 10, "n": 1}]
        assert data.group_by("id").map_groups(lambda rows: [len(rows)]).collect() == [1, 2, 1]
        assert data.distinct("id").count() == data.select("id").distinct().count() == 3
        assert data.agg(n=("id", "count_distinct")) == {"n": 3}
        assert data.join(parquet_of([9], "c"), "id").count() == 2

    codes = csv_of([75001, 1234], types="infer").union(csv_of(["75001", "01234"], "b", types="infer"))
    assert sorted(row["id"] for row in codes.distinct("id")) == ["01234", "1234", "75001"]
    with pytest.raises(TypeError, match="'id' has the types str or int in the parts of a union.*cast"):
        json_of(["9"], "a").union(parquet_of([9])).distinct("id").count()


def test_no_pyarrow_is_needed() -> None:
    csv_of(["10", "9"])
    json_of([9, 2])
    code = (
        "import sys; sys.modules['pyarrow'] = None\n"
        "texts = gm.read_csv('a.csv')\n"
        "print(texts.join(gm.read_json('b.jsonl'), 'id').count(), texts.min('id')['id'])"
    )
    with script(code) as process:
        assert process.communicate()[0] == "1 9\n"
