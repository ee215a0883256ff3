"""A function gives what it gives in a plain loop, whatever it remembers or has captured."""

from __future__ import annotations

import argparse
import collections
import functools
import http.client
import itertools
import logging
import random
import re
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import numpy as np
import pandas as pd
import pytest
from conftest import PLACES, chance_for, choose
from gristmill._script.memory import Memory
from test_meaning import module

pytestmark = pytest.mark.filterwarnings("error::gristmill.GristmillWarning")

Function = Callable[[int], Any]
NUMBERS = [n * 7 % 30 for n in range(120)]

# Each defines `f`, whose result for a number depends on earlier calls.
WITH_STATE = {
    "set": "seen = set()\ndef f(n): return n in seen or seen.add(n)",
    "dictionary": "ids = {}\ndef f(n): return ids.setdefault(n, len(ids))",
    "counter": "counts = collections.Counter()\ndef f(n):\n counts[n] += 1\n return counts[n]",
    "default": "def f(n, all=[]):\n all.append(n)\n return len(all)",
    "global": "total = 0\ndef f(n):\n global total\n total += n\n return total",
    "new global": "def f(n):\n global last\n before = globals().get('last')\n last = n\n return before",
    "first record": "first = None\ndef f(n):\n global first\n if first is None:\n  first = [n + 1]\n return first",
    "late flag": "on = False\ndef f(n):\n global on\n if n == 29:\n  on = True\n return on",
    "attribute of a function": "def f(n):\n f.calls += 1\n return f.calls\nf.calls = 0",
    "attribute of a class": "class C: calls = 0\ndef f(n):\n C.calls += 1\n return C.calls",
    "slot": "class C: __slots__ = ['n']\nc = C()\nc.n = 0\ndef f(n):\n c.n += n\n return c.n",
    "namespace": "s = argparse.Namespace(n=0)\ndef f(n):\n s.n += n\n return s.n",
    "window": "last = collections.deque([0, 0], 2)\ndef f(n):\n last.append(n)\n return sum(last)",
    "iterator": "ids = iter(range(999))\ndef f(n): return next(ids)",
    "count": "next_id = itertools.count().__next__\ndef f(n): return next_id()",
    "random": "dice = random.Random(1)\ndef f(n): return dice.random()",
    "generator of NumPy": "dice = np.random.default_rng(1)\ndef f(n): return float(dice.random())",
    "array": "counts = np.zeros(30, int)\ndef f(n):\n counts[n] += 1\n return int(counts[n])",
    "long list": "counts = [0] * 5000\ndef f(n):\n counts[n] += 1\n return counts[n]",
    "long list of lists": "all = [[] for _ in range(5000)]\ndef f(n):\n all[n].append(n)\n return len(all[n])",
    "object of a library": "all = collections.UserList()\ndef f(n):\n all.append(n)\n return len(all)",
}
# Each has an `f` that changes only what no result depends on.
WITHOUT_STATE = {
    "model": "model = None\ndef f(n):\n global model\n if model is None:\n  model = argparse.ArgumentParser()\n return n",
    "table and flag": "words, on = None, False\ndef f(n):\n global words, on\n if not on:\n  words, on = {1, 2}, True\n return n in words",
    "models by name": "models = {}\ndef f(n): return models.setdefault(n % 3, re.compile(str(n % 3))).pattern",
    "lru_cache": "f = functools.lru_cache(None)(lambda n: -n)",
    "cached_property": "class C:\n @functools.cached_property\n def two(self): return 2\nc = C()\ndef f(n): return c.two",
    "logger": "log = logging.getLogger('f')\ndef f(n): log.debug(n)",
    "client": "client = http.client.HTTPConnection('127.0.0.1')\ndef f(n): client.set_debuglevel(n)",
    "frame": "frame = pd.DataFrame({'a': range(30)})\ndef f(n): return frame.loc[n, 'a'] + frame['a'].sum()",
    "times": "by_day = pd.Series(0, pd.date_range('2026', periods=30))\ndef f(n): return by_day.asof('2026-01-03')",
    "functions of random": "draw = random.random\ndef f(n): return draw()",
    "large table": "table = {n: [n] for n in range(5000)}\ndef f(n): return table[n]",
}


