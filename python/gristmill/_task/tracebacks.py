"""Describes errors in a job's code, with this package's own frames removed."""

from __future__ import annotations

import importlib
import os
import traceback
from typing import Any, Iterator, TypeVar

from gristmill._script import process
from gristmill._script.failures import Failure, Forwarded, Place, Restart, UserError
from gristmill._script.masking import masked
from gristmill._script.modules import PACKAGE_FOLDER
from gristmill._script.values import shown
from gristmill._task import raised, source_lines
from gristmill._task.profile import place_of

Linked = TypeVar("Linked", BaseException, traceback.TracebackException)

# Maximum characters of the exception in a one-line reason, and maximum lines of a traceback.
MAX_REASON = 500
MAX_TRACEBACK_LINES = 40


def is_package_file(path: str) -> bool:
    # Compare only the folder name: Python resolves symlinks in module paths, but not in the path of
    # the main script.
    return "/.harness/" in path or path.startswith(PACKAGE_FOLDER)


def denied_folders(error: BaseException) -> list[str]:
    """Lines for the error message that name the folders of `sys.path` which the sandbox hides."""
    if not process.is_supervised:
        return []
    site = importlib.import_module("gristmill_site")
    return list(site.denied_folders(error))


def unwrapped(error: BaseException) -> BaseException:
    """Returns the original StopIteration if Python has wrapped it in a RuntimeError, as it does
    when one leaves a generator or coroutine.
    """
    if not isinstance(error, RuntimeError):
        return error
    if not isinstance(error.__cause__, StopIteration):
        return error

    frames = traceback.extract_tb(error.__traceback__)
    if frames and not is_package_file(frames[-1].filename):
        return error
    return error.__cause__


def reason_of(error: BaseException) -> str:
    """Describes an exception in one line, with its location in the user's code."""
    error = unwrapped(error)
    # The text of a group says nothing about what has failed.
    while members := raised.members_of(error):
        error = members[0]

    formatted = traceback.format_exception_only(type(error), error)
    text = masked(formatted[0])
    lines = text.strip().splitlines()
    first_line = lines[0][:MAX_REASON]

    stack = list(traceback.walk_tb(error.__traceback__))
    place = place_of(stack)
    return f"{first_line} ({place})" if place else first_line


def linked_errors(first: Linked) -> Iterator[Linked]:
    """Yields an error, its causes and contexts, and the members of its groups, once each."""
    seen: set[int] = set()
    waiting: list[Any] = [first]
    while waiting:
        error = waiting.pop()
        if error is None or id(error) in seen:
            continue
        seen.add(id(error))
        yield error

        waiting += [error.__cause__, error.__context__]
        members = getattr(error, "exceptions", None)
        if isinstance(members, (list, tuple)):
            kinds = (BaseException, traceback.TracebackException)
            waiting += [member for member in members if isinstance(member, kinds)]


def remove_package_frames(summary: traceback.TracebackException) -> None:
    """Removes the frames of our files from a traceback and from those of its causes, and gives the
    others their source lines.
    """
    for linked in linked_errors(summary):
        frames = [frame for frame in linked.stack if not is_package_file(frame.filename)]
        linked.stack = traceback.StackSummary.from_list(list(map(source_lines.with_line, frames)))


def advice(error: BaseException) -> str:
    """Advice for an error caused by the job's environment, such as a file that was not shipped. ""
    for any other error.
    """
    if isinstance(error, ModuleNotFoundError) and not denied_folders(error):
        return "; ship a module of your own with --file, and packages with --requirements"
    if isinstance(error, FileNotFoundError):
        return "; a job has only the files that you ship with --file"
    return ""


def headline_of(error: BaseException, summary: traceback.TracebackException) -> str:
    """The line of a traceback that has the exception's type and the start of its message."""
    formatted = list(summary.format_exception_only())
    # A SyntaxError shows the source code first.
    text = formatted[-1] if isinstance(error, SyntaxError) else formatted[0]
    lines = text.strip().splitlines()
    return lines[0] if lines else type(error).__name__


def is_about_pair(error: BaseException, message: str) -> bool:
    if not isinstance(error, (TypeError, ValueError)):
        return False
    return "unpack" in message or "unhashable" in message


def described(
    error: BaseException,
    current: object = None,
    name: str = "",
    raises: bool = True,
    input_: str | None = None,
) -> Failure:
    """Describes an error that the job's code raised at record `current` of `input_`.

    `name` is the job file's name. `raises` means that a Python caller will re-raise the exception.
    """
    if isinstance(error, Forwarded):
        return error.failure.copy()
    if isinstance(error, Restart):
        return Failure(what=str(error), words=[], done=0, precaution=error.precaution)

    error = unwrapped(error)
    summary = traceback.TracebackException.from_exception(error)
    remove_package_frames(summary)
    frames = summary.stack
    details = []
    message = raised.message_of(error) or ""
    if not isinstance(error, UserError):
        message = headline_of(error, summary)
        if not frames and is_about_pair(error, message):
            # The job's code returned an invalid value, which then failed inside this package.
            message = f"expected a pair of a hashable key and a value: {error}"
        else:
            details = denied_folders(error)
            traceback_lines = "".join(summary.format()).splitlines()
            details += traceback_lines[-MAX_TRACEBACK_LINES:]

    place = Place(reason=message)
    job_frames = [frame for frame in frames if frame.filename == name]
    if frames and not isinstance(error, UserError):
        origin = (job_frames or frames)[-1]
        place["exception"] = type(error).__name__
        place["function"] = origin.name
        place["file"] = os.path.basename(origin.filename)
        place["line"] = origin.lineno

    if job_frames:
        innermost = job_frames[-1]
        message += f" ({name}, line {innermost.lineno}, in {innermost.name})"

    if input_:
        details.append(f"in {input_}")
    if current is not None and getattr(error, "has_record", True):
        message += f", at {shown(current)}"

    is_job_file = bool(name) and not name.endswith(".plan")
    return Failure(
        what=message + advice(error) if is_job_file else message,
        advice=error.advice if isinstance(error, UserError) else (),
        place=place,
        words=details,
        done=0,
        exception=raised.described(error, details, current) if raises else None,
    )
