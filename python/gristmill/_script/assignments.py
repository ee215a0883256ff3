"""Finds the variables and attributes that a function assigns from its arguments.

`model = model or load()` gives each interpreter the same model, but `header = header or line`
remembers a record.
"""

from __future__ import annotations

import dis
import functools
import inspect
from types import CodeType
from typing import Iterator

# The parameters that get no part of a record.
RECEIVERS = {"self", "cls"}
ENDS_OF_STATEMENTS = ("STORE_", "POP_", "RETURN_", "RAISE_")


def statements_of(code: CodeType) -> Iterator[list[dis.Instruction]]:
    """Statements on one line stay together, and so do the lines of one expression."""
    line_starts = {offset for offset, _ in dis.findlinestarts(code)}
    statement: list[dis.Instruction] = []
    for instruction in dis.get_instructions(code):
        may_end = bool(statement) and statement[-1].opname.startswith(ENDS_OF_STATEMENTS)
        if may_end and instruction.offset in line_starts:
            yield statement
            statement = []
        statement.append(instruction)
    yield statement


def operands_in(statement: list[dis.Instruction], *kinds: str) -> set[str]:
    """The names of these kinds of instructions. Since Python 3.13, one may have two."""
    names: set[str] = set()
    for instruction in statement:
        if any(kind in instruction.opname for kind in kinds):
            operand = instruction.argval
            names.update(operand if isinstance(operand, tuple) else [operand])
    return names


@functools.lru_cache(maxsize=4096)
def assigned_from_arguments(code: CodeType) -> frozenset[str]:
    arguments = inspect.getargs(code)
    derived = {*arguments.args, arguments.varargs, arguments.varkw} - RECEIVERS
    assigned: set[str] = set()
    for statement in statements_of(code):
        read = operands_in(statement, "LOAD_FAST", "LOAD_DEREF", "LOAD_CLOSURE")
        if read.isdisjoint(derived):
            continue

        derived |= operands_in(statement, "STORE_FAST", "STORE_DEREF")
        assigned |= operands_in(statement, "STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR")
    return frozenset(assigned)
