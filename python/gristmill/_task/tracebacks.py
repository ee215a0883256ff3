"""Describes errors in a job's code, with this package's own frames removed."""

from __future__ import annotations

import importlib
import traceback

from gristmill._program import process
from gristmill._program.failures import Failure, Forwarded, Restart, Wrong
from gristmill._program.masking import masked
from gristmill._program.modules import OURS
from gristmill._program.values import shown
from gristmill._task import raised
from gristmill._task.profile import place_of


def is_ours(path: str) -> bool:
    # Compare only the folder name: Python resolves symlinks in module paths, but not in the path of
    # the main script.
    return "/.harness/" in path or path.startswith(OURS)


def denied_folders(error: BaseException) -> list[str]:
    """Lines for the error message that name the folders of `sys.path` which the sandbox hides."""
    return (
        list(importlib.import_module("gristmill_site").denied_folders(error))
        if process.is_supervised
        else []
    )


def unwrapped(error: BaseException) -> BaseException:
    """Returns the original StopIteration if Python has wrapped it in a RuntimeError, as it does
    when one leaves a generator or coroutine.
    """
    is_raised_by_us = all(
        is_ours(frame.filename) for frame in traceback.extract_tb(error.__traceback__)[-1:]
    )
    return (
        error.__cause__
        if isinstance(error, RuntimeError)
        and isinstance(error.__cause__, StopIteration)
        and is_raised_by_us
        else error
    )


def reason_of(error: BaseException) -> str:
    """Describes an exception in one line, with its location in the user's code."""
    error = unwrapped(error)
    what = (
        masked(traceback.format_exception_only(type(error), error)[0]).strip().splitlines()[0][:500]
    )
    place = place_of(list(traceback.walk_tb(error.__traceback__)))
    return f"{what} ({place})" if place else what


def without_ours(told: traceback.TracebackException | None) -> None:
    """Removes the frames of our files from a traceback and from those of its causes."""
    seen: set[int] = set()
    while told is not None and id(told) not in seen:
        seen.add(id(told))
        told.stack = traceback.StackSummary.from_list(
            [frame for frame in told.stack if not is_ours(frame.filename)]
        )
        told = told.__cause__ or told.__context__


def advice(error: BaseException) -> str:
    """Advice for an error caused by the job's environment, such as a file that was not shipped. ""
    for any other error.
    """
    if isinstance(error, ModuleNotFoundError) and not denied_folders(error):
        return "; ship a module of your own with --file, and packages with --requirements"
    return (
        "; a job has only the files that you ship with --file"
        if isinstance(error, FileNotFoundError)
        else ""
    )


def described(
    error: BaseException,
    at: object = None,
    name: str = "",
    raises: bool = True,
    input_: str | None = None,
) -> Failure:
    """Describes an error that the job's code raised at record `at` of `input_`.

    `name` is the job file's name. `raises` means that a Python caller will re-raise the exception.
    """
    if isinstance(error, Forwarded):
        return error.failure.copy()
    if isinstance(error, Restart):
        return Failure(what=str(error), words=[], done=0, precaution=error.precaution)

    error = unwrapped(error)
    whole = traceback.TracebackException.from_exception(error)
    without_ours(whole)
    frames = whole.stack
    words = []
    what = raised.message_of(error) or ""
    if not isinstance(error, Wrong):
        last = list(whole.format_exception_only())
        lines = (last[-1] if isinstance(error, SyntaxError) else last[0]).strip().splitlines()
        what = lines[0] if lines else type(error).__name__
        if (
            not frames
            and isinstance(error, (TypeError, ValueError))
            and ("unpack" in what or "unhashable" in what)
        ):
            # The job's code returned an invalid value, which then failed inside this package.
            what = f"expected a pair of a hashable key and a value: {error}"
        else:
            words = denied_folders(error) + "".join(whole.format()).splitlines()[-40:]

    ours = [frame for frame in frames if frame.filename == name]
    if ours:
        what += f" ({name}, line {ours[-1].lineno}, in {ours[-1].name})"

    words += [f"in {input_}"] if input_ else []
    if at is not None and getattr(error, "has_record", True):
        what += f", at {shown(at)}"

    return Failure(
        what=what + advice(error),
        words=words,
        done=0,
        exception=raised.described(error, words, at) if raises else None,
    )
