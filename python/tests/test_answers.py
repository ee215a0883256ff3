"""The calls of a checkpoint can be read, while their job runs and after it has failed."""

from __future__ import annotations

import collections
import dataclasses
import os
import sys
from pathlib import Path
from typing import Any, Callable, Dict

import cloudpickle
import gristmill as gm
import numpy as np
import pytest
from conftest import CONNECT, choose, files_in, script, succeeds, wait_until

pytestmark = pytest.mark.one_version
# Workers cannot import this module.
cloudpickle.register_pickle_by_value(sys.modules[__name__])

Row = Dict[str, Any]
LONG = "rye " * 500
ROWS = [{"id": 1, "text": "oats"}, {"id": 2, "text": LONG}]


def calls(function: str | None = None) -> list[tuple[Any, Any, Any]]:
    """An error lacks its place here."""
    found = [(call["argument"], call["answer"], call["error"] and call["error"].partition(" (")[0]) for call in gm.read_calls(function)]
    return sorted(found, key=repr)


def length(row: Row) -> int:
    return len(row["text"])


async def awaited_length(row: Row) -> int:
    return len(row["text"])


def lengths(batch: Any) -> Any:
    return np.array([len(text) for text in batch["text"]])


READ = [{"text": "oats"}, {"text": LONG}]
FORMS: dict[str, tuple[Callable[[gm.Dataset[Row]], gm.Dataset[Any]], list[Any], list[Any]]] = {
    "column": (lambda rows: rows.with_column("n", length, version="1"), READ, [4, 2000]),
    "skipping": (lambda rows: rows.with_column("n", length, on_error="skip"), READ, [4, 2000]),
    "async": (lambda rows: rows.with_column("n", awaited_length, reads="text"), READ, [4, 2000]),
    "whole row": (lambda rows: rows.map(lambda row: [len(row)], retries=1), ROWS, [[2], [2]]),
    "filter": (lambda rows: rows.filter(lambda row: row["id"] > 1, interpreters=1), [{"id": 1}, {"id": 2}], [False, True]),
    "flat_map": (lambda rows: rows.flat_map(lambda row: [0] * row["id"], version="1"), [{"id": 1}, {"id": 2}], [[0], [0, 0]]),
    "cells": (lambda rows: rows.with_column("n", lengths, format="numpy", reads="text", save="rows"), READ, [4, 2000]),
    "batch": (lambda rows: rows.with_column("n", lengths, format="numpy", version="1"), [ROWS], [[4, 2000]]),
}


@pytest.mark.all_cases
@pytest.mark.parametrize("form", FORMS)
def test_a_call_has_what_it_has_read_and_returned(form: str) -> None:
    apply, arguments, answers = FORMS[form]
    with gm.local(checkpoint="kept"):
        apply(gm.from_list(ROWS, parts=1)).count()
        assert calls() == [(argument, answer, None) for argument, answer in zip(arguments, answers)]


def parse(text: str) -> int:
    if text == "x" and not os.path.exists("mended"):
        raise ValueError("no number")
    return len(text)


@pytest.mark.all_cases
@pytest.mark.parametrize("options", [{}, {"on_error": "skip"}, {"interpreters": 1}, {"interpreters": 1, "on_error": "skip"}], ids=str)
def test_an_error_is_shown_until_its_call_succeeds(options: dict[str, Any]) -> None:
    def run() -> None:
        gm.from_list(["rye", "x"], parts=1).map(parse, version="1", **options).count()

    with gm.local(checkpoint="kept"):
        for _ in range(2):
            if "on_error" in options:
                run()
            else:
                pytest.raises(ValueError, run)
            assert calls("parse") == [("rye", 3, None), ("x", None, "ValueError: no number")]

        Path("mended").touch()
        run()
        assert calls("parse") == [("rye", 3, None), ("x", 1, None)]
        assert calls("other") == []

        gm.prune_calls(gm.saved_calls())
        assert not list(Path("kept/_calls/packs").iterdir())


