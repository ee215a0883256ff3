"""Watches the functions of a task or an actor for state that the user has not declared.

Such state fails the job, and `_plan/stateful.py` runs it again. With `in_process`, it only rules
out saved calls.
"""

from __future__ import annotations

import functools
from typing import Mapping, Sequence

from gristmill._script import process
from gristmill._script.failures import KeepsState
from gristmill._script.holdings import Path
from gristmill._script.memory import Memory
from gristmill._task import profile
from gristmill._task.frames import Up
from gristmill._task.task import Task

# The watches of functions in the user's own process, by the `id`s of these functions.
LENIENT: dict[tuple[int, ...], Watch] = {}


class Watch:
    def __init__(self, functions: Mapping[int, object], is_strict: bool) -> None:
        """`functions` are indexed by `FunctionCapture.number`."""
        self.memories = {number: Memory(function) for number, function in functions.items()}
        self.is_strict = is_strict and bool(functions)

    def changes(self, is_final: bool) -> dict[int, Path]:
        found = {}
        for number, memory in self.memories.items():
            path = memory.find_change(is_final)
            if path:
                found[number] = path
        return found

    def evidence(self, is_final: bool = False) -> str | None:
        """The end of a sentence about a function that has changed something."""
        for path in self.changes(is_final).values():
            return remembers(path)
        return None

    def check(self, is_final: bool = False) -> None:
        changes = self.changes(is_final) if self.is_strict else {}
        for number, path in changes.items():
            name = profile.name_of(self.memories[number].function)
            raise KeepsState(
                f"{name} {remembers(path)}, but each interpreter has its own; add stateful=True to "
                "its method, or stateful=False if no result depends on that",
                [(number, path.text, path.variable) for number, path in changes.items()],
            )

    def check_in(self, task: Task, is_final: bool = False) -> None:
        """A first task that finds all records of a limit is a plain loop, whatever it remembers."""
        limit = task.limit
        may_suffice = limit and not (is_final and limit.remaining)
        if not (may_suffice and task.description.number == 0):
            self.check(is_final)

    def end_task(self, task: Task) -> None:
        if not task.is_helper:
            self.check_in(task, is_final=True)
        if process.is_supervised and self.changes(is_final=False):
            # No later task may start from this state.
            task.streams.write(Up.SPENT)


def remembers(path: Path) -> str:
    return f"remembers {path.text} from one call to the next"


def lenient_watch(functions: Sequence[object]) -> Watch:
    """The same watch for all tasks of this interpreter, since state outlives a task."""
    key = tuple(map(id, functions))
    if key not in LENIENT:
        LENIENT[key] = Watch(dict(enumerate(functions)), is_strict=False)
    return LENIENT[key]


class Watched:
    """What a plan says about the state of its functions."""

    def __init__(
        self,
        undeclared: Mapping[int, object] = {},
        numbers: Mapping[int, int] = {},
        stateful: Sequence[object] = (),
    ) -> None:
        """`numbers` has the number of each undeclared function with options, by its index among
        the plan's functions. `stateful` has the functions without options that keep state.
        """
        self.undeclared = undeclared
        self.numbers = numbers
        self.stateful = stateful

    @functools.cached_property
    def of_tasks(self) -> Watch:
        return Watch(self.undeclared, is_strict=True)

    def of_actor(self, index: int, call: object) -> Watch:
        functions = {self.numbers[index]: call} if index in self.numbers else {}
        return Watch(functions, is_strict=True)

    def add_instance(self, index: int, instance: object) -> None:
        """Has tasks watch an instance that they call themselves."""
        if index in self.numbers:
            self.of_tasks.memories[self.numbers[index]] = Memory(instance)
            self.of_tasks.is_strict = True

    def has_stateful(self, functions: Sequence[object]) -> bool:
        return not set(map(id, self.stateful)).isdisjoint(map(id, functions))
