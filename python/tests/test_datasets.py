"""What Datasets read, compute and write."""

from __future__ import annotations

import collections
import enum
import functools
import gzip
import math
import operator
import os
import random
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import CONNECT


def test_inputs_of_different_formats_and_encodings_are_joined(place: str) -> None:
    Path(place, "users.csv").write_bytes("name;city\nann;Köln\nbo;Lima\n".encode("latin-1"))
    Path(place, "orders.jsonl.gz").write_bytes(gzip.compress('{"user":"ann","é":5}\n{"user":"ann","é":2}\n{"user":"cy","é":1}'.encode()))
    users = gm.read_csv(f"{place}/users.csv", encoding="latin-1").map(lambda row: (row["name"], row["city"]))
    orders = gm.read_json(f"{place}/*.gz").map(lambda order: (order["user"], order["é"]))
    by_city = orders.join(users).map(lambda pair: (pair[1][1], pair[1][0])).sum_by_key()
    by_city.write_parquet(f"{place}/out", columns=["city", "amount"])
    assert pq.read_table(f"{place}/out").to_pylist() == [{"city": "Köln", "amount": 7}]


def test_outputs_can_be_read_again() -> None:
    rows = [{"day": "mo", "n": 1}, {"day": 'a,"b"\n', "n": 2}]
    dataset = gm.from_list(rows)
    assert dataset.write_json("json", compress="gzip").output.collect() == rows
    assert dataset.write_parquet("parquet", ["n"]).output.collect() == [{"n": 1}, {"n": 2}]
    assert dataset.write_csv("csv").output.collect() == [{"day": row["day"], "n": str(row["n"])} for row in rows]
    assert gm.from_list([("a", 1), "b", [1, 2], (None, 3)]).write_text("text").output.collect() == ["a\t1", "b", "[1, 2]", "\t3"]
    assert gm.from_list([("a", 1)]).to_arrow().to_pylist() == [{"key": "a", "value": 1}]
    assert dataset.to_pandas().to_dict("records") == rows
    with pytest.raises(gm.JobError, match="overwrite=True") as refused:
        dataset.write_text("text")
    assert refused.value.code == 5
    with pytest.raises(ValueError, match="name each of them in columns"):
        gm.from_list([(1, 2, 3)]).write_csv("three")


def test_an_empty_table_has_its_columns(place: str) -> None:
    gm.from_list([]).write_parquet(f"{place}/out", ["city", "a,b"])
    assert pq.read_table(f"{place}/out").column_names == ["city", "a,b"]


def test_separators_of_csv_can_be_named() -> None:
    for separator in ",;\t|":
        Path("rows").write_text(f"a{separator}b c\n1{separator}2\n")
        assert gm.read_csv("rows", separator=separator, options="quote=none").collect() == [{"a": "1", "b c": "2"}]


def test_parquet_reaches_map_batches_as_arrow() -> None:
    pq.write_table(pa.table({"n": pa.array(range(10), pa.int8()), "unread": list("abcdefghij")}), "rows.parquet")
    rows = gm.read_parquet("rows.parquet", ["n"])
    assert rows.map_batches(lambda batch: [(len(batch), str(batch.schema))], size=6, format="pyarrow").collect() == [
        (6, "n: int8"),
        (4, "n: int8"),
    ]
    assert rows.filter(lambda row: row["n"] > 7).map_batches(lambda batch: batch, format="pyarrow").collect() == [{"n": 8}, {"n": 9}]
    with pytest.raises(gm.JobError, match="use read_parquet"):
        gm.read_text("rows.parquet").count()


def test_sums_of_floats_are_rounded_once() -> None:
    chance = random.Random(1)
    numbers = [chance.uniform(-1, 1) * 10 ** chance.randrange(-30, 30) for _ in range(20_000)]
    for parts in (1, 7):
        assert gm.from_list(numbers, parts=parts).map(lambda x: (0, x)).sum_by_key().collect() == [(0, math.fsum(numbers))]


