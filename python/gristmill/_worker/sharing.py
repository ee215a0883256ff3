"""Shares the records of a slow function with idle interpreters, the helpers.

The task sends its next records in pieces, and passes their results on in the order of the input. Batches, combining and the
output stay with the task, so timing decides only who calls the function. A helper gives up at the first record that fails,
or whose results cannot be sent. The task then runs that record itself, and so reports the error. With a checkpoint, the task
also keeps the results of a slow function in its journal.
"""

from __future__ import annotations

import enum
import functools
import io
import marshal
import pickle
import struct
from collections import deque
from itertools import chain, islice
from time import perf_counter, process_time
from typing import Any, Callable, Dict, Iterable, Iterator, List, Sequence, Tuple

from gristmill._worker import classes, context, journal, profile
from gristmill._worker.large_group import LargeGroup
from gristmill._worker.modules import is_installed
from gristmill._worker.values import state

Stage = Callable[[Iterable[Any]], Iterable[Any]]
Made = Tuple[List[bytes], Dict[str, int]]
# Sharing pays if a function takes more seconds than these: for each record, for each result, and for each byte of both.
PER_RECORD, PER_RESULT, PER_BYTE = 1e-4, 5e-6, 2e-9
# It must also take this many times as long as packing them. After it has packed a sample, a task pauses this many times as long.
PER_PACKING, PAUSE_PER_PACKING = 4, 50
# Records pass in stretches of about this many seconds, and at most this many records. Between two, the task may change its mind.
STRETCH, MAX_STRETCH = 0.005, 2048
# A trial times up to this many records and results. Trials are at most this many seconds apart.
TRIAL_RECORDS, TRIAL_RESULTS, MAX_PAUSE = 64, 1000, 0.25
# A first call may load modules, so it shows a slow function only if it takes this many seconds.
CERTAIN = 0.5
# Target seconds and bytes of a piece. Bytes of results after which a helper returns the rest of its piece.
PIECE, PIECE_BYTES, RESULT_BYTES = 0.02, 256 << 10, 2 << 20
# Most pieces for each helper, and most bytes of their records, that wait to be passed on.
MAX_PIECES, MAX_BYTES = 16, 32 << 20
# After this many pieces that came back without a result, a task stops sharing: for these seconds, and then each time twice as long.
MAX_REFUSALS, REST = 3, 2.0
# A journal keeps a call that takes more seconds than these: in all, and for each byte of its record and results.
KEPT, KEPT_PER_BYTE = 1e-3, 2e-8
# The question is the number of a stage, and how many of its pieces must wait before it takes one back. The answer has
# the number of helpers, that of its waiting pieces, and the position of the piece that it has taken back, or -1.
QUESTION, ANSWER = struct.Struct("<II"), struct.Struct("<IIi")


@functools.lru_cache(maxsize=1024)
def equals_only_itself(cls: Any) -> bool:
    is_users = cls is object or not is_installed(cls.__module__)
    return is_users and cls.__eq__ is object.__eq__ and not issubclass(cls, (enum.Enum, type))


class Pickler(classes.Pickler):
    # Whether another function has the value too, and so could tell a copy from the original.
    is_strict = False

    def reducer_override(self, value: Any) -> Any:
        if type(value) is LargeGroup or (self.is_strict and equals_only_itself(value.__class__)):
            raise ValueError
        return super().reducer_override(value)


def packed(value: object, is_strict: bool) -> bytes | None:
    """A value as a pickle, unless its copy could not take its place."""
    pickler = Pickler(file := io.BytesIO(), 5)
    pickler.is_strict = is_strict
    try:
        pickler.dump(value)
        pickle.loads(data := file.getvalue())
    except Exception:
        return None
    return data


def counted_since(before: dict[str, int]) -> dict[str, int]:
    return {name: n - before.get(name, 0) for name, n in state.counts.items() if n != before.get(name)}


