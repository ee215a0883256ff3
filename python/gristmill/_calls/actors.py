"""Sends a task's records to the actors of a function. The window is bounded, so a slow function
applies backpressure to reading.

After a crash, the task resends the records one at a time to find the record that caused it.
"""

from __future__ import annotations

import functools
import json
from collections import deque
from time import perf_counter
from typing import TYPE_CHECKING, Callable, Iterator, Mapping, NamedTuple

from gristmill._calls import journal
from gristmill._calls.attempts import skip_of
from gristmill._calls.copies import packed, unpacked
from gristmill._calls.function import Function, halves
from gristmill._calls.outcomes import Item, Outcome, Piece, Reply, reply_of
from gristmill._calls.window import (
    CHANGES_SHARED_OBJECT,
    PIECE_BYTES,
    PIECE_SECONDS,
    Pending,
    Window,
)
from gristmill._codec.batches import Empty
from gristmill._script.failures import Forwarded, UserError
from gristmill._script.user_warnings import note, warn
from gristmill._task import profile
from gristmill._task.frames import Answer, Site
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, Writer

if TYPE_CHECKING:
    from gristmill._calls.actor import Actor

# Window size: `PIECES` pieces per actor or, with `concurrency`, `RECORDS` records per concurrent
# call. The window is larger than the concurrency so that later calls can continue while one call
# retries.
PIECES = 4
RECORDS = 64
# Maximum bytes of the window's records and expected results. A single piece may exceed it.
MAX_BYTES = 64 << 20


class ActorConfig(NamedTuple):
    """Actor configuration that all tasks of a plan share."""

    functions: list[Function]
    seeds: Mapping[str, int]
    # The assumed maximum number of running tasks, used if the cluster's leader does not assign
    # shares of `concurrency`. Each task then gets an equal share.
    max_tasks: int
    # With `in_process`: the single actor of each function, built when its first record arrives.
    # Otherwise None.
    local_actors: dict[int, Actor] | None
    # Digest of the class and arguments of each function with `keep`, by function number.
    instances: Mapping[int, str]


class Crash(Exception):
    """The actor's interpreter died while it was processing a piece."""


