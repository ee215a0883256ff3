"""Runs a job's functions over the frames of one task."""

from __future__ import annotations

import json
import marshal
import pickle
import re
import struct
import traceback
from functools import partial
from itertools import chain, repeat
from operator import itemgetter
from types import GeneratorType
from typing import Any, Callable, Iterable, Iterator, Sequence

from gristmill._worker import generators, profile, tags
from gristmill._worker.classes import dumps
from gristmill._worker.frames import Streams
from gristmill._worker.keys import restored
from gristmill._worker.large_group import LargeGroup
from gristmill._worker.output import Lines, Pairs, Rows, field
from gristmill._worker.sharing import Shared, Stage
from gristmill._worker.shuffle import Shuffle
from gristmill._worker.steps import probes
from gristmill._worker.tables import as_arrow
from gristmill._worker.values import Wrong, outputs, pairs_of, records_or_pairs, state, unpacked, unpickled

# Each of these ends a line, as in Hadoop.
LINE_END = re.compile(rb"\r\n?|\n")
# The names of compressed files.
PACKED = re.compile(r"\.(gz|zst|bz2|xz|lz4|snappy|deflate|Z)$")


class Task:
    """A running task, with output that was not sent yet."""

    # Other threads look at a task, but only once it is set up.
    is_ready = False

    def __init__(self, job: Any, streams: Streams, told: dict[str, Any]) -> None:
        """`job` is a job's file or a plan."""
        self.job, self.streams, state.task = job, streams, self
        self.name, self.number, self.takes_arrow = told["name"], told["task"], job.takes_arrow()
        self.job_name, self.file = job.name, job.file
        # The key with which records are mapped; the number of sources of a join, or 1; the source that is mapped.
        self.key, self.sides, self.source = self.name, 1, 0
        self.out: Any = (Rows if told["rows"] else Pairs if told["pairs"] else Lines)(streams)
        pass_ = told["pass"]
        # Whether it maps records of the user's files, whether it has had several, and whether it gives the keys of a sort.
        self.reads_file, self.has_files, self.sorts = told["reads_file"], False, False
        # Whether its files must be Parquet, or must not be, if that matters.
        self.wants_parquet: bool | None = None
        # Whether other interpreters may help, and the operators that give them pieces, from the last to the first.
        self.shares = told["shares"] and job.shares()
        self.deferring: list[Any] = []
        # While the results of a piece are passed on: the offset of the current record in the input.
        self.offset_of_piece: int | None = None
        self.position_of_piece: tuple[int, float] | None = None
        # For actors: the plan, the task's name in each run of it, and the number of map tasks.
        self.plan, self.label = job, f"{pass_ and (pass_['step'], pass_['source'])} {self.number}"
        self.maps = max(told["maps"], 1)
        # With a checkpoint, the digest of its functions.
        own = pass_ and f"{pass_['step']}/{pass_['source'] if told['stage'] == 'map' and pass_['work'] != 'probe' else 'reduce'}"
        self.fingerprint: str | None = getattr(job, "fingerprints", {}).get(own)
        # For the progress: the records and the bytes of finished frames, the bytes of the current frame, and those of the whole
        # input if frames have it unchanged.
        self.records_before = self.bytes_before = self.length = 0
        self.bytes = 0 if told["parsed"] == "parquet" or (PACKED.search(self.name) and not told["is_raw"]) else told["bytes"]
        # The first operator that makes batches, and its records so far.
        self.batcher, self.batched = None, 0
        self.is_dataset, self.has_helped = hasattr(job, "actors"), False
        self.is_raw, self.reduces = told["is_raw"], told["stage"] == "reduce"
        self.title = pass_ and f"{told['stage']} task {self.number} of step {pass_['step'] + 1}"
        if pass_:
            self.job, key = job.of_pass(pass_, told["stage"])
            self.key, self.sides, self.source = key or self.name, max(len(pass_["reads"]), 1), pass_["source"]
            self.out = Pairs(streams) if pass_["writes"] == "dataset" else self.out
        if told["stage"] == "map" and not told["map_only"]:
            self.out = Shuffle(streams, self.job, told["parts"])
        self.shuffles = isinstance(self.out, Shuffle)
        state.takes_records = told["rows"] and not (isinstance(self.out, Shuffle) and self.job.reduce)
        state.at = state.left = None
        # Bytes of input before the current frame; its content; offsets of its records, or None if they are its lines.
        self.before, self.data = 0, b""
        self.records: Sequence[int] | None = None
        # Number of its records through the end of `state.left`.
        self.count = 0
        # Parsed format: "csv", "json", "parquet" or "" for none.
        self.parsed = told["parsed"]
        # Number of bad records that may still be skipped; below 0, the job fails, and later frames are ignored.
        self.skip = told["skip"]
        # Whether an exception of a map function makes a record bad.
        self.catches = self.skip > 0
        # Number of records that the task still needs, if that is limited: those of its input, or a Dataset's results.
        self.room: int | None = told["room"]
        has_stage = told["stage"] == "reduce" or bool(self.job.join) or not self.job.operators
        # The end of its chain, and whether tables reach it whole.
        self.output, self.keeps_tables = self.out, type(self.out) is Rows and not self.job.operators
        if self.job.operators:
            from gristmill._worker.chains import chained

            self.out = chained(self.job.operators, self.out, not has_stage)
        # Takes the arguments of map, map_batch, reduce or join.
        self.first: Any = Shared(self.stage(told["stage"]), self.out, True, not self.job.operators) if has_stage else self.out
        self.check_format()
        self.is_ready = True

    def stage(self, name: str) -> Stage:
        if name == "reduce" or self.job.join:
            return partial(outputs, self.job.join or self.job.reduce or unreduced)
        return self.of_batches if self.job.map_batch else self.of_records

    def next_file(self, name: str, parsed: str) -> None:
        self.name, self.parsed, self.has_files = name, parsed, True
        self.check_format()

    def check_format(self) -> None:
        """The program recognises Parquet by its content, whichever format was asked for."""
        if self.wants_parquet not in (None, self.parsed == "parquet"):
            raise Wrong(f"{self.name} {'is not a Parquet file' if self.wants_parquet else 'is a Parquet file; use read_parquet'}")

    def help(self, stage: int, names: list[str], records: list[bytes]) -> None:
        """Computes a piece of another task."""
        self.has_helped = True
        self.streams.write("O", self.deferring[stage].compute(names, records))

    def taken(self, records: Any) -> Any:
        """The first records, as many as there is room for. Tells the program, which stops reading when none is left."""
        if self.room is not None:
            records = records[: self.room]
            self.room -= len(records)
            self.streams.write("Y", struct.pack("<Q", self.room))
        return records

    # Mapping.

    def map_lines(self, data: bytes) -> None:
        text = data.decode("utf-8", "surrogateescape")
        if "\r" in text:
            text = text.replace("\r\n", "\n").replace("\r", "\n")
        values = text.split("\n")
        if not values[-1]:
            values.pop()
        self.records, self.data = None, data
        self.map_values([values], len(data))

    def map_rows(self, data: bytes, kind: str) -> None:
        length, n = struct.unpack_from("<II", data)
        offsets, content = memoryview(data)[8 : 8 + 4 * n], memoryview(data)[8 + 4 * n :]
        if kind == "Z":
            from gristmill._worker.arrow import parsed

            batch = parsed(content)
            is_whole = self.job.map_batch or getattr(self.out, "takes_tables", False)
            lists: Iterable[Any] = [batch if is_whole else batch.to_pylist()]
        elif kind == "K":
            from gristmill._worker.columns import lists_of_rows

            lists = lists_of_rows(content)
        else:
            lists = (pickle.loads(content[start : start + size]) for start, size in records_of(content))
        self.records, self.data = offsets.cast("I") if n else range(2**32), b""
        self.map_values(lists, length)

    def map_records(self, data: bytes) -> None:
        starts, values = [], []
        for start, length in records_of(data):
            starts.append(start - 4)
            record = data[start : start + length]
            values.append(record if self.is_raw else record.decode("utf-8", "surrogateescape"))
        self.records, self.data = starts, data
        self.map_values([values], len(data))

    def map_pairs(self, data: bytes) -> None:
        items, self.count, self.length = tags.loads(data, 2), 0, len(data)
        self.records = [0] * len(items)
        keys, values = all_restored(items[::2]), unpickled(items[1::2])
        if self.job.operators:
            state.left, self.count = iter(values), len(values)
            self.out.write(zip(keys, state.left))
        elif self.skip >= 0:
            self.each(keys, values)
        self.end_frame(len(data))

    def probe(self, items: list[Any]) -> None:
        """Joins keys and values with their matches. An exception fails the job, as it does if the join sorts."""
        found = zip(all_restored(items[::3]), unpickled(items[1::3]), items[2::3])
        self.first.write(probes(found, self.source))
        self.end_frame(0)

    def map_values(self, lists: Iterable[Any], length: int) -> None:
        """Maps the lists of records of a frame, which stands for `length` bytes of input."""
        self.count, self.length = 0, length
        if self.room is not None and not self.job.operators:
            lists = [self.taken(joined(lists))]
        if self.skip < 0:
            pass
        elif self.job.operators:
            for values in lists:
                state.left, self.count = iter(values) if type(values) is list else None, self.count + len(values)
                if state.left:
                    self.out.write(state.left if self.reads_file else zip(repeat(None), state.left))
                else:
                    self.out.write_table(values)
        elif self.job.map_batch:
            values = joined(lists)
            # A frame may have only a header, or empty lines.
            if len(values) and self.catches:
                self.map_batch(values, 0)
            elif len(values):
                self.first.write([values])
            # The function may use the same objects for its next batch.
            self.first.later(self.out.flush)
        elif self.job.shuffle and isinstance(self.out, Shuffle):
            self.shuffled(joined(lists), self.out)
        else:
            for values in lists:
                self.each(repeat(self.key), values)
        self.end_frame(length)
        self.before += length

    def end_frame(self, length: int) -> None:
        state.left = state.at = None
        self.records_before, self.bytes_before = self.records_before + self.count, self.bytes_before + length
        self.first.hold(length)

    def of_batches(self, batches: Iterable[Any]) -> Iterator[Any]:
        return chain.from_iterable(as_pairs(self.call_map_batch(values), "map_batch") for values in batches)

    def call_map_batch(self, values: Any) -> Any:
        return self.job.map_batch(self.key, as_arrow(values) if self.takes_arrow and type(values) is list else values)

    def map_batch(self, values: Any, first: int) -> None:
        """Maps records, from number `first` of the frame on. Halving the batch finds the bad ones."""
        counts = dict(state.counts)
        try:
            made = self.call_map_batch(pickle.loads(dumps(values)) if type(values) is list else values)
            made = list(made) if hasattr(made, "__next__") else made
        except MemoryError:
            raise
        except Exception as error:
            state.counts.clear()
            state.counts.update(counts)
            half = len(values) // 2
            if not half:
                record = (values if type(values) is list else values.to_pylist())[0]
                return self.report(self.before + self.offset(first), self.reason(error), record)
            for start, part in ((0, values[:half]), (half, values[half:])):
                self.map_batch(part, first + start)
            return
        self.out.write(as_pairs(made, "map_batch"))

    def each(self, keys: Iterable[Any], values: list[Any]) -> None:
        state.left, self.count = iter(values), self.count + len(values)
        self.first.write(zip(keys, state.left))

    def of_records(self, records: Iterable[Any]) -> Iterator[Any]:
        """The results of map for keys and values."""

        def results() -> Iterator[Iterable[Any]]:
            map_, takes_records = self.mapper(), state.takes_records
            for key, value in records:
                state.at = value
                made = map_(key, value)
                if type(made) is GeneratorType and not takes_records:
                    yield made
                elif made is not None:
                    yield (records_or_pairs if takes_records else pairs_of)(made, "map")

        return chain.from_iterable(results())

    def mapper(self) -> Callable[[Any, Any], Any]:
        """The map function. If bad records may be skipped, one that gives all pairs of a record, or none."""
        map_: Callable[[Any, Any], Any] = self.job.map

        def catching(key: Any, value: Any) -> Any:
            try:
                made = map_(key, value)
                return list(made) if hasattr(made, "__next__") else made
            except MemoryError:
                raise
            except Exception as error:
                return self.report(self.done(), self.reason(error), value)

        return catching if self.catches else map_

    def shuffled(self, values: list[Any], out: Shuffle) -> None:
        """For older files, which group all pairs of a batch with their own shuffle_function."""
        map_, name = self.mapper(), self.name
        all_: list[Any] = []
        state.left, self.count = iter(values), len(values)
        for value in state.left:
            state.at = value
            made = map_(name, value)
            all_.extend(() if made is None else pairs_of(made, "map_function"))
        for key, of_key in pairs_of(self.job.shuffle(all_) or (), "shuffle_function"):
            out.groups[key].extend(of_key if isinstance(of_key, (list, tuple)) else [of_key])
        out.flush()

    # Reducing.

    def reduce_pieces(self, groups: list[Any]) -> None:
        def whole(key: Any, pieces: Any) -> tuple[Any, Any]:
            sides = [list(unpacked(side)) for side in self.each_side(pieces)]
            return key, sides if self.sides > 1 else sides[0]

        self.reduce_groups([whole(*group) for group in groups])

    def each_side(self, values: Any) -> Any:
        return values if self.sides > 1 else (values,)

    def reduce_stream(self, key: Any, pieces: Any) -> None:
        """Reduces a group that arrives in several frames."""
        sides = [LargeGroup() for _ in range(self.sides)]
        kind, payload = "B", b""
        while kind != "E":
            if kind == "V" and self.sides == 1:
                sides[0].add(payload)
            else:
                for side, own in zip(sides, self.each_side(marshal.loads(payload) if payload else pieces)):
                    if own:
                        side.add(marshal.dumps(own, 2))
            kind, payload = self.streams.read()
        # A side with few values is a list, as in any other group.
        values = [side if side.is_large() or self.sides == 1 else list(side) for side in sides]
        self.reduce_groups([(tags.without_tags([key])[0], values if self.sides > 1 else values[0])])

    def reduce_groups(self, groups: list[Any]) -> None:
        if tuple in map(type, map(itemgetter(0), groups)):
            groups = [(restored(key), values) for key, values in groups]
        self.first.write(groups)
        self.end_frame(0)

    def drain(self) -> None:
        """Passes on the results that helpers still owe."""
        for operator in reversed(self.deferring):
            operator.drain()

    def end(self) -> None:
        """Sends all that is held."""
        self.first.flush()
        generators.check()
        if self.is_dataset and not self.has_helped:
            profile.report(self.title)
            self.streams.write("K", self.reached(True))
        self.send_notes()

    def send_notes(self) -> None:
        self.streams.write_warnings()
        for text in [text for text, is_sent in state.notes.items() if not is_sent]:
            self.streams.write("N", f"{self.job_name} {text}".encode("utf-8", "replace"))
            state.notes[text] = True

    def progress(self) -> object:
        """A value that changes with every processed record or group."""
        if not self.is_ready:
            return None
        left = state.left
        return self.before, self.count, self.out.n, id(state.at), left and left.__length_hint__(), LargeGroup.read, self.streams.answers

    def position(self) -> tuple[int, float]:
        """The records and the bytes of input before the current record."""
        if self.position_of_piece:
            return self.position_of_piece
        left = state.left
        index = max(self.count - left.__length_hint__() - 1, 0) if left else 0
        records = self.batched if self.batcher else self.records_before + index
        return records, self.bytes_before + self.length * index / max(self.count, 1)

    def reached(self, has_ended: bool = False) -> bytes:
        """The content of a heartbeat: the records that a Dataset's functions are through with, and their share of all input."""
        if not self.is_ready or self.reduces or not self.is_dataset:
            return b""
        pieces = [piece for operator in self.deferring for piece in list(operator.pending)[:1]]
        records, done = min([self.position(), *(piece.position for piece in pieces)])
        share = 1.0 if has_ended else min(done / self.bytes, 1.0) if self.bytes else None
        return json.dumps([records, share and share / self.maps]).encode()

    # Failing.

    def report(self, offset: int, reason: str, record: Any) -> None:
        """Reports the record at this offset of the input as bad."""
        self.skip -= 1
        cause, text = reason.encode("utf-8", "replace"), field(record).encode("utf-8", "gristmill")
        self.streams.write("B", struct.pack("<QI", offset, len(cause)), cause, text)

    def reason(self, error: Exception) -> str:
        """An exception of the job's code, with its line."""
        what = traceback.format_exception_only(type(error), error)[0].strip().splitlines()[0][:500]
        lines = [line for frame, line in traceback.walk_tb(error.__traceback__) if frame.f_code.co_filename == self.file]
        return f"{what} ({self.job_name}, line {lines[-1]})" if lines else what

    def index(self) -> int:
        """Number of the record that is being mapped, in its frame."""
        return max(self.count - int(state.left.__length_hint__()) - 1, 0)

    def offset(self, number: int) -> int:
        """Offset of a record in its frame."""
        if self.records is None:
            self.records = line_starts(self.data)
        return self.records[number] if number < len(self.records) else 0

    def done(self) -> int:
        """Bytes of input before the record that was being mapped."""
        if self.offset_of_piece is not None:
            return self.offset_of_piece
        return self.before if state.left is None else self.before + self.offset(self.index())


def as_pairs(made: Any, what: str) -> Any:
    return () if made is None else (records_or_pairs if state.takes_records else pairs_of)(made, what)


def joined(lists: Iterable[Any]) -> Any:
    """The records of a frame as one list, or one batch of pyarrow."""
    first, *others = [*lists] or [[]]
    return list(chain(first, *others)) if others else first


def all_restored(keys: list[Any]) -> list[Any]:
    return list(map(restored, keys)) if tuple in map(type, keys) else keys


def unreduced(key: Any, values: Any) -> Iterator[tuple[Any, Any]]:
    """The reduce function of a job without one."""
    return zip(repeat(key), values)


def line_starts(data: bytes) -> list[int]:
    """Offsets at which lines begin. The last one is that of the end, if a line ends there."""
    return [0, *(end.end() for end in LINE_END.finditer(data))]


def records_of(data: bytes | memoryview) -> Iterator[tuple[int, int]]:
    """Start and length of each record in a frame."""
    at = 0
    while at < len(data):
        (length,) = struct.unpack_from("<I", data, at)
        yield at + 4, length
        at += 4 + length
