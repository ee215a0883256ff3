"""The exceptions that this package raises within a task."""

from __future__ import annotations

from typing import Literal, TypedDict


class Wrong(Exception):
    """The job's code has returned an invalid value."""

    # Whether the value can be attributed to the current record, rather than to some record in a batch.
    has_record = True
    # The `Action` attribute that caused the failure, or "". The action retries with that attribute turned off.
    caused_by = ""


class Unstorable(Wrong):
    """The job failed only because its records were stored between two functions."""

    caused_by = "shares"


class Joined(Wrong):
    """The job failed only because several files shared a task."""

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