def defined(code: str) -> Any:
    """The function `f` of a new script."""
    libraries = (argparse, collections, functools, http, itertools, logging, random, re)
    script = {"__name__": "__main__", "np": np, "pd": pd}
    script.update((library.__name__, library) for library in libraries)
    exec(code, script)
    return script["f"]


def change_after_calls(function: Function) -> Any:
    memory = Memory(function)
    for number in NUMBERS:
        function(number)
        if number % 4 == 0:
            memory.find_change()
    return memory.find_change(is_final=True)


@pytest.mark.each_version
def test_state_of_each_kind_is_seen() -> None:
    assert [kind for kind, code in WITH_STATE.items() if not change_after_calls(defined(code))] == []


@pytest.mark.each_version
def test_models_clients_and_caches_of_libraries_are_no_state() -> None:
    changes = {kind: change_after_calls(defined(code)) for kind, code in WITHOUT_STATE.items()}
    assert {kind: change for kind, change in changes.items() if change} == {}


def as_class(function: Function) -> type:
    class Calling:
        def __call__(self, number: int) -> Any:
            return function(number)

    return Calling


def as_async(function: Function) -> Any:
    async def call(number: int) -> Any:
        return function(number)

    return call


# Each applies a function to a Dataset of numbers, and to a list of them.
USES: dict[str, tuple[Any, Any]] = {
    "map": (lambda d, f: d.map(f), lambda ns, f: [f(n) for n in ns]),
    "filter": (lambda d, f: d.filter(f), lambda ns, f: [n for n in ns if f(n)]),
    "flat_map": (lambda d, f: d.flat_map(lambda n: [f(n), n]), lambda ns, f: [x for n in ns for x in (f(n), n)]),
    "options": (lambda d, f: d.map(f, retries=1, on_error="skip"), lambda ns, f: [f(n) for n in ns]),
    "class": (lambda d, f: d.map(as_class(f)), lambda ns, f: [f(n) for n in ns]),
    "async": (lambda d, f: d.map(as_async(f)), lambda ns, f: [f(n) for n in ns]),
    "batches": (lambda d, f: d.map_batches(lambda ns: [f(n) for n in ns], size=7), lambda ns, f: [f(n) for n in ns]),
    "key": (lambda d, f: d.sort_by(lambda n: repr(f(n))), lambda ns, f: sorted(ns, key=lambda n: repr(f(n)))),
    "limit": (lambda d, f: d.map(f).limit(70), lambda ns, f: [f(n) for n in ns][:70]),
    "after a sort": (lambda d, f: d.sort_by().map(f), lambda ns, f: [f(n) for n in sorted(ns)]),
}


@pytest.mark.parametrize("case", range(12))
def test_a_random_function_with_state_gives_the_result_of_a_plain_loop(case: int, request: pytest.FixtureRequest) -> None:
    chance = chance_for(f"state {case}")
    kind = chance.choice(list(WITH_STATE))
    use = chance.choice(list(USES))
    places = [place for place in PLACES if (use, place) != ("async", "in_process")]
    where = chance.choice(["local", *places])
    numbers = chance.sample(NUMBERS, chance.randint(60, len(NUMBERS)))
    on_dataset, in_loop = USES[use]

    arguments = {"threads": chance.randint(1, 4)} if where == "local" else {}
    with choose(where, request, **arguments):
        dataset = on_dataset(gm.from_list(numbers, parts=chance.randint(1, 5)), defined(WITH_STATE[kind]))
        assert dataset.collect() == in_loop(numbers, defined(WITH_STATE[kind])), (kind, use, where)


