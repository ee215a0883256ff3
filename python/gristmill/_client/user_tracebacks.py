"""Removes this package's frames from the tracebacks that a user sees."""

from __future__ import annotations

import functools
from types import TracebackType
from typing import Any, Callable, TypeVar, cast

from gristmill._client.errors import JobError, TaskTraceback
from gristmill._task.tracebacks import is_package_file

F = TypeVar("F", bound=Callable[..., Any])


def without_our_frames(function: F) -> F:
    """Decorator that strips this package's frames from the traceback of a job failure.

    Bugs in this package keep their full traceback.
    """

    @functools.wraps(function)
    def run(*arguments: Any, **named: Any) -> Any:
        # IPython and pytest hide frames that define this variable.
        __tracebackhide__ = True
        try:
            return function(*arguments, **named)
        except Exception as error:
            if is_job_failure(error):
                raise error.with_traceback(user_frames(error.__traceback__))  # noqa: B904
            raise

    return cast(F, run)


def is_job_failure(error: Exception) -> bool:
    if isinstance(error, JobError):
        return True
    is_from_task = isinstance(error.__cause__, TaskTraceback)
    return is_from_task or hasattr(error, "record")


def user_frames(traceback: TracebackType | None) -> TracebackType | None:
    entries = []
    while traceback:
        entries.append(traceback)
        traceback = traceback.tb_next

    kept = None
    for entry in reversed(entries):
        if not is_package_file(entry.tb_frame.f_code.co_filename):
            kept = TracebackType(kept, entry.tb_frame, entry.tb_lasti, entry.tb_lineno)
    return kept
