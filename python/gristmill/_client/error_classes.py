"""Restores the class of an error that a library has created at run time, as botocore does.

Such a class cannot be imported, so its error arrives as an instance of a base class.
"""

from __future__ import annotations

import contextlib
import gc
import sys

from gristmill._task.raised import rebuilt


def create_classes_of_botocore() -> None:
    """A client creates its classes on first use, often in the `except` clause that follows."""
    client_class = getattr(sys.modules.get("botocore.client"), "BaseClient", None)
    if client_class is None:
        return

    for value in gc.get_objects():
        if issubclass(type(value), client_class):
            value.exceptions  # noqa: B018


def class_named(base: type, module: str, name: str) -> type:
    """A class that counts as each subclass of `base` with this name.

    botocore has one for each session and service. If there is none, the class is a new one.
    """
    if module.startswith("botocore."):
        create_classes_of_botocore()

    subclasses: list[type] = base.__subclasses__()
    namesakes = [cls for cls in subclasses if (cls.__module__, cls.__name__) == (module, name)]
    if len(namesakes) == 1:
        return namesakes[0]
    return type(name, tuple(namesakes) or (base,), {"__module__": module})


def with_class(error: Exception, module: str, name: str) -> BaseException:
    """An error as an instance of the class with which it was raised."""
    if type(error).__name__ != name:
        # A class may refuse subclasses. The error then keeps the base class.
        with contextlib.suppress(Exception):
            cls = class_named(type(error), module, name)
            return rebuilt(cls, error.args, vars(error))
    return error
