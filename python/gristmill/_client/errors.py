"""The exceptions that a failed job raises in its caller."""

from __future__ import annotations

import contextlib
import json
import linecache
import re
from typing import Any, Iterator, Mapping

from gristmill._client.advice import advice_in, invalid_option, worded
from gristmill._client.error_classes import with_class
from gristmill._script.values import shown
from gristmill._task import raised

FRAME = re.compile(r'^  File "(.*)", line (\d+), in .*$(?!\n    )', re.MULTILINE)
# Exceptions that silently end a loop or a script. An action raises `TaskError` in their place.
SILENT = (StopIteration, StopAsyncIteration, GeneratorExit, SystemExit)
# The error of a function that takes a list for a dictionary of columns, as Ray Data's batches are.
LIST_HAS_NO_NAMES = "list indices must be integers or slices, not str"


class JobError(Exception):
    """A job failed for a reason other than an ordinary exception in its functions. An action
    re-raises those exceptions unchanged.

    Args:
        message: What has failed, and what to do.
        code: The exit code that the command line has for this failure.

    Examples:
        >>> try:
        ...     gm.read_text("missing").count()
        ... except gm.JobError as error:
        ...     print(type(error).__name__, error.code)
        InputNotFoundError 1
    """

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.code = code
        """The exit code that the command line has for this failure."""
        self.path: str | None = None
        """The file or folder that the error is about, or None."""
        self.offset: int | None = None
        """The byte of that file, after decompression, at which the job failed, or None."""
        self.advice: list[str] = []
        """The parts of the message that say which options would help."""
        # The keys of `advice.WORDS` for these parts.
        self._advice_names: set[str] = set()
        # See `UserError.caused_by`.
        self._caused_by = ""
        self._details: Any = None


class UsageError(JobError):
    """The job has invalid arguments, or exceeds a limit.

    Examples:
        >>> gm.read_text("examples/books", encoding="morse").count()
        Traceback (most recent call last):
        UsageError: ...
    """


class InputNotFoundError(JobError, FileNotFoundError):
    """An input does not exist, or the files of a cache are gone.

    Examples:
        >>> gm.read_text("missing").count()
        Traceback (most recent call last):
        InputNotFoundError: ...
    """


class DataError(JobError):
    """An input is damaged or has a bad record, or a row does not fit its output.

    Examples:
        >>> gm.read_csv("examples/shop/users.csv", types={"city": int}).collect()
        Traceback (most recent call last):
        DataError: ...
    """


class TaskError(JobError, RuntimeError):
    """A function crashed its interpreter, exceeded its memory limit or returned an invalid value.

    It is also raised for `StopIteration` and `sys.exit` in a function, which would otherwise end
    your loop or script silently.

    Examples:
        >>> import sys
        >>> try:
        ...     gm.from_list([0]).map(sys.exit).collect()
        ... except gm.TaskError as error:
        ...     print("SystemExit" in str(error))
        True
    """


class AccessError(JobError, PermissionError):
    """Permission to read or write a file was denied.

    Examples:
        >>> with gm.connect("production", python="python3"):
        ...     gm.read_text("bo/private").count()
        Traceback (most recent call last):
        AccessError: ...
    """


class OutputExistsError(JobError, FileExistsError):
    """The output already exists. See `WriteOptions` to replace the output of an earlier job, or to
    append to it.

    Examples:
        >>> gm.from_list([1]).write_text("examples")
        Traceback (most recent call last):
        OutputExistsError: ...
    """


class ClusterError(JobError):
    """The cluster cannot be reached, or has refused or cancelled the job.

    Examples:
        >>> with gm.connect("production", python="python3"):
        ...     gm.result_of("999999")
        Traceback (most recent call last):
        ClusterError: ...
    """


class CheckError(JobError):
    """`Dataset.check` has found a mistake. The message names the function, and a few records that
    prove it.

    Examples:
        >>> import random
        >>> gm.from_list([1]).map(lambda n: n + random.random()).check()
        Traceback (most recent call last):
        CheckError: the function of map (...) gives different results for the same input
    """