def test_no_job_starts_again_from_state_that_it_has_changed_in_the_program() -> None:
    numbers = gm.from_list(NUMBERS, parts=2)
    with gm.in_process():
        with pytest.raises(gm.TaskError, match=r"remembers counts.* add stateful=True"):
            numbers.map(as_async(defined(WITH_STATE["counter"]))).collect()

        declared = numbers.map(as_async(defined(WITH_STATE["counter"])), stateful=True)
        assert declared.collect() == list(map(defined(WITH_STATE["counter"]), NUMBERS))


def test_in_process_an_instance_starts_again() -> None:
    class Count:
        calls = 0

        async def __call__(self, _: int) -> int:
            self.calls += 1
            return self.calls

    with gm.in_process():
        assert gm.from_list(range(9), parts=2).map(Count).collect() == list(range(1, 10))


def test_found_state_is_named_once(capsys: pytest.CaptureFixture[str]) -> None:
    ids = gm.from_list(NUMBERS, parts=4).map(defined(WITH_STATE["dictionary"]))
    assert ids.max() == ids.max() == 29
    assert len(re.findall("remembers ids .*stateful=False", capsys.readouterr().err)) == 1


def test_a_limit_reads_no_more_for_state() -> None:
    assert gm.from_list(range(10**12)).map(defined(WITH_STATE["global"])).take(4) == [0, 1, 3, 6]


@pytest.mark.slow
def test_no_saved_call_hides_state_from_the_next_run() -> None:
    for options in ({"retries": 1}, {"interpreters": 1}):
        for _ in range(2):
            with gm.local(checkpoint=f"kept-{len(str(options))}"):
                totals = gm.from_list([1, 2, 3], parts=3).map(defined(WITH_STATE["global"]), **options)
                assert totals.collect() == [1, 3, 6]


def test_each_action_draws_new_numbers_from_a_generator() -> None:
    dice = np.random.default_rng(1)
    drawn = gm.from_list(range(50), parts=2).map(lambda _: int(dice.integers(2**62)))
    assert len({*drawn, *drawn}) == 100


def test_threads_that_share_an_attribute_are_refused(place: str) -> None:
    class Chat:
        def __call__(self, question: int) -> int:
            self.question = question
            time.sleep(0.001)
            return self.question

    with pytest.raises(gm.TaskError, match=r"remembers self\.question .* at the same time; .* local variable"):
        gm.from_list(NUMBERS).map(Chat, concurrency=4).write_json(f"{place}/out")
    assert not Path(place, "out").exists()


def test_an_instance_that_buffers_flushes_each_record_once() -> None:
    class Buffer:
        def __init__(self) -> None:
            self.lines: list[str] = []

        def __call__(self, number: int) -> None:
            self.lines.append(f"{number}\n")

        def close(self) -> None:
            with open("flushed", "a") as file:
                file.writelines(self.lines)

    gm.from_list(range(8), parts=2).foreach(Buffer)
    assert Path("flushed").read_text().split() == list("01234567")


