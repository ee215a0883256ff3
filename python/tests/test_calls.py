"""Functions that are slow, large or flaky: classes, concurrency, retries, time limits, skipping, and their journal."""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import operator
import os
import random
import re
import threading
import time
from pathlib import Path
from typing import Any, AsyncIterator, Callable, Iterator

import gristmill as gm
import pyarrow as pa
import pytest
from conftest import PATIENCE, choose, script, wait_until


def notes() -> Callable[[object], None]:
    """A function that adds a line to the file `notes`, from any interpreter of this machine."""
    path = os.path.abspath("notes")

    def note(text: object) -> None:
        with open(path, "a") as file:
            file.write(f"{text}\n")

    return note


def noted() -> list[str]:
    return Path("notes").read_text().splitlines() if os.path.exists("notes") else []


@pytest.mark.parametrize("where", ["local", "in_process"])
def test_a_class_is_built_once_in_each_of_its_interpreters_and_closed(where: str, request: pytest.FixtureRequest) -> None:
    note = notes()

    class Scale:
        def __init__(self, factor: int, *, offset: int) -> None:
            self.factor, self.offset, self.own = factor, offset, gm.interpreter()
            note(f"built {self.own.number}")

        def __call__(self, n: int) -> tuple[int, int, str]:
            time.sleep(0.002)
            return n * self.factor + self.offset, self.own.threads, os.environ.get("OMP_NUM_THREADS", "")

        def close(self) -> None:
            note(f"closed {self.own.number}")

    with choose(where, request, **({"threads": 6} if where == "local" else {})):
        made = gm.from_list(range(600), parts=12).map(Scale, args=(3,), kwargs={"offset": 1}, interpreters=2).collect()
    assert [n for n, *_ in made] == list(range(1, 1800, 3))
    assert sorted(noted()) == (["built 0", "built 1", "closed 0", "closed 1"] if where == "local" else ["built 0", "closed 0"])
    assert where != "local" or {one[1:] for one in made} == {(3, "3")}


def test_classes_that_convert_still_get_each_record() -> None:
    assert gm.from_list(["1"]).map(int).map(operator.itemgetter).map(lambda get: get("ab")).collect() == ["b"]


@pytest.mark.slow
def test_each_method_takes_classes_async_functions_and_options(place: str) -> None:
    class IsEven:
        async def __call__(self, n: int) -> bool:
            return n % 2 == 0

    async def twice(n: int) -> AsyncIterator[tuple[int, list[int]]]:
        shared = [n]
        yield n, shared
        await asyncio.sleep(n % 3 / 1000)
        yield -n, shared

    def counted(values: list[int]) -> int:
        gm.counter("seen", "values")
        return values[0] + asyncio.run(asyncio.sleep(0, 1))

    pairs = gm.from_list(range(400), parts=2).filter(IsEven).flat_map(twice, concurrency=8).map_values(counted, retries=1)
    rows = pairs.map(lambda pair: {"k": pair[0], "v": pair[1]}, concurrency=4)
    rows = rows.map_batches(lambda batch: ({**row, "n": len(batch)} for row in batch), size=50, timeout=60)
    assert rows.collect() == [{"k": k, "v": n + 1, "n": 50} for n in range(0, 400, 2) for k in (n, -n)]
    assert rows.counters == {"seen:values": 400}
    sums = gm.from_list([(n % 3, n) for n in range(30)]).sum_by_key().map_values(lambda n: -n, retries=1)
    assert dict(sums.collect()) == {0: -135, 1: -145, 2: -155}


def test_batches_keep_their_types_in_actors() -> None:
    table = pa.table({"n": pa.array(range(300), pa.int16())})
    assert gm.from_list(table).map_batches(lambda batch: batch, size=7, format="pyarrow", retries=1).to_arrow().equals(table)
    frames = gm.from_list(table).map_batches(lambda frame: frame[frame.n < 9], format="pandas", retries=1)
    assert frames.to_arrow().equals(table[:9])


