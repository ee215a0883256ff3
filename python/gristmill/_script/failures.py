"""The exceptions that this package raises within a task."""

from __future__ import annotations

from typing import Literal, Mapping, Sequence, TypedDict


class UserError(Exception):
    """The job's code has returned an invalid value."""

    # Whether the invalid value is known to come from the current record. If false, it may come from
    # any record of a batch.
    has_record = True
    # What the action may change to run again, or "". `details` must fit into JSON.
    caused_by = ""
    details: object = None
    # For a message that quotes the program: see `Failure.advice`.
    advice: Sequence[tuple[str, Mapping[str, int]]] = ()


class Unstorable(UserError):
    """The job failed only because its records were stored between two functions."""

    caused_by = "storing"


class FilesShareTask(UserError):
    """The job failed only because several files shared a task."""

    caused_by = "joins_files"


class KeepsState(UserError):
    """A function has changed something that it holds, and the user has declared no state."""

    caused_by = "state"
    has_record = False

    def __init__(self, message: str, changes: list[tuple[int, str, str]]) -> None:
        """Each change has the number of a function, and the text and variable of a `Path`."""
        super().__init__(message)
        self.details = changes


class BoundToTask(TypeError):
    """A value cannot be pickled, because it works only inside its task, like an open file.

    It can still be deep-copied there.
    """


class Place(TypedDict, total=False):
    """Mirrors `Place` in engine/src/error/message.rs."""

    reason: str
    exception: str
    function: str
    file: str
    line: int | None


class Failure(TypedDict, total=False):
    """Mirrors `SentFailure` in runners/src/python/interpreter/reports.rs."""

    what: str
    # The name of each piece of advice in `what`, with the "start" and "end" of its bytes.
    advice: Sequence[tuple[str, Mapping[str, int]]]
    place: Place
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
