"""The exceptions that this package raises within a task."""

from __future__ import annotations

from typing import Literal, TypedDict


class UserError(Exception):
    """The job's code has returned an invalid value."""

    # Whether the invalid value is known to come from the current record. If false, it may come from
    # any record of a batch.
    has_record = True
    # The `Action` attribute that caused the failure, or "". The action retries with that attribute
    # turned off.
    caused_by = ""


class Unstorable(UserError):
    """The job failed only because its records were stored between two functions."""

    caused_by = "shares"


class FilesShareTask(UserError):
    """The job failed only because several files shared a task."""

    caused_by = "joins_files"


class BoundToTask(TypeError):
    """A value cannot be pickled, because it works only inside its task, like an open file.

    It can still be deep-copied there.
    """


class Failure(TypedDict, total=False):
    """Mirrors `ReportedFailure` in runners/src/python/interpreter/reports.rs."""

    what: str
    words: list[str]
    done: int
    exception: str | None
    precaution: str


class Forwarded(Exception):
    """Wraps a `Failure` that was reported by another interpreter or by an earlier job."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(failure["what"])
        self.failure = failure


class Restart(BaseException):
    """Ends a task so that it starts again with a precaution.

    A function's own `except Exception` does not catch it.
    """

    def __init__(self, precaution: Literal["no_helpers", "actors"], reason: str) -> None:
        super().__init__(reason)
        self.precaution = precaution
