"""The exceptions that this package raises within a task."""

from __future__ import annotations

from typing import Literal, TypedDict


class Wrong(Exception):
    """The job's code has returned an invalid value."""

    # Whether the value comes from the current record, and not from any of a batch.
    has_record = True
    # The attribute of an `Action` without which the job would not have failed, if there is one.
    caused_by = ""


class Unstorable(Wrong):
    """The job would not have failed if its records had gone from one function to the next without being stored."""

    caused_by = "shares"


class Joined(Wrong):
    """The job would not have failed if each file had had its own task."""

    caused_by = "joins_files"


class BoundToTask(TypeError):
    """A value cannot be pickled, because it works only in its task. It can be copied there."""


class Failure(TypedDict, total=False):
    """As `ReportedFailure` in code/src/python/interpreter/reports.rs."""

    what: str
    words: list[str]
    done: int
    exception: str | None
    precaution: str


class Forwarded(Exception):
    """A failure that another interpreter or an earlier job has described."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure["what"])
        self.failure = failure


class Restart(BaseException):
    """Ends a task so that it starts again with a precaution. A function's own `except Exception` does not catch it."""

    def __init__(self, precaution: Literal["no_helpers", "actors"], reason: str) -> None:
        super().__init__(reason)
        self.precaution = precaution
