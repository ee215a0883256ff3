"""A result means the same whether a function returns or yields it, and whichever way the function is called."""

from __future__ import annotations

import dataclasses
import importlib
import random
from collections import Counter
from decimal import Decimal
from operator import itemgetter
from pathlib import Path
from typing import Any, Callable, NamedTuple

import gristmill as gm
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from conftest import chance_for, script

pytestmark = [pytest.mark.filterwarnings("error::gristmill.GristmillWarning"), pytest.mark.all_cases]
FORMATS = ["list", "pyarrow", "pandas", "polars", "numpy"]


class Span(NamedTuple):
    low: int
    high: int


@dataclasses.dataclass
class Total:
    total: int


def polars() -> Any:
    return importlib.import_module("polars")


def columns_of(numbers: list[int]) -> dict[str, list[Any]]:
    return {"n": numbers, "text": [f"#{n}" for n in numbers]}


def rows_of(numbers: list[int]) -> list[dict[str, Any]]:
    return [{"n": n, "text": f"#{n}"} for n in numbers]


# The ways to write the rows of some numbers as one batch.
TABLES: dict[str, Callable[[list[int]], Any]] = {
    "RecordBatch": lambda numbers: pa.RecordBatch.from_pydict(columns_of(numbers)),
    "Table": lambda numbers: pa.table(columns_of(numbers)),
    "pandas": lambda numbers: pd.DataFrame(columns_of(numbers)),
    "polars": lambda numbers: polars().DataFrame(columns_of(numbers)),
    "lazy": lambda numbers: polars().LazyFrame(columns_of(numbers)),
}
COLUMNS: dict[str, Callable[[list[int]], Any]] = {
    "lists": columns_of,
    "arrays": lambda numbers: {name: np.array(cells) for name, cells in columns_of(numbers).items()},
    "Series": lambda numbers: {name: pd.Series(cells) for name, cells in columns_of(numbers).items()},
}
BATCHES = {**TABLES, **COLUMNS, "rows": rows_of}
# The ways to sum some numbers up in one record.
RECORDS: dict[str, Callable[[list[int]], Any]] = {
    "tuple": lambda numbers: (f"#{numbers[0]}", len(numbers)),
    "triple": lambda numbers: (numbers[0], None, numbers),
    "named tuple": lambda numbers: Span(min(numbers), max(numbers)),
    "dataclass": lambda numbers: Total(sum(numbers)),
    "dictionary": lambda numbers: {"first": numbers[0], "text": "ab"},
    "text": lambda numbers: f"#{numbers[0]}",
    "number": sum,
}


def numbers_in(argument: Any) -> list[int]:
    if isinstance(argument, list):
        return [row["n"] for row in argument]
    cells = argument["n"]
    return [cells] if isinstance(cells, int) else np.asarray(cells).tolist()


def callable_for(results: Callable[[Any], list[Any]], yields: bool, is_async: bool, is_class: bool) -> Any:
    """A function or a class that yields the results, or returns the only one."""

    def returning(*arguments: Any) -> Any:
        return results(arguments[-1])[0]

    def yielding(*arguments: Any) -> Any:
        yield from results(arguments[-1])

    async def returning_later(*arguments: Any) -> Any:
        return results(arguments[-1])[0]

    async def yielding_later(*arguments: Any) -> Any:
        for result in results(arguments[-1]):
            yield result

    function = [[returning, yielding], [returning_later, yielding_later]][is_async][yields]
    return type("Caller", (), {"__call__": function}) if is_class else function


def shapes_for(method: str, format_: str, yields: bool) -> list[str]:
    """The shapes that have one meaning there."""
    if method == "flat_map":
        return [*TABLES, *RECORDS] if yields else [*BATCHES, "named tuple", "dataclass"]
    if yields:
        return [*TABLES, "rows", *RECORDS, *(() if format_ == "list" else COLUMNS)]
    return [*BATCHES, *(RECORDS if method == "map_groups" else ())]