REFUSED: dict[str, tuple[Any, str]] = {
    "foreach": (lambda d, f: d.foreach(f), "your program would not see that change"),
    "groups": (lambda d, f: d.group_by(abs).map_groups(lambda ns: [f(ns[0])]).count(), "groups are divided"),
    "reducer": (lambda d, f: d.map(lambda n: (0, n)).reduce_by_key(lambda a, b: f(b)).count(), "compute that in a map"),
    "action": (lambda d, f: d.top(1, f), "compute that in a map"),
    "two functions": (lambda d, f: d.map(f).sort_by().map(lambda n: f(n)).count(), "make one function of both"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_state_that_cannot_run_as_a_loop_is_refused(name: str) -> None:
    action, advice = REFUSED[name]
    with pytest.raises(gm.TaskError, match=f"remembers total .*{advice}"):
        action(gm.from_list(NUMBERS, parts=2), defined(WITH_STATE["global"]))


LOOP = """
def is_other(n): return n != unwanted
class Other:
    def __call__(self, n): return n != unwanted
def f(numbers):
    global unwanted
    for unwanted in (1, 2, 3):
        numbers = numbers.{}
    return numbers
"""


@pytest.mark.all_cases
@pytest.mark.parametrize("call", ["filter(lambda n: n != unwanted)", "filter(lambda n: is_other(n), retries=1).cache()"])
@pytest.mark.each_version
def test_each_round_of_a_loop_keeps_its_global(call: str) -> None:
    assert defined(LOOP.format(call))(gm.from_list(range(5))).collect() == [0, 4]


def test_each_round_of_a_loop_keeps_its_key() -> None:
    rows = gm.from_list([{"a": 1, "b": 2}])
    groups = [rows.group_by(lambda row: row[name]) for name in "ab"]  # noqa: B023
    assert [grouped.agg(n="count").first()["key"] for grouped in groups] == [1, 2]


def test_each_round_of_a_loop_keeps_its_local_variable(place: str) -> None:
    pairs = gm.from_list([(0, (1, 9)), (0, (2, 8))])
    greatest = [pairs.max_by_key(lambda value: value[index]) for index in range(2)]  # noqa: B023
    assert [dataset.collect() for dataset in greatest] == [[(0, (2, 8))], [(0, (1, 9))]]


@pytest.mark.each_version
def test_any_other_change_since_a_function_was_passed_is_refused() -> None:
    numbers = gm.from_list(range(5))
    limit = 1
    allowed = list(range(1000))
    rebound = numbers.filter(lambda n: n > limit)
    edited = numbers.filter(lambda n: n in allowed)
    limit = 3
    allowed[507] = -1
    in_class = defined(LOOP.format("filter(Other)"))(numbers)
    for dataset, name in ((rebound, "limit"), (edited, "allowed"), (in_class, "unwanted")):
        with pytest.raises(gm.UsageError, match=f"^{name} has changed since the function of filter"):
            dataset.count()


def test_only_the_attributes_that_a_function_names_must_stay() -> None:
    class Above:
        def __init__(self, settings: argparse.Namespace) -> None:
            self.settings = settings

        def __call__(self, number: int) -> bool:
            return number > self.settings.limit

    settings = argparse.Namespace(limit=2)
    functions = [(Above(settings), {}), (Above, {"args": [settings]}), (lambda n, own=settings: n > own.limit, {})]
    datasets = [gm.from_list(range(5)).filter(function, **options) for function, options in functions]
    settings.output = "out"
    with gm.in_process():
        assert datasets[0].collect() == [3, 4]

    settings.limit = 3
    for dataset in datasets:
        with pytest.raises(gm.UsageError, match="has changed since"):
            dataset.count()


RULES = """
import os
LIMIT = 0
NAMES = {"a", "b", "c"}
MISSING = object()
PLACE = os.environ.get("WHERE")
client = None
class Scale:
    factor = 1
def offset(): return 0
def settings(_, default=MISSING): return LIMIT, sorted(NAMES), Scale.factor, offset(), default is MISSING
def where(_): return PLACE
def has_client(_): return client is not None
"""


def test_a_module_has_the_values_that_the_program_has_given_it(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    rules = module("rules", RULES, monkeypatch)
    imported = rules.settings(0)
    with monkeypatch.context() as patch:
        patch.setattr(rules, "LIMIT", 90)
        patch.setattr(rules, "NAMES", {"a"})
        patch.setattr(rules.Scale, "factor", 2)
        patch.setattr(rules, "offset", lambda: 5)
        assert gm.from_list([0]).map(rules.settings).collect() == [(90, ["a"], 2, 5, True)]
    assert gm.from_list([0]).map(rules.settings).collect() == [imported]


def test_a_cluster_gets_no_value_that_an_import_has_taken_from_this_machine(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("WHERE", "here")
    rules = module("rules", RULES, monkeypatch)
    with choose("cluster", request, env={"WHERE": "there"}):
        assert gm.from_list([0]).map(rules.where).collect() == ["there"]


def test_a_changed_value_that_cannot_be_sent_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    rules = module("rules", RULES, monkeypatch)
    rules.client = threading.Lock()
    with pytest.raises(gm.TaskError, match=r"changed rules\.client, .* set it when rules is imported"):
        gm.from_list([0]).map(rules.has_client).count()


@pytest.mark.each_version
def test_a_seed_that_each_interpreter_sets_repeats_no_number(monkeypatch: pytest.MonkeyPatch) -> None:
    class Seeding:
        def __init__(self) -> None:
            random.seed(0)

        def __call__(self, _: object) -> float:
            return random.random()

    Path("late.py").write_text("import random\nrandom.seed(0)\ndef draw(): return random.random()")
    early = module("early", "import numpy\nnumpy.random.seed(0)\ndef draw(_): return numpy.random.rand()", monkeypatch)
    firsts = {np.random.RandomState(0).rand(), random.Random(0).random()}
    for draw in (early.draw, lambda _: __import__("late").draw(), Seeding):
        drawn = set(gm.from_list(range(40), parts=4).map(draw))
        assert len(drawn) == 40 and drawn.isdisjoint(firsts)


SOURCES: dict[str, Callable[[], Any]] = {
    "tasks": lambda: gm.from_list(range(3000), parts=7).filter(lambda n: n > 600),
    "reducers": lambda: gm.from_list([(n, n) for n in range(3000)], parts=3).sum_by_key().keys(),
    "union": lambda: gm.from_list(range(900), parts=2).union(gm.from_list(range(900, 2000), parts=3)),
}


@pytest.mark.parametrize("source", SOURCES)
def test_a_sample_of_a_dataset_that_is_used_twice_is_of_the_same_records(source: str, place: str) -> None:
    rows = SOURCES[source]().map(lambda n: {"n": n, "id": random.getrandbits(60)})
    sample = rows.sample(0.2, seed=1)
    alone = sorted(row["n"] for row in sample)
    in_one_job = rows.join(sample, on="id", how="semi")
    in_two_jobs = rows.join(sample.limit(10**6), on="id")
    assert sorted(row["n"] for row in in_one_job) == sorted(row["n"] for row in in_two_jobs) == alone


def test_shards_after_an_unseeded_draw_are_refused() -> None:
    numbers = gm.from_list(range(10))
    cached = numbers.shuffle().cache()
    cached.count()
    for drawn in (cached, numbers.sample(0.5).map(str), numbers.random_split([0.5, 0.5])[0]):
        with pytest.raises(ValueError, match="shards would overlap.*seed"):
            drawn.shard(2, 0)
    assert sorted(n for rank in range(2) for n in numbers.shuffle(1).shard(2, rank)) == list(range(10))


def test_a_part_can_be_split_again_with_the_same_seed() -> None:
    def split(dataset: Any) -> Any:
        return dataset.random_split([0.8, 0.2], seed=42, key=abs)

    rest, test = split(gm.from_list(range(2000)))
    assert split(rest.union(test))[1].count() == test.count()
    assert 250 < split(rest.cache())[1].count() < 390


@pytest.mark.each_version
def test_threads_work_in_the_place_of_the_main_thread() -> None:
    def draw(_: object) -> list[float]:
        return gm.from_list(range(3)).map(lambda _: random.random()).collect()

    with ThreadPoolExecutor(1) as older:
        older.submit(int).result()
        with gm.local(seed=7), ThreadPoolExecutor(1) as newer:
            assert older.submit(draw, 0).result() == newer.submit(draw, 0).result() == draw(0)


def test_a_thread_that_may_work_for_another_thread_is_refused() -> None:
    def start_within_block() -> None:
        with gm.in_process(), ThreadPoolExecutor(1) as inner:
            inner.submit(lambda: gm.from_list([1]).count()).result()

    with ThreadPoolExecutor(1) as outer, pytest.raises(gm.UsageError, match="with place:"):
        outer.submit(start_within_block).result()
