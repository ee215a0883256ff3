"""Calls functions within their task, and offloads records of slow functions to idle interpreters,
called helpers.

A helper stops at the first record whose results cannot be pickled, or on which a function without
options raises. The task then repeats that call itself. With a checkpoint, both tasks and helpers
save slow calls in the journal.
"""

from __future__ import annotations

import functools
from collections import deque
from itertools import chain, islice
from time import perf_counter, process_time
from typing import Callable, Iterator, Mapping, NamedTuple, Sequence

from gristmill._calls import journal
from gristmill._calls.copies import MAX_PARTS, Changes, packed_if_exact, unpacked
from gristmill._calls.outcomes import (
    MAX_RESULT_BYTES,
    REPLY_BYTES,
    Item,
    Outcome,
    Piece,
    Reply,
    gather,
    piece_of,
    reply_of,
)
from gristmill._calls.window import (
    CHANGES_SHARED_OBJECT,
    PIECE_BYTES,
    PIECE_SECONDS,
    Pending,
    Window,
)
from gristmill._script import process
from gristmill._script.failures import Restart
from gristmill._script.state import Summary, Watch, changed
from gristmill._script.user_warnings import note, warn
from gristmill._script.values import IMMUTABLE
from gristmill._task import profile
from gristmill._task.frames import TICKET, Answer, Site, Up
from gristmill._task.position import Place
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
# A trial is a stretch in which the functions are timed. These are the maximum records and results
# of a trial, and the maximum seconds between trials.
TRIAL_RECORDS = 64
TRIAL_RESULTS = 1000
MAX_PAUSE = 0.25
# If a single trial takes more than this many seconds, the function is considered slow. A shorter
# time needs a second trial, because the first call may have spent it on imports.
CLEARLY_SLOW_SECONDS = 0.5
# Maximum pending pieces per helper, and maximum bytes of all their records.
MAX_PIECES = 16
MAX_BYTES = 32 << 20
# Once helpers have returned `MAX_REFUSALS` pieces without any result, sharing pauses for
# `REFUSAL_PAUSE` seconds. Each further pause is twice as long.
MAX_REFUSALS = 3
REFUSAL_PAUSE = 2.0
# The estimated cost of saving a call in the journal, in seconds: a fixed part, and a part per byte.
# For a function without options, a call is saved only if it took longer than that.
SAVE_SECONDS = 1e-3
SAVE_SECONDS_PER_BYTE = 2e-8


