"""Calls functions within their task, and offloads records of slow functions to idle interpreters,
called helpers.

A helper stops at the first record whose results cannot be pickled, or on which a function without
options raises. The task then repeats that call itself. With a checkpoint, both tasks and helpers
save slow calls.
"""

from __future__ import annotations

from itertools import chain, islice
from time import perf_counter, process_time
from typing import Callable, Iterable, Iterator, NamedTuple, Sequence

from gristmill._calls import opened, tables
from gristmill._calls.attempts import Attempts
from gristmill._calls.copies import MAX_PARTS, Changes, packed_if_exact, unpacked
from gristmill._calls.direct import DirectCalls
from gristmill._calls.lane import Answer, Lane
from gristmill._calls.messages import Message, parse_attempts
from gristmill._calls.outcomes import (
    CHANGES_SHARED_OBJECT,
    MAX_RESULT_BYTES,
    REPLY_BYTES,
    Item,
    Outcome,
    gather,
    item_of,
    merge_remarks,
    outcome_of,
    take_remarks,
)
from gristmill._calls.saved import SavedCalls
from gristmill._calls.watch import Watch
from gristmill._calls.window import Pending, Window
from gristmill._codec.batches import Empty
from gristmill._script import context, process
from gristmill._script.failures import Restart
from gristmill._script.user_warnings import note
from gristmill._script.values import IMMUTABLE
from gristmill._task import profile
from gristmill._task.frames import NO_LANE, Topic, Up
from gristmill._task.selections import Selection
from gristmill._task.streams import Bytes
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, UserFunction, Writer

# The estimated overhead of sending work to a helper, in seconds: per record, per result, and per
# byte of either. Records are shared only if a call takes longer than this overhead.
PER_RECORD = 1e-4
PER_RESULT = 5e-6
PER_BYTE = 2e-9
# Two multiples of the time that pickling a sample takes. A call must take `PER_PACKING` times as
# long to be worth sharing. After pickling a sample, the task waits `PAUSE_PER_PACKING` times as
# long before the next trial.
PER_PACKING = 4
PAUSE_PER_PACKING = 50
# The task decides whether to share after each stretch of records. These are a stretch's target
# seconds and maximum records.
STRETCH_SECONDS = 0.005
MAX_STRETCH_RECORDS = 2048
# A stretch has at most this many times the records of the one before.
MAX_STRETCH_GROWTH = 4
# A trial is a stretch in which the functions are timed. These are the maximum records and results
# of a trial, and the maximum seconds between trials.
TRIAL_RECORDS = 64
TRIAL_RESULTS = 1000
MAX_PAUSE = 0.25
# If a single trial takes more than this many seconds, the function is considered slow. A shorter
# time needs a second trial, because the first call may have spent it on imports.
CLEARLY_SLOW_SECONDS = 0.5
# The same threshold for the total of several consecutive trials.
REPEATEDLY_SLOW_SECONDS = 2 * STRETCH_SECONDS
# Once helpers have returned `MAX_REFUSALS` calls without any result, sharing pauses for
# `REFUSAL_PAUSE` seconds. Each further pause is twice as long.
MAX_REFUSALS = 3
REFUSAL_PAUSE = 2.0
# The estimated cost of saving a call, in seconds: a fixed part, and a part per byte.
# For a function without options, a call is saved only if it took longer than that.
SAVE_SECONDS = 1e-3
SAVE_SECONDS_PER_BYTE = 2e-8
# The positions of all parts of a record: the record itself, and its first items.
ALL_PARTS = range(MAX_PARTS + 1)


class Stage(NamedTuple):
    """Adjacent stateless operators, which a helper runs together."""

    apply: Callable[[Records], Records]
    # Like `apply`, for many rows at once. None if each row must pass all functions before the next.
    apply_to_selections: Callable[[Iterable[Selection]], Iterable[Selection]] | None
    functions: Sequence[UserFunction]
    watch: Watch
    # Whether the stage's function has options, which suggests that each call may cost money.
    has_options: bool
    is_batched: bool
    # Whether the stage is the task's first, and whether it is the last. A function before or after
    # the stage could notice that a record or a result was copied, so the other stages need stricter
    # pickling.
    is_first: bool
    is_last: bool


