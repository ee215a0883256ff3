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
from typing import Iterator, Sequence

from gristmill._program.bytecode import all_code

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


def fields_read(function: object) -> set[str] | None:
    """The names of the fields that a function reads.

    None if it may use its argument in any other way.
    """
    if type(function) is operator.itemgetter:
        names = function.__reduce__()[1]
        return set(names) if all(type(name) is str for name in names) else None
    if type(function) is not types.FunctionType or not (code := function.__code__).co_argcount:
        return None
    if any(REFLECTION.intersection(inner.co_names) for inner in all_code(code)):
        return None
    found = list(uses(code, code.co_varnames[0]))
    return None if None in found else {name for name in found if name is not None}


def uses(code: types.CodeType, variable: str) -> Iterator[str | None]:
    """Yields, for each use of a variable, the field that it reads, or None for any other use.

    Includes inner functions that capture it.
    """
    instructions = [one for one in dis.get_instructions(code) if one.opname not in IGNORED]
    is_cell = variable in code.co_cellvars + code.co_freevars
    for n, one in enumerate(instructions):
        # From Python 3.13 on, one instruction may name two variables.
        names = one.argval if type(one.argval) is tuple else (one.argval,)
        if (
            one.opcode not in dis.haslocal and one.opcode not in dis.hasfree
        ) or variable not in names:
            continue

        # A fused instruction leaves its last variable on top of the stack, unless it ends in a
        # store.
        is_load = "LOAD" in one.opname and not one.opname.endswith(("STORE_FAST", "CLEAR"))
        if not is_load or (one.opname.startswith("STORE") and names[0] == variable):
            yield None
        elif not is_cell or "DEREF" in one.opname:
            # For a cell variable, only DEREF instructions read the value. Other loads just build a
            # closure, and are ignored.
            yield None if variable in names[:-1] else field_of(instructions[n + 1 : n + 5])

    for inner in code.co_consts:
        if isinstance(inner, types.CodeType) and variable in inner.co_freevars:
            yield from uses(inner, variable)


def field_of(following: Sequence[dis.Instruction]) -> str | None:
    """The field that these instructions read from the value on top of the stack, or None if they do
    anything else with it.
    """
    is_get = following[0].opname in ("LOAD_METHOD", "LOAD_ATTR") and following[0].argval == "get"
    key, *rest = following[is_get:]
    if key.opname != "LOAD_CONST" or type(key.argval) is not str:
        return None

    if not is_get:
        return (
            key.argval
            if rest[0].opname == "BINARY_SUBSCR"
            or (rest[0].opname, rest[0].argrepr) == ("BINARY_OP", "[]")
            else None
        )

    has_default = rest[0].opname in ("LOAD_CONST", "LOAD_SMALL_INT")
    call = rest[has_default]
    return (
        key.argval
        if call.opname in ("CALL", "CALL_METHOD", "CALL_FUNCTION") and call.arg == 1 + has_default
        else None
    )