def test_sums_take_whatever_can_be_added() -> None:
    pairs = [(date(2026, 1, 1), Decimal("0.1"))] * 3 + [("v", np.ones(2))] * 2 + [(True, True), (1.0, 2), ("inf", math.inf), ("inf", 1.0)]
    sums = dict(gm.from_list(pairs, parts=2).sum_by_key())
    assert sums.pop("v").tolist() == [2, 2]
    assert sums == {date(2026, 1, 1): Decimal("0.3"), 1: 3, "inf": math.inf}


@pytest.mark.parametrize("parts", [1, 2, 4])
def test_folds_do_not_depend_on_the_parts(parts: int) -> None:
    def pairs(*values: Any) -> gm.Dataset[Any]:
        return gm.from_list(values, parts=parts).map(lambda value: (0, value))

    for values, total in [
        (np.arange(100) > 9, 90),
        (np.full(100, 200, np.uint8), 20_000),
        (np.array([1e16, 1, -1e16, 1]), 2),
        ([1e16, 1.0, -1e16, True], 2),
        ([1e308, 1e308, -1e308], 1e308),
        ([1e308, 1e308, 1], math.inf),
    ]:
        assert pairs(*values).sum_by_key().collect() == [(0, total)]
    assert math.isnan(pairs(3, math.nan, 1, 2).min_by_key().collect()[0][1])
    shared = gm.from_list(range(8), parts=parts).map(lambda n, one=[1]: (n % 2, one))  # noqa: B006
    assert shared.reduce_by_key(operator.iadd).collect() == [(0, [1] * 4), (1, [1] * 4)]


def test_captured_values_keep_their_identities_and_caches() -> None:
    nodes = [object() for _ in range(10_000)]
    numbers = {node: n for n, node in enumerate(nodes)}

    @functools.lru_cache
    def fibonacci(n: int) -> int:
        return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)

    assert gm.from_list([50]).map(lambda n: fibonacci(numbers[nodes[n]])).collect() == [fibonacci(50)]


@pytest.mark.slow
def test_a_sample_does_not_depend_on_the_rest_of_its_job() -> None:
    sums = gm.from_list(range(100_000)).map(lambda n: (f"{n:050}", 1)).sum_by_key()
    sample = sums.sample(0.1, seed=1)
    assert sorted(key for key, _ in sample.join(sums)) == sorted(key for key, _ in sample)


def test_lists_sort_as_tuples_and_tables_give_their_rows() -> None:
    assert gm.from_list([("a", [2]), ("a", [1, 3])]).sort_by().collect() == [("a", [1, 3]), ("a", [2])]
    assert gm.from_list(pa.table({"n": [1]}).to_pandas()).collect() == [{"n": 1}]


def test_classes_of_a_function_travel_as_records_and_keys(place: str) -> None:
    class Colour(enum.Enum):
        RED = 1

    @dataclass(frozen=True)
    class Point:
        x: int
        colour: Colour

    class Sum(NamedTuple):
        total: int

    points = gm.from_list([Point(1, Colour.RED), Point(1, Colour.RED)]).cache()
    [(point, total)] = points.map(lambda point: (point, point.x)).sum_by_key().map_values(Sum).collect()
    assert (point, type(total), total.total) == (Point(1, Colour.RED), Sum, 2)


def test_distinct_compares_dictionaries_and_lists() -> None:
    records = [{"a": [1], "b": 2}, {"b": 2, "a": [1]}, {"a": (1,), "b": 2}, [1], (1,), {1}]
    assert sorted(gm.from_list(records).distinct().collect(), key=repr) == sorted(records[:1] + records[2:], key=repr)
    assert gm.from_list(["b", "B", "a"]).distinct(str.lower).sort_by().collect() == ["a", "b"]


