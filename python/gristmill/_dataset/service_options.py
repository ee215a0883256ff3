"""Checks the options of a function that calls a service, and converts them to their fields in
`Function`.
"""

from __future__ import annotations

import re
from typing import Any, Mapping

from gristmill._calls.function import Function, Rate, RetryOn
from gristmill._calls.responses import HTTP_STATUSES, PAUSE
from gristmill._client import argument_types
from gristmill._plan.captures import is_async

NUMBER = r"\d+(?:_\d+)*(?:\.\d+)?"
RATE = re.compile(rf"(?P<amount>{NUMBER}) */ *(?P<count>{NUMBER})? *(?P<unit>[a-z]+)")
DAY = 86_400
SECONDS = {"s": 1, "second": 1, "min": 60, "minute": 60, "h": 3600, "hour": 3600, "day": DAY}
# The maximum of `max_pause`, in seconds.
MAX_PAUSE = 3600.0


def rate_of(name: str, text: Any) -> Rate | None:
    if text is None:
        return None

    match = RATE.fullmatch(text.strip()) if isinstance(text, str) else None
    if not match or match["unit"] not in SECONDS:
        raise ValueError(
            f"{name} takes an amount and a period in s, min, h or day, "
            f"as in {name}='500/min' or {name}='100/5s', not {text!r}"
        )

    amount = float(match["amount"])
    seconds = float(match["count"] or 1) * SECONDS[match["unit"]]
    if not (amount and 0 < seconds <= DAY):
        raise ValueError(
            f"{name} needs an amount above 0, and a period above 0 and at most a day, not {text!r}"
        )
    return amount, seconds


def is_exception_class(value: object) -> bool:
    return isinstance(value, type) and issubclass(value, BaseException)


def check_is_sync(name: str, function: Any) -> None:
    if not callable(function) or is_async(function):
        raise TypeError(f"{name} takes a function that is not async, not {function!r}")


def retry_on_of(options: Mapping[str, Any]) -> RetryOn | None:
    retry_on = options.get("retry_on")
    if retry_on is None:
        return None
    if not options.get("retries"):
        raise TypeError("retry_on chooses the errors to retry; add retries=...")

    if callable(retry_on) and not isinstance(retry_on, type):
        check_is_sync("retry_on", retry_on)
        predicate: RetryOn = retry_on
        return predicate

    is_collection = isinstance(retry_on, (list, tuple, set, frozenset, range))
    kinds = tuple(retry_on) if is_collection else (retry_on,)
    for kind in kinds:
        is_status = isinstance(kind, int) and kind in HTTP_STATUSES
        if not (is_status or is_exception_class(kind)):
            raise TypeError(
                "retry_on takes classes of exceptions and HTTP statuses, as in "
                f"retry_on=[TimeoutError, 429], or a function of the exception, not {kind!r}"
            )
    return kinds


def max_pause_of(options: Mapping[str, Any], has_rate: bool) -> float | None:
    seconds: float | None = options.get("max_pause")
    if seconds is None:
        return PAUSE if has_rate else None

    argument_types.check_number("max_pause", seconds)
    if not 0 <= seconds <= MAX_PAUSE:
        raise ValueError(f"max_pause must be from 0 to {MAX_PAUSE:g} seconds, not {seconds}")
    return seconds


def max_failures_of(options: Mapping[str, Any]) -> float | None:
    share: float | None = options.get("max_failures")
    if share is None:
        return None

    argument_types.check_number("max_failures", share)
    if not 0 <= share <= 1:
        raise ValueError(f"max_failures is a share from 0 to 1, such as 0.05, not {share}")
    if options.get("on_error", "raise") == "raise":
        raise TypeError(
            "max_failures needs on_error='skip' or on_error='null'; "
            "otherwise the first failure stops the job"
        )
    return share


def with_service_options(function: Function, options: Mapping[str, Any]) -> Function:
    rate = rate_of("rate", options.get("rate"))
    cost = options.get("cost")
    cost_rate = rate_of("cost_rate", options.get("cost_rate"))
    if (cost is None) != (cost_rate is None):
        raise TypeError(
            "cost and cost_rate need each other, as in cost=count_tokens, cost_rate='200000/min'"
        )
    if cost is not None:
        check_is_sync("cost", cost)

    gives_nulls = options.get("on_error") == "null"
    if gives_nulls and function.column is None and function.method != "map_values":
        raise TypeError(
            f"on_error='null' is for with_column and map_values, because {function.method} has no "
            "cell to leave empty; use one of those, or on_error='skip'"
        )

    return function._replace(
        rate=rate,
        cost=cost,
        cost_rate=cost_rate,
        max_pause=max_pause_of(options, has_rate=bool(rate or cost_rate)),
        retry_on=retry_on_of(options),
        gives_nulls=gives_nulls,
        max_failures=max_failures_of(options),
    )
