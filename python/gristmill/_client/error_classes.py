"""Restores the class of an error that a library has created at run time, as botocore does.

Such a class cannot be imported, so its error arrives as an instance of a base class.
"""

from __future__ import annotations

import contextlib
import gc
import sys


def create_classes_of_botocore() -> None:
    """A client creates its classes on first use, often in the `except` clause that follows."""
    client_class = getattr(sys.modules.get("botocore.client"), "BaseClient", None)
    if client_class is None:
        return

    for value in gc.get_objects():
        if issubclass(type(value), client_class):
            value.exceptions  # noqa: B018


def restore_class(error: BaseException, module: str, name: str) -> None:
    """Makes an error an instance of each subclass of its class that has this name.

    botocore has one for each session and service. If there is none, the error only gets the name.
    """
    base = type(error)
    if base.__name__ == name:
        return

    # A class may refuse subclasses or this assignment. The error then keeps the base class.
    with contextlib.suppress(Exception):
        if module.startswith("botocore."):
            create_classes_of_botocore()

        subclasses = base.__subclasses__()
        namesakes = [cls for cls in subclasses if (cls.__module__, cls.__name__) == (module, name)]
        if len(namesakes) == 1:
            error.__class__ = namesakes[0]
        else:
            bases = tuple(namesakes) or (base,)
            error.__class__ = type(name, bases, {"__module__": module})
