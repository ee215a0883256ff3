"""Finds a service's status and `Retry-After` in an exception, without importing any client library.

aiohttp and urllib keep both in the exception. httpx, requests, openai and anthropic keep them in
its `response`. botocore's `response` is a dictionary.
"""

from __future__ import annotations

import contextlib
from datetime import timezone
from typing import Any, Iterator, Mapping

# Maximum exceptions of a chain of causes that are searched.
MAX_CAUSES = 8
HTTP_STATUSES = range(100, 600)
STATUS_NAMES = ("status_code", "status", "HTTPStatusCode")
HEADERS_NAMES = ("headers", "HTTPHeaders")


def part_of(holder: Any, name: str) -> Any:
    try:
        if isinstance(holder, Mapping):
            return holder.get(name)
        return getattr(holder, name, None)
    except Exception:
        # A property must not replace the error that is being handled.
        return None


def with_causes(error: BaseException) -> Iterator[BaseException]:
    """Yields an exception, and then those that it was raised `from`."""
    for _ in range(MAX_CAUSES):
        yield error
        if error.__cause__ is None:
            return
        error = error.__cause__


def parts_named(error: BaseException, names: tuple[str, ...]) -> Iterator[Any]:
    """Yields the attributes with these names: of the exception, of its response, and likewise of
    its causes.
    """
    for cause in with_causes(error):
        response = part_of(cause, "response")
        for holder in (cause, response, part_of(response, "ResponseMetadata")):
            parts = (part_of(holder, name) for name in names)
            yield from (part for part in parts if part is not None)


def status_of(error: BaseException) -> int | None:
    # In Python 3.8, urllib's errors have only `code`. Other libraries use that name for numbers
    # that are no HTTP status.
    of_urllib = [cause for cause in with_causes(error) if type(cause).__module__ == "urllib.error"]
    codes = [part_of(cause, "code") for cause in of_urllib]

    for status in (*parts_named(error, STATUS_NAMES), *codes):
        if isinstance(status, int) and status in HTTP_STATUSES:
            return status
    return None


def retry_after(error: BaseException, now: float) -> float:
    """The seconds that a service has asked to wait, or 0. `now` is in seconds since 1970."""
    for value in parts_named(error, ("retry_after",)):
        seconds = seconds_in(value, now)
        if seconds:
            return seconds

    for headers in parts_named(error, HEADERS_NAMES):
        values = by_lower_case_name(headers)
        milliseconds = number_in(values.get("retry-after-ms"))
        seconds = milliseconds / 1000 or seconds_in(values.get("retry-after"), now)
        if seconds:
            return seconds
    return 0.0


def by_lower_case_name(headers: Any) -> dict[str, Any]:
    try:
        return {name.lower(): value for name, value in headers.items()}
    except Exception:
        return {}


def number_in(value: Any) -> float:
    """A positive number, or else 0."""
    try:
        number = float(value)
    except (TypeError, ValueError, OverflowError):
        return 0.0
    return number if number > 0 else 0.0


def seconds_in(value: Any, now: float) -> float:
    """Reads a number of seconds or an HTTP date. Returns 0 for anything else."""
    seconds = number_in(value)
    if seconds or not isinstance(value, str):
        return seconds

    # Imported lazily, because it takes milliseconds.
    from email.utils import parsedate_to_datetime

    with contextlib.suppress(TypeError, ValueError, OverflowError):
        date = parsedate_to_datetime(value)
        date = date.replace(tzinfo=date.tzinfo or timezone.utc)
        return max(date.timestamp() - now, 0.0)
    return 0.0
