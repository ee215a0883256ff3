"""The window of a function whose calls are made by actors."""

from __future__ import annotations

import functools
import json
from itertools import chain, islice
from time import perf_counter
from typing import TYPE_CHECKING, Iterator, Mapping, NamedTuple, Sequence

from gristmill._calls import tables
from gristmill._calls.attempts import skip_of
from gristmill._calls.copies import Packed, is_flat, packed, snapshot, unpacked
from gristmill._calls.function import FLAT, Function
from gristmill._calls.instances import Instances
from gristmill._calls.lane import Answer, Lane, Site
from gristmill._calls.messages import Message
from gristmill._calls.outcomes import Item, Outcome, merge_remarks, outcome_of
from gristmill._calls.runs import Run
from gristmill._calls.saved import SavedCalls
from gristmill._calls.waits import Waits
from gristmill._calls.watch import Watched
from gristmill._calls.window import Pending, Window
from gristmill._codec.batches import Empty
from gristmill._script.failures import Forwarded, UserError
from gristmill._script.user_warnings import note
from gristmill._task import profile
from gristmill._task.frames import Topic
from gristmill._task.streams import Bytes
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, Writer

if TYPE_CHECKING:
    from gristmill._calls.actor import Actor
    from gristmill._calls.local_actor import LocalActor

# If records arrive slowly, a piece is submitted after this many seconds.
PIECE_SECONDS = 0.02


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
    # The numbers of the functions whose actors are on other workers.
    remote: Sequence[int]


