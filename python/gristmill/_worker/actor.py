"""An actor builds one function, calls it for the pieces of all tasks, and closes it. Its other side is session/actors.rs."""

from __future__ import annotations

import asyncio
import marshal
import os
import threading
from concurrent.futures import Future
from functools import partial
from time import perf_counter
from typing import Any, Callable, Coroutine

from gristmill._worker import context, generators, journal, profile
from gristmill._worker.attempts import Attempts, Slots
from gristmill._worker.calls import DONE, FAILED, Item, Outcome
from gristmill._worker.frames import Streams, as_json
from gristmill._worker.sharing import RESULT_BYTES

# The seconds that the calls of a piece took, and the outcomes of its first records.
Result = Any
# Keeps an outcome in the journal, by its key.
Keep = Callable[[bytes, Outcome], None]


def at_once(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """The result of a coroutine that never waits. Its function may start an event loop of its own."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise TypeError("close is async, but the function is not")


class Actor:
    def __init__(self, plan: Any, function: int, number: int, count: int) -> None:
        self.called, self.seeds, self.number, self.count = plan.actors[function], plan.seeds, number, count
        self.attempts = Attempts(self.called)
        self.slots: dict[int, Slots] = {}
        # The number of pieces in the event loop, and the time up to which the profile has their waiting.
        self.pieces, self.since = 0, 0.0
        self.loop = asyncio.new_event_loop() if self.called.concurrency else None
        if self.loop:
            self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
            self.thread.start()
        # Clients of asyncio must be created in their event loop.
        self.run(self.attempts.build(), self.called.is_async)

    def run(self, coroutine: Coroutine[Any, Any, None], in_loop: bool) -> None:
        async def caught() -> BaseException | None:
            try:
                await coroutine
            except (Exception, SystemExit) as error:
                return error
            return None

        if error := asyncio.run_coroutine_threadsafe(caught(), self.loop).result() if self.loop and in_loop else at_once(caught()):
            raise error

    def begin(self, keep: Keep, lane: int, limit: int, task: str, items: list[Item]) -> Future[Result]:
        """Begins a piece. All pieces of a `lane` together have at most `limit` calls in flight, in all actors."""
        if self.loop:
            if lane not in self.slots:
                self.slots[lane] = Slots(limit // self.count + (self.number < limit % self.count))
            return asyncio.run_coroutine_threadsafe(self.together(keep, items, self.slots[lane]), self.loop)
        done: Future[Result] = Future()
        done.set_result(self.in_turn(keep, task, items))
        return done

    def in_turn(self, keep: Keep, task: str, items: list[Item]) -> Result:
        started, outcomes, size = perf_counter(), [], 0
        with generators.restored(self.seeds):
            for item in items:
                generators.seed(self.seeds, f"{task} {item[0]}")
                outcomes.append(outcome := at_once(self.outcome(keep, item, None)))
                size += sum(map(len, outcome[1])) if outcome[0] == DONE else 0
                if outcome[0] == FAILED or size > RESULT_BYTES:
                    break
        return perf_counter() - started, outcomes

    async def together(self, keep: Keep, items: list[Item], slots: Slots) -> Result:
        self.since, self.pieces = self.since if self.pieces else perf_counter(), self.pieces + 1
        outcomes = await asyncio.gather(*(self.outcome(keep, item, slots) for item in items))
        before, self.since, self.pieces = self.since, perf_counter(), self.pieces - 1
        profile.add(profile.name_of(self.attempts.function), "", self.since - before)
        return 0.0, outcomes

    async def outcome(self, keep: Keep, item: Item, slots: Slots | None) -> Outcome:
        _, name, record, key = item
        if (outcome := await self.attempts.outcome(record, name, slots))[0] == DONE and key:
            keep(key, outcome)
        return outcome

    def close(self) -> None:
        async def cancel() -> None:
            others = asyncio.all_tasks() - {asyncio.current_task()} if self.pieces else set()
            for task in others:
                task.cancel()
            await asyncio.gather(*others, return_exceptions=True)

        try:
            if self.loop:
                self.run(cancel(), True)
            self.run(self.attempts.close(), self.called.is_async)
        finally:
            if self.loop:
                self.loop.call_soon_threadsafe(self.loop.stop)
                self.thread.join()
                self.loop.close()


def serve(streams: Streams, load: Callable[[], Any], told: dict[str, Any]) -> None:
    """Runs this interpreter as an actor, until its function is closed."""
    from gristmill._worker.serve import flush
    from gristmill._worker.tracebacks import told as described

    def send(ticket: bytes, done: Future[Result]) -> None:
        if done.cancelled():
            return
        if error := done.exception():
            return streams.write("X", as_json(described(error, "", True)))
        seconds, outcomes = done.result()
        outcomes = [(FAILED, described(one[1], "", True), {}) if one[0] == FAILED else one for one in outcomes]
        flush()
        generators.check()
        streams.write_warnings()
        streams.write("O", ticket, marshal.dumps((seconds, outcomes, profile.take())))

    def keep(ticket: bytes, key: bytes, outcome: Outcome) -> None:
        journal.keep(streams, ticket + key, outcome)

    if told["sets_threads"]:
        os.environ["OMP_NUM_THREADS"] = str(told["threads"])
    context.own = context.Interpreter(told["number"], told["count"], told["threads"])
    profile.resume()
    actor = Actor(load(), told["function"], told["number"], told["count"])
    streams.progress = lambda: actor.attempts.ended
    streams.write("R")
    if actor.loop:
        profile.pause()
    while (frame := streams.read())[0] == "V":
        ticket, piece = frame[1][:8], marshal.loads(memoryview(frame[1])[8:])
        actor.begin(partial(keep, ticket), *piece).add_done_callback(partial(send, ticket))
    actor.close()
    flush()
    streams.write_warnings()
    streams.write("D")
