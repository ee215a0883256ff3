"""The errors and answers of real client libraries. `test_clients.py` runs these tests."""

from __future__ import annotations

import asyncio
import json
import sys
import time
import warnings
from typing import Any, Callable, Iterator

import gristmill as gm
import pytest
from gristmill._calls.copies import packed, unpacked
from gristmill._calls.responses import retry_after
from gristmill._client.errors import failure
from gristmill._codec.types import dumped
from gristmill._dataset.options import call_of
from gristmill._task.raised import described
from libraries import (
    ASKS,
    Clients,
    Grain,
    answer_of,
    bedrock_client,
    with_async_httpx,
    with_botocore,
    with_gemini,
    with_openai,
)
from service import CLOSED, GRAIN, WAIT, Service

# The kinds of `retry_on` that must choose each mishap.
CHOSEN_BY = {
    "busy": 429,
    "down": 503,
    "wrong": 400,
    "silent": TimeoutError,
    "stalled": TimeoutError,
    "cut": ConnectionError,
    "torn": ConnectionError,
    "refused": ConnectionError,
}
# After these mishaps the library sleeps for seconds, and tries again by itself.
LEFT_OUT = [("async_gemini", "cut"), ("async_gemini", "refused")]
HOSTS = set()


def note_host(event: str, arguments: tuple[Any, ...]) -> None:
    if event == "socket.getaddrinfo":
        HOSTS.add(arguments[0])


sys.addaudithook(note_host)


@pytest.fixture
def service() -> Iterator[Service]:
    with Service() as server:
        yield server
        server.shutdown()
    assert HOSTS <= {"127.0.0.1", b"127.0.0.1"}


def error_of(call: Callable[[], object]) -> Exception:
    with pytest.raises(Exception) as raised:  # noqa: B017
        call()
    return raised.value


def error_after(mishap: str, library: str, service: Service) -> Exception:
    url = CLOSED if mishap == "refused" else service.url
    seconds = 0.1 if CHOSEN_BY[mishap] is TimeoutError else 120
    return error_of(lambda: answer_of(ASKS[library], url, f"do:{mishap}", seconds))


def is_retried(error: BaseException, kind: type | int) -> bool:
    return call_of("map", len, {"retries": 1, "retry_on": kind}).function.is_retried(error)


def at_caller(error: BaseException) -> Any:
    """What an action raises if a function has raised this error in another interpreter."""
    return failure({"worded": [], "kind": "task", "code": 3, "exception": described(error, [], None)})


@pytest.mark.parametrize("library", ASKS)
def test_an_error_is_retried_by_its_kind_and_reaches_the_caller(library: str, service: Service) -> None:
    for mishap, kind in CHOSEN_BY.items():
        if (library, mishap) in LEFT_OUT:
            continue

        error = error_after(mishap, library, service)
        choosing = {other for other in CHOSEN_BY.values() if is_retried(error, other)}
        if kind is TimeoutError:
            # Some libraries also call a timeout a connection error.
            choosing.discard(ConnectionError)
        assert choosing == {kind}, mishap
        assert retry_after(error, time.time()) == (WAIT if mishap == "busy" else 0), mishap

        copy = at_caller(error)
        assert type(copy).__name__ == type(error).__name__ and isinstance(copy, type(error)), mishap
        for name in ("status_code", "status", "code", "message", "body", "details"):
            assert getattr(copy, name, None) == getattr(error, name, None), (mishap, name)
        # The copy has the headers too.
        assert retry_after(copy, time.time()) == retry_after(error, time.time()), mishap


@pytest.mark.skipif(sys.version_info < (3, 11), reason="has no TaskGroup")
def test_errors_within_a_group_count(service: Service) -> None:
    async def in_group(library: str) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(ASKS[library](service.url, "do:busy", 120))

    for library in ("async_openai", "async_gemini", "aiohttp"):
        group: Any = error_of(lambda: asyncio.run(in_group(library)))  # noqa: B023
        assert (is_retried(group, 429), is_retried(group, 503), retry_after(group, time.time())) == (True, False, WAIT)

        (member,) = group.exceptions
        (copy,) = at_caller(group).exceptions
        assert (type(copy), str(copy)) == (type(member), str(member))


