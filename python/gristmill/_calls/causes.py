"""Finds the errors behind an exception: its causes, and the members of a group."""

from __future__ import annotations

from collections import deque
from typing import Callable, Iterator, TypeVar

from gristmill._script.modules import is_installed
from gristmill._task.raised import members_of

Found = TypeVar("Found")

# Maximum errors that are searched for one exception.
MAX_ERRORS = 256


def was_caught_by_library(error: BaseException) -> bool:
    # A traceback begins with the frame that has caught its error.
    if error.__traceback__ is None:
        return False
    module = str(error.__traceback__.tb_frame.f_globals.get("__name__"))
    return is_installed(module) and module.partition(".")[0] != "gristmill"


def causes_of(error: BaseException) -> list[BaseException]:
    """The errors directly behind an error.

    Many libraries translate an error without `from`, so the context counts if a library has caught
    it. Any other context is an earlier failure, as when a function falls back to another model.
    """
    members = members_of(error)
    if members:
        return list(members)
    if error.__cause__ is not None:
        return [error.__cause__]
    if error.__context__ is not None and was_caught_by_library(error.__context__):
        return [error.__context__]
    return []


def nearest(error: BaseException, find: Callable[[BaseException], Found | None]) -> Iterator[Found]:
    """Yields what `find` finds in an error, or else in the errors behind it."""
    waiting = deque([error])
    for _ in range(MAX_ERRORS):
        if not waiting:
            return

        current = waiting.popleft()
        found = find(current)
        if found:
            yield found
        else:
            waiting.extend(causes_of(current))
