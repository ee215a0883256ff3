"""Runs one task: turns its frames into records, and writes these to its chain."""

from __future__ import annotations

import functools
import json
import marshal
import struct
from itertools import chain, repeat, takewhile
from operator import itemgetter, length_hint
from typing import Any, Callable, Iterable, Protocol, Sequence

from gristmill._codec import arrow, tags
from gristmill._codec.columns import lists_of_rows, pickled_lists, spans_in
from gristmill._codec.keys import restored
from gristmill._codec.large_group import LargeGroup
from gristmill._codec.nearest import as_rows
from gristmill._codec.values import unpacked, unpickled
from gristmill._operators.base import Each, Operator
from gristmill._operators.batches import KEY_MARK, Batches
from gristmill._operators.chains import Work, chained, functions_called
from gristmill._operators.each import Read
from gristmill._script import context
from gristmill._script.effects import effects_of
from gristmill._script.failures import Failure, Restart, UserError
from gristmill._task import figures, profile
from gristmill._task.frames import HEAD, MARSHAL_VERSION, NUMBER, Down, Up
from gristmill._task.output import Delivered, Lines, Output, Pairs, Rows
from gristmill._task.received import Received, Span
from gristmill._task.shuffle import Shuffle
from gristmill._task.streams import Closed, Streams, as_json
from gristmill._task.task import Description, LimitReached, Task, TooManySkipped
from gristmill._task.tracebacks import described
from gristmill._task.views import Source, View
from gristmill._task.writer import Record
from gristmill._worker.narrow_records import NarrowRecords

