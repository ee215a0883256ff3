"""The errors behind an exception: what `retry_on` and pauses find in them, and what the caller gets. `test_clients.py` has real ones."""

from __future__ import annotations

import asyncio
import builtins
import concurrent.futures
import socket
import sys
import time
import urllib.error
from typing import Any

import gristmill as gm
import pytest
from gristmill._calls.responses import retry_after
from test_services import described, error_with

needs_groups = pytest.mark.skipif(sys.version_info < (3, 11), reason="has no groups of exceptions")


def is_retried(error: BaseException, *kinds: type | int) -> bool:
    return described(retries=1, retry_on=kinds).is_retried(error)


def caused(error: Exception, cause: Exception) -> Exception:
    error.__cause__ = cause
    return error


def group_of(*members: Exception) -> Any:
    return builtins.ExceptionGroup("several", members)


@pytest.mark.each_version
def test_the_timeouts_of_python_are_one_kind() -> None:
    for error in (socket.timeout(), asyncio.TimeoutError(), concurrent.futures.TimeoutError()):
        assert is_retried(error, TimeoutError) and is_retried(error, OSError) and not is_retried(error, ConnectionError, 408)


def test_a_cause_counts_unless_its_error_has_an_answer_of_its_own() -> None:
    busy = error_with(status=429, retry_after=9)
    assert is_retried(caused(ValueError(), KeyError()), KeyError) and is_retried(caused(ValueError(), busy), 429)

    final = caused(error_with(status=400, retry_after=1), busy)
    assert not is_retried(final, 429) and retry_after(final, now=0) == 1

    circle = ValueError()
    assert not is_retried(caused(circle, circle), KeyError, 429)


def test_an_error_in_a_handler_is_not_the_handled_error() -> None:
    with pytest.raises(KeyError) as raised:
        try:
            raise TimeoutError
        except TimeoutError:
            raise KeyError  # noqa: B904
    assert not is_retried(raised.value, TimeoutError)


@needs_groups
def test_any_member_of_a_group_counts_and_the_longest_wait() -> None:
    group = group_of(error_with(status=503, retry_after=2), group_of(KeyError(), error_with(status=429, retry_after=5)))
    assert [is_retried(group, kind) for kind in (503, 429, KeyError, 400, OSError)] == [True, True, True, False, False]
    assert retry_after(group, now=0) == 5


@pytest.mark.parametrize("options", [{}, {"concurrency": 2}])
def test_a_retry_comes_after_the_wait(options: dict[str, Any], tmp_path: Any) -> None:
    deadline = tmp_path / "deadline"

    def ask(word: str) -> str:
        if not deadline.exists():
            deadline.write_text(str(time.monotonic() + 0.5))
        if time.monotonic() < float(deadline.read_text()):
            raise urllib.error.HTTPError("url", 429, "", {"retry-after-ms": "600"}, None)  # type: ignore[arg-type]
        return word

    assert gm.from_list(["rye"]).map(ask, retries=1, **options).collect() == ["rye"]


@needs_groups
def test_the_members_of_a_group_keep_their_classes_at_the_caller(place: str) -> None:
    class Refused(Exception):
        def __init__(self, *, status: int) -> None:
            super().__init__(f"status {status}")
            self.status = status

    def fail(_: int) -> None:
        inner = builtins.ExceptionGroup("inner", [Refused(status=429)])
        raise builtins.ExceptionGroup("outer", [KeyError("rye"), inner])

    with pytest.raises(builtins.ExceptionGroup, match="outer") as raised:
        gm.from_list([1]).map(fail).collect()
    first, inner = raised.value.exceptions
    (refused,) = inner.exceptions
    assert (repr(first), type(refused), refused.status) == ("KeyError('rye')", Refused, 429)


@needs_groups
def test_a_skipped_record_names_the_first_error_of_its_group() -> None:
    def fail(number: int) -> int:
        if number:
            raise builtins.ExceptionGroup("several", [KeyError("rye"), OSError()])
        return number

    numbers = gm.from_list([0, 1]).map(fail, on_error="skip")
    assert numbers.collect() == [0] and numbers.skipped.first()["error"].startswith("KeyError: 'rye'")


@pytest.mark.slow
def test_a_class_that_is_made_in_a_function_arrives_with_its_name_and_base(place: str) -> None:
    def fail(_: int) -> None:
        raise type("NoGrain", (KeyError,), {})("rye")

    with pytest.raises(KeyError, match="rye") as raised:
        gm.from_list([1]).map(fail).collect()
    assert type(raised.value).__name__ == "NoGrain"