class TooManyFailures(UserError):
    has_record = False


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
        self.function = number
        description = task.description

        site: Site = "actors"
        if actor_config.local_actors is not None:
            site = "task" if function.is_stateful else "caller"

        # Tasks on a cluster cannot coordinate, so each gets a fixed share of the limits.
        share = description.share if function.is_bounded else None
        super().__init__(task, out, Lane(task.streams, site, number, share), saved_calls, is_fresh)
        self.user_function = function
        self.actor_config = actor_config

        self.seed_label = ""
        if actor_config.seeds:
            pass_ = description.pass_
            place = (pass_["step"], pass_["source"]) if pass_ else None
            self.seed_label = f"{place} {description.number}"

        if saved_calls:
            saved_calls.use_for_actors(actor_config.seeds)

        # Counts of records added so far, and of records in the window.
        self.records_added = 0
        self.records_in_window = 0
        # Like `records_added`, but a batch counts as its length.
        self.rows_added = 0
        self.piece_started = 0.0
        self.waits = Waits()

        is_single = function.method in FLAT or function.skips
        self.may_use_runs = not (is_single or saved_calls or actor_config.seeds or task.limit)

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

            run_rows = self.answer.run_rows
            if run_rows > 1 and self.may_use_runs:
                self.write_run(chain((first,), islice(records, run_rows - 1)))
            else:
                self.write_record(first)

            if self.is_piece_ready():
                self.send_piece()

    def rows_in(self, record: Record) -> int:
        return self.user_function.rows_in(record)

    def position_of_next(self) -> str:
        """See `Item.position`."""
        return f"{self.seed_label} {self.records_added}" if self.seed_label else ""

    def write_record(self, record: Record) -> None:
        data = packed(record, self.user_function.is_batched)
        self.add(record, data, self.position_of_next())
        self.records_added += 1
        self.rows_added += len(record) if self.user_function.is_divisible else 1
        self.records_in_window += 1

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
            self.add_run(run, packed(records))
            self.records_in_window += len(records)

    def is_piece_ready(self) -> bool:
        if self.is_piece_complete() or self.covers_limit():
            return True
        return perf_counter() - self.piece_started > PIECE_SECONDS

    def send_piece(self) -> None:
        super().send_piece()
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
        return self.covers_limit() or super().is_full()

    def ask(self, items: Sequence[Bytes], needed: int) -> Answer:
        reused = 0
        if items and self.saved_calls and self.user_function.max_failures is not None:
            reused = self.saved_calls.take_reused_records()

        ask = functools.partial(self.lane.ask, items, needed, reused)
        if self.actor_config.local_actors is None:
            return self.waits.for_calls(ask) if needed else ask()
        return self.local_actor.exchange(ask, waits=needed > 0)

    @functools.cached_property
    def local_actor(self) -> LocalActor:
        from gristmill._calls.actor import actor_of
        from gristmill._calls.local_actor import LocalActor

        config = self.actor_config
        assert config.local_actors is not None
        if self.function not in config.local_actors:
            actor = actor_of(self.user_function, config.seeds, config.instances.get(self.function))
            actor.watch = config.watched.of_actor(self.function, actor.call)
            config.local_actors[self.function] = actor
        return LocalActor(config.local_actors[self.function], self.lane)

    def take_notice(self, message: Message) -> None:
        if message.topic is Topic.REMARKS:
            self.waits.idle_seconds += merge_remarks(message).idle_seconds
            return
        if message.topic is Topic.BROKEN:
            raise Forwarded(json.loads(bytes(message.first)))

        name = profile.name_of(self.user_function.call)
        if message.topic is Topic.LOST:
            note(f"repeats calls of {name}, because {str(message.first, 'utf-8')}")
        else:
            note(
                f"makes only {message.rows} calls of {name} at once in an interpreter of a "
                "cluster; for more, make the function async, or add interpreters=..."
            )

    def pass_on(self) -> None:
        self.records_in_window -= self.pending[0].record_count
        self.waits.for_later_links(super().pass_on)

    def computed(self, pending: Pending, item: Item) -> Iterator[Record]:
        run = pending.runs.get(id(item))
        row = 0
        has_streamed = False
        while row < item.rows:
            part = self.next_part()
            if run:
                self.move_within(run, row, pending)

            if part.topic is Topic.STOPPED:
                raise self.too_many_failures(part)
            if part.topic is Topic.CRASHED:
                yield from self.results(self.outcome_of_crash(part, item, row, has_streamed))
            elif run:
                yield from self.results_of_run(self.outcome_in(part), run, row, pending)
            else:
                yield from self.results(self.outcome_in(part))

            has_streamed = part.topic is Topic.MORE
            row += part.rows

    def outcome_in(self, part: Message) -> Outcome:
        outcome = outcome_of(part.first)
        if self.actor_config.local_actors is None:
            return outcome
        return self.local_actor.callee.with_kept_error(outcome)

    def move_within(self, run: Run, row: int, pending: Pending) -> None:
        self.task.position.piece_position = (run.offsets[row], pending.progress)
        if self.cursor:
            self.cursor.piece_position = run.places[row]

    def results_of_run(
        self, outcome: Outcome, run: Run, first_row: int, pending: Pending
    ) -> Iterator[Record]:
        for results in self.results(outcome):
            for index, result in results:
                self.move_within(run, first_row + index, pending)
                yield unpacked(result) if type(result) is Packed else result

    def too_many_failures(self, part: Message) -> TooManyFailures:
        stop = json.loads(bytes(part.first))
        function = self.user_function
        return TooManyFailures(
            f"{function.name} has failed for {stop['failed']} of {stop['rows']} records, so the "
            f"job stops at max_failures={function.max_failures:g}; the last error was "
            f"{stop['last_reason']}"
        )

    def outcome_of_crash(self, part: Message, item: Item, row: int, has_streamed: bool) -> Outcome:
        """Skips the record that has crashed its interpreter, or raises."""
        crash = json.loads(bytes(part.first))
        reason = crash["what"]
        if has_streamed:
            raise UserError(f"{reason}; its first results were already passed on")

        rows = range(row, row + part.rows)
        tables.save_error(self.task.streams, tables.NO_TICKET, item.key, reason, rows)

        record = unpacked(item.data)
        if item.is_run:
            record = record[row]
        elif part.rows < item.rows:
            record = record[row : row + part.rows]

        self.task.position.current = record
        function = self.user_function
        if not function.skips:
            error = UserError(reason)
            error.advice = crash["advice"]
            raise error

        nulls = list(map(packed, function.results_of_failure(record, row)))
        return Outcome(nulls, tally=({}, [skip_of(function, reason, item.file, record)]))