@pytest.mark.parametrize("is_async", [False, True])
def test_calls_in_flight_reach_their_bound_and_never_exceed_it(place: str, is_async: bool) -> None:
    class Plain:
        def __init__(self) -> None:
            self.running: set[int] = set()
            self.most, self.deadline = 0, time.monotonic() + PATIENCE

        def waits(self, n: int) -> bool:
            """The first calls wait until the bound is reached."""
            self.running.add(n)
            self.most = max(self.most, len(self.running))
            return self.most < 20 and time.monotonic() < self.deadline

        def end(self, n: int) -> tuple[int, int]:
            self.running.remove(n)
            return n, self.most

        def __call__(self, n: int) -> Any:
            while time.sleep(n % 5 / 1000) or self.waits(n):
                pass
            return self.end(n)

    class Async(Plain):
        async def __call__(self, n: int) -> Any:
            while self.waits(n) | bool(await asyncio.sleep(n % 5 / 1000)):
                pass
            return self.end(n)

    made = gm.from_list(range(1000), parts=2).map(Async if is_async else Plain, concurrency=40, stateful=False).collect()
    assert [n for n, _ in made] == list(range(1000))
    assert 20 <= max(most for _, most in made) <= 40


@pytest.mark.parametrize("concurrency", [None, 8])
def test_a_record_is_tried_again_as_it_was_and_counts_once(place: str, concurrency: int | None) -> None:
    class Flaky:
        def __init__(self) -> None:
            self.failures: list[int] = []

        def __call__(self, row: list[int]) -> int:
            gm.counter("calls", "good")
            n = row.pop()
            if n % 10 == 3 and self.failures.count(n) < 2:
                self.failures.append(n)
                raise ConnectionError(f"answer 500 for {n}")
            return n

    rows = gm.from_list([[n] for n in range(20)], parts=1)
    again = rows.map(Flaky, retries=2, concurrency=concurrency, stateful=False)
    assert again.collect() == list(range(20)) and again.counters == {"calls:good": 20}
    with pytest.raises(ZeroDivisionError) as raised:
        rows.map(lambda row: 1 / (row[0] % 10 - 3), retries=1, concurrency=concurrency).collect()
    assert raised.value.record == [3]


@pytest.mark.slow
def test_time_limits_end_all_kinds_of_calls(place: str) -> None:
    def sleeps(n: int) -> int:
        time.sleep(20 * (n == 1))
        return n

    async def waits(n: int) -> int:
        return await asyncio.sleep(20 * (n == 2), n)

    skip: Any = {"timeout": 1.5, "on_error": "skip"}
    left = gm.from_list(range(5), parts=1).map(sleeps, **skip).map(waits, **skip).map(lambda n: sleeps(n - 2) + 2, concurrency=2, **skip)
    assert left.collect() == [0, 4]
    assert [(one["record"], one["error"][:12]) for one in left.skipped.sort_by("record")] == [(n, "TimeoutError") for n in (1, 2, 3)]


@pytest.mark.one_version
@pytest.mark.parametrize("where", ["local", "cluster"])
@pytest.mark.parametrize("concurrency", [None, 4])
@pytest.mark.slow
def test_a_record_that_crashes_its_interpreter_fails_alone(where: str, concurrency: int | None, request: pytest.FixtureRequest) -> None:
    def fragile(n: int) -> int:
        return ctypes.string_at(0) if n == 77 else n

    with choose(where, request):
        numbers = gm.from_list(range(200), parts=1)
        left = numbers.map(fragile, on_error="skip", concurrency=concurrency)
        assert left.collect() == [n for n in range(200) if n != 77]
        assert [(one["record"], "SIGSEGV" in one["error"]) for one in left.skipped] == [(77, True)]
        if where == "local":
            with pytest.raises(gm.TaskError, match="crashed its interpreter.*at 77"):
                numbers.map(fragile, interpreters=1, concurrency=concurrency).count()


@pytest.mark.one_version
@pytest.mark.slow
def test_compiled_code_that_never_returns_is_ended() -> None:
    left = gm.from_list([10, 10**15, 20], parts=1).map(lambda n: sum(range(n)), timeout=0.5, on_error="skip")
    assert left.collect() == [45, 190] and "exceeded its time" in left.skipped.first()["error"]