def check_random_shapes(chance: random.Random, may_need_actors: bool) -> None:
    method = chance.choice(["flat_map", "map_batches", "map_groups"])
    format_ = chance.choice(FORMATS)
    yields = chance.random() < 0.6
    shapes = chance.choices(shapes_for(method, format_, yields), k=chance.randint(1, 3) if yields else 1)
    is_async = may_need_actors and chance.random() < 0.6
    is_class = may_need_actors and chance.random() < 0.5
    options = chance.choice([{}, {"retries": 1}, {"concurrency": 2} if may_need_actors else {}])

    rows = [{"n": n, "key": chance.randrange(3)} for n in range(chance.randint(1, 9))]
    data = gm.from_list(chance.choice([rows, pa.Table.from_pylist(rows)]), parts=1)
    makers = [{**BATCHES, **RECORDS}[shape] for shape in shapes]
    function = callable_for(lambda argument: [make(numbers_in(argument)) for make in makers], yields, is_async, is_class)
    if method == "flat_map":
        calls = [[row["n"]] for row in rows]
        results = data.flat_map(function, **options)
    elif method == "map_batches":
        calls = [list(range(len(rows)))[start : start + 4] for start in range(0, len(rows), 4)]
        results = data.map_batches(function, size=4, format=format_, **options)
    else:
        calls = [[row["n"] for row in rows if row["key"] == key] for key in sorted({row["key"] for row in rows})]
        results = data.group_by("key").map_groups(function, format=format_, **options)

    expected = []
    for numbers in calls:
        for shape in shapes:
            expected += rows_of(numbers) if shape in BATCHES else [RECORDS[shape](numbers)]
    assert results.collect() == expected, (method, format_, shapes, yields, is_async, is_class, options)


@pytest.mark.slow
@pytest.mark.one_version
def test_random_shapes_give_the_records_of_a_plain_loop() -> None:
    pytest.importorskip("polars", reason="needs Polars")
    chance = chance_for("shapes")
    with gm.in_process():
        for _ in range(40):
            check_random_shapes(chance, may_need_actors=False)


@pytest.mark.slow
@pytest.mark.one_version
def test_random_shapes_of_classes_and_async_functions_give_the_records_of_a_plain_loop() -> None:
    pytest.importorskip("polars", reason="needs Polars")
    chance = chance_for("shapes in actors")
    with gm.in_process():
        for _ in range(20):
            check_random_shapes(chance, may_need_actors=True)


def yielding(make: Callable[[Any], Any]) -> Callable[[Any], Any]:
    def function(argument: Any) -> Any:
        yield make(argument)

    return function


def test_the_items_of_a_comprehension_are_records() -> None:
    texts = gm.from_list(["a b", "c"], parts=1)
    with gm.in_process():
        assert texts.map_batches(lambda batch: (text.split() for text in batch)).collect() == [["a", "b"], ["c"]]
        assert texts.map_batches(lambda batch: map(str.split, batch)).collect() == [["a", "b"], ["c"]]
        assert texts.map_batches(lambda batch: ({"words": [text]} for text in batch)).collect() == [{"words": ["a b"]}, {"words": ["c"]}]
        assert texts.map_batches(lambda batch: tuple({"text": text} for text in batch)).count() == 2
        assert texts.flat_map(lambda text: tuple(text.split())).collect() == ["a", "b", "c"]
        assert texts.flat_map(yielding(lambda text: {"words": text.split()})).collect() == [{"words": ["a", "b"]}, {"words": ["c"]}]
        assert texts.map_batches(yielding(lambda batch: {"frame": pd.DataFrame({"text": batch})})).count() == 1


def test_a_column_gives_its_values_and_a_series_with_names_is_a_row() -> None:
    rows = gm.from_list([{"n": 1}])
    with gm.in_process():
        assert rows.map_batches(itemgetter("n"), format="pyarrow").collect() == [1]
        assert rows.group_by("n").map_groups(lambda batch: batch["n"][0], format="pyarrow").collect() == [1]
        assert rows.flat_map(lambda row: pd.Series(row)).collect() == [{"n": 1}]


