"""Idle interpreters help a task whose function is slow, and nothing but the time depends on that."""

from __future__ import annotations

import functools
import gzip
import json
import math
import os
import time
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pytest
from conftest import choose, command, succeeds

N = 240


def napping(seconds: float = 0.002) -> Callable[[Any], Any]:
    def nap(record: Any) -> Any:
        time.sleep(seconds)
        return record

    return nap


def until_helped(folder: str, wanted: int) -> Callable[[Any], Any]:
    """Gives the process that has called it. It is slow until this many have, however long these take to start."""

    def process(record: Any) -> int:
        Path(folder, str(os.getpid())).touch()
        time.sleep(0.002 if len(os.listdir(folder)) >= wanted else 0.1)
        return os.getpid()

    return process


def lines(path: str, n: int = N) -> str:
    with (gzip.open if path.endswith(".gz") else open)(path, "wt") as file:
        file.writelines(f"{number}\n" for number in range(n))
    return path


def small_files(folder: str) -> str:
    os.makedirs(folder, exist_ok=True)
    for number in range(N):
        Path(folder, f"{number:03}.txt").write_text(f"{number}\n")
    return folder


def pairs() -> Any:
    return gm.from_list([(n, n) for n in range(N)], parts=1)


# Each has N records in fewer tasks than threads. It gets a folder for its files.
SHAPES: dict[str, Callable[[str], Any]] = {
    "file": lambda folder: gm.read_text(lines(f"{folder}/numbers")),
    "compressed": lambda folder: gm.read_text(lines(f"{folder}/numbers.gz")),
    "small files": lambda folder: gm.read_text(small_files(f"{folder}/small")),
    "range": lambda _: gm.from_list(range(N), parts=2),
    "sum_by_key": lambda _: pairs().sum_by_key(),
    "join": lambda _: pairs().join(pairs()),
    "hot key": lambda _: pairs().map(lambda pair: (pair[0] % 2 * pair[0], 1)).full_join(gm.from_list([(0, "hot")])),
    "sort_by": lambda _: pairs().sort_by(reverse=True),
    "flat_map": lambda _: gm.from_list([N]).flat_map(range),
    "batches": lambda _: pairs().map_batches(list, size=7),
}


@pytest.mark.parametrize("shape", [pytest.param(name, marks=[] if name == "file" else pytest.mark.one_version) for name in SHAPES])
def test_all_threads_take_part(shape: str) -> None:
    os.mkdir("seen")
    with gm.local(threads=3):
        processes = SHAPES[shape](".").map(until_helped("seen", 3)).collect()
    assert (len(processes), len(set(processes))) == (N, 3)


@pytest.mark.one_version
@pytest.mark.slow
def test_idle_slots_of_a_cluster_take_part(request: Any) -> None:
    first: list[int] = []

    def process(record: int) -> str:
        # Only the task's own interpreter is very slow, so helpers have a long time to come.
        first[:] = first or [record]
        time.sleep(0.002 if first[0] else 0.15)
        gm.counter("calls", "all")
        return os.getcwd()

    with choose("cluster", request):
        data = gm.from_list([N]).flat_map(range).map(lambda n: (n, process(n)), stateful=False)
        found = data.collect()
    assert [n for n, _ in found] == list(range(N)) and data.counters == {"calls:all": N}
    assert len({folder for _, folder in found}) > 1


@pytest.mark.one_version
@pytest.mark.slow
def test_batches_samples_and_sums_do_not_depend_on_helpers(place: str) -> None:
    def written(name: str) -> dict[str, bytes]:
        batches = SHAPES["small files"](place).map(napping()).sample(0.9, seed=1).map_batches(lambda batch: [batch], size=9)
        # The sum of floats depends on the borders of combining.
        sums = batches.flat_map(lambda batch: [(len(batch), 1 / (int(line) + 3)) for line in batch]).map(napping())
        sums.reduce_by_key(lambda a, b: a + b).union(batches).shuffle(3).write_text(name, parts=2)
        return {path.name: path.read_bytes() for path in Path(name).glob("part-*")}

    here = written(f"{place}/here")
    for threads in (1, 5):
        with gm.local(threads=threads):
            assert written(f"{place}/{threads}") == here and len(here) == 2


