"""Random programs give what plain Python gives, and the same in all places.

GRISTMILL_PROGRAMS is the number of programs, and GRISTMILL_SEED chooses them. A difference is shrunk to a few lines.
"""

from __future__ import annotations

import contextlib
import itertools
import multiprocessing
import os
import random
import shutil
import warnings
from pathlib import Path
from typing import Callable, Iterator

import gristmill as gm
import pytest
from conftest import CONNECT, SEED, chance_for
from operations import LOSES, OF_ROWS, TRANSFORMATIONS, shown
from programs import Plain, Program, Seen, Step, built, differences, drawn, row_of, run, smaller, write_sources

PROGRAMS = int(os.environ.get("GRISTMILL_PROGRAMS", 40))
# This many programs run one after the other in each place, so that they can reuse its interpreters.
GROUP = min(max(PROGRAMS // 4, 10), 50)
# With --quick, only the first programs of a group run.
QUICK_GROUP = 2
NUMBERS = itertools.count()
# Each gets the folder of its checkpoint. The others are compared with the first.
PLACES: dict[str, Callable[[str], gm.Place]] = {
    "1 thread": lambda _: gm.local(threads=1),
    "2 threads": lambda _: gm.local(threads=2, memory="16MiB"),
    "8 threads": lambda _: gm.local(threads=8),
    "checkpoint": lambda kept: gm.local(threads=2, checkpoint=kept),
    "checkpoint again": lambda kept: gm.local(threads=2, checkpoint=kept),
    "killed": lambda kept: gm.local(threads=2, checkpoint=f"{kept}-killed"),
    "in_process": lambda _: gm.in_process(),
    "cluster": lambda _: eval(CONNECT),
}


def results(place: str, program: Program, folder: str) -> list[Seen]:
    def once() -> list[Seen]:
        with PLACES[place](f"{folder}/kept"), warnings.catch_warnings():
            warnings.filterwarnings("ignore", ".* runs twice")
            return run(program, folder, f"{folder}/out-{os.getpid()}-{next(NUMBERS)}")

    if place == "checkpoint again" and os.path.isdir(f"{folder}/kept/_calls"):
        # Saved calls are read only by tasks that run again.
        shutil.rmtree(f"{folder}/kept/_tasks")
    if place == "killed":
        (child := multiprocessing.get_context("fork").Process(target=once)).start()
        child.join(random.uniform(0.3, 1.5))
        child.kill()
        child.join()
    while True:
        try:
            return once()
        except gm.UsageError as error:
            # The job of the killed program ends a moment later.
            if place != "killed" or "another job uses the checkpoint" not in str(error):
                raise


def prepared(program: Program) -> str:
    folder = f"ann/programs/{os.getpid()}-{next(NUMBERS)}"
    write_sources(program, folder)
    return folder


def difference(program: Program, place: str) -> str | None:
    """Runs a program anew, in the first place and in one other."""
    folder = prepared(program)
    try:
        found = [results(own, program, folder) for own in ("1 thread", *["checkpoint"] * (place == "checkpoint again"), place)]
    except gm.JobError as error:
        return repr(error)
    return next(differences(program, found[0], found[-1]), None)


def shrunk(program: Program, place: str, found: str) -> str:
    while smallest := next(((own, other) for own in smaller(program) if (other := difference(own, place))), None):
        program, found = smallest
    return f"with {place}:\n{program}\n{found[:2000]}"


@contextlib.contextmanager
def naming(program: Program, place: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        raise AssertionError(f"with {place}:\n{program}") from error


@pytest.mark.one_version
@pytest.mark.parametrize("start", range(0, PROGRAMS, GROUP))
def test_random_programs_give_the_same_everywhere(
    start: int, store: Path, monkeypatch: pytest.MonkeyPatch, pytestconfig: pytest.Config
) -> None:
    monkeypatch.chdir(store)
    count = QUICK_GROUP if pytestconfig.getoption("quick") else GROUP
    programs = [drawn(f"{SEED} {n}") for n in range(start, min(start + count, PROGRAMS))]
    folders, first = list(map(prepared, programs)), {}
    for n, place in enumerate(PLACES):
        # Each program runs in the first place and in half of the others, and every tenth is killed.
        chosen = range(len(programs))[start // GROUP % 2 if place.startswith("check") else n % 2 :: 2]
        for number in range(len(programs)) if not n else range(0, len(programs), 10) if place == "killed" else chosen:
            with naming(program := programs[number], place):
                found = results(place, program, folders[number])
            if own := next(differences(program, first.setdefault(number, found), found), None):
                pytest.fail(f"program {start + number} of seed {SEED}, {shrunk(program, place, own)}", pytrace=False)


def predictable(seed: str) -> Iterator[tuple[Program, dict[int, list[str]]]]:
    """Programs, with the rows of their last three steps."""
    for number in itertools.count():
        program = drawn(f"{SEED} {seed} {number}")
        writes = tuple(("write_json", step) for step in range(len(program.steps)))[-3:]
        with contextlib.suppress(OverflowError):
            predicted = Plain(program._replace(actions=writes)).predicted()
            if all(seen.records for seen in predicted):
                yield program, {step: seen.records or [] for (_, step), seen in zip(writes, predicted)}


def rows_in(result: gm.Result) -> list[str]:
    return sorted(map(shown, result.output))


@pytest.mark.one_version
@pytest.mark.filterwarnings("ignore:.* runs twice")
@pytest.mark.parametrize("number", range(PROGRAMS // 20))
def test_steps_of_random_programs_are_written_together(number: int) -> None:
    program, expected = next(predictable(f"together {number}"))
    dataset_of = built(program, prepared(program))
    with naming(program, "together"), gm.together():
        results = {step: dataset_of(step, False).map(row_of).write_json(f"out-{step}") for step in expected}
    assert {step: rows_in(result) for step, result in results.items()} == expected, program


@pytest.mark.one_version
@pytest.mark.filterwarnings("ignore:.* runs twice")
@pytest.mark.parametrize("number", range(PROGRAMS // 20))
def test_mirrors_of_random_programs_follow_a_deletion(number: int) -> None:
    def write(output: str, **options: bool) -> list[str]:
        rows = built(program, folder)(max(expected), False).map(row_of)
        return rows_in(rows.write_json(f"{folder}/{output}", allow_empty=True, **options))

    for program, expected in predictable(f"mirror {number}"):
        folder = prepared(program)
        try:
            assert write("mirror", mirror=True) == expected[max(expected)], program
            break
        except ValueError as error:
            assert str(error).startswith(("a mirror needs files", "a mirror cannot follow")), program

    for path in Path(folder).glob("d*/1.*"):
        path.unlink()
    try:
        whole = write("whole")
    except ValueError:
        # A limit now lets a record through on which a function fails.
        with pytest.raises(ValueError):
            write("mirror", mirror=True)
    else:
        with naming(program, "a mirror"):
            assert write("mirror", mirror=True) == whole


@pytest.mark.slow
@pytest.mark.each_version
def test_rows_are_the_same_with_and_without_the_proof_of_their_columns() -> None:
    names = chance_for("proof").sample(sorted(OF_ROWS), len(OF_ROWS))
    for start, kind in zip(range(0, len(names), 3), itertools.cycle(["parquet", "parquet", "json"])):
        sources = [Step(kind, (), 40, tuple((name, is_hidden) for name in names[start : start + 3])) for is_hidden in (False, True)]
        programs = [Program((source,), (("collect", 0),)) for source in sources]
        proven, hidden = (results("1 thread", program, prepared(program)) for program in programs)
        assert [*differences(programs[0], proven, proven), *differences(programs[1], proven, hidden)] == [], programs[0]


@pytest.mark.parametrize("name", sorted(TRANSFORMATIONS))
def test_each_operation_equals_lists(name: str) -> None:
    """Both inputs have repeated keys, and keys that the other lacks. Random programs seldom end in such a join."""
    compare([name], [(n % 5 + 4, -n % 6) for n in range(36)], [(n % 7, n) for n in range(20)])


@pytest.mark.one_version
@pytest.mark.slow
def test_an_operation_that_spills_equals_lists() -> None:
    large = [(f"{n * 7919 % 50_021:0300}", n) for n in range(80_000)]
    with gm.local(memory="16MiB"):
        compare(["sort_by", chance_for("spills").choice(sorted(TRANSFORMATIONS))], large, large[:9])


def compare(names: list[str], pairs: list, others: list) -> None:
    data = gm.from_list(pairs, parts=3)
    for operation in map(TRANSFORMATIONS.__getitem__, names):
        data, pairs = operation.on_dataset(data, gm.from_list(others, parts=3)), operation.on_list(pairs, others)
    assert sorted(map(shown, data)) == sorted(map(shown, pairs)) if operation.order == LOSES else data.collect() == pairs
