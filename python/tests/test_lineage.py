"""A table knows which input gave which rows, so a correction needs no other input."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any, Callable, Dict, Iterator

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import command, succeeds

pytestmark = pytest.mark.one_version

Row = Dict[str, Any]


def rows_of(file: int, count: int, first: int = 0) -> list[Row]:
    return [{"day": n % 2, "n": 1000 * file + n, "note": 'a,"\n' * (n % 3)} for n in range(first, first + count)]


def arrive(home: str, file: int, rows: list[Row], source: str = "json") -> None:
    path = Path(f"{home}/logs/{file:04}.{source}")
    path.parent.mkdir(exist_ok=True)
    if source == "parquet":
        pq.write_table(pa.Table.from_pylist(rows), path)
    elif source == "csv":
        path.write_text("day,n\n" + "".join(f"{row['day']},{row['n']}\n" for row in rows))
    else:
        path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def delete_logs(home: str) -> None:
    for path in Path(f"{home}/logs").iterdir():
        path.unlink()


def numbers(table: str, format_: str = "parquet") -> list[int]:
    if format_ == "text":
        return sorted(int(line) for line in gm.read_text(table))
    return sorted(int(row["n"]) for row in getattr(gm, f"read_{format_}")(table))


def counted(row: Row) -> Row:
    gm.counter("map", "calls")
    return row


def test_correcting_one_of_a_thousand_inputs_calls_the_function_only_for_its_rows(place: str) -> None:
    def night(**options: Any) -> gm.Result:
        rows = gm.read_json(f"{place}/logs").map(counted)
        return rows.write_parquet(f"{place}/sales", partition_by="day", append=True, only_new=True, **options)

    for files in (range(600), range(600, 1000)):
        for file in files:
            arrive(place, file, rows_of(file, 3))
        night()
    table = gm.Table(f"{place}/sales")
    table.compact()
    assert table.state().parts == 2

    delete_logs(place)
    arrive(place, 421, rows_of(421, 5, first=10))
    assert night(changed="redo").counters["map:calls"] == 5

    kept = [row for file in range(1000) if file != 421 for row in rows_of(file, 3)]
    found = gm.read_parquet(f"{place}/sales").collect()
    assert sorted(found, key=lambda row: row["n"]) == sorted(kept + rows_of(421, 5, first=10), key=lambda row: row["n"])


def twice_or_never(row: Row) -> Iterator[Row]:
    return iter([row, row] if int(row["n"]) % 3 else [])


async def awaited(row: Row) -> Row:
    return row


def is_kept(row: Row) -> bool:
    return int(row["n"]) % 3 > 0


# Each job, and how many rows it makes of the row with a number.
JOBS: dict[str, tuple[Callable[[Any], Any], Callable[[int], int]]] = {
    "copy": (lambda rows: rows, lambda n: 1),
    "flat_map": (lambda rows: rows.flat_map(twice_or_never), lambda n: 2 * (n % 3 > 0)),
    "filter": (lambda rows: rows.filter(is_kept), lambda n: int(n % 3 > 0)),
    "with_column": (lambda rows: rows.with_column("twice", lambda row: 2 * row["n"], returns=int), lambda n: 1),
    "async": (lambda rows: rows.map(awaited), lambda n: 1),
    "lines": (lambda rows: rows.map(lambda row: f"{row['n']}\n{row['n']}"), lambda n: 2),
    "pairs": (lambda rows: rows.map(lambda row: (row["day"], row["n"])), lambda n: 1),
}
SCHEMA = pa.schema({"day": pa.int8(), "n": pa.int32()})
slow = pytest.mark.slow


@pytest.mark.parametrize(
    ("source", "job", "format_", "options"),
    [
        ("json", "copy", "parquet", {}),
        ("parquet", "filter", "parquet", {"partition_by": "day", "max_file_rows": 3}),
        ("json", "flat_map", "csv", {"compress": "gzip"}),
        ("json", "lines", "text", {}),
        pytest.param("json", "pairs", "text", {"partition_by": "day"}, marks=slow),
        pytest.param("json", "copy", "parquet", {"partition_by": "day", "schema": SCHEMA}, marks=slow),
        pytest.param("parquet", "copy", "parquet", {"max_file_rows": 4}, marks=slow),
        pytest.param("parquet", "with_column", "parquet", {}, marks=slow),
        pytest.param("csv", "copy", "json", {"partition_by": "day", "max_file_size": 60}, marks=slow),
        pytest.param("json", "async", "json", {"partition_by": "day"}, marks=slow),
        pytest.param("csv", "flat_map", "parquet", {"partition_by": "day"}, marks=slow),
    ],
)
def test_any_input_is_corrected_or_dropped_alone(place: str, source: str, job: str, format_: str, options: dict[str, Any]) -> None:
    operations, copies = JOBS[job]
    table = f"{place}/sales"
    inputs = {file: rows_of(file, 4 + file) for file in range(5)}

    def night(**more: Any) -> None:
        rows = operations(getattr(gm, f"read_{source}")(f"{place}/logs"))
        getattr(rows, f"write_{format_}")(table, append=True, only_new=True, **options, **more)
        delete_logs(place)
        expected = [row["n"] for rows in inputs.values() for row in rows for _ in range(copies(row["n"]))]
        assert numbers(table, format_) == sorted(expected)

    for file, rows in inputs.items():
        arrive(place, file, rows, source)
    night()

    for file in (1, 4):
        inputs[file] = rows_of(file, 3, first=50)
        arrive(place, file, inputs[file], source)
        night(changed="redo")
        gm.Table(table).compact()

    gm.Table(table).drop_inputs(f"logs/0002.{source}")
    del inputs[2]
    inputs[5] = rows_of(5, 2)
    arrive(place, 5, inputs[5], source)
    night()


@pytest.mark.slow
def test_the_tasks_of_a_night_share_one_file_for_each_partition(place: str) -> None:
    def night(**options: Any) -> None:
        gm.read_json(f"{place}/logs").write_parquet(table, partition_by="day", append=True, only_new=True, **options)

    table = f"{place}/sales"
    inputs = {0: rows_of(0, 3), 1: rows_of(1, 3), 2: rows_of(2, 30_000), 100: rows_of(100, 3), 101: rows_of(101, 3)}
    for file, rows in inputs.items():
        arrive(place, file, rows)
    night()
    assert gm.Table(table).state().parts == 2

    delete_logs(place)
    for file in (1, 2, 100):
        inputs[file] = rows_of(file, 1, first=7)
        arrive(place, file, inputs[file])
    night(changed="redo")
    assert numbers(table) == [row["n"] for rows in inputs.values() for row in rows]


@pytest.mark.parametrize("mix", [lambda rows: rows.sort_by("n"), lambda rows: rows.map_batches(lambda batch: batch[::-1])])
def test_rows_that_were_mixed_are_corrected_together(mix: Any) -> None:
    def night(**options: Any) -> None:
        mix(gm.read_json("logs")).write_parquet("sales", append=True, only_new=True, **options)

    arrive(".", 0, rows_of(0, 1))
    night()
    delete_logs(".")
    for file in (1, 2):
        arrive(".", file, rows_of(file, 2))
    night()
    gm.Table("sales").compact()

    arrive(".", 1, rows_of(1, 1, first=7))
    night(changed="redo")
    assert numbers("sales") == [0, 1007, 2000, 2001]

    delete_logs(".")
    arrive(".", 1, rows_of(1, 1))
    with pytest.raises(gm.JobError, match="0002.json, which is not among the inputs"):
        night(changed="redo")


def test_a_late_row_does_not_replace_the_day_that_it_belongs_to(place: str) -> None:
    table = f"{place}/sales"
    arrive(place, 0, [{"day": 0, "n": 1}, {"day": 0, "n": 2}])
    arrive(place, 1, [{"day": 1, "n": 3}, {"day": 0, "n": 4}])
    gm.read_json(f"{place}/logs").write_parquet(table, partition_by="day", append=True, only_new=True)

    mended = gm.read_json(f"{place}/logs/0001.json").map(lambda row: {**row, "n": 10 * row["n"]})
    with pytest.raises(gm.JobError, match="would replace day=0.*0000.json"):
        mended.write_parquet(table, partition_by="day", replace_partitions=True)
    mended.write_parquet(table, partition_by="day", replace_partitions=True, only_new=True)
    assert numbers(table) == [1, 2, 30, 40]


def test_a_correction_removes_only_the_bad_records_of_its_file(place: str) -> None:
    def night(**options: Any) -> gm.Result:
        rows = gm.read_json(f"{place}/logs").map(lambda row: {"n": 6 // row["n"], "file": row["file"]}, on_error="skip")
        return rows.write_json(f"{place}/sales", append=True, only_new=True, **options)

    for file in range(3):
        arrive(place, file, [{"n": 0, "file": file}, {"n": 1, "file": file}])
    night()

    for file, left in [(1, [0, 2]), (0, [2])]:
        delete_logs(place)
        arrive(place, file, [{"n": 2, "file": file}])
        night(changed="redo")
        assert [skipped["record"]["file"] for skipped in gm.read_skipped(f"{place}/sales")] == left
    assert numbers(f"{place}/sales", "json") == [3, 3, 6]


@pytest.mark.slow
def test_a_follower_reads_no_part_again_that_has_only_got_new_columns(place: str) -> None:
    def follow(**options: Any) -> gm.Result:
        gm.read_json(f"{place}/logs").write_parquet(f"{place}/sales", append=True, only_new=True, **options)
        delete_logs(place)
        rows = gm.read_parquet(f"{place}/sales").map(counted)
        return rows.write_parquet(f"{place}/next", append=True, only_new=True, **options)

    arrive(place, 0, [{"n": 1}])
    arrive(place, 1, [{"n": 2}])
    follow()
    arrive(place, 2, [{"n": 3, "shop": "mill"}])
    assert follow().counters["map:calls"] == 1

    arrive(place, 0, [{"n": 4}])
    follow(changed="redo")
    assert numbers(f"{place}/next") == [2, 3, 4]


@pytest.mark.slow
def test_the_command_line_corrects_and_drops_an_input() -> None:
    Path("job.py").write_text("def map(key, line):\n    yield None, line.upper()\n")
    os.mkdir("logs")
    for name in "abc":
        Path(f"logs/{name}").write_text(f"{name}1\n{name}2\n")
    night = ["run", "python", "job.py", "logs", "-o", "lines", "--map-only", "--append", "--only-new"]
    succeeds(*night)
    succeeds("table", "compact", "lines")

    delete_logs(".")
    Path("logs/b").write_text("b3\n")
    succeeds(*night, "--changed", "redo")
    succeeds("table", "drop", "lines", "--input", "logs/a")
    assert succeeds("cat", "lines") == "C1\nC2\nB3\n"
    assert "it has no input 'd'" in command("table", "drop", "lines", "--input", "d").stderr


def test_a_damaged_part_fails_a_correction_and_changes_nothing() -> None:
    for file in (0, 1):
        arrive(".", file, rows_of(file, 2))
    gm.read_json("logs").write_json("sales", append=True, only_new=True)
    (part,) = Path("sales").glob("part-*")
    part.write_text(part.read_text().partition("\n")[2])

    with pytest.raises(gm.JobError, match="does not have the rows that _SUCCESS records"):
        gm.Table("sales").drop_inputs("0000.json")
    assert list(Path("sales").glob("part-*")) == [part]