class Stage(NamedTuple):
    """Adjacent stateless operators, which a helper runs together."""

    apply: Callable[[Records], Records]
    # The functions of the stage, and of the whole task.
    functions: Sequence[UserFunction]
    all_functions: Sequence[UserFunction]
    # Whether the stage's function has options, which suggests that each call may cost money.
    # `task_has_options` says whether any function of the task has options.
    has_options: bool
    task_has_options: bool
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
        saved_calls: journal.Journal | None,
        is_fresh: bool,
    ) -> None:
        if not (may_share or stage.has_options):
            saved_calls = None
        super().__init__(task, out, len(task.windows), saved_calls, is_fresh)
        self.stage = stage
        self.may_share = may_share
        self.has_found_state = False
        self.stretch_length = 1
        self.pause = STRETCH_SECONDS
        self.next_trial = 0.0
        self.refusals = 0
        self.refusal_pause = REFUSAL_PAUSE

        # Total seconds and number of the consecutive trials that have found the stage slow.
        self.slow_seconds = 0.0
        self.slow_trials = 0

        # Recent averages per record: seconds of the call, pickled bytes, and seconds of pickling.
        self.seconds = 0.0
        self.bytes = 0.0
        self.packing = 0.0
        # A sample from the last trial: its last record, its last result, and the average number of
        # results per record.
        self.sample: tuple[Record, Record, float] | None = None

        # The number of helpers (0 unless the task is sharing), and the number of offered pieces
        # that no helper has taken.
        self.helpers = 0
        self.waiting = 0
        # Minimum seconds that a call must take to be worth saving, estimated from the size of the
        # last call.
        self.min_seconds_to_save = 0.0 if stage.has_options else SAVE_SECONDS

        # The last summary of the variables that the functions can mutate, to detect a function that
        # keeps state between calls.
        self.state: Summary | None = None
        # Whether the task has made a call since it last reused one from the journal.
        self.has_called = False

    @functools.cached_property
    def watch(self) -> Watch:
        return Watch(self.stage.functions, self.stage.all_functions)

    def write(self, records: Records) -> None:
        records = iter(records)
        for first in records:
            if self.helpers:
                self.share(first)
            elif not (self.may_share or self.journal):
                return self.out.write(self.stage.apply(chain((first,), records)))
            elif not (self.journal and self.journal.unused and self.replay(self.journal, first)):
                started = perf_counter()
                if started < self.next_trial or not self.may_share:
                    stretch = chain((first,), islice(records, self.stretch_length - 1))
                    self.out.write(self.call_locally(stretch))
                else:
                    length = min(self.stretch_length, TRIAL_RECORDS)
                    stretch = chain((first,), islice(records, length - 1))
                    self.out.write(self.trial(stretch))
                    self.begin()

                elapsed = perf_counter() - started
                growth = min(4, STRETCH_SECONDS / (elapsed + 1e-9))
                self.stretch_length = min(
                    int(self.stretch_length * growth) + 1, MAX_STRETCH_RECORDS
                )

    # Making calls.

    def call_locally(self, records: Records) -> Records:
        """Runs the stage in this task.

        Saves its calls in the journal, unless a trial has shown that they are too fast to be worth
        saving.
        """
        self.has_called = True
        if not self.journal or (
            self.min_seconds_to_save and self.seconds and self.seconds < self.min_seconds_to_save
        ):
            return self.stage.apply(records)
        return chain.from_iterable(map(self.saved, records))

    def saved(self, record: Record) -> Records:
        data = packed_if_exact(record, False, self.stage.is_batched) if self.journal else None
        if not data:
            return self.stage.apply((record,))

        item = Item(data, self.task.scope.file, self.key(data))
        outcome, evidence_of_state = self.call(record, item, {})
        if evidence_of_state:
            self.journal = None
            self.may_share = False
        return self.results(outcome)

    def replay(self, saved_calls: journal.Journal, record: Record) -> bool:
        """Writes a record's results from the journal, and returns whether it found an entry.

        Also resets the stretch to one record, so that the next record is looked up in the journal
        too.
        """
        self.stretch_length = 1
        data = packed_if_exact(record, False, self.stage.is_batched)
        key = self.key(data) if data else None
        if key in saved_calls.unused and self.has_called and not self.stage.has_options:
            self.has_called = False
            if self.change_since(self.state):
                self.journal = None
                self.may_share = False
                return False

        outcome = saved_calls.take(key) if key else None
        if not outcome:
            return False

        self.out.write(self.results(outcome))
        return True

    def call(self, record: Record, item: Item, state: Summary) -> tuple[Outcome, str | None]:
        """Makes a call and saves it. Returns the outcome, and part of a warning message if the call
        mutated state or shared objects.

        `state` is the state of the functions in the task that owns the record.
        """
        if not (item.key or item.shared):
            return self.outcome_of(record, item.file), None

        # A later run replays a saved call without running it, so any side effects would be lost.
        # For a function without options, save the call only if it changed no state.
        is_checked = bool(item.key) and not self.stage.has_options
        shared = Changes(record, item.shared)
        any_part = Changes(record, range(MAX_PARTS + 1) if is_checked and self.aliases else ())
        if is_checked and self.state is None:
            self.state = self.watch.summary()

        started = perf_counter()
        outcome = self.outcome_of(record, item.file)
        if self.min_seconds_to_save:
            size = len(item.data) + sum(map(len, outcome.results))
            self.min_seconds_to_save = SAVE_SECONDS + SAVE_SECONDS_PER_BYTE * size

        evidence_of_state = CHANGES_SHARED_OBJECT if shared else None
        is_saved = (
            bool(item.key)
            and not outcome.rest
            and perf_counter() - started > self.min_seconds_to_save
        )
        if is_saved and is_checked:
            before = self.state or {}
            self.state = self.watch.learn(before, record)
            if not evidence_of_state:
                evidence_of_state = describe_state(
                    changed(before, self.state) or changed(state, self.state)
                )

            if evidence_of_state or any_part:
                is_saved = False
            else:
                is_saved = all(before.get(path, text) == text for path, text in self.state.items())

        if is_saved:
            journal.save(self.task.streams, 0, item.key, outcome)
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
            _, first = seen.get(id(result), (None, None))
            if first is not None and results[first] == data:
                # The function yielded the same object twice. Separate pickles would turn it into
                # two objects.
                taken_back[:] = [result, *map(unpacked, results[first + 1 :])]
                del results[first:]
                return None

            if is_strict and type(result) not in IMMUTABLE and type(result) is not tuple:
                seen[id(result)] = result, len(results)
            return data

        tally_before = scope.take()
        report_before = scope.report
        file_before = scope.file
        scope.report = None
        scope.file = file
        try:
            rest = gather(iter(self.stage.apply((record,))), pack, MAX_RESULT_BYTES, results)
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

    def compute(self, piece: Piece, places: Mapping[int, Place]) -> Reply:
        """Makes the calls of a piece, until one fails or the reply is full."""
        outcomes: list[Outcome] = []
        # Skip the summary if the functions have no state, as is usual.
        before = self.watch.summary() if piece.state else None
        evidence_of_state = None
        size = 0
        current = self.task.position.current
        started = perf_counter()
        for item in piece.items:
            place = self.move_cursor(places.get(id(item)))
            record = unpacked(item.data)
            outcome, evidence_of_state = self.call(record, item, piece.state)
            self.move_cursor(place)
            if before is not None and not outcomes and not evidence_of_state:
                evidence_of_state = describe_state(
                    changed(piece.state, self.watch.learn(before, record))
                )

            outcomes.append(outcome)
            size += sum(map(len, outcome.results))
            if (
                evidence_of_state
                or outcome.failure is not None
                or outcome.rest
                or size > REPLY_BYTES
            ):
                break

        seconds = perf_counter() - started
        self.task.position.current = current
        return Reply(
            outcomes, seconds, profile.take(), evidence_of_state or self.change_since(piece.state)
        )

    def change_since(self, state: Summary | None) -> str | None:
        return describe_state(changed(state, self.watch.summary())) if state else None

    def help(self, piece: bytes) -> None:
        try:
            reply = self.compute(piece_of(piece), {})
        except Restart:
            reply = Reply([], 0.0, [])

        # Drop the last outcome, so that the task repeats that call. A function may fail only in the
        # helper, for example because its model does not fit on the GPU a second time.
        last = reply.outcomes[-1] if reply.outcomes else None
        if last and (last.rest or (last.failure and not self.stage.has_options)):
            reply.outcomes.pop()
            note(
                "repeats a call in its task: it failed in a helper, or its results are too "
                "large or cannot be copied"
            )
        self.task.streams.write(Up.OUTCOMES, TICKET.pack(0), b"\1", reply.packed())

    # Deciding whether to share.

    def trial(self, records: Records) -> Iterator[Record]:
        """Runs the stage and times it, excluding the time spent in later operators."""
        seconds = 0.0
        n = 0
        results = 0
        result = None
        for record in records:
            n += 1
            started = perf_counter()
            produced = iter(self.call_locally((record,)))
            for result in produced:
                seconds += perf_counter() - started
                results += 1
                yield result
                if results > TRIAL_RESULTS:
                    yield from produced
                started = perf_counter()
            seconds += perf_counter() - started

        seconds -= PER_RESULT * results
        self.seconds = seconds / n
        self.sample = (record, result, results / n)
        if self.seconds > PER_RECORD:
            self.slow_seconds += seconds
            self.slow_trials += 1
        else:
            self.slow_seconds = 0.0
            self.slow_trials = 0

    def begin(self) -> None:
        """After a trial, starts sharing or schedules the next trial."""
        sample = self.sample
        self.sample = None
        started = perf_counter()
        threshold = 2 * STRETCH_SECONDS if self.slow_trials > 1 else CLEARLY_SLOW_SECONDS
        if sample and self.slow_seconds > threshold:
            helpers = self.ask(Site.HELPERS, 0, 1).interpreters
            started = perf_counter()
            if (
                helpers
                and self.can_pack(*sample)
                and self.is_worth_sharing()
                and self.is_stateless()
            ):
                self.helpers = helpers
            else:
                self.helpers = 0
        elif self.slow_trials:
            if self.state is None and self.slow_seconds > STRETCH_SECONDS / 5:
                self.state = self.watch.summary()
            return

        self.pause = min(2 * self.pause, MAX_PAUSE)
        self.next_trial = started + max(self.pause, PAUSE_PER_PACKING * (perf_counter() - started))

    def is_stateless(self) -> bool:
        before = self.state
        self.state = self.watch.summary()
        evidence_of_state = describe_state(changed(before, self.state)) if before else None
        if evidence_of_state:
            self.may_share = False
            note(f"gives {self.name()} no helpers, because it {evidence_of_state}")
        return not evidence_of_state

    def name(self) -> str:
        return " or ".join(map(profile.name_of, self.stage.functions))

    def can_pack(self, record: Record, result: Record, results: float) -> bool:
        self.bytes = 0.0
        self.packing = 0.0
        stage = self.stage
        for value, is_strict, is_batch, n in (
            (record, not stage.is_first, stage.is_batched, 1),
            (result, not stage.is_last, False, results),
        ):
            started = process_time()
            data = packed_if_exact(value, is_strict, is_batch)
            if data is None:
                return False
            self.bytes += n * len(data)
            self.packing += n * (process_time() - started)
        return True

    def is_worth_sharing(self) -> bool:
        is_slow = self.seconds > PER_RECORD + PER_BYTE * self.bytes + PER_PACKING * self.packing
        return self.may_share and is_slow and self.refusals < MAX_REFUSALS

    def end(self) -> None:
        self.drain()
        if self.refusals >= MAX_REFUSALS:
            self.next_trial = perf_counter() + self.refusal_pause
            self.refusals = 0
            self.refusal_pause *= 2

        self.helpers = 0
        self.slow_trials = 0
        self.slow_seconds = 0.0
        self.next_trial = max(self.next_trial, perf_counter() + self.pause)

    def handle_evidence_of_state(self, evidence_of_state: str) -> None:
        """Handles evidence that helpers may have changed the results.

        Restarts the task without helpers. If calls may cost money, it only warns, to avoid
        repeating them.
        """
        self.may_share = False
        self.has_found_state = True
        if not self.stage.task_has_options:
            self.abandon()
            raise Restart("no_helpers", f"{self.name()} {evidence_of_state}")
        warn(
            f"{self.name()} {evidence_of_state}, but other interpreters made some of its "
            "calls; if that matters, run it with gm.local(threads=1)"
        )

    # Sharing records with helpers.

    def share(self, record: Record) -> None:
        data = packed_if_exact(record, not self.stage.is_first, self.stage.is_batched)
        if data is None:
            self.end()
            return self.out.write(self.stage.apply((record,)))

        self.add(record, data)
        # Each piece costs the task some overhead, so use larger pieces when there are many helpers.
        n = len(self.current.items)
        seconds = PIECE_SECONDS * max(1, self.helpers / 8)
        if n * self.seconds < seconds and max(self.current.bytes, n * self.bytes) < PIECE_BYTES:
            return

        self.end_piece()
        while self.waiting > 2 * self.helpers and self.take(2 * self.helpers + 1):
            pass

        while (
            len(self.pending) > MAX_PIECES * (self.helpers + 1)
            or sum(pending.bytes for pending in self.pending) > MAX_BYTES
        ):
            self.advance()

        if not (self.helpers and self.is_worth_sharing()):
            self.end()

    def offer(self, pending: Pending) -> None:
        self.waiting += 1
        self.send(Site.HELPERS, pending.number, Piece(pending.unsaved(), self.state or {}))

    def advance(self) -> None:
        if self.pending[0].outcomes is None:
            self.take(0)
        else:
            self.pass_on()

    def take(self, min_waiting: int) -> bool:
        """Receives a helper's reply. If there is none and at least `min_waiting` pieces are
        waiting, takes one back to run in this task.

        Returns whether it did either.
        """
        answer = self.ask(Site.HELPERS, 0, min_waiting)
        self.helpers = answer.interpreters
        self.waiting = answer.waiting
        pending = next(
            (pending for pending in self.pending if pending.number == answer.piece), None
        )
        if answer.kind is Answer.NOTHING or not pending:
            return False

        if answer.kind is Answer.TAKE_BACK:
            pending.outcomes = deque()
            if pending is not self.pending[0]:
                piece = Piece(pending.unsaved(), self.state or {})
                self.receive(pending, self.compute(piece, pending.places))
        elif answer.kind is Answer.OUTCOMES:
            self.receive(pending, reply_of(answer.payload))
        else:
            note("repeats calls in their task, because a helper exited")
            self.receive(pending, Reply([], 0.0, []))

        while self.pending and self.pending[0].outcomes is not None:
            self.pass_on()
        return True

    def receive(self, pending: Pending, reply: Reply) -> None:
        profile.merge(reply.times)
        pending.outcomes = deque(reply.outcomes)
        if not reply.outcomes:
            self.refusals += 1
        if reply.evidence_of_state and not self.has_found_state:
            self.handle_evidence_of_state(reply.evidence_of_state)

        calls = len(reply.outcomes)
        if calls:
            result_bytes = sum(sum(map(len, outcome.results)) for outcome in reply.outcomes)
            size = result_bytes / calls + pending.bytes / len(pending.items)
            self.seconds += (reply.seconds / calls - self.seconds) / 4
            self.bytes += (size - self.bytes) / 4

    def computed(self, pending: Pending, item: Item) -> Records:
        if pending.outcomes:
            return self.results(pending.outcomes.popleft())
        return self.in_order(item, is_last=item is pending.items[-1])

    def in_order(self, item: Item, is_last: bool) -> Iterator[Record]:
        """Makes a call that no helper has completed.

        Helpers may already have made the calls for later records.
        """
        record = unpacked(item.data)
        changes = Changes(record, item.shared)
        state = self.state
        yield from self.call_locally((record,))

        # Saving a call replaces `self.state`, so check for changes now. A later check would miss
        # the changes that this call made.
        evidence_of_state = None
        if changes:
            evidence_of_state = CHANGES_SHARED_OBJECT
        elif is_last or self.state is not state:
            evidence_of_state = self.change_since(state)

        if evidence_of_state and not self.has_found_state:
            self.handle_evidence_of_state(evidence_of_state)


def describe_state(variable: str | None) -> str | None:
    if not variable:
        return variable
    return f"remembers {variable} from one call to the next"
