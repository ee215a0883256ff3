"""Handles variables that have changed since a function was passed to its method.

A variable that the surrounding loop assigns keeps the value of the function's round. For any other,
either value may be meant, so the action is refused.
"""

from __future__ import annotations

import dis
import functools
import sys
import types
from dataclasses import replace
from typing import Any, Iterable, Iterator

from gristmill._client.errors import UsageError
from gristmill._operators.base import Operator
from gristmill._plan import nodes
from gristmill._plan.captures import Captured, FunctionCapture, References, Site, is_by_name
from gristmill._script.bytecode import cells_of, operands
from gristmill._script.memory import is_unset

STORES = ("STORE_NAME", "STORE_GLOBAL", "STORE_DEREF")


def loops_in(instructions: list[dis.Instruction]) -> Iterator[range]:
    for instruction in instructions:
        # Since Python 3.12, handlers of exceptions come last, and jump back to their function.
        if instruction.opname == "PUSH_EXC_INFO" and sys.version_info >= (3, 12):
            return

        is_jump = instruction.opcode in dis.hasjabs or instruction.opcode in dis.hasjrel
        if instruction.opname == "FOR_ITER":
            yield range(instruction.offset, instruction.argval)
        elif is_jump and instruction.argval < instruction.offset:
            yield range(instruction.argval, instruction.offset)


def loop_variables(sites: Iterable[Site]) -> set[str]:
    """The variables that are assigned by the loops around these calls."""
    names: set[str] = set()
    for code, offset in sites:
        instructions = list(dis.get_instructions(code))
        stores = [instruction for instruction in instructions if instruction.opname in STORES]
        for loop in loops_in(instructions):
            if offset in loop:
                names.update(store.argval for store in stores if store.offset in loop)
    return names


class Rebinding:
    """Copies functions, so that they see the old values of some variables."""

    def __init__(self, variables: list[Captured]) -> None:
        self.old_values = {variable.key: variable.old for variable in variables}
        # The copies of functions and of their globals, by the `id` of the original.
        self.copies: dict[int, Any] = {}

    def reaches_variables(self, value: object) -> bool:
        captured = References([value]).captured
        return any(variable.key in self.old_values for variable in captured)

    def rebound(self, value: Any) -> Any:
        if id(value) in self.copies:
            return self.copies[id(value)]
        if not callable(value) or is_by_name(value) or not self.reaches_variables(value):
            return value

        if type(value) is functools.partial:
            return map_partial(value, self.rebound)
        if type(value) is types.FunctionType:
            return self.copy_function(value)
        return value

    def value_for(self, holder: object, name: str, current: object) -> object:
        return self.rebound(self.old_values.get((id(holder), name), current))

    def copy_function(self, function: types.FunctionType) -> types.FunctionType:
        code = function.__code__
        old_globals = function.__globals__
        new_globals = self.copies.setdefault(id(old_globals), dict(old_globals))
        old_cells = function.__closure__ or ()
        new_cells = tuple(self.copies.setdefault(id(cell), types.CellType()) for cell in old_cells)

        # Register the copy first, because a function may refer to itself.
        copy = types.FunctionType(code, new_globals, function.__name__, None, new_cells)
        self.copies[id(function)] = functools.update_wrapper(copy, function)
        del copy.__wrapped__  # type: ignore[attr-defined]
        vars(copy).update({name: self.rebound(item) for name, item in vars(function).items()})
        copy.__defaults__ = function.__defaults__
        copy.__kwdefaults__ = function.__kwdefaults__

        for name in operands(code, "LOAD_GLOBAL"):
            if name in old_globals:
                new_globals[name] = self.value_for(old_globals, name, old_globals[name])
        for name, cell in cells_of(function):
            self.copies[id(cell)].cell_contents = self.value_for(cell, name, cell.cell_contents)
        return copy


def map_partial(partial: functools.partial[Any], change: Any) -> functools.partial[Any]:
    keywords = {name: change(value) for name, value in partial.keywords.items()}
    return functools.partial(change(partial.func), *map(change, partial.args), **keywords)


def refusal(capture: FunctionCapture, name: str) -> UsageError:
    return UsageError(
        f"{name} has changed since {capture.name} captured it; for its latest value, pass the "
        "function to its method again, and for the earlier one, give the function a copy, as in "
        "lambda record, value=value: ...",
        code=2,
    )


def with_values_of_its_round(capture: FunctionCapture) -> object:
    """The function itself if none of its variables has changed."""
    changed = [variable for variable in capture.variables if variable.has_changed()]
    of_loops = loop_variables(capture.sites) if changed else set()
    pinned = []
    for variable in changed:
        # The program may have called the function, which has then loaded its model.
        is_loaded = variable.name in capture.assigned and is_unset(variable.old)
        if variable.label in of_loops and not variable.has_changed_in_place():
            pinned.append(variable)
        elif not (is_loaded or variable.is_redefined()):
            raise refusal(capture, variable.label)

    if not pinned:
        return capture.function

    rebinding = Rebinding(pinned)
    function = rebinding.rebound(capture.function)
    if rebinding.reaches_variables(function):
        raise refusal(capture, pinned[0].label)
    return function


def substitute(value: Any, old: object, new: Any) -> Any:
    """Replaces a function among the fields of an operation."""
    if value is old:
        return new

    def inner(item: object) -> Any:
        return substitute(item, old, new)

    if isinstance(value, Operator):
        return type(value)(*map(inner, value.arguments))
    if type(value) is functools.partial:
        return map_partial(value, inner)
    if type(value) is tuple:
        return tuple(map(inner, value))
    if isinstance(value, nodes.Call):
        return replace(value, function=value.function._replace(call=new))
    if isinstance(value, (nodes.MapGroups, nodes.Transform, nodes.ByKey)):
        return replace(value, **{name: inner(field) for name, field in vars(value).items()})
    return value


def settle_variables(last: nodes.Node) -> None:
    """Gives each function of a plan the values that it is meant to see, or raises."""
    for node in nodes.nodes_of(last):
        for capture in nodes.captures_of(node.operation):
            function = with_values_of_its_round(capture)
            if function is not capture.function:
                node.operation = substitute(node.operation, capture.function, function)
                capture.function = function
                capture.remember()
