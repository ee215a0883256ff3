"""Functions mean what they mean in a plain loop, or the job says why they cannot."""

from __future__ import annotations

import contextlib
import decimal
import enum
import importlib
import itertools
import math
import operator
import os
import random
import sys
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path
from typing import Any

import gristmill as gm
import numpy as np
import pytest

pytestmark = [pytest.mark.each_version, pytest.mark.filterwarnings("error::gristmill.GristmillWarning")]


def module(name: str, code: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    Path(f"{name}.py").write_text(code)
    monkeypatch.syspath_prepend(os.getcwd())
    monkeypatch.setitem(sys.modules, name, None)
    del sys.modules[name]
    return importlib.import_module(name)


@pytest.mark.parametrize("stop", [lambda: next(iter(())), sys.exit], ids=["StopIteration", "SystemExit"])
def test_no_function_ends_its_caller_in_silence(place: str, stop: Any) -> None:
    bad = gm.from_list([1, 2], parts=2).map(lambda n: stop() if n == 2 else n)
    with pytest.raises(gm.TaskError, match="StopIteration|SystemExit") as caught:
        list(itertools.chain([0], bad))
    assert caught.value.record == 2
    # The results of the two tasks meet only in the caller.
    with pytest.raises(gm.TaskError, match="StopIteration|SystemExit"):
        gm.from_list([1, 2], parts=2).reduce(lambda a, b: stop())


def test_async_functions_are_refused_where_nothing_awaits_them() -> None:
    async def never(_: object) -> bool:
        return False

    numbers = gm.from_list([1])
    for give in (numbers.reduce, numbers.sort_by):
        with pytest.raises(TypeError, match="never be awaited"):
            give(never)


@pytest.mark.parametrize("draw", [random.random, np.random.random_sample], ids=["random", "numpy"])
def test_the_functions_of_random_never_repeat(draw: Any) -> None:
    drawn = gm.from_list(range(400)).map(lambda _: draw())
    assert len({*drawn, *drawn}) == 800


def test_a_seed_gives_the_same_numbers_everywhere() -> None:
    runs, drawn = [], gm.from_list(range(40)).map(lambda _: (random.random(), np.random.rand()))
    for place in (gm.local(threads=1), gm.local(threads=2), gm.in_process()):
        random.seed(5)
        np.random.seed(5)
        with place:
            runs.append([*drawn, *drawn, random.random()])
    assert runs[0] == runs[1] == runs[2] and len(set(runs[0])) == 81


def test_the_settings_of_the_program_arrive(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def depth(n: int) -> int:
        return n and 1 + depth(n - 1)

    monkeypatch.setattr(sys, "argv", ["script.py", "7"])
    assert gm.from_list([1]).map(lambda n: sys.argv[n]).collect() == ["7"]
    limit = sys.getrecursionlimit()
    with decimal.localcontext() as context, contextlib.ExitStack() as stack:
        context.prec = 3
        stack.callback(sys.setrecursionlimit, limit)
        sys.setrecursionlimit(4000)
        assert gm.from_list([3]).map(lambda n: (str(1 / decimal.Decimal(n)), depth(2000))).collect() == [("0.333", 2000)]
    assert len(gm.from_list([3]).map(lambda n: str(1 / decimal.Decimal(n))).collect()[0]) == 30


def test_settings_of_libraries_and_the_time_zone_arrive(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "JST-9")
    assert gm.from_list([0]).map(lambda n: datetime.fromtimestamp(n).hour).collect() == [9]
    with np.errstate(divide="raise"), pytest.raises(FloatingPointError):
        gm.from_list([0]).map(lambda n: np.float64(1) / n).count()


def test_the_filters_of_the_program_decide_on_warnings(place: str) -> None:
    def caught(text: str) -> str:
        try:
            warnings.warn(text, RuntimeWarning, stacklevel=1)
        except RuntimeWarning:
            return text
        return ""

    with warnings.catch_warnings(record=True) as shown:
        warnings.simplefilter("default")
        warnings.filterwarnings("error", "raised")
        warnings.filterwarnings("ignore", "ignored")
        assert gm.from_list(["raised", "ignored", "shown"]).map(caught).collect() == ["raised", "", ""]
    assert [str(one.message) for one in shown] == ["shown"]


def test_a_reloaded_module_arrives(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("rate").write_text("2")
    prices = module("prices", "RATE = int(open('rate').read())\ndef gross(n): return n * RATE", monkeypatch)
    assert gm.from_list([1] * 8).map(prices.gross).collect() == [2] * 8
    Path("rate").write_text("3")
    assert gm.from_list([1] * 8).map(importlib.reload(prices).gross).collect() == [3] * 8


def test_a_module_that_only_functions_import_is_seen_as_it_is_on_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(os.getcwd())
    Path("older").write_text("N = 22")
    Path("late.py").write_text("N = 1")
    numbers = gm.from_list([0] * 8).map(lambda _: __import__("late").N)
    assert set(numbers) == {1}
    os.replace("older", "late.py")
    assert set(numbers) == {22}


def test_paths_mean_what_they_meant_when_they_were_given(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("a [1]", "b"):
        os.mkdir(name)
        Path(name, "in.txt").write_text(name)
    os.chdir("a [1]")
    datasets = [gm.read_text("in.txt"), gm.read_text("*.txt"), gm.read_text("in.txt").write_text("out").output]
    os.chdir("../b")
    assert [dataset.collect() for dataset in datasets] == [["a [1]"]] * 3
    assert gm.read_text("~/b/in.txt").write_text("~/copy").output.collect() == ["b"] and (tmp_path / "copy").is_dir()


def test_many_sets_are_records() -> None:
    assert gm.from_list([{"a": n} for n in range(200)], parts=1).distinct().count() == 200


@pytest.mark.parametrize("parts", [1, 4])
def test_an_own_equality_or_order_is_kept_or_refused(parts: int) -> None:
    @dataclass(frozen=True)
    class Name:
        text: str

        def __eq__(self, other: Any) -> bool:
            return self.text.lower() == other.text.lower()

        def __lt__(self, other: Any) -> bool:
            return self.text.lower() < other.text.lower()

    @dataclass
    class Reading:
        value: int
        seen: float = field(compare=False)

    class Size(enum.Enum):
        S, M, L = 1, 2, 3

        def __lt__(self, other: Any) -> bool:
            return self.value < other.value

    names = gm.from_list(map(Name, ["b", "B", "a", "C"]), parts=parts)
    for refused in (
        names.distinct(),
        names.map(lambda name: ((1, name), 1)).sum_by_key(),
        names.map(lambda name: {"name": name}).distinct(),
    ):
        with pytest.raises(gm.TaskError, match="Name has its own __eq__"):
            refused.count()
    with pytest.raises(gm.TaskError, match="Name has its own __lt__"):
        names.sort_by().count()
    assert names.filter(lambda name: name.text.islower()).sort_by(reverse=True).collect() == [Name("b"), Name("a")]
    assert gm.from_list([Size.L, Size.S, Size.M], parts=parts).sort_by().collect() == list(Size)
    assert gm.from_list([Reading(1, n) for n in range(4)], parts=parts).distinct().count() == 1


@pytest.mark.parametrize("parts", [1, 2, 5])
def test_nan_upsets_no_order(parts: int) -> None:
    numbers = gm.from_list([3.0, math.nan, 1.0, 5.0, 4.0] + [2.0] * 600, parts=parts)
    assert repr(numbers.top(3)) == repr(numbers.sort_by(reverse=True).take(3)) == "[nan, 5.0, 4.0]"
    assert repr(numbers.top(3, lambda x: (0, x))) == "[nan, 5.0, 4.0]"
    pairs = numbers.map(lambda x: (0, (x, "name")))
    assert repr([*pairs.min_by_key(), *pairs.max_by_key()]) == repr([(0, (math.nan, "name"))] * 2)


def test_sums_do_not_join_in_silence() -> None:
    with pytest.raises(TypeError, match=r"map_values\(float\)"):
        gm.from_list([(0, "9")]).sum_by_key().count()
    assert gm.from_list([(0, [1]), (0, [2])]).sum_by_key().collect() == [(0, [3])]


@pytest.mark.slow
def test_an_action_computes_each_dataset_once(place: str) -> None:
    ids = gm.from_list(range(50)).map(lambda n: (uuid.uuid4().hex, n))
    assert ids.map_values(str).join(ids.map_values(float)).count() == 50
    assert ids.map_values(str).cache().join(ids).count() == 50
    # Nothing was kept for later actions.
    assert not set(ids) & set(ids)


def test_a_dataset_that_is_used_twice_and_cannot_be_stored_is_refused() -> None:
    Path("in").write_text("a b\n")
    for build, use, wanted in [
        (lambda: gm.read_text("in").map(lambda line: (word for word in line.split())), lambda d: d.map(list), ["a", "b"]),
        (lambda: gm.read_text("in").map(str.upper), lambda d: d.map(lambda _: gm.input_file()), "in"),
    ]:
        shared = build()
        with pytest.raises(gm.TaskError, match="used twice; .* build that Dataset once for each use"):
            use(shared).union(use(shared)).collect()
        assert use(build()).union(use(build())).collect() == [wanted] * 2


def test_cache_works_as_a_statement() -> None:
    ids = gm.from_list(range(3)).map(lambda _: uuid.uuid4().hex)
    earlier = ids.map(operator.methodcaller("upper"))
    ids.cache()
    assert earlier.collect() == [one.upper() for one in ids] == earlier.collect()


def test_input_file_names_no_file_of_ours() -> None:
    Path("in").write_text("a\n")
    for dataset in (gm.read_text("in").cache(), gm.read_text("in").distinct()):
        with pytest.raises(gm.TaskError, match="input_file works only before"):
            dataset.map(lambda _: gm.input_file()).count()


def test_no_count_of_a_thread_is_lost() -> None:
    def count(batch: list[int]) -> list[None]:
        sys.setswitchinterval(1e-6)
        with ThreadPoolExecutor(8) as pool:
            counted = list(pool.map(lambda _: [gm.counter("calls", "all") for _ in range(5000)][0], batch))
        sys.setswitchinterval(0.005)
        return counted

    assert gm.from_list(range(8), parts=1).map_batches(count).write_text("out").counters == {"calls:all": 40_000}
