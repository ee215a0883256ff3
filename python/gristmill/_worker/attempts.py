"""Calls a function for one record, with its retries and its time limit."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import faulthandler
import heapq
import inspect
import itertools
import os
import random
import signal
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Iterator

from gristmill._worker import batches, operators
from gristmill._worker.calls import DONE, FAILED, SKIPPED, Called, Outcome, unpacked
from gristmill._worker.classes import dumps
from gristmill._worker.context import CALL, Call
from gristmill._worker.profile import place_of
from gristmill._worker.tables import is_table
from gristmill._worker.values import Wrong, state

# Seconds before the first retry. Each further one waits twice as long, up to the second number. Up to half of that is left out at random.
BACKOFF, MAX_BACKOFF = 0.1, 30.0
JITTER = random.Random()
# Most threads whose calls have exceeded their time and still run.
MAX_ABANDONED = 500
# Seconds after the time limit at which an interpreter ends, if compiled code does not return to Python.
GRACE = 2.0


class Expired(BaseException):
    """Interrupts a call at its time limit. The function's own `except Exception` does not catch it."""


class Slots:
    """A semaphore that prefers earlier records, so that a retry does not wait behind all later ones."""

    def __init__(self, free: int) -> None:
        self.free = free
        self.waiting: list[tuple[int, asyncio.Future[None]]] = []

    async def take(self, order: int) -> None:
        if self.free:
            self.free -= 1
            return
        heapq.heappush(self.waiting, (order, turn := asyncio.get_running_loop().create_future()))
        await turn

    def give(self) -> None:
        if not self.waiting:
            self.free += 1
        elif not (turn := heapq.heappop(self.waiting)[1]).cancelled():
            turn.set_result(None)


class Attempts:
    """Without `Slots`, its coroutines never wait, and need no event loop."""

    def __init__(self, called: Called) -> None:
        self.called, self.function, self.order = called, called.function, itertools.count()
        self.threads = ThreadPoolExecutor((called.concurrency or 0) + MAX_ABANDONED)
        self.ended = 0

    async def build(self) -> None:
        if self.called.arguments:
            self.function = self.called.function(*self.called.arguments[0], **self.called.arguments[1])

    async def close(self) -> None:
        self.threads.shutdown(wait=False)
        names = ("aclose", "close") if self.called.is_async else ("close",)
        close = next(filter(None, (getattr(self.function, name, None) for name in names)), None) if self.called.arguments else None
        if close and inspect.isawaitable(closing := close()):
            await closing

    async def outcome(self, data: bytes, name: str | None, slots: Slots | None) -> Outcome:
        """Only the counters of a successful attempt count."""
        order, retries, attempt = next(self.order), 0, self.in_time if self.called.timeout else self.awaited
        while True:
            if slots:
                await slots.take(order)
            token = CALL.set(call := Call(name, {}))
            try:
                results, error = await (attempt(data) if slots else self.serially(data))
            finally:
                CALL.reset(token)
                self.ended += 1
                if slots:
                    slots.give()
            if error is None:
                return DONE, results, call.counts
            if isinstance(error, Wrong) or not isinstance(error, Exception):
                return FAILED, error, {}
            if retries == self.called.retries:
                return (SKIPPED, reason_of(error), {}) if self.called.skips else (FAILED, error, {})
            seconds, retries = min(BACKOFF * 2**retries, MAX_BACKOFF) * JITTER.uniform(0.5, 1), retries + 1
            await asyncio.sleep(seconds) if slots else time.sleep(seconds)

    # These return the results and an exception. A future cannot hold a StopIteration, and a SystemExit would end the event loop.

    async def serially(self, data: bytes) -> tuple[Any, BaseException | None]:
        try:
            with alarm(self.called.timeout):
                return self.call(unpacked(data), False)
        except Expired as expired:
            return None, self.timed_out().with_traceback(expired.__traceback__)

    async def in_time(self, data: bytes) -> tuple[Any, BaseException | None]:
        try:
            return await asyncio.wait_for(self.awaited(data), self.called.timeout)
        except asyncio.TimeoutError:
            return None, self.timed_out()

    def timed_out(self) -> TimeoutError:
        return TimeoutError(f"the call has taken more than {self.called.timeout:g} s")

    async def awaited(self, data: bytes) -> tuple[Any, BaseException | None]:
        record = unpacked(data)
        if self.called.is_async:
            made, error = self.call(record, True)
        else:
            in_context = contextvars.copy_context().run
            made, error = await asyncio.get_running_loop().run_in_executor(self.threads, in_context, self.call, record, True)
        if error is not None or type(made) is list:
            return made, error
        try:
            return self.results(record, [one async for one in made] if inspect.isasyncgen(made) else await made), None
        except (Exception, SystemExit) as error:
            return None, error

    def call(self, record: Any, may_await: bool) -> tuple[Any, BaseException | None]:
        """The results, or what must be awaited for them."""
        function, generator = self.function, self.called.generator
        try:
            if generator is batches.of_batches:
                made = function(batches.formatted(record, self.called.format))
            else:
                made = function(operators.as_pair(record)[1] if generator is operators.mapped_values else record)
            if not (inspect.isawaitable(made) or inspect.isasyncgen(made)):
                return self.results(record, made), None
            if not may_await:
                getattr(made, "close", int)()
                raise Wrong("the function has returned something to await; define it with async def, or add concurrency=...")
            return made, None
        except (Exception, SystemExit) as error:
            return None, error

    def results(self, record: Any, made: Any) -> list[bytes]:
        """Each result is pickled at once, because the function may change it for the next."""
        if self.called.generator is not batches.of_batches:
            return list(map(pickled, self.called.generator(lambda _: made, (record,))))
        made = batches.result_of(lambda _: made, record)
        return [pickled(made if is_table(made) else list(made))]


def pickled(result: Any) -> bytes:
    try:
        return dumps(result)
    except Exception as error:
        raise Wrong(f"a result of the function cannot be pickled: {error}") from error


def reason_of(error: BaseException) -> str:
    what = traceback.format_exception_only(type(error), error)[0].strip().splitlines()[0][:500]
    place = place_of(list(traceback.walk_tb(error.__traceback__)))
    return f"{what} ({place})" if place else what


def expire(*_: object) -> None:
    raise Expired


@contextlib.contextmanager
def alarm(seconds: float | None) -> Iterator[None]:
    """Only the main thread can be interrupted."""
    with contextlib.ExitStack() as stack:
        if seconds and threading.current_thread() is threading.main_thread():
            if state.is_supervised:
                faulthandler.dump_traceback_later(seconds + GRACE, exit=True, file=stack.enter_context(open(os.devnull, "w")))
                stack.callback(faulthandler.cancel_dump_traceback_later)
            stack.callback(signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, expire))
            stack.callback(signal.setitimer, signal.ITIMER_REAL, 0)
            signal.setitimer(signal.ITIMER_REAL, seconds)
        yield
