"""What the dispatcher decides for all interpreters of a function. dispatch/tests has its cases in virtual time."""

from __future__ import annotations

import asyncio
import os
import random
import time
from pathlib import Path
from typing import Any, Iterator

import gristmill as gm
import pytest
from test_calls import noted, notes


def test_interpreters_share_a_rate_that_has_fewer_calls_than_they_are() -> None:
    started = time.monotonic()
    times = gm.from_list(range(6)).map(lambda _: time.monotonic(), rate="1/0.05s", interpreters=3).collect()
    # A slow machine only makes calls later.
    assert all(time_ >= started + n * 0.05 for n, time_ in enumerate(sorted(times)))


@pytest.mark.slow
def test_a_wrong_key_stops_all_interpreters_together() -> None:
    note = notes()

    def ask(n: int) -> None:
        note(n)
        raise PermissionError

    with pytest.raises(gm.JobError, match="failed for 6 of"):
        gm.from_list(range(3000), parts=4).map(ask, on_error="skip", max_failures=0.05, interpreters=4).count()
    assert len(noted()) < 6 + 4


@pytest.mark.slow
def test_no_quick_call_follows_the_failure_that_is_one_too_many() -> None:
    note = notes()

    def ask(n: int) -> None:
        if n >= 5000:
            note(n)
            raise PermissionError

    with pytest.raises(gm.JobError, match="failed for 6 of 5006"):
        gm.from_list(range(6000), parts=1).map(ask, on_error="skip", max_failures=0.001, interpreters=1).count()
    assert len(noted()) == 6


def test_a_retry_within_a_run_repeats_no_other_call() -> None:
    def flaky(n: int) -> int:
        gm.counter("calls", "good")
        if n == 5900 and not os.path.exists(marker):
            Path(marker).touch()
            raise OSError
        return n

    marker = os.path.abspath("failed")
    numbers = gm.from_list(range(6000), parts=1).map(flaky, retries=1, interpreters=1)
    assert numbers.collect() == list(range(6000))
    assert numbers.counters == {"calls:good": 6000}


def test_retries_and_halves_draw_their_own_seeded_numbers() -> None:
    note = notes()

    def draw(batch: list[int]) -> list[int]:
        note(random.random())
        return [1 // n for n in batch]

    with gm.local(seed=1):
        assert gm.from_list(range(4), parts=1).map_batches(draw, retries=1, on_error="skip").collect() == [1, 0, 0]
    assert len(set(noted())) == len(noted()) == 8


def test_a_generator_that_fails_late_names_its_record() -> None:
    def pages(n: int) -> Iterator[bytes]:
        yield from (bytes(1 << 20) for _ in range(6))
        raise OSError

    with pytest.raises(OSError) as raised:
        gm.from_list([7]).flat_map(pages, interpreters=1).count()
    assert raised.value.record == 7


def test_a_call_that_cancels_its_own_task_ends_once(place: str) -> None:
    async def leave(n: int) -> int:
        task: Any = asyncio.current_task()
        task.cancel()
        return n

    assert gm.from_list(range(3)).map(leave).collect() == [0, 1, 2]


@pytest.mark.slow
@pytest.mark.one_version
def test_pickling_a_result_does_not_count_against_the_time_limit() -> None:
    class Slow:
        def __reduce__(self) -> Any:
            time.sleep(3.5)
            return int, (7,)

    assert gm.from_list([1]).map(lambda _: Slow(), timeout=1).collect() == [7]
