"""On one machine, a class is built in the interpreters that run the tasks."""

from __future__ import annotations

import csv
import os
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest


class Model:
    def __init__(self, log: str = "built") -> None:
        with open(log, "a") as file:
            file.write(f"{os.getpid()}\n")

    def __call__(self, earlier_pid: int) -> tuple[int, int]:
        return earlier_pid, os.getpid()


def test_each_interpreter_builds_one_instance_and_ends_with_the_step() -> None:
    with gm.local(threads=1):
        pids = gm.from_list(range(40), parts=8).map(lambda _: os.getpid()).map(Model).collect()

    (built,) = map(int, Path("built").read_text().split())
    assert pids == [(built, built)] * 40
    assert not os.path.exists(f"/proc/{built}")


def test_a_failed_step_frees_its_instances_too() -> None:
    with gm.local(threads=1), pytest.raises(ZeroDivisionError):
        gm.from_list([1, 0], parts=2).map(Model).map(lambda pids: 1 / pids[0]).count()
    assert not os.path.exists(f"/proc/{Path('built').read_text().strip()}")


def test_a_constructor_that_fails_skips_no_record() -> None:
    with pytest.raises(FileNotFoundError):
        gm.from_list([1]).map(Model, args=("no/such/folder",), on_error="skip", retries=1).count()


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_class_that_asks_for_its_number_gets_an_interpreter_of_its_own(is_hidden: bool) -> None:
    class Open:
        def __init__(self) -> None:
            self.place = gm.interpreter()

        def __call__(self, _: Any) -> Any:
            return self.place

    class Hidden:
        def __init__(self) -> None:
            self.place = getattr(gm, "INTERPRETER".lower())()

        def __call__(self, _: Any) -> Any:
            return self.place

    with gm.local(threads=3):
        assert gm.from_list([1]).map(Hidden if is_hidden else Open).collect() == [(0, 3, 1)]


def test_a_result_that_an_instance_refills_is_copied() -> None:
    class Refill:
        def __init__(self) -> None:
            self.result = {"n": 0}

        def __call__(self, n: int) -> dict[str, int]:
            self.result["n"] = n
            return self.result

    assert gm.from_list(range(12), parts=1).map(Refill, stateful=False).collect() == [{"n": n} for n in range(12)]


def test_an_instance_with_a_close_of_its_own_is_closed() -> None:
    class Log:
        def __init__(self) -> None:
            self.file = open("log", "a")  # noqa: SIM115
            self.close = self.file.close

        def __call__(self, n: int) -> None:
            self.file.write(f"{n}\n")

    gm.from_list(range(100), parts=4).foreach(Log)
    assert sorted(map(int, Path("log").read_text().split())) == list(range(100))


@pytest.mark.parametrize("change", ["variable", "folder", "environment"])
def test_other_functions_do_not_notice_a_constructor(change: str) -> None:
    models: dict[str, list[str]] = {}
    folder = os.getcwd()

    class Load:
        def __init__(self, name: str) -> None:
            if change == "variable":
                models.setdefault(name, [name])
            elif change == "folder":
                os.chdir("/")
            else:
                os.environ["LOADED_MODEL"] = name

        def __call__(self, n: int) -> int:
            return n

    def look(_: int) -> tuple[int, bool, bool]:
        return len(models), os.getcwd() == folder, "LOADED_MODEL" in os.environ

    loaded = gm.from_list(range(8), parts=4).map(Load, args=("a",)).map(Load, args=("b",))
    assert loaded.map(look).collect() == [(0, True, False)] * 8


def test_a_constructor_counts_nothing() -> None:
    class Counting:
        def __init__(self) -> None:
            gm.counter("instances", "built")

        def __call__(self, n: int) -> int:
            return n

    data = gm.from_list(range(8), parts=8).map(Counting)
    assert data.count() == 8 and not data.counters


@pytest.mark.parametrize("opens_late", [False, True])
def test_what_an_instance_writes_arrives_without_close(opens_late: bool) -> None:
    class Early:
        def __init__(self) -> None:
            self.writer = csv.writer(open("log", "a"))  # noqa: SIM115

        def __call__(self, n: int) -> None:
            self.writer.writerow([n])

    create = os.open

    class Late:
        writer: Any = None

        def __call__(self, n: int) -> None:
            self.writer = self.writer or csv.writer(os.fdopen(create("log", os.O_WRONLY | os.O_APPEND | os.O_CREAT), "a"))
            self.writer.writerow([n])

    gm.from_list(range(100), parts=4).map(Late if opens_late else Early, stateful=False).count()
    assert sorted(map(int, Path("log").read_text().split())) == list(range(100))
