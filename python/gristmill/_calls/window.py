"""A window holds a task's records while the dispatcher has a function called on them.

The task submits the records in pieces, and gets their outcomes in input order. Batching, combining
and output stay in the task, so timing affects only which interpreter makes a call.
"""

from __future__ import annotations

import functools
from collections import deque
from typing import Callable, Iterator, Sequence

from gristmill._calls.copies import Aliases, packed, unpacked
from gristmill._calls.lane import Answer, Lane
from gristmill._calls.messages import Message, submission
from gristmill._calls.outcomes import REPLY_BYTES, Item, Outcome
from gristmill._calls.runs import Run
from gristmill._calls.saved import SavedCalls
from gristmill._calls.verdicts import Verdict
from gristmill._script.context import Skip
from gristmill._script.failures import Forwarded
from gristmill._task.figures import Count, NoCount
from gristmill._task.frames import Topic
from gristmill._task.position import Place, Progress
from gristmill._task.streams import Bytes
from gristmill._task.task import Task
from gristmill._task.writer import Record, Records, Writer

# A piece is submitted once it has this many bytes, even if the dispatcher has asked for more.
PIECE_BYTES = 256 << 10
# Maximum bytes of the records and the saved results in a window, but for its first piece. Each item
# counts as so many bytes more.
MAX_BYTES = 64 << 20
ITEM_BYTES = 300
# The messages that are no outcome, and the outcomes after which no other may follow.
NOTICES = frozenset([Topic.REMARKS, Topic.LOST, Topic.LACKS_THREADS, Topic.BROKEN])
FAILURES = frozenset([Topic.FAILED, Topic.CRASHED, Topic.STOPPED])


class Pending:
    """A piece whose results have not been written yet."""

    def __init__(self) -> None:
        self.bytes = 0
        self.items: list[Item] = []
        # The number of records, and the items that have several, by `id`.
        self.record_count = 0
        self.runs: dict[int, Run] = {}

        # The offset of each record in the task's input, by `id` of its item, and the task's
        # progress at the first record.
        self.offsets: dict[int, int] = {}
        self.progress: Progress = 0

        # With a cursor: the table row of each record, by `id` of its item.
        self.places: dict[int, Place] = {}
        # Callbacks to run between records, such as at the end of a frame. Each is stored with the
        # index of the record that follows it.
        self.events: list[tuple[int, Callable[[], None]]] = []

        # The outcomes found in the checkpoint, by record index.
        self.saved: dict[int, Outcome] = {}

    @property
    def unsaved_count(self) -> int:
        return len(self.items) - len(self.saved)

    def unsaved(self) -> list[Item]:
        if not self.saved:
            return self.items
        return [item for index, item in enumerate(self.items) if index not in self.saved]


def with_packed_results(outcome: Outcome) -> Outcome:
    """Copies results that refer to their record, because an earlier function may change it."""
    if not outcome.rest:
        return outcome
    return Outcome(list(map(packed, outcome.rest)), outcome.tally)


