"""Recognises functions that use their row only as `row["name"]` or `row.get("name")`, with a
literal name and perhaps a literal default.

Such a proof depends on no variable. The saved calls of plain functions are keyed by the row as
narrowed to these fields, so the rule must not accept more or fewer functions. `subscripts.py`
decides what is safe to omit.
"""

from __future__ import annotations

import dis
import functools
import types
from typing import Iterator, Sequence

# Instructions that do nothing to the stack.
IGNORED = {"EXTENDED_ARG", "NOP", "PRECALL", "MAKE_CELL"}
# The instructions after `row` in `row.get("name", default)`, the longest way to read a field.
MAX_FOLLOWING = 4


@functools.lru_cache(maxsize=4096)
def literal_fields(code: types.CodeType) -> frozenset[str] | None:
    if not code.co_argcount:
        return None

    fields = list(uses(code, code.co_varnames[0]))
    if None in fields:
        return None
    return frozenset(name for name in fields if name is not None)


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
