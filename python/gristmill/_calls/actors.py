"""Sends a task's records to the actors of a function. The window is bounded, so a slow function
applies backpressure to reading.

After a crash, the task resends the records one at a time to find the record that caused it.
"""

from __future__ import annotations

import functools
import json
from collections import deque
from itertools import chain, islice
from time import perf_counter
from typing import TYPE_CHECKING, Callable, Iterator, Mapping, NamedTuple

from gristmill._calls import runs, tables
from gristmill._calls.attempts import JITTER, skip_of
from gristmill._calls.copies import Packed, is_flat, packed, snapshot, unpacked
from gristmill._calls.function import FLAT, Function, halves
from gristmill._calls.instances import Instances
from gristmill._calls.outcomes import Item, Outcome, Piece, Reply, bytes_of_results, reply_of
from gristmill._calls.runs import Run
from gristmill._calls.saved import SavedCalls
from gristmill._calls.service import check_failures
from gristmill._calls.watch import Watched
from gristmill._calls.window import (
    CHANGES_SHARED_OBJECT,
    PIECE_BYTES,
    PIECE_SECONDS,
    Pending,
    Window,
)
from gristmill._codec.batches import Empty
from gristmill._script.failures import Forwarded, KeepsState, UserError
from gristmill._script.user_warnings import note
from gristmill._task import figures, profile
from gristmill._task.frames import Answer, Site
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, Writer

if TYPE_CHECKING:
    from gristmill._calls.actor import Actor

# Window size: in pieces per actor or, with `concurrency`, in records per concurrent call. The
# window is larger than the concurrency so that later calls can continue while one call retries.
PIECES_PER_ACTOR = 4
RECORDS_PER_CALL = 64
INITIAL_RECORDS_PER_CALL = 4
# Maximum bytes of the window's records and expected results. A single piece may exceed it.
MAX_BYTES = 64 << 20
# With `concurrency`, the calls in flight are spread over at least this many pieces.
MIN_PIECES_IN_FLIGHT = 8
# A piece has room for at least this many runs, so that slow calls are sent one by one.
MIN_RUNS_PER_PIECE = 8
# With each reply, the estimates per record can fall to these fractions of their last values.
SECONDS_DECAY = 0.25
BYTES_DECAY = 0.75


class ActorConfig(NamedTuple):
    """Actor configuration that all tasks of a plan share."""

    functions: list[Function]
    seeds: Mapping[str, int]
    # With `in_process`, and for a function with state: the single actor of each function, built in
    # the task's interpreter when its first record arrives. Otherwise None.
    local_actors: dict[int, Actor] | None
    # Digest of the class and arguments of each function with `keep`, by function number.
    instances: Mapping[int, str]
    watched: Watched
    # The instances that tasks call in this interpreter.
    own_instances: Instances


class Crash(Exception):
    """The actor's interpreter died while it was processing a piece."""

    def __init__(self, payload: bytes) -> None:
        crash = json.loads(payload)
        super().__init__(crash["what"])
        self.advice = crash["advice"]

    def after(self, context: str) -> UserError:
        """An error with this context before the message."""
        shift = len(context.encode())
        error = UserError(f"{context}{self}")
        error.advice = [
            (name, {"start": span["start"] + shift, "end": span["end"] + shift})
            for name, span in self.advice
        ]
        return error


def calls_in(outcomes: list[Outcome]) -> int:
    return sum(outcome.calls for outcome in outcomes)


def index_of(function: Function, functions: list[Function]) -> int:
    """Finds a function by identity, because two functions of a plan may be equal."""
    return next(index for index, other in enumerate(functions) if other is function)


