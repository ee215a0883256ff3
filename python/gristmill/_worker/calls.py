"""The operator of a function that runs in actors: a class, an async function, or one with options.

The task offers its records in pieces, and passes their results on in order. It holds only a bounded window of them, so a slow
function holds back all before it. After a crash it offers each record alone, to find the one that is to blame.
"""

from __future__ import annotations

import base64
import itertools
import marshal
import pickle
import struct
import zlib
from functools import partial
from time import perf_counter
from typing import Any, Callable, Iterable, Iterator, Mapping, NamedTuple, Tuple

from gristmill._worker import arrow, batches, context, journal, profile
from gristmill._worker.classes import dumps
from gristmill._worker.sharing import PIECE, PIECE_BYTES, Deferring, Piece
from gristmill._worker.values import Forwarded, Wrong, shown, state

# The position of a record in its task, the name of its file, its pickle, and its key if there is a journal.
Item = Tuple[str, Any, bytes, bytes]
# A kind, then pickled results, a reason or an exception, then counters.
Outcome = Tuple[int, Any, Mapping[str, int]]
DONE, SKIPPED, FAILED = range(3)
# A task's window has at most this many pieces for each actor, or records for each call in flight. While one record is retried, the
# others go on within it.
PIECES, RECORDS = 4, 64
# Most bytes of the window's records and their expected results, unless it has only one piece.
MAX_BYTES = 64 << 20
# Most bytes of a skipped record that is kept, after compression.
MAX_SKIPPED = 256 << 10
# How the reason of a record begins that a function has failed at. No reason of a parser does.
BY_FUNCTION = "a function failed: "
# The numbers of a function and of a piece, and a flag.
HEAD = struct.Struct("<II?")


class Called(NamedTuple):
    function: Any
    # The generator of `operators` or `batches` that takes its results, and the format of its batches.
    generator: Callable[..., Any]
    format: str
    # For a class, the positional and the named arguments.
    arguments: tuple[tuple[Any, ...], dict[str, Any]] | None
    is_async: bool
    concurrency: int | None
    # Whether the user has chosen that concurrency, so that it holds for a whole cluster.
    is_bounded: bool
    interpreters: int | None
    retries: int
    timeout: float | None
    skips: bool


def packed(record: Any, is_batch: bool) -> bytes:
    if is_batch and type(record) is not list:
        # The pickle of a slice would have all of its batch.
        return b"A" + bytes(arrow.serialised(arrow.compact(record)))
    try:
        return dumps(record)
    except Exception as error:
        raise Wrong(f"a record cannot be pickled for a function that runs in interpreters of its own: {error}") from error


def unpacked(data: bytes) -> Any:
    return arrow.parsed(data[1:]) if data.startswith(b"A") else pickle.loads(data)


class Crash(str):
    """The description of an actor's end."""


class Remote:
    """The actors of a function, which the program runs."""

    def __init__(self, function: int) -> None:
        self.function, self.streams, self.tickets, self.count = function, state.task.streams, itertools.count(), 1

    def offer(self, piece: Any, is_alone: bool) -> Any:
        self.streams.write("V", HEAD.pack(self.function, ticket := next(self.tickets), is_alone), marshal.dumps(piece))
        return ticket

    def result(self, ticket: Any, waits: bool) -> Any:
        """The seconds and the outcomes of a piece, or a `Crash`. None if it is not done yet."""
        answer = self.streams.ask(HEAD.pack(self.function, ticket, waits), "L")
        self.count, kind, content = int.from_bytes(answer[:4], "little"), answer[4:5], memoryview(answer)[5:]
        if kind == b"X":
            raise Forwarded(bytes(content))
        if kind != b"O":
            return Crash(bytes(content).decode()) if kind else None
        seconds, outcomes, times = marshal.loads(content)
        profile.merge(times)
        return seconds, outcomes


class Here:
    """The only actor of a function, in the interpreter that has started the job."""

    count = 1

    def __init__(self, function: int) -> None:
        self.function = function

    def offer(self, piece: Any, _: bool) -> Any:
        if self.function not in state.actors:
            from gristmill._worker.actor import Actor

            state.actors[self.function] = Actor(state.task.plan, self.function, 0, 1)
        return state.actors[self.function].begin(partial(journal.keep, state.task.streams), *piece)

    def result(self, ticket: Any, waits: bool) -> Any:
        return ticket.result() if waits or ticket.done() else None