def test_each_failed_row_of_a_batch_has_its_error() -> None:
    def parse_all(texts: list[str]) -> list[int]:
        return list(map(parse, texts))

    with gm.local(checkpoint="kept"):
        gm.from_list(["rye", "x", "oats"], parts=1).map_batches(parse_all, save="rows", on_error="skip").count()
        assert calls() == [("oats", 4, None), ("rye", 3, None), ("x", None, "ValueError: no number")]


def test_arguments_are_kept_only_if_that_is_allowed() -> None:
    with gm.local(checkpoint="kept", save_arguments=False):
        gm.from_list(["a private text", "x"]).map(parse, on_error="skip").count()
        assert calls() == [(None, 14, None), (None, None, "ValueError: no number")]
    assert not any(b"private" in path.read_bytes() for path in files_in("kept/_calls"))


def test_a_large_cell_is_left_out() -> None:
    with gm.local(checkpoint="kept"):
        gm.from_list([{"path": "a.jpg", "bytes": bytes(3000)}]).map(len, version="1").count()
        assert calls() == [({"path": "a.jpg"}, 2, None)]


@dataclasses.dataclass(frozen=True)
class Cell:
    text: str
    nbytes: None = None


def test_odd_objects_fail_neither_their_job_nor_its_reader() -> None:
    class Fields(Dict[str, Any]):
        pass

    @dataclasses.dataclass
    class Tree:
        children: list[Any]

    def answer(cell: Cell) -> list[Any]:
        tree = Tree([])
        tree.children.append(Tree([tree]))
        return [Fields(a=1), collections.defaultdict(list, b=[tree])]

    with gm.local(checkpoint="kept"):
        gm.from_list([Cell(LONG)]).map(answer, version="1").count()
        assert calls()[0][1] == [{"a": 1}, {"b": [{"children": [{"children": [None]}]}]}]


def test_a_success_hides_the_error_of_a_call_that_knows_its_file() -> None:
    Path("in").write_text("x\n")
    with gm.local(checkpoint="kept"):
        rows = gm.read_text("in").map(lambda text: gm.input_file() and parse(text), version="1")
        pytest.raises(ValueError, rows.count)
        Path("mended").touch()
        rows.count()
        assert calls() == [("x", 1, None)]


def test_a_crash_within_a_batch_is_the_error_of_its_row() -> None:
    def crash(texts: list[str]) -> list[str]:
        return os._exit(3) if "x" in texts else texts

    with gm.local(checkpoint="kept"):
        gm.from_list(["a", "x", "c"], parts=1).map_batches(crash, save="rows", on_error="skip").count()
        assert [argument for argument, _, error in calls() if error] == ["x"]


def test_many_calls_are_read_once_each() -> None:
    with gm.local(checkpoint="kept"):
        for count in (1000, 3000):
            gm.from_list(range(count)).map(lambda n: str(n) * 1000, version="1").count()
        assert sorted(call["argument"] for call in gm.read_calls() if call["answer"] == str(call["argument"]) * 1000) == list(range(3000))


PAYING = """
import dataclasses, time
@dataclasses.dataclass
class Answer:
    label: str
def ask(n):
    time.sleep(600 if n == 3 else 0.4)
    return Answer(f"label {n}")
gm.from_list(range(4), parts=1).map(ask, version="1", interpreters=1).count()
"""


@pytest.mark.slow
@pytest.mark.all_cases
@pytest.mark.parametrize("where", ["local", "cluster"])
def test_answers_are_read_while_their_job_runs(where: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    checkpoint = f"ann/{tmp_path.name}"
    place = f"{CONNECT[:-1]}, name='paying', " if where == "cluster" else "gm.local("
    with choose(where, request, checkpoint=checkpoint), script(f"{place}checkpoint={checkpoint!r}){PAYING}"):
        wait_until(lambda: len(calls("ask")) == 3)
        assert calls("ask") == [(n, {"label": f"label {n}"}, None) for n in range(3)]
        if where == "local":
            return

        job = next(line for line in succeeds("jobs", "--context=test").splitlines() if "paying" in line).split()[0]
        try:
            wait_until(lambda: "'label 2'" in succeeds("job", "show", job, "--context=test", "-o", "json"))
        finally:
            succeeds("job", "cancel", job, "--context=test")
