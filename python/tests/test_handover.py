"""A record keeps the value that it had when a function handed it over, and a group keeps its changes whatever its size."""

from __future__ import annotations

import copy
import dataclasses
import json
import re
import weakref
from pathlib import Path
from typing import Any, Callable, Iterator

import gristmill as gm
import numpy as np
import pytest
from conftest import command, succeeds

pytestmark = [pytest.mark.filterwarnings("error::gristmill.GristmillWarning"), pytest.mark.all_cases]
NUMBERS = range(1, 40)


@dataclasses.dataclass
class Box:
    n: int


def one_dictionary(n: int) -> Iterator[Any]:
    row = {}
    for step in range(3):
        row["n"] = 3 * n + step
        yield row


def one_list(n: int) -> Iterator[Any]:
    cells: list[int] = []
    for step in range(3):
        cells[:] = [3 * n + step]
        yield {"n": cells}


def one_array(n: int) -> Iterator[Any]:
    cells = np.full(2, 3 * n)
    for _ in range(3):
        yield {"n": cells[:1]}
        cells += 1


def one_object(n: int) -> Iterator[Any]:
    box = Box(3 * n)
    for _ in range(3):
        yield {"n": box}
        box.n += 1


def number_in(row: Any) -> int:
    cell = row["n"]
    return cell.n if isinstance(cell, Box) else int(np.sum(cell))


def keyed(rows: gm.Dataset[Any]) -> gm.Dataset[Any]:
    return rows.map(lambda row: (number_in(row), row))


# Operations that hold records, and give them back.
HOLDERS: dict[str, Callable[[gm.Dataset[Any]], Any]] = {
    "collect": lambda rows: rows.collect(),
    "batches": lambda rows: rows.map_batches(list).collect(),
    "sort": lambda rows: rows.sort_by(number_in).collect(),
    "top": lambda rows: rows.top(1000, key=number_in),
    "combine": lambda rows: keyed(rows).reduce_by_key(lambda a, b: a).values().collect(),
    "groups": lambda rows: keyed(rows).group_by_key().flat_map(lambda pair: pair[1]).collect(),
}


@pytest.mark.parametrize("holder", HOLDERS)
def test_a_function_may_reuse_what_it_has_yielded(holder: str) -> None:
    with gm.in_process():
        for function in (one_dictionary, one_list, one_array, one_object):
            expected = [number_in(copy.deepcopy(row)) for n in NUMBERS for row in function(n)]
            rows = gm.from_list(NUMBERS, parts=1).flat_map(function)
            assert sorted(map(number_in, HOLDERS[holder](rows))) == expected, function


def test_a_function_may_reuse_what_it_has_returned_or_received() -> None:
    def filled(n: int, row: dict[str, int] = {}) -> dict[str, int]:  # noqa: B006
        row.update(n=n)
        return row

    def tagged(pair: Any) -> Any:
        row, tag = pair
        row["tag"] = tag
        return row

    async def steps(n: int) -> Any:
        for row in one_dictionary(n):
            yield row

    numbers = gm.from_list([1, 2], parts=1)
    with gm.in_process():
        assert numbers.map(filled, stateful=False).collect() == [{"n": 1}, {"n": 2}]
        twice = numbers.map(lambda n: {}).flat_map(lambda row: [(row, "a"), (row, "b")])
        assert twice.map(tagged).collect() == [{"tag": "a"}, {"tag": "b"}] * 2
        assert numbers.map(steps).first() == numbers.map(lambda n: steps(n)).first() == [{"n": 3}, {"n": 4}, {"n": 5}]


class Cursor:
    n = 0


def test_a_function_with_retries_may_reuse_any_object() -> None:
    def steps(_: int) -> Iterator[Cursor]:
        cursor = Cursor()
        for n in range(3):
            cursor.n = n
            yield cursor

    with gm.in_process():
        assert [cursor.n for cursor in gm.from_list([0]).flat_map(steps, retries=1).collect()] == [0, 1, 2]


WORD = re.compile(r"\w+")
WEIGHTS = {"a": [1]}


def counted(_: str, line: str) -> Iterator[Any]:
    for word in WORD.findall(line.lower()):
        gm.counter("words", "seen")
        yield word, {"weight": WEIGHTS.get(word), "box": Box(1)}


def parsed(line: str) -> Any:
    row = json.loads(line)
    row["n"] += 1
    return row


@pytest.mark.each_version
def test_functions_that_make_fresh_objects_need_no_copies() -> None:
    from gristmill._script.effects import effects_of

    for function in (counted, parsed, str.split, json.loads, Box, lambda row: {**row, "size": len(row["text"].split())}):
        effects = effects_of(function)
        assert not (effects.changes and (effects.keeps or effects.is_lazy)), function
    for function in (one_dictionary, one_list, one_array, one_object, WEIGHTS["a"].append):
        effects = effects_of(function)
        assert effects.changes and (effects.keeps or effects.is_lazy), function


