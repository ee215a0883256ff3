"""Finds a service's status and the wait that it asks for in an exception, without importing any
client library.

aiohttp and urllib keep both in the exception. httpx, requests, openai and anthropic keep them in
its `response`. botocore's `response` is a dictionary. Google's services name the wait in the body.
"""

from __future__ import annotations

import contextlib
import functools
import re
from datetime import timezone
from typing import Any, Iterator, Mapping

from gristmill._calls.causes import nearest

HTTP_STATUSES = range(100, 600)
STATUS_NAMES = ("status_code", "status", "HTTPStatusCode")
# The packages whose errors have the status as `code`. Others use that name for other numbers.
WITH_CODES = ("urllib", "google")
HEADERS_NAMES = ("headers", "HTTPHeaders", "litellm_response_headers")
MILLISECONDS_HEADERS = ("retry-after-ms", "x-amz-retry-after")
# google-genai has the parsed body as `details`. litellm quotes the body in `message`.
BODY_NAMES = ("details", "message")
# The field of `google.rpc.RetryInfo`, in JSON or in the text of a dictionary.
RETRY_DELAY = re.compile(r"""retryDelay["']: *["']([\d.]+)s""")
# The seconds for which a service can make calls wait, unless `max_pause` says otherwise.
PAUSE = 60.0


def part_of(holder: Any, name: str) -> Any:
    try:
        if isinstance(holder, Mapping):
            return holder.get(name)
        return getattr(holder, name, None)
    except Exception:
        # A property must not replace the error that is being handled.
        return None


def parts_named(error: BaseException, names: tuple[str, ...]) -> Iterator[Any]:
    """Yields the attributes with these names, of the exception and of its response."""
    response = part_of(error, "response")
    for holder in (error, response, part_of(response, "ResponseMetadata")):
        parts = (part_of(holder, name) for name in names)
        yield from (part for part in parts if part is not None)


def own_status(error: BaseException) -> int | None:
    candidates = list(parts_named(error, STATUS_NAMES))
    package, _, _ = str(type(error).__module__).partition(".")
    if package in WITH_CODES:
        candidates.append(part_of(error, "code"))

    for status in candidates:
        if isinstance(status, int) and status in HTTP_STATUSES:
            return int(status)
    return None


def statuses_of(error: BaseException) -> Iterator[int]:
    """Only a group of exceptions can have several."""
    return nearest(error, own_status)


def status_of(error: BaseException) -> int | None:
    return next(statuses_of(error), None)


def possible_waits(error: BaseException, now: float) -> Iterator[float]:
    """Yields the seconds in each place of an exception that may have a wait, the best first."""
    for value in parts_named(error, ("retry_after",)):
        yield seconds_in(value, now)

    for headers in parts_named(error, HEADERS_NAMES):
        values = by_lower_case_name(headers)
        for name in MILLISECONDS_HEADERS:
            yield number_in(values.get(name)) / 1000
        yield seconds_in(values.get("retry-after"), now)

    for body in parts_named(error, BODY_NAMES):
        if type(body) in (str, dict, list):
            yield from map(number_in, RETRY_DELAY.findall(str(body)))


def own_wait(error: BaseException, now: float) -> float:
    return next(filter(None, possible_waits(error, now)), 0.0)


def retry_after(error: BaseException, now: float) -> float:
    """The seconds that a service has asked to wait, or 0. `now` is in seconds since 1970."""
    waits = nearest(error, functools.partial(own_wait, now=now))
    return max(waits, default=0.0)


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