def test_the_error_of_a_fallback_is_not_taken_for_the_first_error(service: Service) -> None:
    def with_fallback() -> None:
        try:
            ASKS["requests"](service.url, "do:busy", 120)
        except OSError:
            ASKS["requests"](CLOSED, "do:fine", 120)

    error = error_of(with_fallback)
    assert (is_retried(error, ConnectionError), is_retried(error, 429), retry_after(error, time.time())) == (True, False, 0)


@pytest.mark.parametrize("library", [name for name in ASKS if name.endswith(("openai", "anthropic", "gemini", "litellm"))])
def test_an_answer_can_be_sent_and_written(library: str, service: Service) -> None:
    answer = answer_of(ASKS[library], service.url, "do:fine")
    copy = unpacked(packed(answer))
    assert (type(copy), copy) == (type(answer), answer)

    with warnings.catch_warnings():
        warnings.simplefilter("error")
        fields = dumped(copy)
    assert json.dumps(json.dumps(GRAIN)) in json.dumps(fields)


# Jobs.


def test_a_parsed_answer_is_paid_once_for_all_actions(service: Service) -> None:
    url = service.url
    own = with_openai(url, "do:fine", 120)
    fields = own.model_dump(warnings=False)
    assert fields["choices"][0]["message"]["parsed"] == GRAIN

    def ask(row: dict[str, str]) -> Any:
        return with_openai(url, row["prompt"], 120)

    with gm.local(checkpoint="paid", threads=1):
        rows = gm.from_list([{"prompt": "do:down:1"}]).with_column("answer", ask, rate="100/s", retries=1, retry_on=[503], version="1")
        (row,) = rows.collect()
        rows.write_json("json")
        rows.write_parquet("parquet")

    assert row["answer"] == own and row["answer"].choices[0].message.parsed == Grain(**GRAIN)
    assert gm.read_json("json").first()["answer"] == gm.read_parquet("parquet").first()["answer"] == fields
    assert service.prompts == ["do:fine", "do:down:1", "do:down:1"]


def test_async_calls_outlast_mishaps(service: Service) -> None:
    url = service.url

    async def ask(prompt: str) -> Any:
        return await with_async_httpx(url, prompt, 120)

    prompts = gm.from_list(["do:down:1", "do:cut:1", "do:torn:1", "do:wrong:1"])
    answers = prompts.map(ask, concurrency=4, retries=1, retry_on=[503, ConnectionError], on_error="skip")
    assert answers.collect() == [GRAIN] * 3 and service.prompts.count("do:wrong:1") == 1


def test_the_caller_catches_the_classes_of_its_library(service: Service) -> None:
    from google.genai import errors

    url = service.url
    prompts = gm.from_list(["do:busy"])
    error: Any = error_of(prompts.map(lambda prompt: with_gemini(url, prompt, 120)).collect)
    assert (type(error), error.code, error.response.status_code) == (errors.ClientError, 429, 429)

    client = bedrock_client(url, 120)
    error = error_of(prompts.map(lambda prompt: with_botocore(url, prompt, 120)).collect)
    assert isinstance(error, client.exceptions.ThrottlingException) and not isinstance(error, client.exceptions.ValidationException)
    assert error.response["Error"]["Code"] == "ThrottlingException"


def test_clients_are_not_taken_for_state(service: Service) -> None:
    """Concurrent calls are refused if they change their instance."""
    prompts = gm.from_list([f"do:fine:{number}" for number in range(6)], parts=2)
    assert prompts.map(Clients, args=[service.url], concurrency=3).collect() == [GRAIN] * 6
    assert len(service.prompts) == 6 * 6
