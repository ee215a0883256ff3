"""Functions that call a service: rates, pauses, the errors that are retried, nulls, and a share of failures."""

from __future__ import annotations

import asyncio
import email.message
import os
import time
import urllib.error
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Callable

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import choose
from gristmill._calls.function import Function
from gristmill._calls.responses import retry_after, status_of
from gristmill._dataset.options import call_of
from gristmill._plan.needs import share_count
from test_calls import noted, notes


def described(**options: Any) -> Function:
    return call_of("map", len, options).function  # type: ignore[arg-type]


def error_with(**attributes: Any) -> Exception:
    error = Exception("refused")
    vars(error).update(attributes)
    return error


# Options and errors. dispatch/tests has the tests of rates and pauses in virtual time.


@pytest.mark.parametrize(
    ("options", "slots", "shares"),
    [
        ({"concurrency": 200}, 8, 200),
        ({"concurrency": 200, "rate": "100/5s"}, 8, 1),
        ({"concurrency": 200, "cost": len, "cost_rate": "9000000/s"}, 8, 1),
        ({"concurrency": 200, "rate": "300/s"}, 100, 3),
        ({"concurrency": 200, "rate": "5000/s"}, 8, 4),
        ({"concurrency": 200, "rate": "5000/s"}, 0, 1),
        ({"concurrency": 2, "rate": "5000/s"}, 100, 2),
    ],
)
def test_only_a_high_rate_is_divided(options: dict[str, Any], slots: int, shares: int) -> None:
    cluster: Any = SimpleNamespace(slots=lambda: slots)
    assert share_count([described(**options)], cluster) == shares


def test_functions_without_these_options_stay_as_they_were() -> None:
    function = described(concurrency=200, retries=5, timeout=30, on_error="skip")
    assert not function.has_gate


