"""Decides what a class means where a method takes a function.

A class whose instances are callable is built once, and its instance is called. Any other class,
such as `int` or a dataclass, is built from each record.
"""

from __future__ import annotations

import inspect
import types
from typing import Any, Mapping, Sequence


def has_callable_instances(function: Any) -> bool:
    """Python's own classes, such as `itemgetter`, are built from each record all the same."""
    if not isinstance(function, type):
        return False

    methods = [vars(base)["__call__"] for base in function.__mro__ if "__call__" in vars(base)]
    if not methods:
        return False

    # The module alone does not tell, because a class that `exec` defines may name `builtins`.
    is_compiled = isinstance(methods[0], types.WrapperDescriptorType)
    return not (is_compiled and function.__module__ in ("builtins", "operator"))


def mismatch(cls: type, args: Sequence[Any], kwargs: Mapping[str, Any]) -> str | None:
    """Why the constructor does not take these arguments."""
    try:
        signature = inspect.signature(cls)
    except (TypeError, ValueError):
        # A compiled class may have no signature. Its constructor then reports the mistake.
        return None

    try:
        signature.bind(*args, **kwargs)
    except TypeError as error:
        return str(error)
    return None


def check_arguments(cls: type, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    problem = mismatch(cls, args, kwargs)
    if not problem:
        return

    name = cls.__name__
    if args or kwargs:
        raise TypeError(f"{name} does not take these args and kwargs: {problem}")
    raise TypeError(
        f"cannot build {name}: {problem}; pass args=[...] or kwargs={{...}}, "
        f"or write lambda record: {name}(record) to build one from each record"
    )


def check_class(function: Any, method: str, builds_classes: bool) -> None:
    """Refuses a class that the method would build from each record by mistake."""
    if has_callable_instances(function):
        if builds_classes:
            return

        parameters = inspect.signature(function).parameters if mismatch(function, (), {}) else ()
        raise TypeError(
            f"{method} takes a function, not the class {function.__name__}; "
            f"pass an instance, as in {function.__name__}({', '.join(parameters)})"
        )

    if method == "filter" and isinstance(function, type) and is_always_true(function):
        raise TypeError(
            f"filter would keep all records, because each {function.__name__} counts as true; "
            "give the class a method __call__, or pass a function"
        )


def is_always_true(cls: type) -> bool:
    return not any({"__bool__", "__len__"} & vars(base).keys() for base in cls.__mro__)