DIVIDED: dict[str, Callable[[str], Any]] = {
    **SHAPES,
    "group_by_key": lambda _: pairs().group_by_key(),
    "distinct": lambda _: pairs().keys().distinct(),
    "union": lambda _: pairs().union(pairs().values()),
    "cache": lambda _: pairs().sum_by_key().cache(),
    "repartition": lambda _: pairs().repartition(7),
    "shuffle": lambda _: pairs().shuffle(1),
    "limit": lambda _: pairs().limit(N // 2),
    "aggregate_by_key": lambda _: pairs().aggregate_by_key(0.0, lambda total, n: total + 1 / (n + 3), lambda a, b: a + b),
    "top_by_key": lambda _: pairs().top_by_key(1),
}


@pytest.mark.one_version
@pytest.mark.parametrize("shape", DIVIDED if os.environ.get("GRISTMILL_LONG") else ["hot key"])
@pytest.mark.slow
def test_parts_have_the_same_bytes_wherever_they_are_made(shape: str, store: Path, request: Any, monkeypatch: Any) -> None:
    monkeypatch.chdir(store)
    outputs = []
    for n, where in enumerate([gm.local(threads=threads) for threads in (1, 2, 16)] + [choose("cluster", request)]):
        os.makedirs(folder := f"ann/{shape}", exist_ok=True)
        with where:
            DIVIDED[shape](folder).map(napping(0.01)).map(repr).write_text(f"{folder}/{n}")
        outputs.append({path.name: path.read_bytes() for path in Path(folder, str(n)).glob("part-*")})
    assert any(outputs[0].values()) and outputs == outputs[:1] * 4


def test_the_first_error_is_that_of_a_plain_loop() -> None:
    def early(line: str) -> str:
        if line == "200":
            raise KeyError(line)
        return line

    def slow(line: str) -> str:
        time.sleep(0.3 if line == "190" else 0.003)
        if int(line) >= 190:
            raise ValueError(line)
        return line

    with gm.local(threads=4), pytest.raises(ValueError, match="190") as raised:
        gm.read_text(small_files("small")).filter(early).map(slow).count()
    assert raised.value.record == "190" and "small/190.txt near byte 0" in str(raised.value.__cause__)


def test_records_keep_their_files_counters_and_identities() -> None:
    missing, nap = object(), napping()

    def look_up(line: str) -> Any:
        gm.counter("calls", "all")
        return missing if nap(line) == "150" else (os.path.basename(gm.input_file()), line)

    def reused(_: int) -> Any:
        row = {}
        for row["n"] in range(N):
            yield row

    with gm.local(threads=3):
        found = gm.read_text(small_files("small")).map(look_up).filter(bool).filter(lambda one: one is not missing)
        assert found.collect() == [(f"{n:03}.txt", str(n)) for n in range(N) if n != 150]
        assert found.counters == {"calls:all": N}
        assert gm.from_list([0]).flat_map(reused).map(lambda row: nap(row)["n"]).collect() == list(range(N))
        assert gm.from_list([N]).flat_map(range).map(lambda n: iter(lambda: nap(n), None)).filter(bool).map(next).sum() == sum(range(N))


JOB = """
import os, time
def slowly(stage):
    open(f"{os.environ['SEEN']}/{stage}/{os.getpid()}", "w").close()
    time.sleep(0.002 if len(os.listdir(f"{os.environ['SEEN']}/{stage}")) >= int(os.environ["WANTED"]) else 0.1)
def map(key, value):
    slowly("map")
    yield int(value) % 200, 1 / (int(value) % 101)
def combine(key, values):
    return sum(values)
def reduce(key, values):
    slowly("reduce")
    return sum(values)
"""


@pytest.mark.one_version
@pytest.mark.slow
def test_job_files_share_maps_and_reduces_and_skip_the_same_records() -> None:
    Path("job.py").write_text(JOB)

    def run(threads: int, *flags: str) -> Any:
        for stage in ("map", "reduce"):
            os.makedirs(f"seen{threads}/{stage}", exist_ok=True)
        variables = [f"--env=SEEN={os.path.abspath(f'seen{threads}')}", f"--env=WANTED={threads}"]
        return command("run", "python", "job.py", lines("numbers"), "--sandbox=off", f"--threads={threads}", *variables, *flags)

    for threads in (1, 3):
        assert run(threads, "--skip-bad-records=3", f"--output=out{threads}").returncode == 0
        assert all(len(os.listdir(f"seen{threads}/{stage}")) >= threads for stage in ("map", "reduce"))
    assert succeeds("cat", "out1") == succeeds("cat", "out3")
    bad = [[json.loads(line) for path in Path(f"out{threads}/_bad").iterdir() for line in path.open()] for threads in (1, 3)]
    assert bad[0] == bad[1] and len(bad[0]) == 3


STATEFUL = {
    "a global": ("heading = None", "global heading\n    heading = line if line[0] == '#' else heading", "heading"),
    "an item": ("seen = {'heading': None}", "seen.update({'heading': line} if line[0] == '#' else {})", "seen['heading']"),
    "a header": ("header = None", "global header\n    header = header or line", "header"),
    "a counter": ("n = 0", "global n\n    n += 1", "n"),
    "an attribute": ("class Own: pass\nown = Own()", "vars(own).update({'heading': line} if line[0] == '#' else {})", "own.heading"),
}


@pytest.mark.slow
@pytest.mark.one_version
@pytest.mark.parametrize("kind", STATEFUL)
def test_a_function_that_remembers_gives_the_results_of_a_plain_loop(kind: str) -> None:
    start, step, result = STATEFUL[kind]
    code = f"import time\n{start}\ndef f(line):\n    {step}\n    time.sleep(0.004)\n    return {result}\n"
    given = [line for n in range(4) for line in (f"#{n}", *"x" * 150)]
    plain, own = {"__name__": "__main__"}, {"__name__": "__main__"}
    for namespace in (plain, own):
        exec(code.replace("time.sleep(0.004)", "pass") if namespace is plain else code, namespace)
    with gm.local(threads=3, checkpoint="kept"):
        data, wanted = gm.from_list(given, parts=1).map(own["f"]), list(map(plain["f"], given))
        # The second action must not use saved calls that would leave the state unset.
        assert data.collect() == wanted == data.filter(bool).collect()


@pytest.mark.one_version
@pytest.mark.parametrize("checkpoint", [None, "kept"])
def test_state_is_noticed_if_it_first_changes_after_helpers_have_started(checkpoint: str | None) -> None:
    os.mkdir("seen")
    process = until_helped("seen", 2)
    headings: list[int] = []

    def under_heading(n: int) -> int:
        process(n)
        if n == N - 40:
            headings.append(n)
        return len(headings)

    with gm.local(threads=2, checkpoint=checkpoint):
        assert gm.from_list(range(N), parts=1).map(under_heading).collect() == [0] * (N - 40) + [1] * 40


@pytest.mark.one_version
def test_a_cache_and_a_model_get_helpers() -> None:
    os.mkdir("seen")
    process, negative, model, is_loaded = until_helped("seen", 3), functools.lru_cache(lambda n: -n), None, False

    def cached(n: int) -> int:
        nonlocal model, is_loaded
        if not is_loaded:
            model, is_loaded = {"weights": [1, 2], "process": os.getpid()}, True
        negative(n % 50)
        return process(n)

    with gm.local(threads=3):
        processes = gm.from_list(range(N), parts=1).map(cached).collect()
    assert len(set(processes)) == 3


@pytest.mark.one_version
@pytest.mark.parametrize("place", [{"threads": 3}, {"threads": 1, "checkpoint": "kept"}], ids=str)
@pytest.mark.slow
def test_copies_change_no_result(place: dict[str, Any]) -> None:
    def visit(page: dict[str, int]) -> int:
        page["visits"] += nap(1)
        return page["visits"]

    nap = napping(0.004)
    with gm.local(**place):
        pages = gm.from_list([{"visits": 0}] * N, parts=1).flat_map(lambda page: [page, page])
        assert pages.map(visit).sum() == pages.map(visit).filter(bool).sum() == 3 * N
        assert gm.from_list(range(N), parts=1).map(lambda _: nap(math.nan)).filter(bool).filter(lambda x: x is math.nan).count() == N
        with pytest.raises(gm.TaskError, match="gets a copy of each record"):
            pages.limit(1).flat_map(lambda page: [page, page]).map(visit, interpreters=1).sum()
