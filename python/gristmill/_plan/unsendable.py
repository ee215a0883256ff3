"""Names the variable that keeps a function from being sent to other interpreters."""

from __future__ import annotations

import types
from typing import Any, Callable, Iterable

from gristmill._calls.function import Function
from gristmill._script.references import Kind, Reference, Visitor, is_module

REMEDY = (
    "create it within the function, in the __init__ of a class that you pass instead of the "
    "function, or in a module that the function imports"
)
VARIABLES = (Kind.GLOBAL, Kind.CELL, Kind.DEFAULT)


class Search(Visitor[str]):
    """Finds the first value that cannot be pickled. Each context names a value for the message."""

    max_values = 1000

    def __init__(self, pickled: Callable[[Any], bytes]) -> None:
        super().__init__()
        self.pickled = pickled
        # The first such value that is no code, and its expression.
        self.culprit: tuple[str, Any] | None = None

    def follow(self, reference: Reference, context: str) -> str | None:
        kind, name, value, _ = reference
        if self.culprit or kind in (Kind.IMPORT, Kind.MODULE_VARIABLE) or is_module(value):
            return None
        if self.pickled(value):
            return None

        expression = context
        if kind in VARIABLES or kind is Kind.ATTRIBUTE:
            expression = f"the variable {name}"
        elif kind is Kind.ARGUMENT:
            expression = f"the argument {name} of a partial"

        is_code = isinstance(value, (type, types.FunctionType, types.MethodType))
        is_root = kind in (Kind.ROOT, Kind.PART) and not context
        if not (is_code or is_root):
            self.culprit = expression, value
        return expression


def explained(
    error: Exception,
    functions: Iterable[object],
    functions_with_options: Iterable[Function],
    pickled: Callable[[Any], bytes],
) -> str:
    """The message for a plan that cannot be pickled. `pickled` returns b"" if it fails."""
    search = Search(pickled)
    for function in functions:
        search.add_root(function, "")
    for function in functions_with_options:
        args, kwargs = function.arguments or ((), {})
        for name, argument in (*enumerate(args), *kwargs.items()):
            search.add_root(argument, f"the argument {name} of {function.name}")
    search.walk()

    subject = "a value"
    if search.culprit:
        expression, value = search.culprit
        subject = f"{expression or subject} (of the class {type(value).__name__})"
    return (
        f"a function refers to {subject} that cannot be sent to other interpreters: {error}; "
        f"{REMEDY}"
    )