class Piece:
    """Consecutive records as pickles."""

    def __init__(self) -> None:
        self.records: list[bytes] = []
        self.bytes = 0
        # The name of each record's file, and its offset in the task's input.
        self.names: list[str] = []
        self.offsets: list[int] = []
        # Calls for the next operator, each with the number of records before it.
        self.calls: list[tuple[int, Callable[[], None]]] = []
        # For each of its first records, once it is computed: the pickles of the results, and what the call has counted.
        self.results: list[Made] | None = None
        # How far the task was at its first record.
        self.position = 0, 0.0
        # For `Calls`: its items, the outcomes that the journal has for some, and what is offered of the others.
        self.items: list[Any] = []
        self.kept: dict[int, Any] = {}
        self.offered: Any = None

    def add(self, record: bytes, task: Any) -> None:
        self.position = self.position if self.records else task.position()
        self.records.append(record)
        self.names.append(task.name)
        self.offsets.append(task.done())
        self.bytes += len(record)


class Deferring:
    """An operator that gives pieces of its records to other interpreters, and writes their results in order."""

    def __init__(self, out: Any) -> None:
        self.out, self.task = out, state.task
        self.number = len(self.task.deferring)
        self.task.deferring.append(self)
        self.current = Piece()
        self.pending: deque[Piece] = deque()

    @property
    def n(self) -> int:
        return int(self.out.n)

    def hold(self, length: int) -> None:
        self.later(functools.partial(self.out.hold, length))

    def later(self, call: Callable[[], None]) -> None:
        """Makes a call after the results of all records so far."""
        if not (self.pending or self.current.records):
            return call()
        piece = self.current if self.current.records else self.pending[-1]
        piece.calls.append((len(piece.records), call))

    def drain(self) -> None:
        """Passes on the results of all records so far."""
        raise NotImplementedError

    def flush(self) -> None:
        self.drain()
        self.out.flush()

    def abandon(self) -> None:
        """After an error, which its later records must not hide."""
        self.pending.clear()
        self.current = Piece()

    def pass_on(self, piece: Piece, results_of: Callable[[int], Iterable[Any]]) -> None:
        """Writes the results for each record of a piece, by its number."""
        task, start = self.task, 0
        before = task.name, task.offset_of_piece, task.position_of_piece, state.at
        task.position_of_piece = piece.position

        def made(start: int, end: int) -> Iterator[Any]:
            for n in range(start, end):
                task.name, task.offset_of_piece, state.at = piece.names[n], piece.offsets[n], None
                yield from results_of(n)

        try:
            for end, call in piece.calls:
                self.out.write(made(start, end))
                call()
                start = end
            self.out.write(made(start, len(piece.records)))
        except BaseException:
            self.abandon()
            raise
        task.name, task.offset_of_piece, task.position_of_piece, state.at = before


