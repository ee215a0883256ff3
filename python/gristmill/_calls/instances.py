"""Builds the instance of a class that a task calls in its own interpreter.

It serves all tasks and pieces that the interpreter gets. The program ends the interpreter with the
pass, and so frees what the instance has loaded.
"""

from __future__ import annotations

from gristmill._calls.function import Function
from gristmill._calls.watch import Watched
from gristmill._script import context, generators, process
from gristmill._script.failures import Restart
from gristmill._task.writer import UserFunction


class Instances:
    def __init__(self, watched: Watched) -> None:
        self.watched = watched
        self.built: dict[int, UserFunction] = {}

    def of(self, index: int, function: Function) -> UserFunction:
        """`index` is that of the function among those of its plan."""
        if index not in self.built:
            self.built[index] = self.build_beside_others(function)
            self.watched.add_instance(index, self.built[index])
        return self.built[index]

    def build_beside_others(self, function: Function) -> UserFunction:
        """Restarts the task with actors if the class turns out to need a process of its own."""
        others = self.watched.of_tasks
        changes_before = others.changes(is_final=True)
        instance = build(function)
        if not process.is_supervised:
            return instance

        advice = "add interpreters=... to its method"
        if function.close_of(instance):
            raise Restart("actors", f"an instance must be closed; {advice}")
        if others.changes(is_final=True).keys() != changes_before.keys():
            raise Restart("actors", f"a constructor changes what another function uses; {advice}")
        return instance


def build(function: Function) -> UserFunction:
    assert function.arguments, "only a class has arguments"
    arguments, keywords = function.arguments
    with context.building(), generators.ignoring_seeds():
        instance: UserFunction = function.call(*arguments, **keywords)
    return instance