class Actors(Window):
    def __init__(
        self,
        task: Task,
        out: Writer,
        function: Function,
        actor_config: ActorConfig,
        saved_calls: SavedCalls | None,
        is_fresh: bool,
    ) -> None:
        # A chain is built from its end.
        self.later_windows = [later for later in task.windows[::-1] if isinstance(later, Actors)]
        number = index_of(function, actor_config.functions)
        super().__init__(task, out, number, saved_calls, is_fresh)
        self.user_function = function
        self.actor_config = actor_config
        description = task.description

        self.seed_label = ""
        if actor_config.seeds:
            pass_ = description.pass_
            place = (pass_["step"], pass_["source"]) if pass_ else None
            self.seed_label = f"{place} {description.number}"

        # Tasks on a cluster cannot coordinate, so each gets a fixed share of the concurrency.
        held_units = 1
        units = 0
        if function.is_bounded and description.share:
            held_units, units = description.share

        if saved_calls:
            saved_calls.use_for_actors(actor_config.seeds)

        self.lane: tuple[int, ...] = (description.number, held_units) if units else ()
        if units and function.is_paced:
            self.lane = (JITTER.getrandbits(62), held_units, units)
        self.max_calls = 0
        if function.is_concurrent:
            concurrency = function.concurrency or 0
            self.max_calls = concurrency * held_units // (units or 1)

        # Counts of records added so far, records in the window, and actors.
        self.records_added = 0
        self.records_in_window = 0
        self.actor_count = 1
        # Like `records_added`, but a batch counts as its length.
        self.rows_added = 0

        # Recent estimates of the seconds and the result bytes per record. `result_bytes` is None
        # until the first reply.
        self.seconds = PIECE_SECONDS
        self.piece_started = 0.0
        self.result_bytes: float | None = None
        self.record_bytes = 0.0

        # The records that are sent as one item. With 1, there are no runs.
        self.run_length = 1
        is_single = function.method in FLAT or function.skips or function.is_concurrent
        self.may_use_runs = not (is_single or saved_calls or actor_config.seeds or task.limit)

        # With `local_actors`: the poll functions from `Actor.begin_locally`, by piece number.
        self.local_polls: dict[int, Callable[[bool], Reply | None]] = {}
        # Numbers of the pieces whose actor crashed.
        self.crashed: set[int] = set()
        # The records that were skipped for a crash. An actor counts only the other failures.
        self.crashed_records = 0

        # An error of `close` must fail a task, because the output is published after the last.
        # With a limit or a checkpoint, the task with the last number may not run.
        may_be_last = description.number + 1 >= description.maps or task.limit or saved_calls
        if function.is_stateful or (function.closes and may_be_last):
            task.cleanups.callback(self.close_local_actor)

    def close_local_actor(self) -> None:
        local_actors = self.actor_config.local_actors
        if local_actors and self.function in local_actors:
            local_actors.pop(self.function).close()

    def write(self, records: Records) -> None:
        # A turn of this loop may consume further records after `first`.
        records = self.received.counting(records)
        for first in records:
            if type(first) is Empty:
                continue

            if not self.current.items:
                self.piece_started = perf_counter()

            if self.run_length > 1:
                self.write_run(chain((first,), islice(records, self.run_length - 1)))
            else:
                self.write_record(first)

            if self.is_piece_ready():
                self.send_piece()

    def position_of_next(self) -> str:
        """See `Item.position`."""
        return f"{self.seed_label} {self.records_added}" if self.seed_label else ""

    def write_record(self, record: Record) -> None:
        data = packed(record, self.user_function.is_batched)
        self.add(record, data, self.position_of_next())
        self.records_added += 1
        self.rows_added += len(record) if self.user_function.is_divisible else 1
        self.records_in_window += 1
        self.record_bytes = len(data)

        saved = self.current.saved.get(len(self.current.items) - 1)
        if saved and not saved.rest:
            self.measure([saved])

    def write_run(self, records: Records) -> None:
        """Adds records as a run, until one cannot be in it, or until its piece is due."""
        scope = self.task.scope
        offset = self.task.position.offset
        place = self.cursor.place if self.cursor else None
        due = self.piece_started + PIECE_SECONDS

        run = Run(scope.file)
        try:
            for record in records:
                if scope.file != run.file or (self.aliases and not self.may_copy(record)):
                    self.end_run(run)
                    return self.write_record(record)

                run.records.append(snapshot(record) if self.aliases else record)
                run.offsets.append(offset())
                run.places.append(place() if place else None)
                if perf_counter() > due:
                    return
        finally:
            self.end_run(run)

    def may_copy(self, record: Record) -> bool:
        """Whether the function cannot change an object that this record shares with others."""
        return is_flat(record) and (type(record) is not dict or self.only_reads)

    @functools.cached_property
    def only_reads(self) -> bool:
        return self.user_function.proof().fields is not None

    def end_run(self, run: Run) -> None:
        records = run.records
        run.records = []
        if records:
            data = packed(records)
            self.add_run(run, data)
            self.records_in_window += len(records)
            self.record_bytes = len(data) / len(records)

    def is_piece_ready(self) -> bool:
        length = self.current.record_count
        if self.max_calls:
            is_long = length >= min(self.max_calls // MIN_PIECES_IN_FLIGHT, RECORDS_PER_CALL)
        else:
            is_long = length * self.seconds >= PIECE_SECONDS

        expected_bytes = length * (self.result_bytes or 0)
        is_large = self.current.bytes + expected_bytes >= PIECE_BYTES
        if is_long or is_large or self.covers_limit():
            return True
        return perf_counter() - self.piece_started > PIECE_SECONDS

    def send_piece(self) -> None:
        """Ends the current piece, and writes the results that are ready.

        Waits for more results while the window is full.
        """
        self.end_piece()
        while self.pending:
            has_advanced = self.advance_if_ready(waits=self.is_full())
            if not has_advanced and not self.is_full():
                break

        for window in self.later_windows:
            if self.covers_limit():
                window.drain()

    def covers_limit(self) -> bool:
        """Whether this window and the later ones have as many rows as the limit still needs."""
        limit = self.task.limit
        if limit is None:
            return False

        windows = (self, *self.later_windows)
        rows = sum(window.rows_in_window() for window in windows)
        return rows + limit.held >= limit.remaining

    def rows_in_window(self) -> int:
        return self.records_in_window * self.rows_added // max(self.records_added, 1)

    def is_full(self) -> bool:
        if self.covers_limit():
            return True

        record_bytes = sum(pending.bytes for pending in self.pending)
        expected_bytes = self.records_in_window * (self.result_bytes or 0)
        if len(self.pending) > 1 and record_bytes + expected_bytes > MAX_BYTES:
            return True

        # Keep the window smaller until the first reply shows how large the results are.
        has_estimate = self.result_bytes is not None
        if self.max_calls:
            records_per_call = RECORDS_PER_CALL if has_estimate else INITIAL_RECORDS_PER_CALL
            return self.records_in_window >= self.max_calls * records_per_call

        pieces_per_actor = PIECES_PER_ACTOR if has_estimate else 1
        return len(self.pending) >= self.actor_count * pieces_per_actor

    def offer(self, pending: Pending, site: Site = Site.ACTORS) -> None:
        reused = 0
        if self.saved_calls and self.user_function.max_failures is not None:
            reused = self.saved_calls.take_reused_records()

        piece = Piece(pending.unsaved(), self.lane, self.max_calls, reused)
        local_actors = self.actor_config.local_actors
        if local_actors is None:
            return self.send(site, pending.number, piece)

        if self.function not in local_actors:
            from gristmill._calls.actor import actor_of

            instance = self.actor_config.instances.get(self.function)
            actor = actor_of(
                self.user_function, self.actor_config.seeds, number=0, count=1, instance=instance
            )
            actor.watch = self.actor_config.watched.of_actor(self.function, actor.call)
            local_actors[self.function] = actor

        save = functools.partial(tables.save, self.task.streams, tables.NO_TICKET)
        actor = local_actors[self.function]
        self.local_polls[pending.number] = actor.begin_locally(piece, save)

    def receive(self, pending: Pending, waits: bool) -> bool:
        """Stores the next reply's outcomes in `pending`. Returns whether a reply arrived."""
        reply = self.next_reply(pending, waits)
        if not reply:
            return False

        profile.merge(reply.times)
        figures.merge(reply.incidents)
        self.measure(reply.outcomes)
        seconds_per_call = reply.seconds / calls_in(reply.outcomes)
        self.seconds = max(seconds_per_call, SECONDS_DECAY * self.seconds)
        if self.may_use_runs:
            self.choose_run_length()

        pending.outcomes = deque(reply.outcomes)
        if reply.evidence_of_state:
            self.abandon()
            error = UserError(
                f"{profile.name_of(self.user_function.call)} {CHANGES_SHARED_OBJECT}, but "
                "gets a copy of each record; let it return a new object instead"
            )
            error.has_record = False
            raise error
        return True

    def choose_run_length(self) -> None:
        # Add a nanosecond and a byte, so that no divisor is zero.
        by_time = PIECE_SECONDS / (self.seconds + 1e-9)
        by_size = PIECE_BYTES / (self.record_bytes + (self.result_bytes or 0) + 1)
        length = int(min(by_time, by_size) / MIN_RUNS_PER_PIECE)
        self.run_length = max(1, min(length, runs.MAX_RECORDS))

    def next_reply(self, pending: Pending, waits: bool) -> Reply | None:
        if self.actor_config.local_actors is not None:
            poll = self.local_polls[pending.number]
            try:
                return poll(waits)
            except KeepsState:
                self.abandon()
                raise

        # With a minimum of 0, the program waits briefly for an outcome.
        min_waiting = 0 if waits else 1
        answer = self.ask(Site.ACTORS, pending.number, min_waiting)
        self.actor_count = answer.interpreters
        if answer.kind is Answer.CRASH:
            raise Crash(bytes(answer.payload))
        if answer.kind is Answer.FAILURE:
            self.abandon()
            failure = json.loads(bytes(answer.payload))
            raise Forwarded(failure)
        if answer.kind is Answer.OUTCOMES:
            return reply_of(answer.payload)
        return None

    def measure(self, outcomes: list[Outcome]) -> None:
        bytes_per_call = bytes_of_results(outcomes) / calls_in(outcomes)
        last_estimate = self.result_bytes or 0
        self.result_bytes = max(bytes_per_call, BYTES_DECAY * last_estimate)

    def advance(self) -> None:
        self.advance_if_ready(waits=True)

    def advance_if_ready(self, waits: bool) -> bool:
        pending = self.pending[0]
        try:
            if pending.outcomes is None:
                has_reply = self.receive(pending, waits)
                if not has_reply:
                    return False
        except Crash as crash:
            self.note_crash(crash, pending)

        self.records_in_window -= pending.record_count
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
        if item.is_run:
            yield from self.results_of_run(pending, item)
            return

        if pending.number not in self.crashed:
            try:
                outcome = self.next_outcome(pending)
            except Crash as crash:
                self.note_crash(crash, pending)
            else:
                yield from self.streamed(pending, outcome)
                return
        yield from self.call_alone(item)

    def results_of_run(self, pending: Pending, item: Item) -> Iterator[Record]:
        run = pending.runs[id(item)]
        position = self.task.position
        cursor = self.cursor

        def move_to(index: int) -> None:
            position.piece_position = (run.offsets[index], pending.progress)
            if cursor:
                cursor.piece_position = run.places[index]

        outcomes = self.outcomes_of_run(pending)
        if outcomes is None:
            for index, record in enumerate(unpacked(item.data)):
                move_to(index)
                yield from self.call_alone(Item(packed(record), item.file, key=b""))
            return

        for outcome in outcomes:
            for called in self.results(outcome):
                for index, result in called.results:
                    move_to(index)
                    yield unpacked(result) if type(result) is Packed else result
                move_to(called.last)

    def outcomes_of_run(self, pending: Pending) -> list[Outcome] | None:
        """None if the actor has crashed before the end of the run."""
        if pending.number in self.crashed:
            return None

        outcomes: list[Outcome] = []
        try:
            while not outcomes or not outcomes[-1].is_last:
                outcomes.append(self.next_outcome(pending))
        except Crash as crash:
            self.note_crash(crash, pending)
            return None
        return outcomes

    def next_outcome(self, pending: Pending) -> Outcome:
        while not pending.outcomes:
            self.receive(pending, waits=True)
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

    def call_alone(self, item: Item) -> Records:
        """Runs one call alone in an actor, so that a crash can be blamed on this record."""
        for _ in range(self.user_function.retries + 1):
            pending = Pending(next(self.piece_numbers))
            pending.items.append(item)
            self.offer(pending, Site.LONE_ACTOR)
            try:
                outcome = self.next_outcome(pending)
                return self.streamed(pending, outcome)
            except Crash as crash:
                or_timeout = ", or exceeded its time limit" if self.user_function.timeout else ""
                error = crash.after(f"the function crashed its interpreter{or_timeout}: ")

        record = unpacked(item.data)
        self.task.position.current = record
        if not self.user_function.skips:
            raise error

        if self.user_function.is_divisible and len(record) > 1:
            return self.call_halves(record, item.file)

        reason = str(error)
        self.crashed_records += 1
        check_failures(self.user_function, self.crashed_records, self.rows_added, reason)

        skip = skip_of(self.user_function, reason, item.file, record)
        nulls = list(map(packed, self.user_function.results_of_failure(record)))
        return self.results(Outcome(nulls, tally=({}, [skip])))

    def call_halves(self, batch: Record, file: str | None) -> Iterator[Record]:
        for half, _ in halves(batch):
            item = Item(packed(half, is_batch=True), file, key=b"")
            yield from self.call_alone(item)