class Shared(Deferring):
    """An operator that writes what a stage makes of its records. A stage keeps nothing from one record to the next."""

    def __init__(self, stage: Stage, out: Any, is_first: bool, is_last: bool) -> None:
        super().__init__(out)
        self.stage, self.is_first, self.is_last = stage, is_first, is_last
        # A task that needs only some records would call the function for too many.
        self.may_share = self.task.shares and self.task.room is None
        self.stretch, self.pause, self.next_trial, self.refusals, self.rest = 1, STRETCH, 0.0, 0, REST
        # The seconds for which trials in a row have found the stage slow, and their number.
        self.slow_seconds, self.slow_trials = 0.0, 0
        # For each record: recent seconds and bytes, and the seconds of packing it and its results.
        self.seconds = self.bytes = self.packing = 0.0
        # The last record and the last result of a trial, and the number of results for each record.
        self.sample: tuple[Any, Any, float] | None = None
        # The task shares while it has helpers. Those of its offered pieces that none of them has taken are waiting.
        self.helpers = self.waiting = 0
        fingerprint = self.task.fingerprint
        self.journal = journal.Journal(self.task.streams, f"{fingerprint} {self.number}") if fingerprint else None
        # The seconds from which the last call would have been worth keeping.
        self.worth = KEPT

    def write(self, records: Iterable[Any]) -> None:
        if not self.may_share:
            self.out.write(self.stage(records))
            return
        records = iter(records)
        for first in records:
            if self.journal and self.journal.unused and self.replay(self.journal, first):
                continue
            if self.helpers:
                self.add(first)
                continue
            started = perf_counter()
            if started < self.next_trial:
                self.out.write(self.keeping(chain((first,), islice(records, self.stretch - 1))))
            else:
                self.out.write(self.trial(chain((first,), islice(records, min(self.stretch, TRIAL_RECORDS) - 1))))
                self.begin()
            self.stretch = min(int(self.stretch * min(4, STRETCH / (perf_counter() - started + 1e-9))) + 1, MAX_STRETCH)

    # The journal.

    def name(self, name: str) -> str | None:
        return name if self.task.reads_file else None

    def replay(self, own: journal.Journal, record: Any) -> bool:
        """Passes on the results of an earlier run, if there are any. The next record may have some too, so it comes alone."""
        self.stretch, data = 1, packed(record, False)
        made = data and own.take(own.key(self.name(self.task.name), data))
        if made:
            self.drain()
            for name, n in made[1].items():
                context.add(state.counts, name, n)
            self.out.write(map(pickle.loads, made[0]))
        return bool(made)

    def keeping(self, records: Iterable[Any]) -> Iterable[Any]:
        """The results of the stage, which the journal keeps unless a trial has found them quick."""
        if not self.journal or (self.seconds and self.seconds < self.worth):
            return self.stage(records)
        return chain.from_iterable(map(self.kept, records))

    def kept(self, record: Any) -> Iterable[Any]:
        data, counts, started = packed(record, False), dict(state.counts), perf_counter()
        results: list[bytes] = []
        made, size = iter(self.stage((record,))), 0
        for result in made if data else ():
            if (own := packed(result, not self.is_last)) is None or (size := size + len(own)) > MAX_BYTES:
                return chain(map(pickle.loads, results), (result,), made)
            results.append(own)
        if data:
            self.keep(self.task.name, data, (results, counted_since(counts)), perf_counter() - started)
        return chain(map(pickle.loads, results), made)

    def keep(self, name: str, record: bytes, made: Made, seconds: float) -> None:
        self.worth = KEPT + KEPT_PER_BYTE * (len(record) + sum(map(len, made[0])))
        if self.journal and seconds > self.worth:
            journal.keep(self.task.streams, self.journal.key(self.name(name), record), made)

    # Deciding.

    def trial(self, records: Iterable[Any]) -> Iterator[Any]:
        """The results of the stage, whose own time is measured."""
        seconds, n, results, result = 0.0, 0, 0, None
        for record in records:
            n, started = n + 1, perf_counter()
            for result in (made := iter(self.keeping((record,)))):
                seconds, results = seconds + perf_counter() - started, results + 1
                yield result
                if results > TRIAL_RESULTS:
                    yield from made
                started = perf_counter()
            seconds += perf_counter() - started
        seconds -= PER_RESULT * results
        self.seconds, self.sample = seconds / n, (record, result, results / n)
        is_slow = self.seconds > PER_RECORD
        self.slow_seconds, self.slow_trials = (self.slow_seconds + seconds, self.slow_trials + 1) if is_slow else (0.0, 0)

    def begin(self) -> None:
        """After a trial, begins to share, or chooses the time of the next."""
        sample, self.sample, started = self.sample, None, perf_counter()
        if sample and self.slow_seconds > (2 * STRETCH if self.slow_trials > 1 else CERTAIN):
            helpers = ANSWER.unpack(self.task.streams.ask(QUESTION.pack(self.number, 1)))[0]
            started = perf_counter()
            self.helpers = helpers if helpers and self.can_pack(*sample) and self.pays() else 0
        elif self.slow_trials:
            return
        self.pause = min(2 * self.pause, MAX_PAUSE)
        self.next_trial = started + max(self.pause, PAUSE_PER_PACKING * (perf_counter() - started))

    def can_pack(self, record: Any, result: Any, results: float) -> bool:
        self.bytes = self.packing = 0.0
        for value, is_strict, n in ((record, not self.is_first, 1), (result, not self.is_last, results)):
            started = process_time()
            if (data := packed(value, is_strict)) is None:
                return False
            self.bytes, self.packing = self.bytes + n * len(data), self.packing + n * (process_time() - started)
        return True

    def pays(self) -> bool:
        return self.seconds > PER_RECORD + PER_BYTE * self.bytes + PER_PACKING * self.packing and self.refusals < MAX_REFUSALS

    def end(self) -> None:
        self.drain()
        if self.refusals >= MAX_REFUSALS:
            self.next_trial, self.refusals, self.rest = perf_counter() + self.rest, 0, 2 * self.rest
        self.helpers = self.slow_trials = 0
        self.slow_seconds, self.next_trial = 0.0, max(self.next_trial, perf_counter() + self.pause)

    # Sharing.

    def add(self, record: Any) -> None:
        data, piece = packed(record, not self.is_first), self.current
        if data is None:
            self.end()
            self.out.write(self.stage((record,)))
            return
        piece.add(data, self.task)
        # The task handles each piece, so more helpers need longer ones.
        n, seconds = len(piece.records), PIECE * max(1, self.helpers / 16)
        if n * self.seconds < seconds and max(piece.bytes, n * self.bytes) < PIECE_BYTES:
            return
        self.offer()
        while self.waiting > 2 * self.helpers and self.advance(2 * self.helpers + 1):
            pass
        while len(self.pending) > MAX_PIECES * (self.helpers + 1) or sum(piece.bytes for piece in self.pending) > MAX_BYTES:
            self.advance(0)
        if not (self.helpers and self.pays()):
            self.end()

    def offer(self) -> None:
        piece, self.current, self.waiting = self.current, Piece(), self.waiting + 1
        self.pending.append(piece)
        self.task.streams.write("H", struct.pack("<I", self.number), marshal.dumps((self.number, piece.names, piece.records)))

    def drain(self) -> None:
        if self.current.records:
            self.offer()
        while self.pending:
            self.advance(0)

    def advance(self, least: int) -> bool:
        """Takes the oldest result, or else computes a piece if `least` of them wait. Returns whether it did either."""
        answer = self.task.streams.ask(QUESTION.pack(self.number, least))
        (self.helpers, self.waiting, position), result = ANSWER.unpack_from(answer), answer[ANSWER.size :]
        if position < 0:
            return False
        piece = [piece for piece in self.pending if piece.results is None][position]
        if result:
            piece.results = self.measured(piece, result)
        elif piece is self.pending[0]:
            piece.results = []
        else:
            piece.results = self.measured(piece, self.compute(piece.names, piece.records))
        while self.pending and self.pending[0].results is not None:
            self.pass_on(piece := self.pending.popleft(), functools.partial(self.taken_from, piece))
        return True

    def measured(self, piece: Piece, result: bytes) -> list[Made]:
        seconds, results, times = marshal.loads(result) or (0, [], [])
        profile.merge(times)
        if results:
            self.seconds += (seconds / len(results) - self.seconds) / 4
            self.bytes += (len(result) / len(results) + piece.bytes / len(piece.records) - self.bytes) / 4
        for name, record, made in zip(piece.names, piece.records, results):
            self.keep(name, record, made, seconds / len(results))
        self.refusals += not results
        return list(results)

    def compute(self, names: Sequence[str], records: Sequence[bytes]) -> bytes:
        """The seconds that the first records of a piece took, their results, and the times for the profile."""
        task, seconds, size = self.task, 0.0, 0
        results: list[Made] = []
        before, task.catches = (task.name, task.catches, state.at), False
        for task.name, record in zip(names, records):
            counts, own, started = dict(state.counts), pickle.loads(record), perf_counter()
            made = self.results_of(own)
            seconds += perf_counter() - started
            if made is None:
                state.counts.clear()
                state.counts.update(counts)
                break
            results.append((made, counted_since(counts)))
            if (size := size + sum(map(len, made))) > RESULT_BYTES:
                break
        task.name, task.catches, state.at = before
        return marshal.dumps((seconds, results, profile.take()))

    def results_of(self, record: Any) -> list[bytes] | None:
        """Each result is packed at once, because the function may change it for the next."""
        results, size = [], 0
        try:
            for result in self.stage((record,)):
                if (data := packed(result, not self.is_last)) is None or (size := size + len(data)) > MAX_BYTES:
                    return None
                results.append(data)
        except (Exception, SystemExit):
            return None
        return results

    def taken_from(self, piece: Piece, n: int) -> Iterable[Any]:
        """The results of a piece's record. The stage runs over one that has none."""
        results = piece.results or []
        return map(pickle.loads, results[n][0]) if n < len(results) else self.keeping((pickle.loads(piece.records[n]),))
