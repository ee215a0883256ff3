"""The program finds the columns of an input."""

from __future__ import annotations

import gzip
import json
from dataclasses import replace
from datetime import date
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
from gristmill._operators import ends
from gristmill._plan.nodes import Node, ReadFiles


def with_settings(data: Any, **settings: Any) -> Any:
    files = data._node.operation.files
    return gm.Dataset(Node(ReadFiles(replace(files, settings={**files.settings, **settings}))))


def census(data: Any, max_rows: int | None = None) -> list[Any]:
    """The value of each task."""
    return list(data._run(data._action(), ends.Store({"columns": max_rows}), take=max_rows).values())


def totals(values: list[Any]) -> tuple[int, dict[str, int]]:
    """The number of rows, and how many of them have each column with each type."""
    counts: dict[str, int] = {}
    for _, templates, untyped, _ in values:
        found = [(f"{name}: untyped", rows) for name, rows in untyped]
        for stream, field_rows, _ in templates:
            schema = pa.ipc.open_stream(stream).schema
            found += [(f"{field.name}: {field.type}", rows) for field, (_, rows) in zip(schema, field_rows) if rows]
        for column, rows in found:
            counts[column] = counts.get(column, 0) + rows
    return sum(rows for rows, *_ in values), counts


def test_each_parquet_file_counts_once(place: str) -> None:
    for day, table in enumerate([pa.table({"n": [1, 2]}), pa.table({"n": [3], "shop": ["mill"]}).slice(0, 0), pa.table({"n": [4]})]):
        Path(place, f"day={day}").mkdir()
        pq.write_table(table, f"{place}/day={day}/in.parquet")
    data = gm.read_parquet(place)
    assert totals(census(with_settings(data, has_no_rows=True))) == (3, {"n: int64": 3, "day: int64": 3, "shop: string": 1})
    assert totals(census(data, 1)[:1]) == (1, {"n: int64": 1, "day: int64": 1})


def test_fields_of_json_are_counted(place: str) -> None:
    odd = [
        '{"n": 1, "n": 2, "mixed": 1}',
        '{"n": null, "mixed": "a"}',
        "[1]",
        "",
        '{"huge": %s}' % ("9" * 50),
        '{"deep": %s}' % ("[" * 99 + "]" * 99),
    ]
    Path(place, "in.jsonl").write_text("\n".join(odd) + "\n" + '{"n": 1}\n' * 300_000 + '{"rare": 0.5}\n')
    untyped = {"mixed: untyped": 2, "huge: untyped": 1, "deep: untyped": 1}
    assert totals(census(gm.read_json(f"{place}/in.jsonl"))) == (300_006, {"n: int64": 300_002, "rare: double": 1, **untyped})

    Path(place, "few.jsonl").write_text('{"a": 1, "b": 2}\n{"c": 1}\nbroken\n')
    assert totals(census(gm.read_json(f"{place}/few.jsonl", ["c", "a"]), 2)) == (2, {"c: int64": 2, "a: int64": 2})


def test_a_task_looks_at_all_of_its_first_rows_or_at_none() -> None:
    Path("in.jsonl").write_text((json.dumps({"text": "x" * 1000}) + "\n") * 5000)
    data = gm.read_json("in.jsonl")
    sizes = [rows for rows, *_ in census(data)]
    with gm.local(threads=1):
        assert [rows for rows, *_ in census(data, sizes[0] + 1)][:3] == [sizes[0], min(sizes[1], sizes[0] + 1), 0]


def test_too_many_names_give_none() -> None:
    Path("in.jsonl").write_text("".join(json.dumps({f"name{n}": "x" * 50}) + "\n" for n in range(10_001)))
    assert census(gm.read_json("in.jsonl")) == [None]


def test_each_csv_file_counts_once(place: str) -> None:
    Path(place, "a.csv").write_text("n,day\n" + "no number,2026-03-01\n" * 200_000)
    Path(place, "b.csv").write_text("day,n,shop\n")
    Path(place, "c.csv").write_text("")
    Path(place, "d.csv.gz").write_bytes(gzip.compress(b"n,day\n" + b"1,\n" * 1_000_000))
    data = gm.read_csv(place, types={"n": int, "day": date})
    assert totals(census(data)) == (3, {"n: int64": 3, "day: date32[day]": 3, "shop: string": 1})


def test_stored_records_are_counted(place: str) -> None:
    rows = gm.from_list([{"day": date(2026, 3, 1), "z": 1j}, {"day": None}, "text", {1: 2}, {"set": {1}}], parts=1)
    assert [(count, has_opaque) for count, *_, has_opaque in census(rows)] == [(5, True)]
    plain = gm.from_list([{"day": date(2026, 3, 1), "pair": (1, "a")}, {"day": None}, "text"], parts=1)
    assert totals(census(plain)) == (3, {"day: date32[day]": 2, "pair: untyped": 1})
    table = gm.from_list(pa.table({"n": pa.array([3, 1, 2], pa.int8())}))
    for data in (table, table.sort_by("n").cache()):
        assert totals(census(data)) == (3, {"n: int8": 3})
