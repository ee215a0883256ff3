"""Identifies a function that has the option `version`.

Functions, classes and modules count by their names, and by the values that were bound into them.
A lambda has no name, so it counts by its code and by the values that it refers to.

Saved calls are found by a digest of this identity, so its form must stay the same across releases.
"""

from __future__ import annotations

import dis
import functools
import os
import sys
import traceback
import types
from typing import Any, Callable, Collection, Iterator

from gristmill._checkpoint import definitions, fingerprints
from gristmill._script.bytecode import all_code, is_imported, names_in
from gristmill._script.modules import is_installed
from gristmill._script.references import (
    Kind,
    Reference,
    Visitor,
    attributes_of,
    is_module,
    is_user_class,
    is_user_function,
    references_of,
)

# Gives the values that a function has captured, by name.
Captured = Callable[[types.FunctionType], "dict[str, Any]"]


def name_of(value: object) -> str:
    return f"{getattr(value, '__module__', '')}.{getattr(value, '__qualname__', '')}"


class VersionWalk(fingerprints.Walk):
    def __init__(self, main: fingerprints.Main) -> None:
        super().__init__(main)
        self.loop_names = loop_variables()
        # The globals that lambdas have added.
        self.added_globals: set[str] = set()
        # The user's modules with a function or a class that it has added by name.
        self.homes: list[str] = []

    def add_loop_variables(self, function: object) -> None:
        """A loop at the top of a script makes a different function in each round, as an enclosing
        function does in each call.
        """
        if not self.loop_names:
            return

        reached = ScriptVariables([function]).values
        for name in self.loop_names.intersection(reached) - self.added_globals:
            self.depend(name, reached[name])

    def add_object(self, value: Any) -> None:
        if type(value) is functools.partial:
            self.add("partial", value.func, value.args, sorted(value.keywords.items()))
        else:
            super().add_object(value)

    def add_module(self, name: str) -> None:
        self.add(name)

    def add_function(self, function: types.FunctionType) -> None:
        code = function.__code__
        if code.co_name == "<lambda>" and is_user_function(function):
            self.add(code, self.values_of_lambda(function))
            return

        self.add(name_of(function))
        if is_user_function(function):
            self.homes.append(str(function.__globals__.get("__name__")))
        if "__wrapped__" in vars(function) and is_user_function(function):
            self.add(definitions.outermost_function(function))

        # Leave out the names of the variables, which belong to the code.
        captured = captured_by(function)
        self.add([captured[name] for name in sorted(captured)])

    def values_of_lambda(self, function: types.FunctionType) -> list[object]:
        values = []
        indirect_values = list(inputs_of_program(function.__code__))
        for kind, name, value, _ in references_of(function):
            if kind is Kind.GLOBAL:
                self.added_globals.add(name)
            if kind in (Kind.CELL, Kind.DEFAULT, Kind.GLOBAL):
                values.append(value)
            elif kind is Kind.MODULE_VARIABLE and not is_module(value):
                indirect_values.append(value)

        owners = [*values, *indirect_values]
        indirect_values += class_attributes(owners, names_in(function.__code__))
        return [*values, *indirect_values]

    def add_class(self, cls: type) -> None:
        """A class that its module defines once counts by its name.

        Any other also by the values that went into it.
        """
        self.add(name_of(cls))
        if is_user_class(cls) and cls.__module__ in sys.modules:
            self.homes.append(cls.__module__)
        if not is_user_class(cls) and "<locals>" not in cls.__qualname__:
            return

        if is_unique(cls, self.loop_names) and not definitions.is_defined_in_loop(cls):
            return

        self.add(cls.__bases__, list(values_in(cls, captured_by)))


def is_unique(cls: type, loop_names: Collection[str]) -> bool:
    """Whether a class is the one that its name leads to, in each round of the running loops."""
    if not cls.__flags__ & fingerprints.HEAP_TYPE:
        return True

    found: Any = sys.modules.get(cls.__module__)
    for name in cls.__qualname__.split("."):
        found = getattr(found, name, None)
    return found is cls and cls.__qualname__ not in loop_names


