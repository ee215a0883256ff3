"""A limit pays for about as many calls as it gives records, however many tasks and threads there are."""

from __future__ import annotations

import os
import socket
import time
from typing import Any, Callable, Iterator

import gristmill as gm
import pyarrow as pa
import pytest
from conftest import choose, wait_until

# Eight tasks of 100 rows.
TABLE = pa.table({"n": range(800)})
LIMIT = 20


class Meter:
    """Counts the rows that functions have asked a service about, also from a cluster."""

    def __init__(self, server: socket.socket) -> None:
        self.server = server
        address = server.getsockname()

        def ask(row: Any) -> int:
            with socket.socket(type=socket.SOCK_DGRAM) as client:
                client.sendto(b"x", address)
            time.sleep(0.004)
            return int(row["n"])

        self.ask = ask

    def calls(self) -> int:
        count = 0
        try:
            while self.server.recv(1, socket.MSG_DONTWAIT):
                count += 1
        except BlockingIOError:
            pass
        return count


@pytest.fixture
def meter() -> Iterator[Meter]:
    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        yield Meter(server)


def asked(rows: gm.Dataset[Any], ask: Callable[[Any], int]) -> gm.Dataset[Any]:
    return rows.with_column("answer", ask, concurrency=4)


# Each pipeline, the numbers of its first rows, and its most calls.
PIPELINES: dict[str, tuple[Callable[[Any, Any], Any], range, int]] = {
    "concurrent": (asked, range(LIMIT), LIMIT),
    "in its task": (lambda rows, ask: rows.with_column("answer", ask, retries=1), range(LIMIT), LIMIT),
    "after a filter": (lambda rows, ask: asked(rows.filter(lambda row: row["n"] % 20 == 0), ask), range(0, 400, 20), LIMIT),
    "before a filter": (lambda rows, ask: asked(rows, ask).filter(lambda row: row["answer"] % 6 == 0), range(0, 120, 6), 115),
    "twice": (lambda rows, ask: asked(asked(rows, ask), ask), range(LIMIT), 2 * LIMIT),
    "batches": (
        lambda rows, ask: rows.with_column("answer", lambda batch: list(map(ask, batch)), format="list", size=5, concurrency=4),
        range(LIMIT),
        LIMIT,
    ),
    "before a cast": (lambda rows, ask: asked(rows, ask).cast({"answer": float}), range(LIMIT), LIMIT),
    "union": (lambda rows, ask: asked(rows.union(rows.select("n")), ask), range(LIMIT), 2 * LIMIT),
}


@pytest.mark.parametrize("name", PIPELINES)
def test_a_limit_pays_for_its_records(name: str, meter: Meter) -> None:
    pipeline, numbers, max_calls = PIPELINES[name]
    with gm.local(threads=3):
        rows = pipeline(gm.from_list(TABLE, parts=8), meter.ask).limit(LIMIT).collect()
    assert [row["answer"] for row in rows] == list(numbers)
    assert meter.calls() <= max_calls


def test_a_function_without_options_stops_once_it_is_seen_to_wait(meter: Meter) -> None:
    with gm.local(threads=3):
        assert gm.from_list(TABLE, parts=8).map(meter.ask).take(LIMIT) == list(range(LIMIT))
    assert meter.calls() <= LIMIT + 2


def test_cheap_functions_stay_parallel() -> None:
    def meet(n: int) -> int:
        """The first task waits for the last record of the second."""
        if n == 0:
            wait_until(lambda: os.path.exists("met"))
        if n == 199:
            open("met", "w").close()
        return n

    with gm.local(threads=2):
        assert gm.from_list(range(200), parts=2).map(meet).take(150) == list(range(150))


@pytest.mark.slow
@pytest.mark.parametrize("name", ["concurrent", "after a filter"])
@pytest.mark.parametrize("checkpoint", [None, "ann/limited"])
def test_a_limit_pays_for_its_records_on_a_cluster(name: str, checkpoint: str | None, meter: Meter, request: pytest.FixtureRequest) -> None:
    pipeline, numbers, max_calls = PIPELINES[name]
    with choose("cluster", request, checkpoint=checkpoint, network=True):
        rows = pipeline(gm.from_list(TABLE, parts=8), meter.ask).take(LIMIT)
    assert [row["answer"] for row in rows] == list(numbers)
    assert meter.calls() <= max_calls