@pytest.mark.slow
def test_skipped_records_are_counted_told_and_read_back(place: str, capsys: pytest.CaptureFixture[str]) -> None:
    for name in "ab":
        Path(f"{place}/{name}.txt").write_text("".join(f"{name}{n}\n" if n == 7 else f"{n}\n" for n in range(100)))
    lines = gm.read_text(f"{place}/*.txt").map(lambda line: (line, b"\xff"))
    result = lines.map(lambda pair: int(pair[0]), on_error="skip").write_json(f"{place}/out")
    assert (result.bad_records, result.output.count()) == (2, 198) and "skipped 2 bad records" in capsys.readouterr().err
    skipped = result.skipped.collect()
    assert [(one["record"], one["file"]) for one in skipped] == [((f"{name}7", b"\xff"), f"{place}/{name}.txt") for name in "ab"]
    assert re.fullmatch(r"ValueError: invalid literal .* \(test_calls.py, line \d+\)", skipped[0]["error"])
    assert gm.read_skipped(f"{place}/out").map(lambda one: int(one["record"][0][1:])).collect() == [7, 7]
    batched = lines.map_batches(lambda pairs: [int(line) for line, _ in pairs], size=64, on_error="skip").cache().map(abs)
    assert batched.sum() == 2 * (4950 - 7) and batched.skipped.map(lambda one: one["record"][0]).collect() == ["a7", "b7"]
    assert lines.count() == 200 and lines.skipped.collect() == []


@pytest.mark.one_version
def test_skipping_has_a_bound_and_leaves_unreadable_input_alone() -> None:
    with pytest.raises(gm.DataError, match="ZeroDivisionError"):
        gm.from_list(range(1001)).map(lambda n: n / 0, on_error="skip").count()
    Path("rows").write_text('{"n": 1}\n{"n": \n{"n": 0}\n{"n": 2}\n')
    inverse = gm.read_json("rows").map(lambda row: 1 / row["n"], on_error="skip")
    with pytest.raises(gm.JobError, match="cannot be read.*skip_bad_records"):
        inverse.collect()
    with gm.local(skip_bad_records=2):
        assert inverse.collect() == [1, 0.5] and [one["record"] for one in inverse.skipped] == ['{"n": ', {"n": 0}]
    with gm.local(skip_bad_records=1), pytest.raises(gm.DataError):
        inverse.collect()


@pytest.mark.parametrize("where", ["local", "in_process"])
@pytest.mark.parametrize("failing", ["__init__", "close"])
def test_no_record_is_to_blame_for_building_or_closing(where: str, failing: str, request: pytest.FixtureRequest) -> None:
    def fail(_: object) -> None:
        raise OSError("no model")

    with choose(where, request), pytest.raises(OSError, match="no model"):
        gm.from_list([1, 2]).map(type("Model", (), {"__call__": lambda _, n: n, failing: fail}), on_error="skip").write_json("out")
    assert (where, failing) == ("in_process", "close") or not os.path.exists("out")


def test_take_calls_only_what_it_needs() -> None:
    note = notes()
    assert gm.from_list(range(1000), parts=1).map(lambda n: note(n) or n, concurrency=100).take(3) == [0, 1, 2]
    assert len(noted()) < 6


@pytest.mark.one_version
@pytest.mark.slow
def test_a_slow_function_holds_back_those_before_it() -> None:
    note = notes()

    def decode(n: int) -> bytes:
        note("decoded")
        return bytes(4 << 20)

    def slow(image: bytes) -> int:
        time.sleep(0.02)
        note("used")
        return len(image)

    assert gm.from_list(range(100), parts=1).map(decode, retries=1).map(slow, interpreters=1).sum() == 400 << 20
    lines = noted()
    assert max(lines[:n].count("decoded") - lines[:n].count("used") for n in range(200)) <= 40


def test_seeded_numbers_do_not_depend_on_the_interpreter(request: pytest.FixtureRequest) -> None:
    def drawn(where: str, interpreters: int) -> list[float]:
        random.seed(1)
        with choose(where, request):
            return gm.from_list(range(300)).map(lambda _: random.random(), interpreters=interpreters).collect()

    first = drawn("local", 3)
    assert len(set(first)) == 300 and first == drawn("local", 1) == drawn("in_process", 1)


