"""Users declare a function's state and a job's seed."""

from __future__ import annotations

import functools
import os
import random
import time
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pytest
from conftest import choose, script

NUMBERS = [n * 7 % 30 for n in range(150)]


def first_of_each(seconds: float = 0) -> Callable[[int], bool]:
    seen = {}

    def is_first(number: int) -> bool:
        time.sleep(seconds)
        is_new = number not in seen
        seen[number] = True
        return is_new

    return is_first


def numbering() -> type:
    class Numbering:
        def __init__(self) -> None:
            self.count = 0

        async def __call__(self, _: object) -> int:
            self.count += 1
            return self.count

    return Numbering


def test_a_function_with_state_gives_the_result_of_a_loop(place: str) -> None:
    numbers = gm.from_list(NUMBERS, parts=5)
    firsts = numbers.filter(first_of_each(), stateful=True)
    assert firsts.collect() == list(filter(first_of_each(), NUMBERS))
    assert numbers.map(numbering(), stateful=True).collect() == list(range(1, 151))


def test_each_action_starts_with_fresh_state_even_in_a_module(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("counting.py").write_text("import itertools\nnumbers = itertools.count()\ndef number(_): return next(numbers)")
    monkeypatch.syspath_prepend(os.getcwd())
    numbered = gm.from_list(list("abc"), parts=3).map(__import__("counting").number, stateful=True)
    with gm.local(threads=1):
        assert numbered.collect() == numbered.collect() == [0, 1, 2]


def test_declared_state_is_no_mistake_for_check(capsys: pytest.CaptureFixture[str]) -> None:
    with gm.in_process():
        gm.from_list([1, 1, 2]).map(numbering(), stateful=True).map(str).check()
    assert "found no mistake in 1 function" in capsys.readouterr().err


def test_no_saved_call_stands_in_for_one_with_state() -> None:
    with gm.local(checkpoint="kept"):
        for numbers in ([1, 2], [2, 3, 2, 1]):
            firsts = gm.from_list(numbers).filter(first_of_each(), stateful=True, version="1")
            assert firsts.collect() == list(dict.fromkeys(numbers))


@pytest.mark.parametrize("options", [{"concurrency": 2}, {"interpreters": 2}, {"save": "rows"}])
def test_state_rules_out_options_that_divide_calls(options: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match="one after the other"):
        gm.from_list([1]).map_batches(list, stateful=True, **options)


@pytest.mark.slow
def test_a_slow_function_with_state_gets_no_helpers() -> None:
    with gm.local(threads=4):
        assert gm.from_list(NUMBERS * 2, parts=1).filter(first_of_each(0.005)).count() == 30


def test_caches_and_models_start_no_job_again(capsys: pytest.CaptureFixture[str]) -> None:
    models: dict[str, object] = {}
    settings = None

    @functools.lru_cache(maxsize=None)
    def cached(number: int) -> int:
        nonlocal settings
        settings = settings or "loaded"
        models.setdefault("model", object())
        return number

    with gm.local(threads=2):
        assert gm.from_list(NUMBERS, parts=4).map(cached).count() == 150
        assert gm.from_list(NUMBERS, parts=4).map(first_of_each(), stateful=False).count() == 150
    assert "remembers" not in capsys.readouterr().err


@pytest.mark.slow
def test_a_declared_seed_reaches_libraries_and_holds_in_every_place(request: pytest.FixtureRequest) -> None:
    import statistics

    # The search finds no generator here.
    draws = gm.from_list(range(6), parts=3).map(lambda _: statistics.NormalDist().samples(1)[0])
    results = []
    for where, seed in (("local", 1), ("local", 1), ("in_process", 1), ("cluster", 1), ("local", 2)):
        random.seed()
        with choose(where, request, seed=seed):
            results.append(draws.collect())

    assert results[0] == results[1] == results[2] == results[3] != results[4]
    assert len(set(results[0])) == 6


@pytest.mark.slow
def test_a_seed_that_an_imported_function_sets_is_found() -> None:
    Path("setting_up.py").write_text("import random\ndef prepare(): fix()\ndef fix(): random.seed(3)")
    outputs = set()
    for start in ("import setting_up\nsetting_up.prepare()", "from setting_up import prepare\nprepare()"):
        with script(f"import random\n{start}\nprint(gm.from_list([1, 2]).map(lambda _: random.random()).collect())") as caller:
            outputs.add(caller.communicate()[0])
    assert len(outputs) == 1 and outputs.pop().startswith("[0.")