class Calls(Deferring):
    def __init__(self, called: Called, out: Any) -> None:
        super().__init__(out)
        task, self.called, self.is_batched = self.task, called, called.generator is batches.of_batches
        function = next(n for n, one in enumerate(task.plan.actors) if one is called)
        self.actors = Remote(function) if state.is_supervised else Here(function)
        fingerprint = task.plan.fingerprints.get(f"actor/{function}")
        self.journal = journal.Journal(task.streams, fingerprint) if fingerprint else None
        # The tasks of a cluster cannot know of each other, so each has its share.
        tasks = min(task.maps, task.plan.most_tasks) if called.is_bounded else 0
        self.lane: int = task.number if tasks else 0
        self.limit: int = (called.concurrency or 0) // (tasks or 1)
        # The number of all records so far, and of those in the window, and the bytes of these.
        self.added = self.records = self.bytes = 0
        # For each record: recent seconds, and bytes of results. None until the first piece is back.
        self.seconds, self.begun = PIECE, 0.0
        self.result_bytes: float | None = None

    def is_over(self) -> bool:
        """Whether the task has enough results, or has skipped too many records."""
        return bool(self.task.room == 0 or self.task.skip < 0)

    def write(self, records: Iterable[Any]) -> None:
        for record in () if self.is_over() else records:
            if type(record) is not batches.Empty:
                self.add(packed(record, self.is_batched))
            if self.is_over():
                return

    def item(self, position: str, name: str | None, record: bytes) -> Item:
        # Seeded random numbers follow the position.
        known = f"{self.task.label} {position} {name}" if self.task.plan.seeds else name
        return position, name, record, self.journal.key(known, record) if self.journal else b""

    def add(self, record: bytes) -> None:
        piece, item = self.current, self.item(str(self.added), self.task.name if self.task.reads_file else None, record)
        self.begun = self.begun if piece.records else perf_counter()
        piece.add(record, self.task)
        piece.items.append(item)
        if self.journal and (outcome := self.journal.take(item[3])):
            piece.kept[len(piece.items) - 1] = outcome
            self.measure([outcome])
        self.added, self.records, self.bytes = self.added + 1, self.records + 1, self.bytes + len(record)
        n = len(piece.records)
        is_long = n >= min(self.limit // 8, RECORDS) if self.limit else n * self.seconds >= PIECE
        is_large = piece.bytes + n * (self.result_bytes or 0) >= PIECE_BYTES
        if is_long or is_large or self.records >= (self.task.room or self.records + 1) or perf_counter() - self.begun > PIECE:
            self.offer()
            while self.pending and not self.is_over() and (self.advance(self.is_full()) or self.is_full()):
                pass

    def is_full(self) -> bool:
        if self.task.room is not None and self.records >= self.task.room:
            return True
        if len(self.pending) > 1 and self.bytes + self.records * (self.result_bytes or 0) > MAX_BYTES:
            return True
        if self.limit:
            return self.records >= self.limit * (PIECES if self.result_bytes is None else RECORDS)
        return len(self.pending) >= self.actors.count * (1 if self.result_bytes is None else PIECES)

    def offer(self) -> None:
        piece, self.current = self.current, Piece()
        items = [item for n, item in enumerate(piece.items) if n not in piece.kept]
        piece.offered = items, self.actors.offer((self.lane, self.limit, self.task.label, items), False) if items else None
        self.pending.append(piece)

    def drain(self) -> None:
        if self.current.records and not self.is_over():
            self.offer()
        while self.pending and not self.is_over():
            self.advance(True)

    def advance(self, waits: bool) -> bool:
        """Passes on the results of the oldest piece, if it has them."""
        items, ticket = (piece := self.pending[0]).offered
        try:
            result = self.actors.result(ticket, waits) if items else ()
        except BaseException:
            self.abandon()
            raise
        if result is None:
            return False
        self.pending.popleft()
        self.records, self.bytes = self.records - len(piece.items), self.bytes - piece.bytes
        outcomes = self.outcomes(items, result)
        self.pass_on(piece, lambda n: self.results(piece.items[n], piece.kept.get(n) or next(outcomes)))
        return True

    def awaited(self, items: list[Item], is_alone: bool) -> Any:
        ticket = self.actors.offer((self.lane, self.limit, self.task.label, items), is_alone)
        while (result := self.actors.result(ticket, True)) is None:
            pass
        return result

    def outcomes(self, items: list[Item], result: Any) -> Iterator[Outcome]:
        """The outcome of each item, from the first result of their piece. An actor returns the rest of a piece with large results."""
        while not isinstance(result, Crash):
            seconds, outcomes = result
            self.measure(outcomes)
            self.seconds = max(seconds / len(outcomes), self.seconds / 4)
            yield from outcomes
            if not (items := items[len(outcomes) :]):
                return
            result = self.awaited(items, False)
        yield from map(self.alone, items)

    def measure(self, outcomes: list[Outcome]) -> None:
        size = sum(sum(map(len, made)) for kind, made, _ in outcomes if kind == DONE) / len(outcomes)
        self.result_bytes = max(size, 0.75 * (self.result_bytes or 0))

    def alone(self, item: Item) -> Outcome:
        for _ in range(self.called.retries + 1):
            if not isinstance(result := self.awaited([item], True), Crash):
                return result[1][0]  # type: ignore[no-any-return]
        reason = f"the function has crashed its interpreter{', or exceeded its time' * bool(self.called.timeout)}: {result}"
        return (SKIPPED, reason, {}) if self.called.skips else (FAILED, Wrong(reason), {})

    def results(self, item: Item, outcome: Outcome) -> Iterator[Any]:
        kind, made, counts = outcome
        if kind == DONE:
            for name, n in counts.items():
                context.add(state.counts, name, n)
            yield from map(pickle.loads, made)
            return
        record = state.at = unpacked(item[2])
        if kind == FAILED:
            raise made if isinstance(made, BaseException) else Forwarded(made)
        if not self.is_batched:
            self.skip(made, item[1], record)
        elif len(record) == 1:
            self.skip(made, item[1], batches.formatted(record, "list")[0])
        else:
            for side, half in enumerate((record[: len(record) // 2], record[len(record) // 2 :])):
                if not self.is_over():
                    own = self.item(f"{item[0]}.{side}", item[1], packed(half, True))
                    kept = self.journal and self.journal.take(own[3])
                    yield from self.results(own, kept or next(self.outcomes([own], self.awaited([own], False))))

    def skip(self, reason: str, name: str | None, record: Any) -> None:
        """Reports a bad record as text for people, and after a NUL as a pickle for `skipped.py`."""
        kept = zlib.compress(dumps((name or None, record)), 1)
        if len(kept) > MAX_SKIPPED:
            reason, kept = f"{reason}; the record is not kept, as it exceeds {MAX_SKIPPED >> 10} KiB", zlib.compress(dumps((name, None)))
        self.task.report(self.task.done(), BY_FUNCTION + reason, f"{shown(record)}\0{base64.b64encode(kept).decode()}")
