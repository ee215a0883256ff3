"""Calls a function on many records concurrently, from an event loop in a dedicated thread. Sync
functions run in a thread pool.

Error messages read the record from the local variable `record`.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import functools
import threading
from concurrent.futures import ThreadPoolExecutor
from time import perf_counter
from types import AsyncGeneratorType
from typing import Any, Awaitable, Callable, Coroutine, Iterable, Iterator

from gristmill._calls.attempts import timed_out
from gristmill._calls.awaiting import READY, is_awaitable
from gristmill._calls.copies import HELD_BYTES, Held, packed
from gristmill._calls.function import FLAT, Function
from gristmill._calls.messages import Attempt, Message
from gristmill._calls.outcomes import REPLY_BYTES
from gristmill._codec.detached import detached
from gristmill._task import profile
from gristmill._task.frames import Topic
from gristmill._task.writer import Record, Records, UserFunction

# Extra threads in the pool, for calls that have timed out but whose threads are still running.
MAX_ABANDONED = 500
# Seconds that a cancelled call has to end.
GRACE = 2.0
# Seconds between two signs of life from the event loop, for a function with a time limit.
SIGN_INTERVAL = 0.5
# Seconds between checks for a blocked event loop.
TICK = 0.1
# A longer time between two checks means that the loop was blocked.
LATE_TICK = 1.5 * TICK


class Deadline:
    """Cancels an asyncio task at its time limit.

    Time during which the event loop is blocked extends the limit, by at most one timeout per
    concurrent call.
    """

    def __init__(self, owner: Concurrent, seconds: float, calls: int) -> None:
        self.owner = owner
        self.task = asyncio.current_task()
        self.blocked_seconds = owner.blocked_seconds
        self.spare_seconds = seconds * calls
        self.cancels = 0
        self.timer = owner.loop.call_later(seconds, self.expire)

    def expire(self) -> None:
        blocked = self.owner.blocked_by_now()
        extension = min(blocked - self.blocked_seconds, self.spare_seconds)
        self.blocked_seconds = blocked
        self.spare_seconds -= extension

        is_extended = extension >= TICK / 2
        if self.task and not is_extended:
            if self.cancels > 1:
                # The function has ignored two cancellations, so only a kill can stop it.
                self.owner.tasks[self.task](Message(Topic.STUCK))
            self.task.cancel()
            self.cancels += 1
            extension = GRACE
        self.timer = self.owner.loop.call_later(extension, self.expire)


class Concurrent:
    def __init__(self, function: Function) -> None:
        self.use(function)
        concurrency = function.concurrency or 0
        self.threads = ThreadPoolExecutor(max_workers=concurrency + MAX_ABANDONED)
        # The calls in flight, each with the function that tells the dispatcher about it.
        self.tasks: dict[asyncio.Task[None], Callable[[Message], None]] = {}

        # The time up to which the duration of calls has been added to the profile.
        self.profiled_until = 0.0

        # Total seconds for which the event loop was blocked, and the time of the last check.
        self.blocked_seconds = 0.0
        self.last_check = perf_counter()
        self.last_sign = 0.0

        self.is_ticking = False
        self.is_cancelled = False
        self.is_stopped = False
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.serve, daemon=True)
        self.thread.start()

    def use(self, function: Function) -> None:
        """Adopts the method and options of `function`.

        A kept actor calls this again for each job.
        """
        self.function = function
        self.results_of = function.checked_results_of
        self.is_flat = function.method in FLAT

    def serve(self) -> None:
        while not self.is_stopped:
            # Keep the loop running even if a function stops it, or calls sys.exit in an asyncio
            # task of its own. In the latter case, only the call that awaits that task fails.
            with contextlib.suppress(SystemExit, KeyboardInterrupt):
                self.loop.run_forever()

    def run(self, work: Callable[[], Record]) -> Record:
        """Calls a function in the event loop, and awaits its result."""

        async def caught() -> tuple[Record, BaseException | None]:
            try:
                returned = work()
                if is_awaitable(returned):
                    returned = await returned
                return returned, None
            except BaseException as error:
                return None, error

        future = asyncio.run_coroutine_threadsafe(caught(), self.loop)
        returned, error = future.result()
        if error:
            raise error
        return returned

    def cancel(self) -> None:
        """Cancels any calls that are still in flight. There are some only if the job has failed."""

        async def wait() -> None:
            self.is_cancelled = True
            for task in self.tasks:
                task.cancel()
            if self.tasks:
                await asyncio.wait(list(self.tasks), timeout=GRACE)

        self.run(wait)
        self.threads.shutdown(wait=False)

    def stop(self) -> None:
        self.is_stopped = True
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()

    def blocked_by_now(self) -> float:
        now = perf_counter()
        elapsed = now - self.last_check
        if elapsed > LATE_TICK:
            self.blocked_seconds += elapsed
        self.last_check = now
        return self.blocked_seconds

    def tick(self) -> None:
        """While calls are in flight, measures for how long the loop is blocked, and shows that it
        runs.
        """
        self.blocked_by_now()
        self.is_ticking = bool(self.tasks)
        if not self.is_ticking:
            return

        self.loop.call_later(TICK, self.tick)
        if self.last_check > self.last_sign + SIGN_INTERVAL:
            self.last_sign = self.last_check
            tell_about_oldest = next(iter(self.tasks.values()))
            tell_about_oldest(Message(Topic.STARTED))

    def begin(
        self,
        attempts: list[Attempt],
        make: Callable[[Attempt], Coroutine[None, None, None]],
        tell: Callable[[Attempt, Message], None],
    ) -> None:
        """Runs `make` for each attempt, as an asyncio task of its own, and tells when it has ended.

        A function may cancel a task before it starts. The dispatcher then hands it out again.
        """

        def start() -> None:
            started = perf_counter()
            if not self.tasks:
                self.profiled_until = started
            for attempt in attempts:
                task = self.loop.create_task(make(attempt))
                self.tasks[task] = functools.partial(tell, attempt)
                task.add_done_callback(functools.partial(finish, started))

            if self.function.timeout and not self.is_ticking:
                self.is_ticking = True
                self.last_check = started
                self.loop.call_later(TICK, self.tick)

        def finish(started: float, task: asyncio.Task[None]) -> None:
            tell_about_task = self.tasks.pop(task)
            if not self.is_cancelled:
                tell_about_task(Message(Topic.ENDED, number=perf_counter() - started))

        self.loop.call_soon_threadsafe(start)

    def add_to_profile(self, call: UserFunction) -> None:
        now = perf_counter()
        profile.add(profile.name_of(call), line="", seconds=now - self.profiled_until)
        self.profiled_until = now

    def start_attempt(self, call: UserFunction, record: Record) -> Awaitable[Iterable[bytes]]:
        if self.function.timeout:
            return self.in_time(call, record, self.function.timeout)
        return self.attempt(call, record)

    async def in_time(self, call: UserFunction, record: Record, seconds: float) -> Iterable[bytes]:
        deadline = Deadline(self, seconds, self.function.concurrency or 1)
        try:
            return await self.attempt(call, record)
        except asyncio.CancelledError:
            if not deadline.cancels or self.is_cancelled:
                raise
            raise timed_out(self.function) from None
        finally:
            deadline.timer.cancel()
            for _ in range(deadline.cancels):
                # Undo our cancellations. Since Python 3.11, a task counts them, and a stale count
                # would confuse `asyncio.timeout` in the function.
                uncancel = getattr(deadline.task, "uncancel", None)
                if uncancel:
                    uncancel()

    async def attempt(self, function: UserFunction, record: Record) -> Iterable[bytes]:
        if self.function.is_async:
            returned = function(self.function.argument_of(record))
        else:
            context = contextvars.copy_context()
            returned, results, error = await self.loop.run_in_executor(
                self.threads, context.run, self.in_thread, function, record
            )
            if error is not None:
                raise error
            if results is not None:
                return results

        while type(returned) not in READY and is_awaitable(returned):
            returned = await returned

        if type(returned) is not AsyncGeneratorType:
            return pack_all(self.results_of(record, returned))
        if not self.is_flat:
            items = [detached(item) async for item in returned]
            return pack_all(self.results_of(record, items))

        results = Held()
        async for item in returned:
            for result in self.results_of(record, yielding(item)):
                results.add(packed(result))
        return as_list_if_small(results)

    def in_thread(
        self, function: UserFunction, record: Record
    ) -> tuple[Any, Iterable[bytes] | None, BaseException | None]:
        """Calls a sync function, and returns (its return value, its packed results, its exception).

        The results are None if the return value must still be awaited. This never raises, because a
        future cannot hold a StopIteration.
        """
        try:
            returned = function(self.function.argument_of(record))
            if is_awaitable(returned) or type(returned) is AsyncGeneratorType:
                return returned, None, None
            results = pack_all(self.results_of(record, returned))
            return returned, results, None
        except BaseException as error:
            return None, None, error


def yielding(item: Record) -> Iterator[Record]:
    """An item of an async generator must mean what it would mean in a plain one."""
    yield item


def pack_all(results: Records) -> Iterable[bytes]:
    if type(results) is tuple and len(results) == 1:
        data = packed(results[0])
        if len(data) < REPLY_BYTES:
            return [data]

    buffer = Held()
    for result in results:
        buffer.add(packed(result))
    return as_list_if_small(buffer)


def as_list_if_small(buffer: Held) -> Iterable[bytes]:
    used_bytes = HELD_BYTES - buffer.free_bytes
    if buffer.file or used_bytes > REPLY_BYTES:
        return buffer
    return buffer.results