def captured_by(function: types.FunctionType) -> dict[str, Any]:
    """A function's closure, and its defaults that were computed, as in `model=model`."""
    references = list(references_of(function))
    values = {name: value for kind, name, value, _ in references if kind is Kind.CELL}
    defaults = {name: value for kind, name, value, _ in references if kind is Kind.DEFAULT}
    if defaults and is_user_function(function):
        for name in defaults.keys() - definitions.literal_defaults(function):
            values[name] = defaults[name]

    values.pop("__classdict__", None)
    return values


def class_attributes(owners: list[Any], names: Collection[str]) -> list[object]:
    """The data with these names in the user's classes, as for `Config.MODEL` or `config.MODEL`."""
    found = []
    seen = set()
    waiting = list(owners)
    while waiting:
        owner = waiting.pop()
        cls = owner if isinstance(owner, type) else type(owner)
        if id(owner) in seen or not is_user_class(cls):
            continue

        seen.add(id(owner))
        own_attributes = attributes_of(owner)
        for name in sorted(names):
            bases = [base for base in cls.__mro__ if name in vars(base)]
            if name in own_attributes:
                waiting.append(own_attributes[name])
            elif bases and not hasattr(type(vars(bases[0])[name]), "__get__"):
                found.append(vars(bases[0])[name])
                waiting.append(found[-1])
    return found


def inputs_of_program(code: types.CodeType) -> Iterator[object]:
    """The program's arguments, and the environment variables, that some code names."""
    names = names_in(code)
    if "argv" in names:
        yield sys.argv[1:]

    if "environ" in names or "getenv" in names:
        for inner in all_code(code):
            texts = [constant for constant in inner.co_consts if type(constant) is str]
            yield from (value for name, value in sorted(os.environ.items()) if name in texts)


class ScriptVariables(Visitor[bool]):
    """Finds the globals of the script that functions reach."""

    def __init__(self, functions: list[object]) -> None:
        super().__init__()
        self.values: dict[str, Any] = {}
        for function in functions:
            self.add_root(function, True)
        self.walk()

    def follow(self, reference: Reference, context: bool) -> bool:
        kind, name, value, owner = reference
        if kind is Kind.GLOBAL and not is_imported(owner.__globals__):
            self.values.setdefault(name, value)
        return True


def loop_variables() -> set[str]:
    """The globals that are assigned by the `for` loops in which this call is made."""
    names: set[str] = set()
    for frame, _ in traceback.walk_stack(sys._getframe()):
        if is_installed(frame.f_globals.get("__name__")):
            continue

        instructions = list(dis.get_instructions(frame.f_code))
        stores = [op for op in instructions if op.opname in ("STORE_NAME", "STORE_GLOBAL")]
        loops = [op for op in instructions if op.opname == "FOR_ITER"]
        for loop in loops:
            start = loop.offset
            end = loop.argval
            is_running = start <= frame.f_lasti < end
            if is_running:
                names.update(store.argval for store in stores if start < store.offset < end)
    return names


def values_in(cls: type, captured_by: Captured) -> Iterator[tuple[str, Any]]:
    """The attributes of a class.

    In place of each method that its body defines, the values that the method captures.
    """
    for name, attribute in sorted(vars(cls).items()):
        if isinstance(attribute, (staticmethod, classmethod)):
            attribute = attribute.__func__
        elif isinstance(attribute, property):
            attribute = attribute.fget
        elif isinstance(attribute, functools.cached_property):
            attribute = attribute.func

        if name in fingerprints.IGNORED or name.startswith("__annotate"):
            continue
        if name.startswith("__") and not callable(attribute):
            continue

        is_function = isinstance(attribute, types.FunctionType)
        is_method = is_function and attribute.__qualname__.startswith(f"{cls.__qualname__}.")
        if not is_method:
            yield name, attribute
            continue

        for variable, value in sorted(captured_by(attribute).items()):
            if value is not None and value is not cls:
                yield variable, value
