"""The exceptions of jobs, as their caller gets them."""

from __future__ import annotations

import linecache
import re
from typing import Any, Iterable

from gristmill._worker import raised
from gristmill._worker.values import shown

# Flags that messages of the program name, and that are arguments here.
FLAGS = re.compile(r"--(overwrite|skip-bad-records|memory|temp-dir|encoding|columns)\b( [A-Z]+\b)?")
FRAME = re.compile(r'^  File "(.*)", line (\d+), in .*$(?!\n    )', re.MULTILINE)


class JobError(Exception):
    """A job has failed, and not by an exception of its functions."""

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.code = code
        """The exit code that the command line has for this failure."""


class TaskTraceback(Exception):
    """The traceback of an exception in another interpreter, as its cause."""


def with_record(error: BaseException, record: Any) -> BaseException:
    """Gives an exception the attribute `record`, and a note about it."""
    if record is not None and not hasattr(error, "record"):
        vars(error).update(record=record, __notes__=[*getattr(error, "__notes__", ()), f"at the record {shown(record)}"])
    return error


def with_source(frame: re.Match[str]) -> str:
    """Adds the line of a frame. Only this interpreter has those of a notebook."""
    return f"{frame[0]}\n    {linecache.getline(frame[1], int(frame[2])).strip()}".rstrip()


def failure(message: str, code: int, log: Iterable[str] = ()) -> BaseException:
    """The exception for a job that has failed with this message. `log` has the last lines of its tasks."""
    for summary, traceback, error, record in filter(None, map(raised.of_line, reversed(list(log)))):
        # An earlier attempt may have failed for another reason. Messages escape control characters.
        if re.split(r"[^ -~]", summary[:200])[0] in message:
            error = with_record(error or JobError(message, code), record)
            place = re.search(r" in (\S+ near byte \d+)", message)
            where = f"\nin {place[1]}" if place else ""
            error.__cause__ = TaskTraceback(f"\n{FRAME.sub(with_source, traceback)}{where}")
            return error
    return JobError(FLAGS.sub(lambda flag: flag[1].replace("-", "_") + ("=True" if flag[1] == "overwrite" else "=..."), message), code)