# The header of a frame of rows: its length in the input, and the number of 32-bit offsets that
# follow.
ROWS_HEADER = struct.Struct("<II")
OFFSET_BYTES = 4
# For a frame without offsets: each record's index serves as its offset.
INDEXES_AS_OFFSETS = range(2**32)
# Bytes of the length that precedes each record in a `RECORDS` frame.
LENGTH_BYTES = 4
# How Python's messages begin if a function takes a string, or a list, for a row.
STRING_ERRORS = ("string indices", "'str' object has no attribute")
LIST_ERRORS = ("list indices", "'list' object has no attribute")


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
        operators = work.chain.operators
        self.first_operator = operators[0] if operators else Operator()
        self.functions = functions_called(operators)

        file: str | None = description.name
        if self.is_dataset and not description.reads_file:
            file = None
        self.task = Task(description, streams, file, self.describe)
        self.position = self.task.position

        # The number of inputs whose values meet in a group. Only a join has several.
        self.side_count = 1
        if description.pass_ and description.pass_["reads"]:
            self.side_count = len(description.pass_["reads"])

        self.output = self.choose_output(work)
        self.output.sorts = any(operator.sorts for operator in operators)
        self.chain = chained(work.chain, self.task, self.output)
        if resizes_before_batches(operators):
            self.position.batcher = None
        # Forget the failures of an earlier task.
        figures.take()

        # With --limit: the number of input records that a job file still needs.
        self.records_needed = None if self.is_dataset else description.room
        # Whether further input is ignored, and whether this task has only run a piece as a helper.
        self.is_stopped = False
        self.has_helped = False

        # The bytes of all frames so far, including their headers and the `TASK` frame. The program
        # counts the bytes that it sends in the same way, to compute the task's progress.
        self.received_bytes = 0
        # The number of frames so far whose batches the program holds.
        self.view_count = 0
        # The rows of the next batch before which `KEY_MARK` belongs.
        self.marked_rows: Sequence[int] = ()

        top_level_tally = context.TOP_LEVEL_SCOPE.take()
        self.task.scope.add(top_level_tally)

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
            has_types = self.is_dataset and not keeps_rows
            return Rows(self.streams, self.position, has_types)
        if description.pairs:
            return Pairs(self.streams)
        return Lines(self.streams)

    def handle(self, kind: Down, payload: bytes) -> None:
        if kind not in HANDLERS:
            raise ValueError(f"a task cannot take a frame of the kind {kind.name}")

        self.received_bytes += HEAD.size + len(payload)
        if kind is Down.VIEW or (kind is Down.BATCH and self.description.holds_batches):
            self.view_count += 1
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
            self.add_missing_columns(error)
            limit = self.task.limit
            if not limit:
                raise

            # A limit may defer the failure, because the job may never need this record.
            failure = self.describe(error, names_file=True)
            self.is_stopped = limit.stop(failure)
            if not self.is_stopped:
                raise

    def handle_or_drain(self, kind: Down, payload: bytes) -> None:
        try:
            if self.task.limit and not self.task.limit.remaining:
                raise LimitReached
            handler = HANDLERS[kind]
            handler(self, payload)
        except (Closed, LimitReached, KeyboardInterrupt, Restart):
            raise
        except BaseException:
            # Other interpreters may still be processing earlier records. Wait for their results, so
            # that an earlier error is reported first.
            for window in reversed(self.task.windows):
                window.drain()
            raise

    def begin(self, _: bytes) -> None:
        self.check_format()

    def end_input(self, _: bytes) -> None:
        self.chain.flush()

    def ignore(self, _: bytes) -> None:
        pass

    def echo(self, stream: bytes) -> None:
        self.output.write_stream(stream)

    def next_file(self, payload: bytes) -> None:
        file = json.loads(payload)
        if "earlier_files" in file:
            self.chain.end_files(file["earlier_files"])

        self.task.scope.file = file["name"]
        self.position.parsed_format = file["parsed"]
        self.position.has_files = True
        self.check_format()

    def check_format(self) -> None:
        """Raises if the file's format does not match the reader.

        The program detects Parquet by content, whatever format was requested.
        """
        if not isinstance(self.first_operator, Read):
            return

        is_parquet = self.position.parsed_format == "parquet"
        if self.first_operator.is_parquet and not is_parquet:
            raise UserError(f"{self.task.scope.file} is not a Parquet file")
        if is_parquet and not self.first_operator.is_parquet:
            raise UserError(f"{self.task.scope.file} is a Parquet file; use read_parquet")

    def help(self, payload: bytes) -> None:
        self.has_helped = True
        (window_index,) = NUMBER.unpack_from(payload)
        attempts = payload[NUMBER.size :]
        self.task.windows[window_index].help(attempts)
        self.is_stopped = True

    # Mapping.

    def lines(self, data: bytes) -> None:
        text = data.decode("utf-8", "surrogateescape")
        if "\r" in text:
            text = text.replace("\r\n", "\n").replace("\r", "\n")
        values = text.split("\n")
        if not values[-1]:
            values.pop()

        self.position.begin_frame(len(data), offsets=None, lines=data)
        self.write([values])

    def records(self, data: bytes) -> None:
        spans = list(spans_in(data))
        values = [data[start : start + length] for start, length in spans]
        offsets = [start - LENGTH_BYTES for start, _ in spans]
        self.position.begin_frame(len(data), offsets)

        if self.description.is_raw:
            self.write([values])
        else:
            texts = [value.decode("utf-8", "surrogateescape") for value in values]
            self.write([texts])

    def content_of(self, data: bytes) -> memoryview:
        """Parses the header of a frame of rows, starts the frame in `position`, and returns the
        content.
        """
        frame = memoryview(data)
        length, offset_count = ROWS_HEADER.unpack_from(frame)
        content_start = ROWS_HEADER.size + OFFSET_BYTES * offset_count

        offsets: Sequence[int] = INDEXES_AS_OFFSETS
        if offset_count:
            packed_offsets = frame[ROWS_HEADER.size : content_start]
            offsets = packed_offsets.cast("I")

        self.position.begin_frame(length, offsets)
        self.position.expected = offset_count
        return frame[content_start:]

    def rows(self, data: bytes) -> None:
        self.write_decoded(pickled_lists, self.content_of(data))

    def columns(self, data: bytes) -> None:
        content = self.content_of(data)
        (self.position.expected,) = struct.unpack_from("<I", content)
        self.write_decoded(lists_of_rows, content)

    def batch(self, data: bytes) -> None:
        batch = arrow.parsed(self.content_of(data))
        if not (self.chain.takes_tables or self.first_operator.takes_tables):
            return self.write([as_rows(batch)])

        if self.description.holds_batches:
            self.task.received = Received(batch, [Span(self.view_count - 1, 0, len(batch))])
        try:
            self.write([batch])
        finally:
            self.task.received = None

    def marks(self, data: bytes) -> None:
        self.marked_rows = memoryview(data).cast("I")

    def bypassed(self, data: bytes) -> None:
        for operator, (rows,) in zip(self.task.bypassable, struct.iter_unpack("<Q", data)):
            operator.skip(rows)

    def view(self, data: bytes) -> None:
        view_number = self.view_count - 1
        source = Source.from_frame(view_number, self.content_of(data))
        if not self.is_dataset:
            self.narrow_records.open(view_number, source)
            self.write(source.lists())
            return self.narrow_records.close_finished()

        self.position.expected = source.length
        self.chain.write_view(View.from_source(source))
        self.position.remaining = None
        self.position.count = source.length
        self.end_frame()

    @functools.cached_property
    def narrow_records(self) -> NarrowRecords:
        return NarrowRecords(self.task)

    def processed_payload(self) -> bytes:
        """The payload of a `PROCESSED` frame: the number of the first batch that is still needed,
        and of the next batch to process.
        """
        first_needed = self.view_count
        if not self.is_stopped:
            for opening in self.task.openings:
                oldest = opening.oldest()
                if oldest is not None:
                    first_needed = min(first_needed, oldest)
        return struct.pack("<QQ", first_needed, self.view_count)

    def write_decoded(
        self, decode: Callable[[memoryview], Iterable[list[Record]]], content: memoryview
    ) -> None:
        @functools.lru_cache(maxsize=1)
        def decode_again() -> Record:
            return joined(decode(content))

        self.position.originals = decode_again
        self.write(decode(content))

    def write(self, lists: Iterable[Record]) -> None:
        """Writes the records of a frame. Each of the `lists` may be a batch of Arrow instead."""
        takes = self.first_operator.takes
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
            frames = [values] if len(values) else []
            self.chain.write(frames)
        elif self.marked_rows:
            self.write_with_marks(joined(lists))
        else:
            for values in lists:
                self.write_values(values)
        self.end_frame()

    def write_values(self, values: Record) -> None:
        """Writes a list of records, or a batch of Arrow."""
        position = self.position
        if type(values) is not list:
            position.remaining = None
            position.count += len(values)
            self.chain.write_table(values)
        elif self.first_operator.takes == "records":
            records = position.track(values)
            self.chain.write(records)
        else:
            records = position.track(values)
            self.chain.write(zip(repeat(self.key), records))

    def write_with_marks(self, values: Record) -> None:
        """Writes a list or a batch that holds several groups, as if each had come by itself."""
        marked_rows = self.marked_rows
        self.marked_rows = ()

        start = 0
        for end in marked_rows:
            self.write_values(copy_of_range(values, start, end))
            self.chain.write([KEY_MARK])
            start = end

        if start < len(values):
            self.write_values(copy_of_range(values, start, len(values)))

    def pairs(self, data: bytes) -> None:
        """Handles a frame in which keys and values alternate."""

        @functools.lru_cache(maxsize=1)
        def decode_values_again() -> list[Any]:
            fresh_items = tags.loads(data, width=2)
            return unpickled(fresh_items[1::2])

        items = tags.loads(data, width=2)
        self.position.begin_frame(len(data), offsets=())
        self.position.originals = decode_values_again

        keys = restored_keys(items[::2])
        values = unpickled(items[1::2])
        tracked_values = self.position.track(values)
        self.chain.write(zip(keys, tracked_values))
        self.end_frame()

    def matches(self, data: bytes) -> None:
        """Handles a frame of a join, with three items for each record."""
        items = tags.loads(data, width=3)
        keys = restored_keys(items[::3])
        values = unpickled(items[1::3])
        matches = items[2::3]
        self.chain.write(zip(keys, self.position.track(values), matches))
        self.end_frame()

    def end_frame(self) -> None:
        length = self.position.length
        self.position.end_frame()
        self.chain.end_input_frame(length)

    # Reducing.

    def groups(self, data: bytes) -> None:
        self.write_groups(tags.loads(data))

    def groups_in_runs(self, data: bytes) -> None:
        def unpacked_group(key: Any, runs: Any) -> tuple[Any, Any]:
            if self.side_count > 1:
                return key, [list(unpacked(side)) for side in runs]
            return key, list(unpacked(runs))

        groups = [unpacked_group(*group) for group in tags.loads(data)]
        self.write_groups(groups)

    def large_group(self, data: bytes) -> None:
        """Handles a `LARGE_GROUP` frame, and reads the group's remaining frames too."""
        tagged_key, first_runs = marshal.loads(data)
        sides = self.read_large_group(first_runs)

        (key,) = tags.without_tags([tagged_key])
        if self.side_count == 1:
            self.write_groups([(key, sides[0])])
        else:
            # Convert a small side of a join to a list, as it would be in an ordinary group.
            values = [side if side.is_large() else list(side) for side in sides]
            self.write_groups([(key, values)])

    def read_large_group(self, first_runs: Any) -> list[LargeGroup]:
        """Collects the values of each side, up to the `GROUP_END` frame."""
        is_join = self.side_count > 1
        may_change = any(effects_of(function).changes for function in self.functions)
        sides = [LargeGroup(may_change) for _ in range(self.side_count)]

        runs_by_side = first_runs if is_join else [first_runs]
        add_runs(sides, runs_by_side)

        while True:
            kind, payload = self.streams.read()
            if kind is Down.GROUP_END:
                return sides

            if is_join:
                add_runs(sides, marshal.loads(payload))
            else:
                sides[0].add(payload)

    def write_groups(self, groups: list[tuple[Any, Any]]) -> None:
        keys = map(itemgetter(0), groups)
        if contains_tuple(keys):
            groups = [(restored(key), values) for key, values in groups]
        self.chain.write(self.position.track(groups))
        self.end_frame()

    # Reporting.

    def end(self) -> dict[str, int]:
        """Flushes all buffered output, and returns the counters."""
        self.handle(Down.END, b"")
        if not self.task.limit:
            tally = self.task.scope.take()
            self.task.commit(tally)

        reports_profile = self.is_dataset and not self.has_helped
        if reports_profile and self.description.pass_:
            self.streams.write(Up.HEARTBEAT, self.heartbeat_payload(has_ended=True))
            step = self.description.pass_["step"] + 1
            profile.report(
                f"{self.description.stage} task {self.description.number} of step {step}"
            )
        return self.task.counts

    def progress(self) -> tuple[object, bytes]:
        """A value that changes with every processed record or group, and the payload of a
        heartbeat.
        """
        position = self.position
        unread = position.remaining
        unread_count = length_hint(unread) if unread else None
        counters = (
            position.bytes_before,
            position.records_before,
            position.count,
            id(position.current),
            unread_count,
            self.output.n,
            LargeGroup.frames_loaded,
            self.streams.exchanged,
        )
        return counters, self.heartbeat_payload()

    def heartbeat_payload(self, has_ended: bool = False) -> bytes:
        """Mirrors `Heartbeat` in runners/src/python/task/mod.rs."""
        received = self.position.received()
        records = received if has_ended else self.finished_records()
        finished_bytes = self.received_bytes * min(records, received) // max(received, 1)

        pass_ = self.description.pass_
        functions = []
        if self.is_dataset and pass_:
            flows = [flow for flows_of_window in self.task.flows for flow in flows_of_window()]
            functions = figures.of_task(pass_["step"] + 1, flows)

        shows_records = self.is_dataset and self.description.stage != "reduce"
        heartbeat = {
            "bytes": finished_bytes,
            "records": records if shows_records else None,
            "functions": functions,
        }
        return as_json(heartbeat)

    def finished_records(self) -> int:
        records = self.position.progress()
        for window in self.task.windows:
            oldest = window.oldest()
            if oldest is not None:
                records = min(records, oldest)
        return records

    def add_missing_columns(self, error: BaseException) -> None:
        for opening in self.task.openings:
            opening.restore_whole_row(error)

    def describe(self, error: BaseException, names_file: bool = False) -> Failure:
        """Describes an error of this task.

        `names_file` adds the input file's name. A deferred failure needs that, because the later
        job that reports it has a different input.
        """
        file = self.task.scope.file if names_file else None
        self.add_missing_columns(error)
        failure = described(error, self.position.current, self.program.file, self.raises, file)
        failure["what"] += self.advice(str(error))
        failure["done"] = self.position.offset()
        return failure

    def advice(self, message: str) -> str:
        """Advice for a function that expects records of another format."""
        parsed = self.position.parsed_format
        name = (self.task.scope.file or "").lower()
        if not parsed and message.startswith(STRING_ERRORS):
            for format_ in ("csv", "json"):
                if f".{format_}" in name:
                    return f"; map gets lines of text unless you add --input-format {format_}"
            return ""

        maps_parquet_batches = parsed == "parquet" and self.first_operator.takes == "frames"
        if maps_parquet_batches and message.startswith(LIST_ERRORS):
            return '; map_batch gets a list of rows unless the file has batch_format = "pyarrow"'
        return ""


