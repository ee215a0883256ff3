"""A job's `map` and `reduce` shadow Python's functions of the same names.

This module keeps both usable.
"""

from __future__ import annotations

import functools
from typing import Any, Callable

HIDDEN: dict[str, Callable[..., Any]] = {"map": map, "reduce": functools.reduce}


def reveal(namespace: dict[str, Any]) -> None:
    """Routes calls such as `map(int, cells)` to Python's function, recognising them by their
    callable first argument.

    This is safe because the job's own function gets a key as its first argument, and a key is never
    callable.
    """
    steps = namespace.get("steps")
    for name, builtin in HIDDEN.items():
        shadowing = namespace.get(name)
        # In a file with steps, a function of this name may be an ordinary utility that no step
        # uses. Leave it alone then.
        if isinstance(steps, (list, tuple)):
            is_used_by_step = any(getattr(step, name, None) is shadowing for step in steps)
            if not is_used_by_step:
                continue

        is_defined_in_file = getattr(shadowing, "__globals__", None) is namespace
        if is_defined_in_file:
            namespace[name] = either(shadowing, builtin)


def either(own: Any, usual: Callable[..., Any]) -> Callable[..., Any]:
    # Do not edit `call`, or rename its variables: the digests of saved tasks depend on its code.
    @functools.wraps(own)
    def call(*arguments: Any, **named: Any) -> Any:
        return (usual if len(arguments) > 1 and callable(arguments[0]) else own)(
            *arguments, **named
        )

    return call
