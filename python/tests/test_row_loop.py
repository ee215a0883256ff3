"""Quick functions over the rows of a table give what a plain loop gives."""

from __future__ import annotations

import contextlib
from itertools import count
from pathlib import Path
from typing import Any, Iterator

import gristmill as gm
import pytest
from gristmill._operators import views

pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")

# Enough rows for several selections.
ROWS = [{"n": n, "text": None if n % 97 == 0 else f"é{n % 13}", "items": [n, 1], "other": -n} for n in range(7000)]


@pytest.fixture
def table() -> gm.Dataset[Any]:
    pq.write_table(pa.Table.from_pylist(ROWS), "in.parquet")
    return gm.read_parquet("in.parquet")


@pytest.fixture
def selected(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[int]]:
    """Runs jobs in this process, and collects the rows that reach the end of a selection."""
    numbers: list[int] = []
    write = views.Close.write_selection

    def write_and_note(close: views.Close, selection: Any) -> None:
        numbers.extend(selection.numbers)
        write(close, selection)

    monkeypatch.setattr(views.Close, "write_selection", write_and_note)
    with gm.in_process():
        yield numbers


def several_steps(table: gm.Dataset[Any]) -> gm.Dataset[Any]:
    kept = table.filter(lambda row: row["text"]).rename({"n": "number"})
    summed = kept.with_column("sum", lambda row: sum(row["items"]) + row["number"], retries=1).drop("items")
    labelled = summed.with_column("text", lambda row: [row["text"]] * (row["sum"] % 3))
    return labelled.filter(lambda row: row["text"], reads="text").sort_by(lambda row: [row["sum"] % 5, -row["number"]])


def several_steps_in_a_loop() -> list[dict[str, Any]]:
    rows = [
        {"number": row["n"], "text": [row["text"]] * ((2 * row["n"] + 1) % 3), "other": row["other"], "sum": 2 * row["n"] + 1}
        for row in ROWS
        if row["text"]
    ]
    return sorted((row for row in rows if row["text"]), key=lambda row: [row["sum"] % 5, -row["number"]])


def test_selections_give_the_rows_of_a_loop(table: gm.Dataset[Any], selected: list[int]) -> None:
    expected = several_steps_in_a_loop()
    assert several_steps(table).collect() == expected
    assert selected == sorted(row["number"] for row in expected)


def test_timed_rows_and_selections_take_turns(table: gm.Dataset[Any]) -> None:
    assert several_steps(table).collect() == several_steps_in_a_loop()


@pytest.mark.parametrize("text", ["a", "é", "a\0b", "\0", "", "\udc80"])
def test_new_texts_arrive_as_they_are(table: gm.Dataset[Any], selected: list[int], text: str) -> None:
    rows = table.with_column("new", lambda row: text if row["n"] % 2 else "b").collect()
    assert [row["new"] for row in rows] == ["b", text] * 3500 and selected


