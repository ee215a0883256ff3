"""Removes this package's frames from the traceback of a user's mistake, and from its causes.

A mistake is a failed job, an error in the user's own code, or an error that the package raises on
purpose. Any other error is a bug of the package, and keeps its full traceback.
"""

from __future__ import annotations

import dis
import functools
import sys
from itertools import groupby
from types import FrameType, TracebackType
from typing import Any, Callable, Generator, Iterator, TypeVar, cast

from gristmill._client import hints
from gristmill._client.errors import Calling, JobError, TaskTraceback
from gristmill._script.modules import is_installed
from gristmill._task.tracebacks import is_package_file, linked_errors

F = TypeVar("F", bound=Callable[..., Any])
T = TypeVar("T")

# The classes with which the package refuses an argument, a value or a situation.
REFUSALS = (
    TypeError,
    ValueError,
    LookupError,
    AttributeError,
    RuntimeError,
    ImportError,
    FileNotFoundError,
)
# The attribute that `mark_as_job_failure` sets.
FROM_FUNCTION = "_gristmill_from_function"
# Whether a bare `raise` uses the exception's changed traceback. It adds no frame of its own.
CAN_RAISE_WITHOUT_FRAME = sys.version_info >= (3, 11)


def without_our_frames(function: F) -> F:
    """Decorator for each public function and method. It also adds hints for unknown keywords."""

    @functools.wraps(function)
    def run(*arguments: Any, **named: Any) -> Any:
        # IPython and pytest hide frames that define this variable.
        __tracebackhide__ = True
        try:
            return function(*arguments, **named)
        except Exception as error:
            if not is_mistake_of_caller(error):
                raise

            if isinstance(error, TypeError):
                hints.add_keyword_hint(error, function, named)
            remove_our_frames(error)
            if CAN_RAISE_WITHOUT_FRAME:
                raise
            raise error

    return cast(F, run)


def items_without_our_frames(items: Iterator[T]) -> Generator[T, None, None]:
    """Like `without_our_frames`, for an iterator that a public method returns."""
    __tracebackhide__ = True
    try:
        yield from items
    except Exception as error:
        if not is_mistake_of_caller(error):
            raise

        remove_our_frames(error)
        if CAN_RAISE_WITHOUT_FRAME:
            raise
        raise error


def is_mistake_of_caller(error: Exception) -> bool:
    """For a wrapper that has caught `error`.

    If the package has called the wrapper, an outer wrapper decides, and needs all frames for that.
    """
    wrapper, *inner = entries_of(error)
    caller = wrapper.tb_frame.f_back
    if caller and is_ours(caller):
        return False

    # Without an inner frame, Python has refused the arguments before the function began.
    return not inner or is_mistake(error)


def is_mistake(error: BaseException) -> bool:
    # A warning is raised only if the user's filter asks for that.
    if is_job_failure(error) or isinstance(error, Warning):
        return True

    innermost = runs_of(error)[-1]
    if is_ours(innermost[-1].tb_frame):
        return isinstance(error, REFUSALS) and is_raise_statement(innermost[-1])
    return has_user_code(innermost)


def is_job_failure(error: BaseException) -> bool:
    if isinstance(error, JobError):
        return True
    is_from_task = isinstance(error.__cause__, TaskTraceback)
    return is_from_task or hasattr(error, "record") or FROM_FUNCTION in vars(error)


def mark_as_job_failure(error: BaseException) -> None:
    """For an error of a function that ran in this interpreter, which may have no frame."""
    vars(error)[FROM_FUNCTION] = True


class CallingFunctions(Calling):
    """Context manager for an action that itself applies a function to the results of its tasks."""

    def __exit__(self, class_: object, error: BaseException | None, traceback: object) -> None:
        if error is not None:
            mark_as_job_failure(error)
        super().__exit__(class_, error, traceback)


def is_raise_statement(entry: TracebackType) -> bool:
    """Whether the code has raised on purpose, as opposed to an operation that failed."""
    opcode = entry.tb_frame.f_code.co_code[entry.tb_lasti]
    return dis.opname[opcode] == "RAISE_VARARGS"


def is_ours(frame: FrameType) -> bool:
    return is_package_file(frame.f_code.co_filename)


def has_user_code(entries: list[TracebackType]) -> bool:
    modules = [entry.tb_frame.f_globals.get("__name__", "__main__") for entry in entries]
    return not all(map(is_installed, modules))


def entries_of(error: BaseException) -> list[TracebackType]:
    """The entries of a traceback, the outermost first."""
    entries = []
    entry = error.__traceback__
    while entry:
        entries.append(entry)
        entry = entry.tb_next
    return entries


def runs_of(error: BaseException) -> list[list[TracebackType]]:
    """Splits a traceback wherever it enters or leaves the package."""
    runs = groupby(entries_of(error), key=lambda entry: is_ours(entry.tb_frame))
    return [list(entries) for _, entries in runs]


def remove_our_frames(error: BaseException) -> None:
    for linked in linked_errors(error):
        if not linked.__traceback__:
            continue

        # The user's code may have been handling a bug of the package when it made its mistake.
        if not has_escaped(linked) or is_mistake(linked):
            linked.__traceback__ = user_frames(linked)


def has_escaped(error: BaseException) -> bool:
    """Whether an error has left a public function, and was caught by the user's code."""
    frames = [entry.tb_frame for entry in entries_of(error)]
    has_left_wrapper = any(frame.f_globals is globals() for frame in frames)
    return has_left_wrapper and not is_ours(frames[0])


def user_frames(error: BaseException) -> TracebackType | None:
    """Also leaves out the libraries through which the package calls itself, such as contextlib."""
    runs = runs_of(error)
    entries = []
    for run in runs:
        if is_ours(run[0].tb_frame):
            continue
        if run is runs[-1] or has_user_code(run):
            entries += run

    kept = None
    for entry in reversed(entries):
        kept = TracebackType(kept, entry.tb_frame, entry.tb_lasti, entry.tb_lineno)
    return kept
