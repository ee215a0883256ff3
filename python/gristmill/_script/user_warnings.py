"""Forwards Python warnings from jobs.

An interpreter applies the caller's filters, and sends the caller the warnings that pass.
"""

from __future__ import annotations

import json
import os
import sys
import warnings
from types import FrameType
from typing import Any, Sequence

from gristmill._script.masking import truncated

# Maximum warnings that an interpreter sends per job, and maximum characters of each.
MAX_WARNINGS = 100
MAX_TEXT = 4000
# The job's warnings so far, and the frames not yet sent. Frames are queued instead of written
# directly, because a finalizer may issue a warning while another frame is being written.
seen: set[str] = set()
unsent: list[bytes] = []
# The notes of this interpreter's job, each with whether it was sent.
notes: dict[str, bool] = {}


class GristmillWarning(UserWarning):
    """The category of this package's warnings, such as that a function has logged more records than
    are passed on.

    Examples:
        >>> import warnings
        >>> with warnings.catch_warnings():
        ...     warnings.simplefilter("error", gm.GristmillWarning)
        ...     gm.from_list(["rye"]).map(len).collect()
        [3]
    """

    __module__ = "gristmill"


def warn(text: str) -> None:
    """Issues a `GristmillWarning`, attributed to the innermost line of the user's code if there is
    one.
    """
    frame: FrameType | None = sys._getframe()
    level = 1
    while frame:
        module_name = frame.f_globals.get("__name__", "")
        package, _, _ = module_name.partition(".")
        if package not in ("gristmill", "contextlib"):
            break
        frame = frame.f_back
        level += 1

    is_user_code = frame and not frame.f_code.co_filename.endswith("/harness.py")
    if not is_user_code:
        level = 2  # The caller of this function.
    warnings.warn(text, GristmillWarning, stacklevel=level)


def note(text: str) -> None:
    """Queues a one-time note about a likely mistake or a cost.

    The job file's name is prepended to the text.
    """
    notes.setdefault(text, False)


def name_of(category: type) -> str:
    return f"{category.__module__}:{category.__qualname__}"


class ByName(type):
    """Metaclass for a filter's category that matches warnings by class name, so that the class's
    module need not be imported.
    """

    def __subclasscheck__(cls, other: type) -> bool:
        return cls.__name__ in map(name_of, other.__mro__)


def filters() -> list[tuple[Any, ...]]:
    """The warning filters of this process, to be passed to `use_filters` in a job's interpreter."""
    active: Any = warnings.filters
    return [
        (action, text, name_of(category), *location)
        for action, text, category, *location in active
        if isinstance(category, type)
    ]


def use_filters(callers_filters: Sequence[tuple[Any, ...]]) -> None:
    warnings.resetwarnings()
    seen.clear()
    notes.clear()
    active: Any = warnings.filters
    for action, text, name, *location in callers_filters:
        if action not in ("error", "ignore"):
            action = "default"
        category = ByName(name, (Warning,), {})
        active.append((action, text, category, *location))


def forward() -> None:
    """Queues all later warnings in `unsent` instead of printing them.

    Each entry is a readable line, followed by JSON for `issue`.
    """
    show_as_usual = warnings.showwarning
    owner_pid = os.getpid()

    def show(
        message: object, category: Any, filename: str, lineno: int, *_: object, **__: object
    ) -> None:
        if os.getpid() != owner_pid:
            return show_as_usual(str(message), category, filename, lineno)

        frame: FrameType | None = sys._getframe()
        while frame and frame.f_code.co_filename != filename:
            frame = frame.f_back

        text = truncated(str(message), MAX_TEXT)
        module = frame.f_globals.get("__name__") if frame else None
        class_names = [name_of(cls) for cls in category.__mro__]
        data = json.dumps([text, class_names, filename, lineno, module or filename])
        if data not in seen and len(seen) < MAX_WARNINGS:
            seen.add(data)
            one_line = " ".join(text.split())
            line = f"{category.__name__}: {one_line}"
            unsent.append(f"{line}\n{data}".encode("utf-8", "backslashreplace"))

    warnings.showwarning = show


# The registry of each module for `warnings.warn_explicit`, which uses it to suppress repeated
# warnings.
registries: dict[str, Any] = {}


def issue(data: str) -> None:
    """Issues a warning that another interpreter has sent.

    If its class is not imported here, the nearest imported base class is used.
    """
    text, names, filename, lineno, module = json.loads(data)
    for name in names:
        class_module, _, qualified_name = name.partition(":")
        category: Any = sys.modules.get(class_module)
        for attribute in qualified_name.split("."):
            category = getattr(category, attribute, None)
        if isinstance(category, type) and issubclass(category, Warning):
            warning = category.__new__(category)
            warning.args = (text,)
            registry = registries.setdefault(module, {})
            return warnings.warn_explicit(warning, category, filename, lineno, module, registry)