@pytest.mark.one_version
@pytest.mark.parametrize("options", ["interpreters=1", "concurrency=4", ""])
@pytest.mark.slow
def test_a_checkpoint_keeps_each_call_of_an_unfinished_task(options: str) -> None:
    code = """
import os, time
def paid(batch):
    while batch[0] >= 400 and not os.path.exists("go on"):
        time.sleep(0.05)
    time.sleep(0.01)
    with open("notes", "a") as file:
        file.write(f"{batch[0]}\\n")
    gm.counter("paid", "calls")
    return [-n for n in batch]
gm.local(checkpoint="kept", threads=%d)
print(gm.from_list(range(800), parts=1).map_batches(paid, size=10, %s).write_json("out").counters)
"""
    with script(code % (2, options)):
        wait_until(lambda: len(noted()) == 40)
    wait_until(lambda: not [pid for pid in os.listdir("/proc") if pid.isdigit() and is_in_this_folder(pid)])
    Path("go on").touch()
    with script(code % (3, options)) as again:
        assert again.communicate()[0] == "{'paid:calls': 80}\n"
    assert 80 <= len(noted()) <= 84 and [row["value"] for row in gm.read_json("out")] == [-n for n in range(800)]
    for path in Path("kept").rglob("*"):
        if path.is_file() and (path.suffix == ".task" or "_calls" in path.parts):
            path.write_bytes(b"damaged" * 1000)
    with script(code.replace('"out"', '"other"') % (1, options)) as again:
        assert again.communicate()[0] == "{'paid:calls': 80}\n"
    assert len(noted()) >= 160