@pytest.mark.each_version
def test_statuses_and_pauses_are_found_in_errors() -> None:
    headers = email.message.Message()
    headers["Retry-After"] = "Thu, 01 Jan 1970 00:01:40 GMT"
    of_urllib = urllib.error.HTTPError("url", 503, "later", headers, None)
    wrapped = RuntimeError()
    wrapped.__cause__ = of_urllib

    for error, expected in [
        (of_urllib, (503, 10)),
        (wrapped, (503, 10)),
        (error_with(status=429, headers={"RETRY-AFTER": "3"}), (429, 3)),
        (error_with(headers={"retry-after": "2", "retry-after-ms": "1500"}), (None, 1.5)),
        (error_with(retry_after=2.5), (None, 2.5)),
        (error_with(code=189), (None, 0)),
        (error_with(status="bad", headers=7, response=None), (None, 0)),
        *((error_with(headers={"Retry-After": text}), (None, 0)) for text in ("soon", "", "-1", "nan", "Thu, 01 Jan 1970 00:00:01 GMT")),
    ]:
        assert (status_of(error), retry_after(error, now=90)) == expected


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"rate": 100}, "as in rate='500/min'"),
        ({"rate": "100/week"}, "as in rate='500/min'"),
        ({"rate": "0/s"}, "an amount above 0"),
        ({"rate": "1/0s"}, "a period above 0"),
        ({"cost": len}, "need each other"),
        ({"cost": 5, "cost_rate": "9/s"}, "cost takes a function"),
        ({"retry_on": OSError}, "add retries"),
        ({"retries": 1, "retry_on": ["429"]}, "not '429'"),
        ({"retries": 1, "retry_on": int}, "classes of exceptions"),
        ({"max_pause": -1}, "from 0 to 3600"),
        ({"max_failures": 5, "on_error": "skip"}, "such as 0.05"),
        ({"max_failures": 0.1}, "needs on_error"),
        ({"on_error": "null"}, "for with_column and map_values"),
    ],
)
@pytest.mark.all_cases
def test_wrong_options_are_refused_with_a_remedy(options: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        described(**options)


# Jobs.


def in_style(style: str, function: Callable[[Any], Any]) -> tuple[Any, dict[str, Any]]:
    """A function and the options with which it runs in this way."""

    async def awaitable(record: Any) -> Any:
        await asyncio.sleep(0)
        return function(record)

    if style == "async":
        return awaitable, {"concurrency": 20}
    return function, {"in its task": {}, "serial": {"interpreters": 1}, "threads": {"concurrency": 20}}[style]


@pytest.mark.parametrize(
    ("style", "limit"),
    [
        ("serial", {"rate": "1/0.05s"}),
        ("threads", {"cost": lambda row: row["tokens"], "cost_rate": "5/0.05s"}),
        ("async", {"rate": "1/0.05s"}),
    ],
)
def test_retries_wait_for_the_rate_too(style: str, limit: dict[str, Any]) -> None:
    note = notes()

    def ask(row: dict[str, int]) -> int:
        note(f"{row['id']} {time.monotonic()}")
        if row["id"] % 2:
            raise OSError
        return 1

    function, options = in_style(style, ask)
    pq.write_table(pa.table({"id": range(8), "tokens": [5] * 8}), "rows.parquet")
    started = time.monotonic()
    asked = gm.read_parquet("rows.parquet").with_column("answer", function, retries=1, on_error="null", **options, **limit)
    assert [row["answer"] for row in asked.collect()] == [1, None] * 4

    # A slow machine only makes calls later.
    times = sorted(float(line.split()[1]) for line in noted())
    assert len(times) == 12 and all(time_ >= started + n * 0.05 for n, time_ in enumerate(times))


@pytest.mark.slow
@pytest.mark.one_version
@pytest.mark.parametrize("style", ["serial", "async"])
def test_a_pause_does_not_count_against_the_timeout(style: str) -> None:
    def ask(record: str) -> str:
        if not os.path.exists(marker):
            Path(marker).touch()
            raise urllib.error.HTTPError("url", 429, "", {"Retry-After": "3000"}, None)  # type: ignore[arg-type]
        return record

    marker = os.path.abspath("refused")
    function, options = in_style(style, ask)
    assert gm.from_list(["a"]).map(function, retries=1, timeout=3, max_pause=3.5, **options).collect() == ["a"]


@pytest.mark.parametrize("style", ["in its task", "async"])
@pytest.mark.parametrize("retry_on", [[KeyError, 429], lambda error: not isinstance(error, PermissionError)])
def test_only_the_chosen_errors_are_retried(style: str, retry_on: Any) -> None:
    note = notes()

    def ask(word: str) -> str:
        note(word)
        errors = {"key": KeyError(), "busy": urllib.error.HTTPError("url", 429, "", {}, None), "denied": PermissionError()}  # type: ignore[arg-type]
        if word in errors:
            raise errors[word]
        return word

    function, options = in_style(style, ask)
    words = gm.from_list(["key", "busy", "denied", "fine"], parts=1)
    assert words.map(function, retries=1, retry_on=retry_on, on_error="skip", **options).collect() == ["fine"]
    assert sorted(noted()) == ["busy", "busy", "denied", "fine", "key", "key"]


@pytest.mark.parametrize(
    ("style", "format_"), [("in its task", None), ("in its task", "pandas"), ("serial", "list"), ("threads", None), ("async", "pyarrow")]
)
def test_a_failed_cell_is_null_and_is_listed(style: str, format_: Any) -> None:
    def parse(argument: Any) -> Any:
        if format_ is None:
            return int(argument["text"])
        texts = [row["text"] for row in argument] if format_ == "list" else argument["text"]
        return [int(str(text)) for text in texts]

    function, options = in_style(style, parse)
    rows = [{"id": n, "text": text} for n, text in enumerate(["x", "1", "2", "y", "4"])]
    pq.write_table(pa.Table.from_pylist(rows), "rows.parquet")
    parsed = gm.read_parquet("rows.parquet").with_column("n", function, format=format_, on_error="null", **options)
    result = parsed.write_parquet("out")

    table = pq.read_table("out")
    assert table.to_pylist() == [{**row, "n": n} for row, n in zip(rows, [None, 1, 2, None, 4])]
    assert table.schema.field("n").type == pa.int64() and result.counters == {}
    assert [(entry["record"], entry["error"][:10]) for entry in result.skipped] == [(rows[0], "ValueError"), (rows[3], "ValueError")]


def test_a_failed_value_is_null(place: str) -> None:
    pairs = gm.from_list([("a", "1"), ("b", "x")]).map_values(int, on_error="null", rate="1000/s")
    assert pairs.collect() == [("a", 1), ("b", None)]
    assert [entry["record"] for entry in pairs.skipped] == [("b", "x")]


@pytest.mark.slow
def test_a_crash_gives_a_null_and_counts_as_a_failure() -> None:
    pairs = gm.from_list([("a", 0), ("b", 1)], parts=1)
    assert pairs.map_values(lambda n: n or os._exit(1), on_error="null", interpreters=1).collect() == [("a", None), ("b", 1)]
    with pytest.raises(gm.JobError, match="max_failures=0; the last error was the function crashed"):
        pairs.map_values(lambda n: n or os._exit(1), on_error="null", max_failures=0).collect()


def test_a_batch_that_costs_more_than_a_period_allows_is_halved() -> None:
    sizes = gm.from_list(range(8), parts=1).map_batches(lambda batch: [len(batch)], cost=len, cost_rate="5/0.01s", on_error="skip")
    assert sizes.collect() == [4, 4]
    with pytest.raises(gm.JobError, match="cost must return a number that is 0 or more, not None"):
        gm.from_list([1]).map(str, cost=lambda _: None, cost_rate="5/s", on_error="skip").collect()  # type: ignore[arg-type, return-value]


@pytest.mark.parametrize(("style", "where"), [("serial", "local"), ("threads", "in_process"), ("async", "local")])
def test_a_wrong_key_stops_the_job_early_and_keeps_the_output(style: str, where: str, request: pytest.FixtureRequest) -> None:
    note = notes()

    def ask(row: dict[str, int]) -> None:
        note(row)
        raise PermissionError("401 wrong key")

    function, options = in_style(style, ask)
    if "concurrency" in options:
        options["concurrency"] = 200
    with choose(where, request):
        rows = gm.from_list([{"id": n} for n in range(3000)], parts=4)
        rows.write_json("out")
        with pytest.raises(gm.JobError, match=r"failed for 6 of \d+ records.*PermissionError: 401 wrong key"):
            rows.with_column("answer", function, retries=1, on_error="null", max_failures=0.05, **options).write_json("out", overwrite=True)
        assert gm.read_json("out").count() == 3000 and len(noted()) <= 2 * (6 + 10)


@pytest.mark.slow
def test_failures_within_the_share_stop_nothing() -> None:
    numbers = gm.from_list(range(1, 12_001), parts=1).map(lambda n: 1 / (n % 10), on_error="skip", max_failures=0.2, interpreters=1)
    assert numbers.count() == 10_800 and numbers.bad_records == 1200


def test_all_calls_are_in_flight_once_one_has_succeeded() -> None:
    class Meeting:
        def __init__(self) -> None:
            self.arrived = 0
            self.is_full = asyncio.Event()

        async def __call__(self, n: int) -> None:
            self.arrived += 1
            if self.arrived == 50:
                self.is_full.set()
            if n:
                await self.is_full.wait()

    met = gm.from_list(range(50), parts=1).map(Meeting, concurrency=50, timeout=60, on_error="skip", max_failures=0, stateful=False)
    assert met.count() == 50


@pytest.mark.slow
@pytest.mark.parametrize(("style", "format_"), [("in its task", None), ("in its task", "list"), ("serial", None), ("async", "list")])
def test_one_success_in_any_task_prevents_the_failure(style: str, format_: Any) -> None:
    def parse(argument: Any) -> Any:
        return [int(row["text"]) for row in argument] if format_ else int(argument["text"])

    def parsed(last: str) -> int:
        rows = gm.from_list([{"text": text} for text in ["x"] * 5 + [last]], parts=3)
        return rows.with_column("n", function, format=format_, on_error="null", **options).count()

    function, options = in_style(style, parse)
    assert parsed("1") == 6
    with pytest.raises(gm.TaskError, match=r"all calls of .* ValueError: invalid literal"):
        parsed("x")
