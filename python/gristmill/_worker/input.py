"""Runs one task: turns its frames into records, and writes these to its chain."""

from __future__ import annotations

import functools
import json
import marshal
import re
import struct
from itertools import chain, repeat
from operator import itemgetter, length_hint
from typing import Any, Callable, Iterable, Protocol

from gristmill._codec import arrow, tags
from gristmill._codec.columns import lists_of_rows, pickled_lists, spans_in
from gristmill._codec.keys import restored
from gristmill._codec.large_group import LargeGroup
from gristmill._codec.values import unpacked, unpickled
from gristmill._operators.base import Operator
from gristmill._operators.chains import Work, chained
from gristmill._operators.each import Read
from gristmill._script import context, generators
from gristmill._script.failures import Failure, Restart, UserError
from gristmill._task import profile
from gristmill._task.frames import TICKET, Down, Up
from gristmill._task.output import Delivered, Lines, Output, Pairs, Rows
from gristmill._task.shuffle import Shuffle
from gristmill._task.streams import Closed, Streams
from gristmill._task.task import Description, LimitReached, Task, TooManySkipped
from gristmill._task.tracebacks import described
from gristmill._task.views import Source, View
from gristmill._task.writer import Record

# Matches the names of compressed files.
COMPRESSED = re.compile(r"\.(gz|zst|bz2|xz|lz4|snappy|deflate|Z)$")


class Program(Protocol):
    """A job's file, or the plan of a Dataset."""

    # The user-facing name, and the file name in tracebacks.
    name: str
    file: str

    def work_of(self, description: Description) -> Work: ...