class Window(Writer):
    # Adds the columns that a skipped row lacks.
    complete_skip: Callable[[Skip], Skip] | None = None
    # Learns whether a call has succeeded.
    verdict: Verdict | None = None

    def __init__(
        self, task: Task, out: Writer, lane: Lane, saved_calls: SavedCalls | None, is_fresh: bool
    ) -> None:
        """`is_fresh` means that no two records share an object."""
        self.task = task
        self.out = out
        self.lane = lane
        self.saved_calls = saved_calls
        self.aliases = None if is_fresh else Aliases()
        self.current = Pending()
        self.pending: deque[Pending] = deque()
        self.pending_bytes = 0

        # The dispatcher's last answer. The outcomes that have not been passed on, their bytes, and
        # the number of items that they finish.
        self.answer = Answer()
        self.parts: deque[Message] = deque()
        self.part_bytes = 0
        self.finished = 0

        # In a Dataset, `StageCount` makes it count the records that it receives.
        self.received: Count = NoCount()
        task.windows.append(self)
        self.cursor = task.cursor
        if self.cursor:
            self.cursor.windows.insert(0, self)

    def rows_in(self, record: Record) -> int:
        """See `Item.rows`."""
        return 1

    def ask(self, items: Sequence[Bytes], needed: int) -> Answer:
        """See `Lane.ask`."""
        raise NotImplementedError

    def take_notice(self, message: Message) -> None:
        """Handles one of the `NOTICES`."""
        raise NotImplementedError

    def computed(self, pending: Pending, item: Item) -> Records:
        """Returns the results for `item`, the next record of `pending` that was not found in the
        checkpoint.
        """
        raise NotImplementedError

    def help(self, attempts: bytes) -> None:
        raise NotImplementedError

    # Sending records.

    def add(self, record: Record, data: bytes, position: str = "") -> None:
        """Adds a record to the current piece. `data` is the packed record."""
        task = self.task
        current = self.current
        current.events += self.defer_tally(len(current.items))
        saved, key = self.look_up(record, position)
        if not current.items:
            current.progress = task.position.progress()

        file = task.scope.file
        shared = self.aliases.shared(record, len(data)) if self.aliases else ()
        current.bytes += len(data)
        current.record_count += 1
        if not (saved and self.saved_calls):
            item = Item(data, file, key, shared, position, self.rows_in(record))
            return self.add_item(item, saved)

        for part, outcome in self.saved_calls.parts_of(record, saved, position):
            if not outcome:
                data = packed(part, is_batch=True)
                key = self.saved_calls.key(part, position)
            self.add_item(Item(data, file, key, (), position, self.rows_in(part)), outcome)

    def add_item(self, item: Item, saved: Outcome | None) -> None:
        current = self.current
        if saved:
            current.saved[len(current.items)] = saved
            current.bytes += sum(map(len, saved.results))
        current.bytes += ITEM_BYTES
        current.items.append(item)
        current.offsets[id(item)] = self.task.position.offset()
        if self.cursor:
            current.places[id(item)] = self.cursor.place()

    def look_up(self, record: Record, position: str) -> tuple[Outcome | None, bytes]:
        """The saved outcome of a record's call, or else the key under which to save it."""
        if not self.saved_calls:
            return None, b""

        saved = self.saved_calls.take(record, position)
        if saved:
            return with_packed_results(saved), b""
        return None, self.saved_calls.key(record, position)

    def add_run(self, run: Run, data: bytes) -> None:
        """Adds a run to the current piece. `data` is the packed list of its records."""
        current = self.current
        if not current.items:
            current.progress = self.task.position.progress()

        item = Item(data, run.file, key=b"", rows=len(run.offsets), is_run=True)
        current.items.append(item)
        current.offsets[id(item)] = run.offsets[0]
        if run.places[0]:
            current.places[id(item)] = run.places[0]
        current.runs[id(item)] = run
        current.bytes += len(data)
        current.record_count += len(run.offsets)

    def takes_selection(self) -> bool:
        return False

    def needs_whole_rows(self) -> bool:
        return self.saved_calls is not None and self.saved_calls.needs_whole_rows()

    def defer_tally(self, index: int) -> list[tuple[int, Callable[[], None]]]:
        """If the task has a record limit, takes the counters and skipped records so far, and
        returns an event that adds them back.

        The event runs just before record `index` is written. If the task reaches its limit earlier,
        they are never reported.
        """
        scope = self.task.scope
        if not self.task.limit:
            return []
        if not scope.counts and not scope.skips:
            return []

        tally = scope.take()
        add_back = functools.partial(scope.add, tally)
        return [(index, add_back)]

    def is_piece_complete(self) -> bool:
        current = self.current
        return current.record_count >= self.answer.step or current.bytes >= PIECE_BYTES

    def end_piece(self) -> None:
        pending = self.current
        self.current = Pending()
        self.pending.append(pending)
        self.pending_bytes += pending.bytes

        items: list[Bytes] = []
        for item in pending.unsaved():
            items += submission(item.rows, bool(item.key), item.head(), item.data)
        if items:
            self.exchange(items, needed=0)

    def send_piece(self) -> None:
        """Ends the current piece, and writes the results that are ready.

        Waits for more results while the window is full.
        """
        self.end_piece()
        while self.pending and (self.is_ready() or self.is_full()):
            self.advance()

    def is_full(self) -> bool:
        return self.answer.is_full or (len(self.pending) > 1 and self.pending_bytes > MAX_BYTES)

    # Receiving outcomes.

    def exchange(self, items: Sequence[Bytes], needed: int) -> None:
        try:
            answer = self.ask(items, needed)
            for message in answer.messages:
                if message.topic in NOTICES:
                    self.take_notice(message)
                else:
                    self.parts.append(message)
                    self.part_bytes += len(message.first)
        except BaseException:
            self.abandon()
            raise

        self.finished += answer.finished
        self.answer = answer._replace(attempts=(), messages=())

    def is_ready(self) -> bool:
        """Whether the oldest piece has all its outcomes, or they should be written as they come."""
        if self.finished >= self.pending[0].unsaved_count or self.part_bytes > REPLY_BYTES:
            return True
        return bool(self.parts) and self.parts[-1].topic in FAILURES

    def advance(self) -> None:
        """Writes the results of the oldest piece, or waits briefly for them."""
        if self.is_ready():
            self.pass_on()
        else:
            self.exchange((), needed=self.pending[0].unsaved_count - self.finished)

    def next_part(self) -> Message:
        while not self.parts:
            self.exchange((), needed=1)

        part = self.parts.popleft()
        self.part_bytes -= len(part.first)
        return part

    # Writing results.

    def end_input_frame(self, length: int) -> None:
        self.after_results(functools.partial(self.out.end_input_frame, length))

    def end_files(self, count: int) -> None:
        self.after_results(functools.partial(self.out.end_files, count))

    def after_results(self, event: Callable[[], None]) -> None:
        """Runs `event` once the results of all records so far are written."""
        if self.is_idle() and not self.current.events:
            event()
        else:
            self.current.events.append((len(self.current.items), event))

    def drain(self) -> None:
        next_index = len(self.current.items)
        self.current.events += self.defer_tally(next_index)
        if self.current.items or self.current.events:
            self.end_piece()
        while self.pending:
            self.advance()

    def is_idle(self) -> bool:
        return not (self.pending or self.current.items)

    def held(self) -> int:
        """The number of records whose results have not been written yet."""
        # Copy the queue, because the heartbeat thread calls this while the task changes it.
        return self.current.record_count + sum(piece.record_count for piece in list(self.pending))

    def move_cursor(self, place: Place | None) -> Place | None:
        """Moves the cursor to `place`, and returns its previous place."""
        if not self.cursor:
            return place
        previous = self.cursor.piece_position
        self.cursor.piece_position = place
        return previous

    def flush(self) -> None:
        self.drain()
        self.out.flush()

    def oldest(self) -> Progress | None:
        # Copy the queue, because the heartbeat thread calls this while the task changes it.
        for pending in list(self.pending):
            if pending.items:
                return pending.progress
        return None

    def results(self, outcome: Outcome) -> Iterator[Record]:
        if self.verdict:
            self.verdict.add(outcome)

        counts, skips = outcome.tally
        if skips and self.complete_skip:
            skips = list(map(self.complete_skip, skips))
        self.task.scope.add((counts, skips))

        yield from map(unpacked, outcome.results)
        if outcome.rest:
            yield from outcome.rest

        if isinstance(outcome.failure, BaseException):
            raise outcome.failure
        if outcome.failure is not None:
            raise Forwarded(outcome.failure)

    def pass_on(self) -> None:
        """Writes the results of the oldest piece."""
        pending = self.pending.popleft()
        self.pending_bytes -= pending.bytes
        position = self.task.position
        scope = self.task.scope

        file_before = scope.file
        piece_position_before = position.piece_position
        current_before = position.current
        place_before = self.move_cursor(None)

        def results(start: int, end: int) -> Iterator[Record]:
            for index in range(start, end):
                item = pending.items[index]
                scope.file = item.file
                position.piece_position = (pending.offsets[id(item)], pending.progress)
                position.current = None
                if self.cursor:
                    self.cursor.piece_position = pending.places[id(item)]

                if index in pending.saved:
                    yield from self.results(pending.saved[index])
                else:
                    yield from self.computed(pending, item)

        start = 0
        try:
            for end, event in pending.events:
                self.out.write(results(start, end))
                event()
                start = end
            self.out.write(results(start, len(pending.items)))
        except BaseException:
            self.abandon()
            raise

        self.finished -= pending.unsaved_count
        scope.file = file_before
        position.piece_position = piece_position_before
        position.current = current_before
        self.move_cursor(place_before)

        if not self.is_idle():
            following = self.pending[0] if self.pending else self.current
            tally_events = self.defer_tally(index=0)
            following.events = tally_events + following.events

    def abandon(self) -> None:
        """Drops all pieces after an error, so that an error for a later record cannot hide the
        first error.
        """
        self.pending.clear()
        self.pending_bytes = 0
        self.current = Pending()
        self.close_lane()

    def close_lane(self) -> None:
        self.lane.close()
        self.answer = Answer()
        self.parts.clear()
        self.part_bytes = 0
        self.finished = 0