class Helpers(Window):
    def __init__(
        self,
        task: Task,
        out: Writer,
        stage: Stage,
        may_share: bool,
        saved_calls: SavedCalls | None,
        is_fresh: bool,
    ) -> None:
        if not (may_share or stage.has_options):
            saved_calls = None
        lane = Lane(task.streams, "helpers", function=len(task.windows))
        super().__init__(task, out, lane, saved_calls, is_fresh)
        self.stage = stage
        self.may_share = may_share
        self.has_shared = False
        self.watch = stage.watch
        self.stretch_length = 1
        self.pause = STRETCH_SECONDS
        self.next_trial = 0.0
        self.refusal_pause = REFUSAL_PAUSE

        # Total seconds and number of the consecutive trials that have found the stage slow.
        self.slow_seconds = 0.0
        self.slow_trials = 0

        # Recent averages per record: seconds of the call, pickled bytes, and seconds of pickling.
        self.seconds = 0.0
        self.bytes = 0.0
        self.packing_seconds = 0.0
        # A sample from the last trial: its last record, its last result, and the average number of
        # results per record.
        self.sample: tuple[Record, Record, float] | None = None

        # The number of helpers, which is 0 unless the task is sharing, and the seconds and the
        # bytes of a call when that began.
        self.helper_count = 0
        self.measured: tuple[float, float] | None = None
        # The submitted items that have not been passed on, by their number in the lane.
        self.submitted: dict[int, tuple[Pending, Item]] = {}
        self.passed_on = 0
        # The outcomes of the calls that this task has made early, by `id` of their item.
        self.made_ahead: dict[int, Outcome] = {}

        # Minimum seconds that a call must take to be worth saving, estimated from the size of the
        # last call.
        self.min_seconds_to_save = 0.0 if stage.has_options else SAVE_SECONDS

        self.attempts: Attempts | None = None
        self.direct: DirectCalls | None = None

    def use(self, attempts: Attempts) -> None:
        """`attempts` makes the calls of the stage's function with options."""
        self.attempts = attempts
        saved_calls = self.saved_calls
        if saved_calls and saved_calls.is_simple and not attempts.function.skips:
            is_strict = not self.stage.is_last
            self.direct = DirectCalls(saved_calls, attempts, self.watch, is_strict)

    def flush(self) -> None:
        self.drain()
        if self.has_shared:
            self.restart_for(self.watch.evidence(is_final=True))
        self.out.flush()

    def write(self, records: Records) -> None:
        source = iter(records)
        records = self.received.counting(source)

        # A turn of this loop may consume further records after `first`.
        for first in records:
            if self.helper_count and self.share(first):
                continue

            saved_calls = self.saved_calls
            if not (self.may_share or saved_calls or self.watch.is_strict):
                all_records = chain((first,), records)
                return self.out.write(self.stage.apply(all_records))

            if saved_calls and saved_calls.has_calls():
                # Look up each record before it is called.
                self.stretch_length = 1
                is_replayed = self.replay(saved_calls, first, records, source)
                if is_replayed:
                    continue

            self.write_stretch(first, records)

    def write_stretch(self, first: Record, later_records: Iterator[Record]) -> None:
        """Runs the stage on the next stretch of records, and adapts the length of stretches."""
        self.build_instance()
        started = perf_counter()
        is_trial = self.may_share and started >= self.next_trial
        length = self.stretch_length
        if is_trial:
            length = min(length, TRIAL_RECORDS)

        others = islice(later_records, length - 1)
        stretch = chain((first,), others)
        if is_trial:
            self.out.write(self.trial(stretch))
        else:
            self.out.write(self.call_locally(stretch))

        self.watch.check_in(self.task)
        if is_trial:
            self.conclude_trial()

        # Add a nanosecond, so that the divisor is never zero.
        elapsed = perf_counter() - started + 1e-9
        growth = min(MAX_STRETCH_GROWTH, STRETCH_SECONDS / elapsed)
        next_length = int(self.stretch_length * growth) + 1
        self.stretch_length = min(next_length, MAX_STRETCH_RECORDS)

    def build_instance(self) -> None:
        """Call this before a call is timed or its errors are caught."""
        if self.attempts:
            self.attempts.call  # noqa: B018

    def takes_selection(self) -> bool:
        if not self.stage.apply_to_selections or self.helper_count or not self.is_idle():
            return False
        if self.may_share and perf_counter() >= self.next_trial:
            return False
        if self.saved_calls:
            return self.is_too_fast_to_save() and not self.saved_calls.has_calls()
        return self.seconds < PER_RECORD

    def write_selection(self, selection: Selection) -> None:
        assert self.stage.apply_to_selections
        self.received.add(len(selection))
        for result in self.stage.apply_to_selections([selection]):
            self.out.write_selection(result)
        self.watch.check_in(self.task)

    # Making calls.

    def call_locally(self, records: Records) -> Records:
        """Runs the stage in this task.

        Saves its calls, unless a trial has shown that they are too fast to be worth saving.
        """
        if not self.saved_calls or self.is_too_fast_to_save():
            return self.stage.apply(records)
        if self.direct:
            return self.direct.results(records)
        return chain.from_iterable(map(self.call_and_save, records))

    def is_too_fast_to_save(self) -> bool:
        if not self.min_seconds_to_save or not self.seconds:
            return False
        return self.seconds < self.min_seconds_to_save

    def call_and_save(self, record: Record, key: bytes = b"") -> Records:
        """`key` is empty, unless the record was in a piece."""
        data = None
        if self.saved_calls and type(record) is not Empty:
            key = key or self.saved_calls.key(record)
            data = packed_if_exact(record, is_strict=False, is_batch=self.stage.is_batched)
        if not data:
            return self.stage.apply((record,))

        item = Item(data, self.task.scope.file, key)
        outcome, evidence_of_state = self.call(record, item)
        if evidence_of_state:
            self.saved_calls = None
            self.may_share = False
        return self.results(outcome)

    def replay(
        self,
        saved_calls: SavedCalls,
        record: Record,
        later: Iterator[Record],
        source: Iterator[Record],
    ) -> bool:
        """Writes a record's saved results, and maybe those of later records. Returns whether the
        record has any.

        `source` is the iterator whose records `later` counts. Only it can be copied to look ahead.
        """
        if type(record) is Empty:
            return False

        # Earlier calls may have changed state that the saved call did not see.
        if self.watch.evidence():
            self.saved_calls = None
            self.may_share = False
            return False

        # If records share objects, a call may still change the later ones.
        may_look_ahead = self.aliases is None
        if may_look_ahead and saved_calls.look_ahead(record, source):
            if self.verdict:
                self.verdict.succeed()
            self.out.write(saved_calls.replayed(record, later, self.results))
            return True

        outcome = saved_calls.take(record)
        if not outcome:
            return False

        for part, saved in saved_calls.parts_of(record, outcome):
            self.out.write(self.results(saved) if saved else self.call_and_save(part))
        return True

    def call(self, record: Record, item: Item) -> tuple[Outcome, str | None]:
        """Makes a call and saves it. Returns the outcome, and part of a message if the call mutated
        state or shared objects.
        """
        self.build_instance()
        if not (item.key or item.shared):
            return self.outcome_of(record, item.file), None

        # A later run replays a saved call without running it, so any side effects would be lost.
        # So a call is saved only if it changed no state, and without options, no record either.
        is_checked = bool(item.key) and not self.stage.has_options
        shared_changes = Changes(record, item.shared)
        watched_parts = ALL_PARTS if is_checked and self.aliases else ()
        record_changes = Changes(record, watched_parts)

        file_reads = context.file_reads
        self.task.scope.opened = None
        started = perf_counter()
        outcome = self.outcome_of(record, item.file)
        called_with = self.attempts.called_with(record) if self.attempts else record
        if self.min_seconds_to_save:
            size = len(item.data) + sum(map(len, outcome.results))
            self.min_seconds_to_save = SAVE_SECONDS + SAVE_SECONDS_PER_BYTE * size

        evidence_of_state = CHANGES_SHARED_OBJECT if shared_changes else None
        if outcome.rest and self.saved_calls:
            self.saved_calls.note_unsaved()
        if not item.key or outcome.rest:
            return outcome, evidence_of_state

        if perf_counter() - started <= self.min_seconds_to_save:
            return outcome, evidence_of_state

        # A function with options has checked its results within the call.
        if is_checked and self.saved_calls and not self.saved_calls.fits(outcome):
            return outcome, evidence_of_state

        evidence_of_state = evidence_of_state or self.watch.evidence()
        if not (evidence_of_state or record_changes):
            used = tables.FILE if context.file_reads != file_reads else ""
            key = tables.key_after_call(item.key, called_with)
            version = self.attempts.function.version if self.attempts else None
            files = opened.files_of(self.stage.functions, self.task.scope, version)
            tables.save(self.task.streams, tables.NO_TICKET, key, outcome, used, files)
        return outcome, evidence_of_state

    def outcome_of(self, record: Record, file: str | None) -> Outcome:
        """Runs the stage for one record.

        Its counters and skipped records go into the outcome, not to the task.
        """
        scope = self.task.scope
        is_strict = not self.stage.is_last
        rest = None
        failure = None
        results: list[bytes] = []

        # Each mutable result and its index in `results`, keyed by `id`.
        seen: dict[int, tuple[Record, int]] = {}
        taken_back: list[Record] = []

        def pack(result: Record) -> bytes | None:
            data = packed_if_exact(result, is_strict)
            if id(result) in seen:
                _, earlier_index = seen[id(result)]
                if results[earlier_index] == data:
                    # The function yielded the same object twice. Separate pickles would turn it
                    # into two objects.
                    later_results = map(unpacked, results[earlier_index + 1 :])
                    taken_back[:] = [result, *later_results]
                    del results[earlier_index:]
                    return None

            if is_strict:
                is_mutable = type(result) not in IMMUTABLE and type(result) is not tuple
                if is_mutable:
                    seen[id(result)] = result, len(results)
            return data

        tally_before = scope.take()
        report_before = scope.report
        file_before = scope.file
        scope.report = None
        scope.file = file
        try:
            produced = self.stage.apply((record,))
            rest = gather(iter(produced), pack, MAX_RESULT_BYTES, into=results)
        except (KeyboardInterrupt, Restart):
            raise
        except BaseException as error:
            failure = self.task.describe(error) if process.is_supervised else error
        finally:
            tally = scope.take()
            scope.add(tally_before)
            scope.report = report_before
            scope.file = file_before

        if rest:
            rest = chain(taken_back, rest)
        return Outcome(results, tally, failure, rest=rest)

    def compute(
        self, items: Sequence[tuple[Pending | None, Item]]
    ) -> tuple[list[Outcome], str | None]:
        """Makes calls until one fails or the results are large. Also returns evidence of state.

        Each item comes with the piece that locates it in the task's input. A helper has none.
        """
        outcomes: list[Outcome] = []
        evidence_of_state = None
        size = 0
        position = self.task.position
        current = position.current
        piece_position = position.piece_position
        place_before = self.move_cursor(None)
        for pending, item in items:
            if pending:
                position.piece_position = (pending.offsets[id(item)], pending.progress)
                self.move_cursor(pending.places.get(id(item)))
            outcome, evidence_of_state = self.call(unpacked(item.data), item)

            outcomes.append(outcome)
            size += sum(map(len, outcome.results))
            is_incomplete = outcome.failure is not None or outcome.rest
            if is_incomplete or evidence_of_state or size > REPLY_BYTES:
                break

        self.move_cursor(place_before)
        position.current = current
        position.piece_position = piece_position
        return outcomes, evidence_of_state or self.watch.evidence(is_final=True)

    def help(self, attempts: bytes) -> None:
        self.task.is_helper = True
        items = [(None, item_of(attempt.payload)) for attempt in parse_attempts(attempts)]
        try:
            self.build_instance()
            started = perf_counter()
            outcomes, evidence_of_state = self.compute(items)
            seconds = perf_counter() - started
        except Restart:
            outcomes = []
            evidence_of_state = None
            seconds = 0.0

        # Drop the last outcome, so that the task repeats that call. A function may fail only in the
        # helper, for example because its model does not fit on the GPU a second time.
        if outcomes and self.must_repeat(outcomes[-1]):
            outcomes.pop()
            note(
                "repeats a call in its task: it failed in a helper, or its results are too "
                "large or cannot be copied"
            )

        messages = [take_remarks(evidence_of_state)]
        for outcome in outcomes:
            topic = Topic.DONE if outcome.failure is None else Topic.FAILED
            messages.append(Message(topic, rows=1, first=outcome.packed()))
        messages.append(Message(Topic.ENDED, number=seconds))

        # The task knows which call it has offered.
        packed_messages = [message.packed(call=0) for message in messages]
        self.task.streams.write(Up.REPORTS, NO_LANE, *packed_messages)

    def must_repeat(self, outcome: Outcome) -> bool:
        if outcome.rest:
            return True
        return bool(outcome.failure) and not self.stage.has_options

    # Deciding whether to share.

    def trial(self, records: Records) -> Iterator[Record]:
        """Runs the stage and times it, excluding the time spent in later operators."""
        seconds = 0.0
        record_count = 0
        result_count = 0
        result = None
        for record in records:
            record_count += 1
            started = perf_counter()
            produced = iter(self.call_locally((record,)))
            for result in produced:
                seconds += perf_counter() - started
                result_count += 1
                yield result
                if result_count > TRIAL_RESULTS:
                    yield from produced
                started = perf_counter()
            seconds += perf_counter() - started

        seconds -= PER_RESULT * result_count
        self.seconds = seconds / record_count
        self.sample = (record, result, result_count / record_count)
        if self.seconds > PER_RECORD:
            self.slow_seconds += seconds
            self.slow_trials += 1
        else:
            self.slow_seconds = 0.0
            self.slow_trials = 0

    def conclude_trial(self) -> None:
        """After a trial, starts sharing or schedules the next trial."""
        sample = self.sample
        self.sample = None
        started = perf_counter()
        threshold = REPEATEDLY_SLOW_SECONDS if self.slow_trials > 1 else CLEARLY_SLOW_SECONDS
        if sample and self.slow_seconds > threshold:
            helper_count = self.lane.ask().helpers
            started = perf_counter()
            if helper_count:
                self.try_to_share(helper_count, sample)
        elif self.slow_trials:
            return

        self.pause = min(2 * self.pause, MAX_PAUSE)
        overhead = perf_counter() - started
        self.next_trial = started + max(self.pause, PAUSE_PER_PACKING * overhead)

    def try_to_share(self, helper_count: int, sample: tuple[Record, Record, float]) -> None:
        """Starts sharing, unless that would be slower or the functions keep state."""
        can_pack = self.measure_packing(*sample)
        if not can_pack or not self.is_worth_sharing():
            return

        evidence_of_state = self.watch.evidence(is_final=True)
        if evidence_of_state:
            self.may_share = False
            note(f"gives {self.name()} no helpers, because it {evidence_of_state}")
        else:
            self.helper_count = helper_count
            self.measured = self.seconds, self.bytes

    def name(self) -> str:
        return " or ".join(map(profile.name_of, self.stage.functions))

    def measure_packing(self, record: Record, result: Record, results_per_record: float) -> bool:
        """Estimates the bytes and the seconds of pickling. Returns False if pickling fails."""
        self.bytes = 0.0
        self.packing_seconds = 0.0
        stage = self.stage

        def measure(value: Record, count: float, is_strict: bool, is_batch: bool) -> bool:
            started = process_time()
            data = packed_if_exact(value, is_strict, is_batch)
            if data is None:
                return False

            self.bytes += count * len(data)
            self.packing_seconds += count * (process_time() - started)
            return True

        is_packed = measure(
            record, count=1, is_strict=not stage.is_first, is_batch=stage.is_batched
        )
        if not is_packed:
            return False
        return measure(result, results_per_record, is_strict=not stage.is_last, is_batch=False)

    def is_worth_sharing(self) -> bool:
        if not self.may_share or self.answer.refusals >= MAX_REFUSALS:
            return False

        overhead = PER_RECORD + PER_BYTE * self.bytes + PER_PACKING * self.packing_seconds
        return self.seconds > overhead

    def stop_sharing(self) -> None:
        self.drain()
        if self.answer.refusals >= MAX_REFUSALS:
            self.next_trial = perf_counter() + self.refusal_pause
            self.refusal_pause *= 2

        self.close_lane()
        self.helper_count = 0
        self.slow_trials = 0
        self.slow_seconds = 0.0
        self.next_trial = max(self.next_trial, perf_counter() + self.pause)

    def close_lane(self) -> None:
        super().close_lane()
        self.submitted.clear()
        self.passed_on = 0
        self.made_ahead.clear()

    def restart_for(self, evidence_of_state: str | None) -> None:
        """Restarts the task without helpers, if they may have changed its results."""
        if evidence_of_state:
            self.abandon()
            self.watch.check_in(self.task)
            raise Restart("no_helpers", f"{self.name()} {evidence_of_state}")

    # Sharing records with helpers.

    def share(self, record: Record) -> bool:
        """Adds a record to a piece. Returns False, and stops sharing, if it cannot be copied."""
        stage = self.stage
        data = packed_if_exact(record, is_strict=not stage.is_first, is_batch=stage.is_batched)
        if data is None:
            self.stop_sharing()
            return False

        self.add(record, data)
        if self.is_piece_complete():
            self.send_piece()
            if not self.helper_count or not self.is_worth_sharing():
                self.stop_sharing()
        return True

    def end_piece(self) -> None:
        for item in self.current.unsaved():
            self.has_shared = True
            self.submitted[self.passed_on + len(self.submitted)] = self.current, item
        super().end_piece()

    def ask(self, items: Sequence[Bytes], needed: int) -> Answer:
        answer = self.lane.ask(items, needed, measured=self.measured)
        self.helper_count = answer.helpers
        self.seconds = answer.seconds
        self.bytes = answer.argument_bytes + answer.result_bytes
        if answer.taken_back:
            self.call_ahead(range(answer.taken_back["start"], answer.taken_back["end"]))
        return answer

    def call_ahead(self, numbers: range) -> None:
        """Makes the calls that the task has taken back, unless it is their turn anyway."""
        items = [self.submitted[number] for number in numbers]
        first_piece, _ = items[0]
        is_due = not self.pending or first_piece is self.pending[0]
        if is_due or numbers[0] == self.passed_on:
            return

        outcomes, evidence_of_state = self.compute(items)
        self.restart_for(evidence_of_state)
        for (_, item), outcome in zip(items, outcomes):
            self.made_ahead[id(item)] = outcome

    def take_notice(self, message: Message) -> None:
        if message.topic is Topic.REMARKS:
            self.restart_for(merge_remarks(message).evidence_of_state)
        else:
            note(f"repeats calls in their task, because {str(message.first, 'utf-8')}")

    def computed(self, pending: Pending, item: Item) -> Records:
        part = self.next_part()
        del self.submitted[self.passed_on]
        self.passed_on += 1

        if part.topic is not Topic.OWN:
            return self.results(outcome_of(part.first))
        if id(item) in self.made_ahead:
            return self.results(self.made_ahead.pop(id(item)))
        return self.call_in_order(item, is_last=item is pending.items[-1])

    def call_in_order(self, item: Item, is_last: bool) -> Iterator[Record]:
        """Makes a call that no helper has completed.

        Helpers may already have made the calls for later records.
        """
        record = unpacked(item.data)
        changes = Changes(record, item.shared)
        if item.key and not self.is_too_fast_to_save():
            yield from self.call_and_save(record, item.key)
        else:
            yield from self.call_locally((record,))

        if changes:
            self.restart_for(CHANGES_SHARED_OBJECT)
        elif is_last:
            self.restart_for(self.watch.evidence())
