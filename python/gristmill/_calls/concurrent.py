"""Calls a function on many records concurrently, from an event loop in a dedicated thread. Sync
functions run in a thread pool.

Retries and skipping work as in `attempts.py`. Error messages read the record from the local
variable `record`.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import faulthandler
import functools
import itertools
import os
import threading
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from time import perf_counter
from types import AsyncGeneratorType
from typing import Any, Awaitable, Callable, Generic, Iterable, Iterator, NamedTuple, TypeVar

from gristmill._calls.attempts import GRACE, backoff, is_record_error, skip_of, timed_out
from gristmill._calls.awaiting import READY, is_awaitable
from gristmill._calls.copies import HELD_BYTES, Changes, Held, packed, unpacked
from gristmill._calls.function import FLAT, Function, halves
from gristmill._calls.outcomes import REPLY_BYTES, Item, Piece
from gristmill._calls.service import TRIAL_RECORDS, Gate, Service
from gristmill._codec.detached import detached
from gristmill._script import process
from gristmill._script.context import CALL, Scope
from gristmill._script.failures import UserError
from gristmill._script.user_warnings import note
from gristmill._task import profile
from gristmill._task.tracebacks import reason_of
from gristmill._task.writer import Record, Records, UserFunction

T = TypeVar("T")
# Extra threads in the pool, for calls that have timed out but whose threads are still running.
MAX_ABANDONED = 500
# Maximum threads for calls on a cluster. The sandbox of a worker allows 512 processes and threads
# in all.
MAX_THREADS = 480
# Seconds between checks for a blocked event loop.
TICK = 0.1
# A longer time between two checks means that the loop was blocked.
LATE_TICK = 1.5 * TICK
# How many timeouts the watchdog allows if several calls are in flight.
SHARED_LOOP_FACTOR = 4


class Ended(NamedTuple):
    """The final result of a call, after all its attempts."""

    # The packed results: a list if they are small and the call has succeeded, otherwise a lazy
    # iterable, which may raise.
    results: Iterable[bytes]
    scope: Scope
    changed_shared_object: bool = False
    # For a call that is to be saved: its record, as the call has left it.
    record: Record = None


class Lane:
    """A semaphore that limits the calls in flight.

    Retries jump the queue, so that they do not wait behind all later records.
    """

    def __init__(self, free: int, threads: Lane | None = None) -> None:
        """Each call also needs a slot in `threads`, which several lanes share."""
        self.free = free
        self.threads = threads
        self.waiting: deque[Callable[[], object]] = deque()
        # Whether a call has failed, and thus fails its task.
        self.has_failed = False

    def advance(self, freed: int = 0) -> None:
        self.free += freed
        while self.free > 0 and self.waiting:
            self.free -= 1
            start = self.waiting.popleft()
            if self.threads:
                self.threads.waiting.append(start)
            else:
                start()

        if self.threads:
            self.threads.advance(freed)

    async def pause(self, seconds: float) -> None:
        self.advance(freed=1)
        await asyncio.sleep(seconds)
        turn = asyncio.get_running_loop().create_future()

        def wake() -> None:
            if not turn.done():
                turn.set_result(None)

        self.waiting.appendleft(wake)
        self.advance()
        await turn


class GatedLane(Lane):
    """A lane whose attempts also pass a gate, in the order in which they reach it."""

    def __init__(self, free: int, threads: Lane | None, gate: Gate) -> None:
        self.gate = gate
        self.service = gate.service
        self.turn = asyncio.Lock()

        # The slots that open once a call has succeeded.
        self.withheld = 0
        if self.service.is_on_trial():
            self.withheld = max(free - TRIAL_RECORDS, 0)
        super().__init__(free - self.withheld, threads)

    def advance(self, freed: int = 0) -> None:
        if not self.service.is_on_trial():
            self.free += self.withheld
            self.withheld = 0
        super().advance(freed)

    async def pause(self, seconds: float) -> None:
        # Keep the slot while the service is failing. A new record would only fail too.
        if self.service.is_on_trial() or self.service.is_paused():
            await asyncio.sleep(seconds)
        else:
            await super().pause(seconds)

    async def pass_gate(self, record: Record, is_retry: bool) -> None:
        async with self.turn:
            cost = self.service.function.cost_of(record)
            while True:
                # A failed task passes its share of the rate on, so its later records must not use
                # it. Nobody sees this error, which comes after the task's own.
                if self.has_failed and self.gate.has_one_owner and not is_retry:
                    raise UserError("an earlier call of the task has failed")

                seconds = self.gate.admit(cost)
                if not seconds:
                    return
                await asyncio.sleep(seconds)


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
            if self.cancels > 1 and process.is_supervised:
                # The function has ignored two cancellations, so only exiting can stop it.
                os._exit(1)
            self.task.cancel()
            self.cancels += 1
            extension = GRACE
        self.timer = self.owner.loop.call_later(extension, self.expire)


class Calls(Generic[T]):
    """The calls for one piece."""

    def __init__(
        self, size: int, ended: Callable[[Item, Ended], T], done: Callable[[list[T]], None]
    ) -> None:
        self.size = size
        self.ended = ended
        self.done = done
        self.finished: dict[int, T] = {}

    def add(self, index: int, item: Item, call: Ended) -> bool:
        """Records a finished call. Returns whether all calls of the piece have finished."""
        self.finished[index] = self.ended(item, call)
        return len(self.finished) == self.size

    def in_order(self) -> list[T]:
        return [self.finished[index] for index in range(self.size)]


def failing(error: BaseException) -> Iterator[bytes]:
    """An iterator that raises `error` when it is first advanced."""
    raise error
    yield  # Never reached, but it makes this function a generator.


def failed_call(error: BaseException) -> Ended:
    return Ended(failing(error), Scope(file=None))


class Concurrent:
    def __init__(self, function: Function, service: Service, number: int, count: int) -> None:
        self.actor_number = number
        self.actor_count = count
        self.use(function, service)
        concurrency = function.concurrency or 0
        self.threads = ThreadPoolExecutor(max_workers=concurrency + MAX_ABANDONED)
        self.tasks: set[asyncio.Task[Ended]] = set()

        # The number of pieces in progress, and the time up to which their duration has been added
        # to the profile.
        self.pieces = 0
        self.profiled_until = 0.0

        # Total seconds for which the event loop was blocked, and the time of the last check.
        self.blocked_seconds = 0.0
        self.last_check = perf_counter()

        self.is_ticking = False
        self.is_cancelled = False
        self.is_stopped = False
        self.loop = asyncio.new_event_loop()
        self.devnull = open(os.devnull, "w")
        self.thread = threading.Thread(target=self.serve, daemon=True)
        self.thread.start()

    def use(self, function: Function, service: Service) -> None:
        """Adopts the method and options of `function`.

        A kept actor calls this again for each job.
        """
        self.function = function
        self.service = service
        self.results_of = function.checked_results_of
        self.is_flat = function.method in FLAT
        self.lanes: dict[tuple[int, ...], Lane] = {}
        self.all_threads = Lane(MAX_THREADS)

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
                await asyncio.wait(self.tasks, timeout=GRACE)

        self.run(wait)
        self.threads.shutdown(wait=False)

    def stop(self) -> None:
        self.is_stopped = True
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()
        self.devnull.close()

    def blocked_by_now(self) -> float:
        now = perf_counter()
        elapsed = now - self.last_check
        if elapsed > LATE_TICK:
            self.blocked_seconds += elapsed
        self.last_check = now
        return self.blocked_seconds

    def tick(self, timeout: float) -> None:
        """A watchdog that runs while pieces are pending.

        Exits the interpreter if a call blocks the loop far beyond its timeout.
        """
        self.blocked_by_now()
        if process.is_supervised and self.pieces:
            # Allow more time if several calls are in flight, since they may all block in the same
            # loop iteration.
            factor = SHARED_LOOP_FACTOR if len(self.tasks) > 1 else 1
            faulthandler.dump_traceback_later(
                timeout * factor + GRACE, exit=True, file=self.devnull
            )
        elif process.is_supervised:
            faulthandler.cancel_dump_traceback_later()

        self.is_ticking = bool(self.pieces)
        if self.is_ticking:
            self.loop.call_later(TICK, self.tick, timeout)

    def begin(
        self,
        call: UserFunction,
        piece: Piece,
        ended: Callable[[Item, Ended], T],
        done: Callable[[list[T]], None],
    ) -> None:
        """Starts the calls of a piece.

        `ended` is called as each call ends. At the end, `done` is called with the values that
        `ended` returned, in record order.
        """
        calls = Calls(len(piece.items), ended, done)
        self.loop.call_soon_threadsafe(self.queue, call, piece, calls)

    def new_lane(self, piece: Piece) -> Lane:
        # A piece has a lane only on a cluster, where the sandbox limits the number of threads.
        threads = None
        if piece.lane and not self.function.is_async:
            threads = self.all_threads

        slots, remainder = divmod(piece.limit, self.actor_count)
        if self.actor_number < remainder:
            slots += 1
        if self.function.has_gate:
            return GatedLane(slots, threads, self.service.gate(piece.lane))
        return Lane(slots, threads)

    def queue(self, call: UserFunction, piece: Piece, calls: Calls[T]) -> None:
        self.service.succeeded += piece.reused
        if piece.lane not in self.lanes:
            self.lanes[piece.lane] = self.new_lane(piece)
        lane = self.lanes[piece.lane]

        def start(index: int, item: Item) -> None:
            task = self.loop.create_task(self.attempts(call, lane, item))
            self.tasks.add(task)
            task.add_done_callback(functools.partial(finish, index, item))

        def finish(index: int, item: Item, task: asyncio.Task[Ended]) -> None:
            self.tasks.discard(task)
            if self.is_cancelled:
                return

            lane.advance(freed=1)
            # The task may have been cancelled before it started, because a user function can cancel
            # all asyncio tasks.
            if task.cancelled():
                ended = failed_call(asyncio.CancelledError())
            else:
                ended = task.result()

            is_piece_finished = calls.add(index, item, ended)
            if is_piece_finished:
                self.pieces -= 1
                self.add_to_profile(call)
                calls.done(calls.in_order())

        if not self.pieces:
            self.profiled_until = perf_counter()
        self.pieces += 1
        for index, item in enumerate(piece.items):
            lane.waiting.append(functools.partial(start, index, item))
        lane.advance()

        if self.all_threads.waiting:
            advice = "for more, make the function async, or add interpreters=..."
            note(
                f"makes only {MAX_THREADS} calls of {profile.name_of(call)} at once in an "
                f"interpreter of a cluster; {advice}"
            )

        if self.function.timeout and not self.is_ticking:
            self.last_check = perf_counter()
            self.tick(self.function.timeout)

    def add_to_profile(self, call: UserFunction) -> None:
        now = perf_counter()
        profile.add(profile.name_of(call), line="", seconds=now - self.profiled_until)
        self.profiled_until = now

    async def attempts(self, call: UserFunction, lane: Lane, item: Item, row: int = 0) -> Ended:
        """For a part of a halved batch, `row` is the index of its first row in the whole batch."""
        function = self.function
        try:
            for retry in itertools.count():
                scope = Scope(item.file)
                CALL.set(scope)
                record = unpacked(item.data)
                changes = Changes(record, item.shared) if item.shared else None
                try:
                    if isinstance(lane, GatedLane):
                        await lane.pass_gate(record, is_retry=retry > 0)
                        with self.service.attempt(record):
                            results = await self.start_attempt(call, record)
                    else:
                        results = await self.start_attempt(call, record)
                    return Ended(
                        results,
                        scope,
                        changed_shared_object=bool(changes),
                        record=record if item.key else None,
                    )
                except BaseException as error:
                    if self.is_cancelled or not is_record_error(error):
                        raise
                    function.count_failure(error)
                    is_last = retry == function.retries or not function.is_retried(error)
                    if is_last and not function.skips:
                        lane.has_failed = True
                        raise
                    skip_reason = reason_of(error) if is_last else ""
                    delay = backoff(function, retry, error)

                if skip_reason:
                    break
                await lane.pause(delay)
                function.count_retry()

            scope = Scope(item.file)
            record = unpacked(item.data)
            parts = []
            if function.is_divisible:
                for half, first_row in halves(record, row):
                    function.count_retry()
                    half_item = Item(packed(half, is_batch=True), item.file, key=b"")
                    part = await self.attempts(call, lane, half_item, first_row)
                    parts.append(part.results)
                    tally = part.scope.take()
                    scope.add(tally)
                    if part.scope.opened:
                        scope.opened = {**(scope.opened or {}), **part.scope.opened}

            if not parts:
                self.service.give_up(skip_reason)
                skip = skip_of(function, skip_reason, item.file, record)
                scope.skip(skip)
                parts.append(pack_all(function.results_of_failure(record, row)))
            return Ended(itertools.chain.from_iterable(parts), scope)
        except BaseException as error:
            return failed_call(error)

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
