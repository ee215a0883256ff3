"""On one machine, a class is built in the interpreters that run the tasks."""

from __future__ import annotations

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