@pytest.mark.parametrize("is_local", [True, False])
def test_the_first_row_that_fails_has_the_error(table: gm.Dataset[Any], is_local: bool) -> None:
    first = table.with_column("a", lambda row: 1 // (row["n"] - 6001)).filter(lambda row: row["n"] % 2 == 0)
    second = first.with_column("b", lambda row: next(iter(range(5998 - row["n"]))))
    with contextlib.nullcontext() if is_local else gm.in_process():
        with pytest.raises(ZeroDivisionError) as raised:
            first.count()
        assert raised.value.record == ROWS[6001]  # type: ignore[attr-defined]

        with pytest.raises((StopIteration, RuntimeError)) as stopped:
            second.count()
        assert stopped.value.record == {**ROWS[5998], "a": -1}  # type: ignore[union-attr]


def test_a_retry_counts_once(table: gm.Dataset[Any], selected: list[int]) -> None:
    attempts = count()

    def flaky(row: Any) -> int:
        gm.counter("calls", "all")
        if next(attempts) == 3000:
            raise ConnectionError
        return int(row["n"])

    data = table.with_column("copy", flaky, retries=1, reads="n")
    assert [row["copy"] for row in data.collect()] == list(range(7000))
    assert list(data.counters.values()) == [7000] and next(attempts) == 7001 and selected


def test_a_value_is_kept_as_it_was_returned(table: gm.Dataset[Any], selected: list[int]) -> None:
    buffer = [0]

    def refill(row: Any) -> list[int]:
        buffer[0] = row["n"]
        return buffer

    assert [row["new"] for row in table.with_column("new", refill).collect()] == [[n] for n in range(7000)]
    assert selected


def test_a_function_that_changes_a_cell_gets_rows(table: gm.Dataset[Any], selected: list[int]) -> None:
    rows = table.with_column("last", lambda row: row["items"].pop()).collect()
    assert rows == [{**row, "items": [row["n"]], "last": 1} for row in ROWS] and not selected


def test_awaitables_are_awaited(table: gm.Dataset[Any], selected: list[int]) -> None:
    async def is_last(n: int) -> bool:
        return n == 6999

    assert table.filter(lambda row: row["n"] > 6990 and is_last(row["n"])).collect() == ROWS[-1:] and selected


def test_views_end_at_the_same_rows_either_way(table: gm.Dataset[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    def lengths_of_views() -> list[int]:
        lengths: list[int] = []
        with monkeypatch.context() as patch, gm.in_process():
            patch.setattr(views.Close, "send_cells", lambda close, view, rows: lengths.append(len(rows)) or send(close, view, rows))
            table.with_column("long", lambda row: "x" * (row["n"] % 4000)).count()
        return lengths

    send = views.Close.send_cells
    of_selections = lengths_of_views()
    monkeypatch.setattr(views, "MAX_COLUMNS", -1)
    assert of_selections == lengths_of_views() and len(of_selections) > 4


def test_whole_rows_with_nested_cells_are_written(table: gm.Dataset[Any]) -> None:
    def nested(row: Any) -> Any:
        return {**row, "turns": [{"role": row["text"], "at": [row["n"]] * (row["n"] % 3)}] * (row["n"] % 4)}

    table.map(nested).write_parquet("out")
    assert pq.read_table("out").to_pylist() == list(map(nested, ROWS))


def test_a_held_row_that_cannot_be_written_keeps_its_place() -> None:
    Path("in.jsonl").write_text("".join(f'{{"n": {n}}}\n' for n in range(1, 900)))
    rows = gm.read_json("in.jsonl").map(lambda row: {"cells": [row["n"], range if row["n"] == 500 else None]})
    offset = Path("in.jsonl").read_text().index('{"n": 500}')
    with pytest.raises(gm.JobError, match=rf"near byte {offset}:.*cannot write.*\[500, "):
        rows.write_json("out")


@pytest.mark.parametrize("on_error", ["skip", "null"])
def test_failed_rows_are_listed_whole_and_in_order(table: gm.Dataset[Any], selected: list[int], on_error: Any) -> None:
    def odd_text(row: Any) -> Any:
        return "no number" if row["n"] % 1000 == 999 else 1 // (row["n"] % 1000)

    kept = table.filter(lambda row: row["n"] % 3 and 1 / (row["n"] - 500), on_error="skip")
    data = kept.with_column("new", odd_text, returns=int, on_error=on_error)
    rows = data.collect()

    failing = [row for row in ROWS if row["n"] % 3 and (row["n"] % 1000 in (0, 999) or row["n"] == 500)]
    nulls = [row for row in failing if row["n"] != 500 and on_error == "null"]
    expected = [row for row in ROWS if row["n"] % 3 and (row not in failing or row in nulls)]
    assert rows == [{**row, "new": None if row in nulls else odd_text(row)} for row in expected]
    assert [skipped["record"] for skipped in data.skipped] == failing and selected


def test_a_lazy_value_keeps_its_row(table: gm.Dataset[Any], selected: list[int]) -> None:
    lazy = table.with_column("new", lambda row: (row["n"] + step for step in (0, 1)))
    rows = lazy.with_column("new", lambda row: sum(row["new"])).collect()
    assert [row["new"] for row in rows] == [2 * n + 1 for n in range(7000)] and selected


def test_the_arguments_of_a_class_may_change_a_cell(table: gm.Dataset[Any]) -> None:
    class Apply:
        function: Any = None

        def __init__(self, function: Any) -> None:
            self.function = function

        def __call__(self, row: Any) -> Any:
            return self.function(row["items"])

    rows = table.with_column("last", Apply, args=(lambda items: items.pop(),)).collect()
    assert rows == [{**row, "items": [row["n"]], "last": 1} for row in ROWS]


def test_functions_that_share_a_variable_get_rows(table: gm.Dataset[Any], selected: list[int]) -> None:
    current = None

    def remember(row: Any) -> bool:
        nonlocal current
        current = row["n"]
        return True

    rows = table.filter(remember).with_column("new", lambda _: current).collect()
    assert [row["new"] for row in rows] == list(range(7000)) and not selected


def test_a_held_row_fails_before_a_later_call() -> None:
    rows = gm.from_list(range(100), parts=1).map(lambda n: {"cells": [range if n == 50 else 1, 1 / (n - 51)]})
    with pytest.raises(gm.JobError, match="cannot write"):
        rows.write_json("out")
