"""Analyses a function's bytecode to prove which fields of its argument it reads, like Tuplex
(Spiegelberg et al., SIGMOD 2021).

The proof holds if each use of the argument is `row["name"]` or `row.get("name")`, perhaps with a
constant default. Such a function cannot change or keep the row itself, nor notice that other fields
are absent.
"""

from __future__ import annotations

import dis
import operator
import types
from typing import Any, Iterator, Sequence

from gristmill._script.bytecode import all_code

# Code that uses one of these names can access a variable dynamically, so the analysis gives up.
REFLECTION = {
    "locals",
    "vars",
    "eval",
    "exec",
    "query",
    "breakpoint",
    "set_trace",
    "_getframe",
    "currentframe",
    "f_locals",
}
# Instructions that do nothing to the stack.
IGNORED = {"EXTENDED_ARG", "NOP", "PRECALL", "MAKE_CELL"}
# The instructions after `row` in `row.get("name", default)`, the longest way to read a field.
MAX_FOLLOWING = 4


def fields_read(function: object) -> set[str] | None:
    """The names of the fields that a function reads.

    None if it may use its argument in any other way.
    """
    if type(function) is operator.itemgetter:
        return fields_of_itemgetter(function)
    if type(function) is not types.FunctionType:
        return None

    code = function.__code__
    if not code.co_argcount:
        return None
    if any(REFLECTION.intersection(inner.co_names) for inner in all_code(code)):
        return None

    parameter = code.co_varnames[0]
    fields = list(uses(code, parameter))
    if None in fields:
        return None
    return {name for name in fields if name is not None}


def fields_of_itemgetter(getter: Any) -> set[str] | None:
    # An `itemgetter` reveals its keys only to pickle.
    _, keys = getter.__reduce__()
    if all(type(key) is str for key in keys):
        return set(keys)
    return None


def uses(code: types.CodeType, variable: str) -> Iterator[str | None]:
    """Yields, for each use of a variable, the field that it reads, or None for any other use.

    Includes inner functions that capture it.
    """
    instructions = [op for op in dis.get_instructions(code) if op.opname not in IGNORED]
    is_cell = variable in code.co_cellvars + code.co_freevars
    for n, op in enumerate(instructions):
        # From Python 3.13 on, one instruction may name two variables.
        names = op.argval if type(op.argval) is tuple else (op.argval,)
        accesses_variable = op.opcode in dis.haslocal or op.opcode in dis.hasfree
        if not accesses_variable or variable not in names:
            continue

        # A fused instruction leaves its last variable on top of the stack, unless it ends in a
        # store.
        is_load = "LOAD" in op.opname and not op.opname.endswith(("STORE_FAST", "CLEAR"))
        is_overwritten = op.opname.startswith("STORE") and names[0] == variable
        if is_overwritten or not is_load:
            yield None
            continue

        # For a cell variable, only DEREF instructions read the value. Other loads just build a
        # closure, and are ignored.
        if is_cell and "DEREF" not in op.opname:
            continue

        is_below_top = variable in names[:-1]
        if is_below_top:
            yield None
        else:
            start = n + 1
            yield field_of(instructions[start : start + MAX_FOLLOWING])

    for inner in code.co_consts:
        if isinstance(inner, types.CodeType) and variable in inner.co_freevars:
            yield from uses(inner, variable)


def field_of(following: Sequence[dis.Instruction]) -> str | None:
    """The field that these instructions read from the value on top of the stack, or None if they do
    anything else with it.
    """
    is_get = following[0].opname in ("LOAD_METHOD", "LOAD_ATTR") and following[0].argval == "get"
    if is_get:
        following = following[1:]

    key, *rest = following
    if key.opname != "LOAD_CONST" or type(key.argval) is not str:
        return None

    if not is_get:
        return key.argval if is_subscript(rest[0]) else None

    has_default = rest[0].opname in ("LOAD_CONST", "LOAD_SMALL_INT")
    arguments = 2 if has_default else 1
    call = rest[arguments - 1]
    if call.opname in ("CALL", "CALL_METHOD", "CALL_FUNCTION") and call.arg == arguments:
        return key.argval
    return None


def is_subscript(op: dis.Instruction) -> bool:
    if op.opname == "BINARY_OP":
        return op.argrepr == "[]"
    return op.opname == "BINARY_SUBSCR"