class Input:
    def __init__(
        self, program: Program, streams: Streams, description: Description, raises: bool
    ) -> None:
        """`raises` means that a Python caller started the job and re-raises its errors."""
        self.program = program
        self.streams = streams
        self.description = description
        self.raises = raises
        work = program.work_of(description)
        self.is_dataset = work.chain.actor_config is not None
        self.key = work.key
        self.beginning = next(iter(work.chain.operators), Operator())
        file = description.name if description.reads_file or not self.is_dataset else None
        self.task = Task(description, streams, file, self.describe)
        self.position = self.task.position
        self.sides = max(len(description.pass_["reads"]), 1) if description.pass_ else 1
        self.output = self.choose_output(work)

        self.output.sorts = any(operator.sorts for operator in work.chain.operators)
        self.first = chained(work.chain, self.task, self.output)

        # With --limit: the number of input records that a job file still needs.
        self.records_needed = None if self.is_dataset else description.room
        # Whether further input is ignored, and whether this task has only run a piece as a helper.
        self.is_stopped = False
        self.has_helped = False

        # The number of `VIEW` frames received so far.
        self.views = 0
        self.task.scope.add(context.TOP_LEVEL_SCOPE.take())

    def choose_output(self, work: Work) -> Output:
        description = self.description
        if description.stage == "map" and not description.map_only:
            return Shuffle(self.streams, self.position, work.grouping, description.parts)
        if description.pass_ and description.pass_["writes"] == "dataset":
            return Pairs(self.streams)
        if description.delivers:
            return Delivered(self.streams)

        if description.rows:
            operators = work.chain.operators
            keeps_rows = bool(operators) and operators[-1].keeps_rows
            return Rows(self.streams, self.is_dataset and not keeps_rows)
        if description.pairs:
            return Pairs(self.streams)
        return Lines(self.streams)

    def handle(self, kind: Down, payload: bytes) -> None:
        if kind not in HANDLERS:
            raise ValueError(f"a task cannot take a frame of the kind {kind.name}")

        if kind is Down.VIEW:
            self.views += 1
        if self.is_stopped:
            return

        try:
            self.handle_or_drain(kind, payload)
        except (LimitReached, TooManySkipped):
            self.is_stopped = True
            if self.task.limit:
                self.task.limit.stop()
            else:
                self.output.flush()
        except (Closed, KeyboardInterrupt, Restart):
            raise
        except BaseException as error:
            self.complete(error)
            limit = self.task.limit
            self.is_stopped = bool(limit and limit.stop(self.describe(error, True)))
            if not self.is_stopped:
                raise

    def handle_or_drain(self, kind: Down, payload: bytes) -> None:
        try:
            if self.task.limit and not self.task.limit.remaining:
                raise LimitReached
            HANDLERS[kind](self, payload)
        except (Closed, LimitReached, KeyboardInterrupt, Restart):
            raise
        except BaseException:
            # Other interpreters may still be processing earlier records. Wait for their results, so
            # that an earlier error is reported first.
            for window in reversed(self.task.windows):
                window.drain()
            raise

    def next_file(self, payload: bytes) -> None:
        file = json.loads(payload)
        self.task.scope.file = file["name"]
        self.position.parsed = file["parsed"]
        self.position.has_files = True
        self.check_format(b"")

    def check_format(self, _: bytes) -> None:
        """Raises if the file's format does not match the reader.

        The program detects Parquet by content, whatever format was requested.
        """
        if not isinstance(self.beginning, Read):
            return

        is_parquet = self.position.parsed == "parquet"
        if self.beginning.is_parquet and not is_parquet:
            raise UserError(f"{self.task.scope.file} is not a Parquet file")
        if is_parquet and not self.beginning.is_parquet:
            raise UserError(f"{self.task.scope.file} is a Parquet file; use read_parquet")

    def help(self, payload: bytes) -> None:
        self.has_helped = True
        (window,) = TICKET.unpack_from(payload)
        self.task.windows[window].help(payload[TICKET.size :])
        self.is_stopped = True

    # Mapping.

    def lines(self, data: bytes) -> None:
        text = data.decode("utf-8", "surrogateescape")
        if "\r" in text:
            text = text.replace("\r\n", "\n").replace("\r", "\n")
        values = text.split("\n")
        if not values[-1]:
            values.pop()
        self.position.begin_frame(len(data), None, data)
        self.write([values])

    def records(self, data: bytes) -> None:
        spans = list(spans_in(data))
        values = [data[start : start + length] for start, length in spans]
        self.position.begin_frame(len(data), [start - 4 for start, _ in spans])
        if self.description.is_raw:
            self.write([values])
        else:
            self.write([[value.decode("utf-8", "surrogateescape") for value in values]])

    def content_of(self, data: bytes) -> memoryview:
        """Parses the header of a frame of rows, starts the frame in `position`, and returns the
        content.
        """
        length, n = struct.unpack_from("<II", data)
        start = 8 + 4 * n
        offsets = memoryview(data)[8:start].cast("I") if n else range(2**32)
        self.position.begin_frame(length, offsets)
        return memoryview(data)[start:]

    def rows(self, data: bytes) -> None:
        self.write_decoded(functools.partial(pickled_lists, self.content_of(data)))

    def columns(self, data: bytes) -> None:
        self.write_decoded(functools.partial(lists_of_rows, self.content_of(data)))

    def batch(self, data: bytes) -> None:
        batch = arrow.parsed(self.content_of(data))
        if self.first.takes_tables or self.beginning.takes_tables:
            self.write([batch])
        else:
            self.write([batch.to_pylist()])

    def view(self, data: bytes) -> None:
        source = Source.from_frame(self.views - 1, self.content_of(data))
        self.first.write_view(View.from_source(source))
        self.position.remaining = None
        self.position.count = source.length
        self.end_frame()

    def processed_payload(self) -> bytes:
        """The payload of a `PROCESSED` frame: the number of the first batch that is still needed,
        and of the next batch to process.
        """
        first_needed = self.views
        if not self.is_stopped:
            for opening in self.task.openings:
                oldest = opening.oldest()
                if oldest is not None:
                    first_needed = min(first_needed, oldest)
        return struct.pack("<QQ", first_needed, self.views)

    def write_decoded(self, decode: Callable[[], Iterable[list[Record]]]) -> None:
        self.position.originals = functools.lru_cache(maxsize=1)(lambda: joined(decode()))
        self.write(decode())

    def write(self, lists: Iterable[Record]) -> None:
        """Writes the records of a frame. Each of the `lists` may be a batch of Arrow instead."""
        takes = self.beginning.takes
        position = self.position
        if self.records_needed is not None:
            values = joined(lists)[: self.records_needed]
            lists = [values]
            self.records_needed -= len(values)
            self.task.write_room(self.records_needed)

        if takes == "frames":
            values = joined(lists)
            position.count += len(values)
            # Skip an empty list. A frame may hold only a header, or only blank lines.
            self.first.write([values] if len(values) else [])
        else:
            for values in lists:
                if type(values) is not list:
                    position.remaining = None
                    position.count += len(values)
                    self.first.write_table(values)
                elif takes == "records":
                    self.first.write(position.track(values))
                else:
                    self.first.write(zip(repeat(self.key), position.track(values)))
        self.end_frame()

    def pairs(self, data: bytes) -> None:
        items = tags.loads(data, 2)
        self.position.begin_frame(len(data), ())
        self.position.originals = functools.lru_cache(maxsize=1)(
            lambda: unpickled(tags.loads(data, 2)[1::2])
        )

        keys = all_restored(items[::2])
        self.first.write(zip(keys, self.position.track(unpickled(items[1::2]))))
        self.end_frame()

    def matches(self, data: bytes) -> None:
        items = tags.loads(data, 3)
        self.first.write(zip(all_restored(items[::3]), unpickled(items[1::3]), items[2::3]))
        self.end_frame()

    def end_frame(self) -> None:
        length = self.position.length
        self.position.end_frame()
        self.first.hold(length)

    # Reducing.

    def groups(self, data: bytes) -> None:
        self.write_groups(tags.loads(data))

    def groups_in_runs(self, data: bytes) -> None:
        def whole(key: Any, runs: Any) -> tuple[Any, Any]:
            if self.sides > 1:
                return key, [list(unpacked(side)) for side in runs]
            return key, list(unpacked(runs))

        self.write_groups([whole(*group) for group in tags.loads(data)])

    def large_group(self, data: bytes) -> None:
        """Handles a `LARGE_GROUP` frame, and reads the group's remaining frames too."""
        key, runs = marshal.loads(data)
        may_change = bool(getattr(self.beginning, "functions", ()))
        sides = [LargeGroup(may_change=may_change) for _ in range(self.sides)]

        kind = Down.LARGE_GROUP
        payload = b""
        while kind is not Down.GROUP_END:
            if payload and self.sides == 1:
                sides[0].add(payload)
            elif payload:
                add_runs(sides, marshal.loads(payload))
            elif self.sides > 1:
                add_runs(sides, runs)
            else:
                add_runs(sides, [runs])
            kind, payload = self.streams.read()

        key = tags.without_tags([key])[0]
        if self.sides == 1:
            self.write_groups([(key, sides[0])])
        else:
            # Convert a small side of a join to a list, as it would be in an ordinary group.
            values = [side if side.is_large() else list(side) for side in sides]
            self.write_groups([(key, values)])

    def write_groups(self, groups: list[tuple[Any, Any]]) -> None:
        if tuple in map(type, map(itemgetter(0), groups)):
            groups = [(restored(key), values) for key, values in groups]
        self.first.write(groups)
        self.end_frame()

    # Reporting.

    def end(self) -> dict[str, int]:
        """Flushes all buffered output, and returns the counters."""
        self.handle(Down.END, b"")
        if not self.task.limit:
            self.task.commit(self.task.scope.take())

        generators.check()
        if self.description.pass_ and self.is_dataset and not self.has_helped:
            step = self.description.pass_["step"] + 1
            profile.report(
                f"{self.description.stage} task {self.description.number} of step {step}"
            )
            self.streams.write(Up.HEARTBEAT, self.heartbeat_payload(True))
        return self.task.counts

    def progress(self) -> tuple[object, bytes]:
        """A value that changes with every processed record or group, and the payload of a
        heartbeat.
        """
        position = self.position
        unread = self.position.remaining
        marks = (
            position.bytes_before,
            position.records_before,
            position.count,
            id(position.current),
            unread and length_hint(unread),
        )
        return (
            *marks,
            self.output.n,
            LargeGroup.read,
            self.streams.exchanged,
        ), self.heartbeat_payload()

    def heartbeat_payload(self, has_ended: bool = False) -> bytes:
        """The payload of a heartbeat: how many records a Dataset's functions have finished, and
        what fraction of the job's input that is.
        """
        description = self.description
        if description.stage == "reduce" or not self.is_dataset:
            return b""

        marks = [self.position.progress()]
        for window in self.task.windows:
            oldest = window.oldest()
            if oldest:
                marks.append(oldest)
        records, done = min(marks)

        # Frame bytes measure progress only if they match the input's bytes, which rules out Parquet
        # and compressed files.
        is_compressed = description.parsed == "parquet" or (
            COMPRESSED.search(description.name) and not description.is_raw
        )
        maps = max(description.maps, 1)
        if has_ended:
            share = 1.0 / maps
        elif description.size and not is_compressed:
            share = min(done / description.size, 1.0) / maps
        else:
            share = None
        return json.dumps([records, share]).encode()

    def complete(self, error: BaseException) -> None:
        for opening in self.task.openings:
            opening.complete(error)

    def describe(self, error: BaseException, names_file: bool = False) -> Failure:
        """Describes an error of this task.

        `names_file` adds the input file's name. A deferred failure needs that, because the later
        job that reports it has a different input.
        """
        file = self.task.scope.file
        self.complete(error)
        failure = described(
            error,
            self.position.current,
            self.program.file,
            self.raises,
            file if names_file else None,
        )
        failure["what"] += self.advice(str(error))
        failure["done"] = self.position.offset()
        return failure

    def advice(self, message: str) -> str:
        """Advice for a function that expects records of another format."""
        parsed = self.position.parsed
        name = (self.task.scope.file or "").lower()
        if not parsed and message.startswith(("string indices", "'str' object has no attribute")):
            for format_ in ("csv", "json"):
                if f".{format_}" in name:
                    return f"; map gets lines of text unless you add --input-format {format_}"
            return ""

        if (
            parsed == "parquet"
            and self.beginning.takes == "frames"
            and message.startswith(("list indices", "'list' object has no attribute"))
        ):
            return '; map_batch gets a list of rows unless the file has batch_format = "pyarrow"'
        return ""