def run_job(code: str, *flags: str) -> list[str]:
    Path("job.py").write_text(f"from collections import namedtuple\n{code}\n")
    Path("in.txt").write_text("a b c\n")
    return succeeds("run", "python", "job.py", "in.txt", *flags).splitlines()


REUSING = """
def words(line):
    row = {}
    for word in line.split():
        row["word"] = word
        yield "k", row
def reduce(key, rows):
    return "".join(row["word"] for row in rows)
"""


@pytest.mark.parametrize(
    "code, flags",
    [
        ("map = words", []),
        ("map = words", ["--skip-bad-records=1"]),
        ("def map_batch(_, lines): return words(lines[0])", ["--skip-bad-records=1"]),
        ("def map(line): yield 'k', {'word': line}\ndef combine(key, rows): return words(rows[0]['word'])", []),
        ("steps = [step(map=lambda line: [(0, line)], reduce=lambda key, lines: words(lines[0])), step(reduce=reduce)]", []),
    ],
)
def test_a_job_file_may_reuse_what_it_has_yielded(code: str, flags: list[str]) -> None:
    assert run_job(REUSING + code, *flags) == ["k\tabc"]


def test_a_named_tuple_from_reduce_is_a_value_unless_it_names_the_key() -> None:
    code = """
def map(line):
    yield from [(1, 1), (1, 6)]
def reduce(node, values):
    yield namedtuple("Range", "low high")(min(values), max(values))
    yield namedtuple("Sum", "node total")(node, sum(values))
"""
    assert run_job(code) == ["1\t[1, 6]", "1\t7"]


@pytest.mark.slow
def test_a_list_from_combine_is_several_values() -> None:
    code = """
def map(line):
    return [("k", word) for word in line.split()]
def combine(key, words):
    return sorted(words)[-2:]
def reduce(key, words):
    return "".join(sorted(words)[-2:])
"""
    assert run_job(code) == ["k\tbc"]
    succeeds("check", "python", "job.py", "in.txt")


@pytest.mark.parametrize(
    "code, message",
    [
        ("def map(line): return ('a', 1), (2, 3)", "yield key, value"),
        ("def map(line): yield line, 1\ndef reduce(key, values): sum(values)", "return None"),
        ("def map(line): yield line, 1\ndef reduse(key, values): return sum(values)", "rename it"),
        (
            "import gristmill\ndef half(key, n):\n    gristmill.counter('left', 'large')\n    yield key, n\n"
            "steps = [step(map=half), step(map=half, repeat=until('left:lrage', most=9))]",
            "but counts 'left:large'",
        ),
    ],
)
def test_a_job_file_with_an_unclear_result_is_refused(code: str, message: str) -> None:
    Path("job.py").write_text(code)
    Path("in.txt").write_text("a\n")
    done = command("run", "python", "job.py", "in.txt", "--attempts=1")
    assert (done.returncode != 0, done.stdout) == (True, "")
    assert message in done.stderr


def change_best(rows: Any) -> Any:
    max(rows, key=lambda row: row["n"] % 77)["tags"] = ["best"]


def change_nested(rows: Any) -> Any:
    tags = [row["tags"] for row in rows if row["n"] % 50 == 0]
    for cell in tags:
        cell.append("round")


def change_previous(rows: Any) -> Any:
    window = []
    for row in rows:
        window.append(row)
        if len(window) > 45:
            window.pop(0)["tags"].append(row["n"])


def change_in_nested_loops(rows: Any) -> Any:
    for row in rows:
        row["tags"].append(rows[-1]["n"] if row["n"] % 40 == 0 else None)


def change_listed(rows: Any) -> Any:
    for place, row in enumerate(sorted(rows, key=lambda row: -row["n"])):
        row["tags"].append(place)


def test_a_large_group_keeps_changes_as_a_list_does() -> None:
    def changed(rows: Any) -> Any:
        for change in (change_best, change_nested, change_previous, change_in_nested_loops, change_listed):
            change(rows)
        return isinstance(rows, list), rows[0] is next(iter(rows)), [row["tags"] for row in rows]

    def row_of(n: int) -> dict[str, Any]:
        return {"n": n, "tags": [], "text": f"{n:050000}"}

    groups = gm.from_list(range(200), parts=1).map(lambda n: (0, row_of(n))).group_by_key()
    assert groups.map_values(lambda rows: (type(rows) is list, changed(rows))).first() == (0, (False, changed([*map(row_of, range(200))])))


@pytest.mark.slow
def test_a_large_group_frees_the_values_that_a_loop_has_left() -> None:
    def most_alive(arrays: Any) -> int:
        references = []
        most = 0
        for array in arrays:
            references.append(weakref.ref(array))
            most = max(most, sum(reference() is not None for reference in references))
        return most

    groups = gm.from_list(range(40), parts=40).map(lambda n: (0, np.full(1 << 17, n))).group_by_key()
    _, most = groups.map_values(most_alive).first()
    assert most < 20