@pytest.mark.parametrize("where", ["local", "cluster"])
@pytest.mark.parametrize("options", [{}, {"concurrency": 4}], ids=str)
@pytest.mark.slow
def test_a_failed_job_does_not_repeat_its_calls(
    where: str, options: dict[str, int], request: pytest.FixtureRequest, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def stamps(last: int | None) -> list[float]:
        with choose(where, request, checkpoint=f"ann/{tmp_path.name}"):
            return gm.from_list([*range(99), last], parts=1).map(lambda n: time.sleep(0.01 + 0 * n) or time.time(), **options).collect()

    with pytest.raises(TypeError):
        stamps(None)
    between = time.time()
    # A cluster has tried the task again.
    assert ("reusing" in capsys.readouterr().err) == (where == "cluster")
    assert 90 <= sum(stamp < between for stamp in stamps(99)) <= 99
    assert capsys.readouterr().err.count("reusing the results of calls from the checkpoint") == 1


@pytest.mark.parametrize("where", ["local", "cluster"])
def test_the_bound_of_calls_holds_for_more_tasks_than_calls(where: str, request: pytest.FixtureRequest) -> None:
    with choose(where, request):
        spans = gm.from_list(range(24), parts=6).map(lambda _: (time.time(), time.sleep(0.02) or time.time()), concurrency=1).collect()
    assert all(end <= begin for (_, end), (begin, _) in zip(sorted(spans), sorted(spans)[1:]))


def is_in_this_folder(pid: str) -> bool:
    try:
        return int(pid) != os.getpid() and os.readlink(f"/proc/{pid}/cwd") == os.getcwd()
    except OSError:
        return False


def test_options_are_checked_at_once() -> None:
    class Model:
        def __call__(self, n: int) -> int:
            return n

    refused = [(abs, {"retry": 1}), (abs, {"concurrency": 0}), (abs, {"timeout": 0}), (abs, {"on_error": "ignore"}), (abs, {"args": (1,)})]
    for function, options in [*refused, (Model, {"args": (1,)}), (abs, {"concurrency": 2, "interpreters": 3})]:
        with pytest.raises((TypeError, ValueError), match=next(iter(options))):
            gm.from_list([1]).map(function, **options)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_cancelled_call_fails_its_record(place: str, is_async: bool) -> None:
    async def ask(n: int) -> int:
        request = asyncio.ensure_future(asyncio.sleep(0, n))
        return await request if n != 3 or request.cancel() else 0

    numbers, function = gm.from_list(range(6), parts=1), ask if is_async else lambda n: ask(n)
    assert numbers.map(function, on_error="skip").collect() == [0, 1, 2, 4, 5]
    with pytest.raises(gm.TaskError, match="CancelledError"):
        numbers.map(function).collect()


def test_whatever_can_be_awaited_is(place: str) -> None:
    class Later:
        def __init__(self, value: Any) -> None:
            self.value = value

        def __await__(self) -> Any:
            return asyncio.sleep(0, self.value).__await__()

    async def each(n: int) -> AsyncIterator[tuple[int, int]]:
        yield n, n

    numbers = gm.from_list(range(6), parts=1).map(lambda n: Later(Later(n)) if n % 2 else n).filter(lambda n: Later(n > 1))
    pairs = numbers.flat_map(lambda n: each(n)).map_values(Later).map_batches(Later).map(lambda pair: Later(pair), retries=1)
    assert pairs.collect() == [(n, n) for n in range(2, 6)]


@pytest.mark.one_version
@pytest.mark.slow
def test_no_call_stops_the_others_or_the_job(capsys: pytest.CaptureFixture[str]) -> None:
    async def unruly(n: int) -> int:
        await asyncio.sleep(0.2)
        time.sleep(4 * (n == 0))
        if n == 1:
            asyncio.get_running_loop().stop()
        for _ in range(3):
            await asyncio.sleep(0.1)
        return n

    async def stubborn(n: int) -> int:
        while n == 1:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(60)
        return n

    assert gm.from_list(range(16), parts=1).map(unruly, timeout=3, on_error="skip").collect() == list(range(16))
    assert gm.from_list([1], parts=1).map(stubborn, timeout=0.1, on_error="skip", max_failures=1).collect() == []
    assert "repeats calls of stubborn" in capsys.readouterr().err


@pytest.mark.one_version
@pytest.mark.slow
def test_many_threads_make_each_call_once(request: pytest.FixtureRequest, capfd: pytest.CaptureFixture[str]) -> None:
    note = notes()

    class Meeting:
        def __init__(self) -> None:
            self.barrier = threading.Barrier(600, timeout=PATIENCE)

        def __call__(self, n: int) -> None:
            note(n)
            self.barrier.wait()
            # The supervisor looks at the threads now and then.
            time.sleep(0.5)

    numbers = gm.from_list(range(600), parts=1).map(Meeting, concurrency=600)
    assert numbers.count() == len(noted()) == 600
    with choose("cluster", request):
        threads = gm.from_list(range(600), parts=1).map(lambda _: time.sleep(3) or threading.active_count(), concurrency=600).max()
    assert threads < 500 and "makes only 480 calls" in capfd.readouterr().err


def test_one_call_at_a_time_is_made_by_the_thread_that_has_built_the_instance(place: str) -> None:
    class Owned:
        def __init__(self) -> None:
            self.thread = threading.get_ident()

        def __call__(self, _: int) -> bool:
            return self.thread == threading.get_ident()

    assert all(gm.from_list(range(3)).map(Owned, concurrency=1))


def test_retries_and_skipping_need_no_other_interpreter() -> None:
    processes = (
        gm.from_list([0]).map(lambda _: (os.getpid(), lambda: None)).map(lambda pair: pair[0] == os.getpid(), retries=1, on_error="skip")
    )
    assert processes.collect() == [True]
    assert gm.from_list([0]).map(lambda _: gm.interpreter().number, retries=1).collect() == [0]


@pytest.mark.one_version
@pytest.mark.slow
def test_large_results_stream_and_still_count_only_whole(place: str) -> None:
    def pages(n: int) -> Iterator[bytes]:
        yield from (bytes([n]) * 100_000 for _ in range(150))
        1 / n

    class Pages:
        __call__ = staticmethod(pages)

    for function in (pages, Pages):
        firsts = gm.from_list([1, 0, 2], parts=1).flat_map(function, on_error="skip").map(lambda page: page[0])
        assert firsts.collect() == [1] * 150 + [2] * 150 and firsts.bad_records == 1
    long = gm.from_list([0]).flat_map(lambda _: (bytes(5000 + 0 // n) for n in range(20_000, -1, -1)), retries=1)
    assert long.map(len).first() == 5000


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"concurrency": 4}], ids=str)
def test_nothing_beyond_a_limit_fails_counts_or_is_skipped(options: dict[str, int], place: str, request: pytest.FixtureRequest) -> None:
    def counted(n: int) -> int:
        time.sleep(0.5 * (n == 0))
        gm.counter("records", "read")
        return [n][n >= 60]

    with gm.local(threads=4) if "local" in request.node.name else contextlib.nullcontext():
        numbers = gm.from_list(range(100), parts=4).map(counted).map(lambda n: n + 0 // (n % 7), on_error="skip", **options)
        limited = numbers.limit(30)
        assert limited.collect() == [n for n in range(35) if n % 7] and limited.counters == {"records:read": 35}
        assert sorted(one["record"] for one in limited.skipped) == [0, 7, 14, 21, 28]
        assert len(numbers.take(51)) == 51
        with pytest.raises(IndexError) as raised:
            numbers.take(52)
    assert raised.value.record == 60


def test_a_limit_has_the_skipped_records_of_all_earlier_pieces() -> None:
    tens = gm.from_list(range(40), parts=1).flat_map(lambda n: [1 // (1 - n % 2)] * 10, on_error="skip", concurrency=4)
    assert len(tens.take(65)) == 65 and tens.bad_records == 6
