"""Inspects the names and closure cells that a function's bytecode references."""

from __future__ import annotations

import dis
import functools
import types
from typing import Any, Iterator, Mapping


def all_code(code: types.CodeType) -> Iterator[types.CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from all_code(constant)


@functools.lru_cache(maxsize=4096)
def operands(code: types.CodeType, *operations: str) -> list[str]:
    """The names that these opcodes reference in a function and its nested functions."""
    names = set()
    for inner in all_code(code):
        for instruction in dis.get_instructions(inner):
            if instruction.opname in operations:
                names.add(instruction.argval)
    return sorted(names)


@functools.lru_cache(maxsize=4096)
def names_in(code: types.CodeType) -> frozenset[str]:
    """The global and attribute names that this code and the code nested in it use."""
    names: set[str] = set()
    for inner in all_code(code):
        names.update(inner.co_names)
    return frozenset(names)


def cells_of(function: types.FunctionType) -> Iterator[tuple[str, Any]]:
    """Yields the name and cell of each closure variable. Skips variables that have no value yet."""
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
        try:
            cell.cell_contents  # noqa: B018
        except ValueError:
            continue
        yield name, cell


def is_imported(namespace: Mapping[str, object]) -> bool:
    return namespace.get("__name__") != "__main__" and namespace.get("__spec__") is not None