# Maps failure kinds to exceptions: first the kinds of `Failure::as_json` in
# src/cli/output/failure.rs, then those of a cluster's `JobError`.
KINDS: dict[str, type[JobError]] = {
    "usage": UsageError,
    "no_input": InputNotFoundError,
    "data": DataError,
    "task": TaskError,
    "denied": AccessError,
    "output_exists": OutputExistsError,
    "cluster": ClusterError,
    "task_failed": TaskError,
    "bad_record": DataError,
    "input": DataError,
    "arguments": UsageError,
    "no_worker": ClusterError,
    "cancelled": ClusterError,
}


class TaskTraceback(Exception):
    """Carries the traceback from another interpreter.

    It is attached as the `__cause__` of the re-raised exception.
    """


@contextlib.contextmanager
def hiding_key(key: str) -> Iterator[None]:
    """For an action that pairs records with this key: keeps the key out of its error's record."""
    try:
        yield
    except Exception as error:
        record = getattr(error, "record", None)
        # A reducer's error has only the key.
        pair = record if type(record) is tuple and len(record) == 2 else (record, None)
        own_key, value = pair
        if isinstance(own_key, str) and own_key == key:
            attributes = vars(error)
            del attributes["record"]
            attributes["__notes__"].remove(note_for(record))
            with_record(error, value)
        raise


def note_for(record: Any) -> str:
    return f"at the record {shown(record)}"


def with_record(error: BaseException, record: Any) -> BaseException:
    """Attaches the record to an exception, as the attribute `record` and as a note."""
    if record is not None and not hasattr(error, "record"):
        notes = [*getattr(error, "__notes__", ()), note_for(record)]
        is_list_of_rows = type(record) is list and all(type(row) is dict for row in record)
        if is_list_of_rows and raised.message_of(error) == LIST_HAS_NO_NAMES:
            notes.append('a batch is a list of records; for columns, pass format="numpy"')
        vars(error).update(record=record, __notes__=notes)
    return error


def with_source(frame: re.Match[str]) -> str:
    """Appends the source line to a traceback frame.

    Workers cannot do this for notebook cells, whose source only this process has.
    """
    file, line_number = frame.groups()
    source = linecache.getline(file, int(line_number)).strip()
    return f"{frame[0]}\n    {source}".rstrip()


def failure(report: Mapping[str, Any]) -> BaseException:
    """Builds the exception for a failure that the program reported.

    `report` has the message, exit code and kind, and possibly a place and the exception of a user
    function.
    """
    invalid = report.get("invalid")
    message = invalid_option(**invalid) if invalid else worded(report["worded"])
    exception = json.loads(report.get("exception") or "{}")
    error_class = KINDS.get(report["kind"], JobError)
    job_error = error_class(message, report["code"])
    job_error.advice = advice_in(report["worded"])
    job_error._advice_names = {part["advice"] for part in report["worded"] if "advice" in part}
    if report.get("place"):
        job_error.path = report["place"]["path"]
        job_error.offset = report["place"]["offset"]

    job_error._caused_by = exception.get("caused_by", "")
    job_error._details = exception.get("details")
    if "traceback" not in exception:
        return job_error

    error = raised.unpacked(exception["error"])
    if not isinstance(error, Exception) or isinstance(error, SILENT):
        error = job_error
    elif "class" in exception:
        error = with_class(error, *exception["class"])

    traceback = FRAME.sub(with_source, exception["traceback"])
    where = report.get("where", message)
    error.__cause__ = TaskTraceback(f"\n{traceback}\n\n{where}")
    return with_record(error, raised.unpacked(exception["record"]))


def raise_as_job_error(
    error: BaseException, current: object = None, file: str | None = None
) -> None:
    """Makes an error from a user function in this interpreter look as if it had come from a job.

    Raises `TaskError`, or annotates `error` for the caller to re-raise.
    """
    # Python turns a StopIteration that leaves a generator into a RuntimeError.
    if type(error) is RuntimeError and isinstance(error.__cause__, StopIteration):
        error = error.__cause__

    if isinstance(error, SILENT) or type(error).__name__ == "CancelledError":
        task_error = TaskError(f"a function raised {error!r}", code=3)
        failed_record = raised.record_of(error, current)
        raise with_record(task_error, failed_record) from error

    if isinstance(error, Exception):
        with_record(error, raised.record_of(error, current))
        if file:
            notes = vars(error).setdefault("__notes__", [])
            notes.append(f"in {file}")


class Calling:
    """Context manager that applies `raise_as_job_error` to calls of user functions in this
    interpreter.
    """

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        if error is not None:
            raise_as_job_error(error)