@pytest.mark.slow
def test_a_sample_is_the_same_everywhere(store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(store)
    os.makedirs("ann/sample")
    lines = "".join(f"{n % 9:099}\n" for n in range(45_000))
    Path("ann/sample/a").write_text(lines[:2_500_000])
    Path("ann/sample/b.gz").write_bytes(gzip.compress(lines.encode()))
    sample = gm.read_text("ann/sample/").map(int).sample(0.01, seed=7)
    here = sample.collect()
    assert 600 < len(here) < 800 and here != gm.read_text("ann/sample/").map(int).sample(0.01, seed=8).collect()
    for choose in (gm.in_process, lambda: eval(CONNECT)):
        with choose():
            assert sample.collect() == here


def test_take_leaves_the_rest_unread() -> None:
    Path("a.jsonl").write_text("1\n2\n3\nnot JSON\n")
    Path("b.jsonl").write_text("nor this\n")
    with gm.local(threads=1):
        assert gm.read_json("*.jsonl").take(2) == [1, 2]
        with pytest.raises(gm.JobError, match="a.jsonl"):
            gm.read_json("*.jsonl").take(4)


@pytest.mark.slow
def test_a_cache_is_computed_once_and_freed_with_its_dataset() -> None:
    calls: list[int] = []
    with gm.in_process():
        cached = gm.from_list(range(3)).map(calls.append).cache()
        assert (cached.count(), cached.union(cached).count(), calls) == (3, 6, [0, 1, 2])
    folder = Path(gm._client.session.shared().folder)
    before = len(list(folder.iterdir()))
    for _ in range(300):
        cached = cached.map(lambda record: record).cache()
    assert cached.count() == 3 and len(list(folder.iterdir())) <= before


def test_long_chains_work_and_too_many_steps_are_refused() -> None:
    numbers: Any = gm.from_list([(0, 0)])
    for _ in range(1000):
        numbers = numbers.map_values(lambda n: n + 1)
    assert numbers.collect() == [(0, 1000)]
    for _ in range(2000):
        numbers = numbers.sum_by_key()
    with pytest.raises(gm.JobError, match=r"256 steps.*cache\(\)"):
        numbers.collect()


def test_a_group_may_exceed_memory() -> None:
    with gm.local(memory="16MiB"):
        groups = gm.from_list(range(8)).flat_map(lambda n: ((0, f"{n}{m:0999}") for m in range(3000))).group_by_key()
        assert groups.map_values(lambda values: (len(values), values[-1][0])).collect() == [(0, (24_000, "7"))]


def test_pairs_make_a_dictionary_although_a_dataset_has_keys() -> None:
    with gm.in_process():
        pairs = gm.from_list([("a", 1), ("b", 2)])
        for kind in dict, collections.OrderedDict, collections.UserDict, functools.partial(collections.defaultdict, int):
            empty = kind()
            empty.update(pairs)
            assert kind(pairs) == empty == {"a": 1, "b": 2}
        # Python specialises the instructions of a hot loop, and widens those of a module with many names.
        assert [pairs.keys() for _ in range(1000)][-1].collect() == gm.Dataset.keys(pairs).collect() == ["a", "b"]
        names = {"pairs": pairs}
        exec("".join(f"n{i} = " for i in range(300)) + "0\nkeys, both = pairs.keys, dict(pairs)", names)
        assert (names["keys"]().collect(), names["both"]) == (["a", "b"], {"a": 1, "b": 2})


def test_a_large_union_is_a_shallow_tree(capsys: pytest.CaptureFixture[str]) -> None:
    union = functools.reduce(gm.Dataset.union, (gm.from_list([n], parts=1) for n in range(40)))
    assert union.collect() == list(range(40))
    functools.reduce(gm.Dataset.union, (gm.read_text(str(n)) for n in range(1500))).explain()
    steps = capsys.readouterr().out.split("\nstep ")
    # No step but the last six and their parent reads another, so no record is copied more than three times.
    assert sum("\n  step " in step for step in steps) == 7