HANDLERS: dict[Down, Callable[[Input, bytes], None]] = {
    Down.TASK: Input.begin,
    Down.NEXT_FILE: Input.next_file,
    Down.LINES: Input.lines,
    Down.RECORDS: Input.records,
    Down.ROWS: Input.rows,
    Down.COLUMNS: Input.columns,
    Down.BATCH: Input.batch,
    Down.MARKS: Input.marks,
    Down.BYPASSED: Input.bypassed,
    Down.VIEW: Input.view,
    Down.ECHO: Input.echo,
    Down.PAIRS: Input.pairs,
    Down.MATCHES: Input.matches,
    Down.GROUPS: Input.groups,
    Down.GROUPS_IN_RUNS: Input.groups_in_runs,
    Down.LARGE_GROUP: Input.large_group,
    # These frames arrive here only if the task has already stopped. Otherwise `large_group` reads
    # them.
    Down.MORE_VALUES: Input.ignore,
    Down.GROUP_END: Input.ignore,
    Down.CALLS: Input.help,
    Down.END: Input.end_input,
}


def resizes_before_batches(operators: Sequence[Operator]) -> bool:
    """Whether the rows of the first batches cannot measure the task's progress."""
    earlier = takewhile(lambda operator: not isinstance(operator, Batches), operators)
    return any(isinstance(operator, Each) and operator.resizes for operator in earlier)


def joined(lists: Iterable[Record]) -> Record:
    """The records of a frame as one list, or one batch of pyarrow."""
    parts = list(lists)
    if len(parts) == 1:
        return parts[0]
    return list(chain.from_iterable(parts))


def copy_of_range(values: Record, start: int, end: int) -> Record:
    if type(values) is list:
        return values[start:end]
    return arrow.copied(values.slice(start, end - start))


def add_runs(sides: list[LargeGroup], runs_by_side: Iterable[Any]) -> None:
    for side, runs in zip(sides, runs_by_side):
        if runs:
            side.add(marshal.dumps(runs, MARSHAL_VERSION))


def restored_keys(keys: list[Any]) -> list[Any]:
    # Only tuples can be encoded keys.
    if not contains_tuple(keys):
        return keys
    return list(map(restored, keys))


def contains_tuple(values: Iterable[Any]) -> bool:
    # Unlike a loop, `map` and `in` run no Python code for each value.
    types = map(type, values)
    return tuple in types
