"""Describes errors in a job's code, without the frames of the harness."""

from __future__ import annotations

import json
import traceback
from typing import Any

from gristmill_site import denied_folders

from gristmill._worker.task import Task
from gristmill._worker.values import Forwarded, Wrong, shown, state


def is_ours(path: str) -> bool:
    # Only the name of the folder is compared: Python resolves links in the paths of modules, but not in that of the program.
    return "/.harness/" in path


def without_ours(told: traceback.TracebackException | None) -> None:
    """Removes the frames of our files from a traceback and from those of its causes."""
    seen: set[int] = set()
    while told is not None and id(told) not in seen:
        seen.add(id(told))
        told.stack = traceback.StackSummary.from_list([frame for frame in told.stack if not is_ours(frame.filename)])
        told = told.__cause__ or told.__context__


def advice(error: BaseException, task: Task | None) -> str:
    """What to do about an error that comes from the way in which jobs run, or "" for any other."""
    if isinstance(error, ModuleNotFoundError) and not denied_folders(error):
        return "; ship a module of your own with --file, and packages with --requirements"
    if isinstance(error, FileNotFoundError):
        return "; a job has only the files that you ship with --file"
    if task and not task.parsed and str(error).startswith(("string indices", "'str' object has no attribute")):
        for format_ in ("csv", "json"):
            if f".{format_}" in task.name.lower():
                return f"; map gets lines of text unless you add --input-format {format_}"
    if task and task.parsed == "parquet" and str(error).startswith(("list indices", "'list' object has no attribute")):
        return '; map_batch gets a list of rows unless the file has batch_format = "pyarrow"' if task.job.map_batch else ""
    return ""


def told(error: BaseException, name: str, raises: bool) -> dict[str, Any]:
    """The description of an error in the job's code. `raises`: a Python program has started the job, and raises it again."""
    task: Task | None = state.task
    if isinstance(error, Forwarded):
        return {**(json.loads(error.args[0]) if type(error.args[0]) is bytes else error.args[0]), "done": task.done() if task else 0}
    is_raised_by_us = all(is_ours(frame.filename) for frame in traceback.extract_tb(error.__traceback__)[-1:])
    if isinstance(error, RuntimeError) and isinstance(error.__cause__, StopIteration) and is_raised_by_us:
        # Python turns a StopIteration that leaves a generator into a RuntimeError. Show the original.
        error = error.__cause__
    whole = traceback.TracebackException.from_exception(error)
    without_ours(whole)
    frames, words = whole.stack, []
    what = str(error)
    if not isinstance(error, Wrong):
        last = list(whole.format_exception_only())
        lines = (last[-1] if isinstance(error, SyntaxError) else last[0]).strip().splitlines()
        what = lines[0] if lines else type(error).__name__
        if not frames and isinstance(error, (TypeError, ValueError)) and ("unpack" in what or "unhashable" in what):
            # The code has returned an invalid value, which failed in this file.
            what = f"expected a pair of a hashable key and a value: {error}"
        else:
            words = denied_folders(error) + "".join(whole.format()).splitlines()[-40:]
    ours = [frame for frame in frames if frame.filename == name]
    if ours:
        what += f" ({name}, line {ours[-1].lineno}, in {ours[-1].name})"
    exception = None
    if raises:
        from gristmill._worker.raised import described

        exception = described(error, words)
    if task and state.at is not None and getattr(error, "has_record", True):
        what += f", at {shown(state.at)}"
    return {"what": what + advice(error, task), "words": words, "done": task.done() if task else 0, "exception": exception}