HANDLERS: dict[Down, Callable[[Input, bytes], None]] = {
    Down.TASK: Input.check_format,
    Down.NEXT_FILE: Input.next_file,
    Down.LINES: Input.lines,
    Down.RECORDS: Input.records,
    Down.ROWS: Input.rows,
    Down.COLUMNS: Input.columns,
    Down.BATCH: Input.batch,
    Down.VIEW: Input.view,
    Down.ECHO: lambda input_, stream: input_.output.write_stream(stream),
    Down.PAIRS: Input.pairs,
    Down.MATCHES: Input.matches,
    Down.GROUPS: Input.groups,
    Down.GROUPS_IN_RUNS: Input.groups_in_runs,
    Down.LARGE_GROUP: Input.large_group,
    # These frames arrive here only if the task has already stopped. Otherwise `large_group` reads
    # them.
    Down.MORE_VALUES: Input.check_format,
    Down.GROUP_END: Input.check_format,
    Down.PIECE: Input.help,
    Down.END: lambda input_, _: input_.first.flush(),
}


def joined(lists: Iterable[Record]) -> Record:
    """The records of a frame as one list, or one batch of pyarrow."""
    first, *others = [*lists] or [[]]
    return list(chain(first, *others)) if others else first


def add_runs(sides: list[LargeGroup], runs_by_side: Iterable[Any]) -> None:
    for side, runs in zip(sides, runs_by_side):
        if runs:
            side.add(marshal.dumps(runs, 2))


def all_restored(keys: list[Any]) -> list[Any]:
    return list(map(restored, keys)) if tuple in map(type, keys) else keys