@pytest.mark.parametrize(
    "method, function, message",
    [
        ("flat_map", lambda row: "ab", r"list\(text\)"),
        ("flat_map", lambda row: row, r"\.items\(\)"),
        ("flat_map", lambda row: Counter("ab"), r"\.items\(\)"),
        ("flat_map", lambda row: {"a": [1], "b": []}, "differ in their lengths"),
        ("map_batches", lambda batch: ("rows", len(batch)), r"tuple.*\[record\]"),
        ("map_batches", yielding(lambda batch: {"words": ["a", "b"]}), r"dictionary.*\[record\]"),
        ("map_batches", yielding(lambda batch: np.ones(2)), r"list\(array\)"),
        ("map_groups", lambda rows: (("a", 1), (2, 3)), r"tuple.*\[record\]"),
        ("map_groups", lambda rows: {"key": 1, "all": [1, 2]}, r"\[row\]"),
    ],
)
def test_a_result_with_two_meanings_is_refused(method: str, function: Any, message: str) -> None:
    data: Any = gm.from_list([{"n": 1}])
    if method == "map_groups":
        data = data.group_by("n")
    with gm.in_process(), pytest.raises((TypeError, ValueError), match=message):
        getattr(data, method)(function).collect()


def test_from_list_takes_columns_and_a_single_record() -> None:
    with gm.in_process():
        for make in COLUMNS.values():
            assert gm.from_list(make([3, 1, 2])).collect() == rows_of([3, 1, 2])
        assert gm.from_list({"x": [1, 2.5, (1, 2)]}).collect() == [{"x": 1}, {"x": 2.5}, {"x": (1, 2)}]
        assert gm.from_list({"x": np.ones(2, np.int8)}).to_arrow()["x"].type == pa.int8()
        assert gm.from_list(pa.array([1, None])).collect() == [1, None]
        assert gm.from_list({}).collect() == []
        assert gm.from_list(Span(1, 2)).collect() == [Span(1, 2)]
        assert gm.from_list(set("the order of a set")).collect() == sorted(set("the order of a set"))


@pytest.mark.parametrize(
    "records, message",
    [
        ("in.txt", "read_text"),
        (b"ab", r"\[record\]"),
        ({"a": 1}, r"\.items\(\)"),
        ({1: [2]}, "dictionary"),
        ({"a": [1], "b": []}, "lengths"),
    ],
)
def test_from_list_refuses_what_has_two_meanings(records: Any, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        gm.from_list(records)


class Above:
    def __init__(self, threshold: int) -> None:
        self.threshold = threshold

    def __call__(self, n: int) -> bool:
        return n > self.threshold


def test_a_forgotten_argument_of_a_class_is_named() -> None:
    data = gm.from_list([{"n": 1}])
    methods = [data.map, data.filter, data.flat_map, data.map_values, data.map_batches, data.foreach, data.group_by("n").map_groups]
    key_methods = [data.sort_by, data.group_by, data.distinct, data.reduce, data.reduce_by_key]
    for method in [*methods, *key_methods, lambda f: data.with_column("x", f), lambda f: data.top(1, key=f)]:
        with pytest.raises(TypeError, match="threshold"):
            method(Above)
    with pytest.raises(TypeError, match="__call__"):
        data.filter(Total)


def test_other_classes_are_built_from_each_record() -> None:
    numbers = gm.from_list([0, 2])
    with gm.in_process():
        for cls in (Total, str, Decimal):
            assert numbers.map(cls).collect() == [cls(0), cls(2)]
        assert numbers.filter(bool).collect() == numbers.filter(Decimal).collect() == [2]
        assert numbers.map(itemgetter).map(lambda getter: getter("abc")).collect() == ["a", "c"]


SCRIPT = """
import dataclasses, enum, functools
from markers import UNSET
import markers

@dataclasses.dataclass
class Answer:
    score: int
    tags: list = dataclasses.field(default_factory=list)

class Planet(enum.Enum):
    EARTH = HOME = (6.0, 6.4)
    def __init__(self, mass, radius):
        self.mass = mass

class Point:
    __slots__ = ("x",)

class Circle:
    @functools.cached_property
    def area(self):
        return 3

def facts(_):
    defaults = [(field.default, field.default_factory).count(dataclasses.MISSING) for field in dataclasses.fields(Answer)]
    return defaults, Planet.HOME.mass, list(Planet.__members__), hasattr(Point(), "__dict__"), Circle().area, markers.is_unset(UNSET)

print(facts(0), gm.from_list([0]).map(facts).first(), sep="\\n")
"""


@pytest.mark.each_version
def test_the_classes_of_a_script_arrive_as_they_were() -> None:
    Path("markers.py").write_text("UNSET = object()\ndef is_unset(value): return value is UNSET")
    with script(SCRIPT) as process:
        in_script, in_job = process.communicate()[0].splitlines()
    assert in_job == in_script