class Actors(Window):
    def __init__(
        self,
        task: Task,
        out: Writer,
        function: Function,
        actor_config: ActorConfig,
        saved_calls: journal.Journal | None,
        is_fresh: bool,
    ) -> None:
        number = next(n for n, other in enumerate(actor_config.functions) if other is function)
        super().__init__(task, out, number, saved_calls, is_fresh)
        self.user_function = function
        self.actor_config = actor_config
        description = task.description
        self.label = ""
        if actor_config.seeds:
            pass_ = description.pass_
            place = (pass_["step"], pass_["source"]) if pass_ else pass_
            self.label = f"{place} {description.number}"

        # Tasks on a cluster cannot coordinate, so each gets a fixed share of the concurrency.
        held_units = 1
        units = 0
        if function.is_bounded and description.share:
            held_units, units = description.share
        elif function.is_bounded:
            units = min(max(description.maps, 1), actor_config.max_tasks)

        self.lane = (description.number, held_units) if units else ()
        self.limit = 0
        if function.is_concurrent:
            self.limit = (function.concurrency or 0) * held_units // (units or 1)

        # Counts of records added so far, records in the window, and actors.
        self.added = 0
        self.records = 0
        self.actors = 1

        # Recent estimates of the seconds and the result bytes per record. `result_bytes` is None
        # until the first reply.
        self.seconds = PIECE_SECONDS
        self.begun = 0.0
        self.result_bytes: float | None = None

        # With `in_process`: the poll functions from `Actor.begin_locally`, by piece number.
        self.local_polls: dict[int, Callable[[bool], Reply | None]] = {}
        # Numbers of the pieces whose actor crashed.
        self.crashed: set[int] = set()

    def write(self, records: Records) -> None:
        for record in records:
            if type(record) is Empty:
                continue

            if not self.current.items:
                self.begun = perf_counter()

            position = f"{self.label} {self.added}" if self.label else ""
            self.add(record, packed(record, self.user_function.is_batched), position)
            self.added += 1
            self.records += 1

            saved = self.current.saved.get(len(self.current.items) - 1)
            if saved:
                self.measure([saved])

            n = len(self.current.items)
            if self.limit:
                is_long = n >= min(self.limit // 8, RECORDS)
            else:
                is_long = n * self.seconds >= PIECE_SECONDS
            is_large = self.current.bytes + n * (self.result_bytes or 0) >= PIECE_BYTES
            if (
                is_long
                or is_large
                or self.has_enough()
                or perf_counter() - self.begun > PIECE_SECONDS
            ):
                self.end_piece()
                while self.pending:
                    has_advanced = self.advance_if_ready(waits=self.is_full())
                    if not has_advanced and not self.is_full():
                        break

    def has_enough(self) -> bool:
        return self.task.limit is not None and self.records >= self.task.limit.remaining

    def is_full(self) -> bool:
        size: float = sum(pending.bytes for pending in self.pending)
        size += self.records * (self.result_bytes or 0)
        if self.has_enough() or (len(self.pending) > 1 and size > MAX_BYTES):
            return True

        has_estimate = self.result_bytes is not None
        if self.limit:
            return self.records >= self.limit * (RECORDS if has_estimate else PIECES)
        return len(self.pending) >= self.actors * (PIECES if has_estimate else 1)

    def offer(self, pending: Pending, site: Site = Site.ACTORS) -> None:
        piece = Piece(pending.unsaved(), lane=self.lane, limit=self.limit)
        local_actors = self.actor_config.local_actors
        if local_actors is None:
            return self.send(site, pending.number, piece)

        if self.function not in local_actors:
            from gristmill._calls.actor import actor_of

            instance = self.actor_config.instances.get(self.function)
            local_actors[self.function] = actor_of(
                self.user_function, self.actor_config.seeds, 0, 1, instance
            )

        save = functools.partial(journal.save, self.task.streams, 0)
        self.local_polls[pending.number] = local_actors[self.function].begin_locally(piece, save)

    def receive(self, pending: Pending, waits: bool) -> bool:
        """Stores the next reply's outcomes in `pending`. Returns whether a reply arrived."""
        if self.actor_config.local_actors is not None:
            reply = self.local_polls[pending.number](waits)
        else:
            answer = self.ask(Site.ACTORS, pending.number, int(not waits))
            self.actors = answer.interpreters
            if answer.kind is Answer.CRASH:
                raise Crash(bytes(answer.payload).decode())
            if answer.kind is Answer.FAILURE:
                self.abandon()
                raise Forwarded(json.loads(bytes(answer.payload)))
            reply = reply_of(answer.payload) if answer.kind is Answer.OUTCOMES else None

        if reply:
            profile.merge(reply.times)
            self.measure(reply.outcomes)
            self.seconds = max(reply.seconds / len(reply.outcomes), self.seconds / 4)
            pending.outcomes = deque(reply.outcomes)
            if reply.evidence_of_state:
                warn(
                    f"{profile.name_of(self.user_function.call)} {CHANGES_SHARED_OBJECT}, but "
                    "gets a copy of each record; let it return a new object instead"
                )
        return bool(reply)

    def measure(self, outcomes: list[Outcome]) -> None:
        size = sum(sum(map(len, outcome.results)) for outcome in outcomes) / len(outcomes)
        self.result_bytes = max(size, 0.75 * (self.result_bytes or 0))

    def advance(self) -> None:
        self.advance_if_ready(True)

    def advance_if_ready(self, waits: bool) -> bool:
        pending = self.pending[0]
        try:
            if pending.outcomes is None and not self.receive(pending, waits):
                return False
        except Crash as crash:
            self.note_crash(crash, pending)

        self.records -= len(pending.items)
        self.pass_on()
        self.local_polls.pop(pending.number, None)
        return True

    def note_crash(self, crash: Crash, pending: Pending) -> None:
        self.crashed.add(pending.number)
        note(
            f"repeats calls of {profile.name_of(self.user_function.call)} one by one, because "
            f"their interpreter exited: {crash}"
        )

    def computed(self, pending: Pending, item: Item) -> Iterator[Record]:
        if pending.number not in self.crashed:
            try:
                outcome = self.next_outcome(pending)
            except Crash as crash:
                self.note_crash(crash, pending)
            else:
                yield from self.streamed(pending, outcome)
                return
        yield from self.alone(item)

    def next_outcome(self, pending: Pending) -> Outcome:
        while not pending.outcomes:
            self.receive(pending, True)
        return pending.outcomes.popleft()

    def streamed(self, pending: Pending, outcome: Outcome) -> Iterator[Record]:
        """Yields the results of one call: those in `outcome`, then those in the call's remaining
        outcomes.
        """
        yield from self.results(outcome)
        while not outcome.is_last:
            try:
                outcome = self.next_outcome(pending)
            except Crash as crash:
                raise UserError(
                    "the function crashed its interpreter after its first results were passed "
                    f"on: {crash}"
                ) from None
            yield from self.results(outcome)

    def alone(self, item: Item) -> Records:
        """Runs one call alone in an actor, so that a crash can be blamed on this record."""
        for _ in range(self.user_function.retries + 1):
            pending = Pending(next(self.numbers))
            pending.items.append(item)
            self.offer(pending, Site.LONE_ACTOR)
            try:
                return self.streamed(pending, self.next_outcome(pending))
            except Crash as crash:
                or_timeout = ", or exceeded its time limit" if self.user_function.timeout else ""
                reason = f"the function crashed its interpreter{or_timeout}: {crash}"

        record = unpacked(item.data)
        self.task.position.current = record
        if not self.user_function.skips:
            raise UserError(reason)

        if self.user_function.is_divisible and len(record) > 1:
            return (
                result
                for half, _ in halves(record)
                for result in self.alone(Item(packed(half, True), item.file, b""))
            )

        self.task.scope.skip(skip_of(self.user_function, reason, item.file, record))
        return ()
