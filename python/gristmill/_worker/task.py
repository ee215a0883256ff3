"""Runs a job's functions over the frames of one task."""

from __future__ import annotations

import marshal
import pickle
import re
import struct
import traceback
from itertools import chain, repeat
from operator import itemgetter
from types import GeneratorType
from typing import Any, Callable, Iterable, Iterator, Sequence

from gristmill._worker import generators
from gristmill._worker.classes import dumps
from gristmill._worker.frames import Streams
from gristmill._worker.keys import check_order, restored
from gristmill._worker.large_group import LargeGroup
from gristmill._worker.output import Lines, Pairs, Rows, field
from gristmill._worker.shuffle import Shuffle
from gristmill._worker.steps import probes
from gristmill._worker.tables import as_arrow
from gristmill._worker.values import outputs, pairs_of, records_or_pairs, state, unpacked, unpickled

# Each of these ends a line, as in Hadoop.
LINE_END = re.compile(rb"\r\n?|\n")


class Task:
    """A running task, with output that was not sent yet."""

    def __init__(self, job: Any, streams: Streams, told: dict[str, Any]) -> None:
        """`job` is a job's file or a plan."""
        self.job, self.streams, state.task = job, streams, self
        self.name, self.number, self.takes_arrow = told["name"], told["task"], job.takes_arrow()
        self.job_name, self.file = job.name, job.file
        # The key with which records are mapped; the number of sources of a join, or 1; the source that is mapped.
        self.key, self.sides, self.source = self.name, 1, 0
        self.out: Any = (Rows if told["rows"] else Pairs if told["pairs"] else Lines)(streams)
        pass_ = told["pass"]
        # Whether it maps records of the user's files, whether it gives the keys of a sort, and the last of these so far.
        self.reads_file, self.sorts, self.last_key = told["reads_file"], False, None
        if pass_:
            self.job, key = job.of_pass(pass_, told["stage"])
            self.key, self.sides, self.source = key or self.name, max(len(pass_["reads"]), 1), pass_["source"]
            self.out = Pairs(streams) if pass_["writes"] == "dataset" else self.out
        if told["stage"] == "map" and not told["map_only"]:
            self.out = Shuffle(streams, self.job, told["parts"])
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
        for operator in reversed(self.job.operators):
            self.out = operator(self.out)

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

    def map_rows(self, data: bytes, is_arrow: bool) -> None:
        length, n = struct.unpack_from("<II", data)
        offsets, content = memoryview(data)[8 : 8 + 4 * n], memoryview(data)[8 + 4 * n :]
        if is_arrow:
            import pyarrow

            batch = pyarrow.ipc.open_stream(content).read_next_batch()
            lists: Iterable[Any] = [batch if self.job.map_batch or self.job.operators else batch.to_pylist()]
        else:
            lists = (pickle.loads(content[start : start + size]) for start, size in records_of(content))
        self.records, self.data = offsets.cast("I") if n else range(2**32), b""
        self.map_values(lists, length)

    def map_records(self, data: bytes) -> None:
        starts, values = [], []
        for start, length in records_of(data):
            starts.append(start - 4)
            values.append(data[start : start + length].decode("utf-8", "surrogateescape"))
        self.records, self.data = starts, data
        self.map_values([values], len(data))

    def map_pairs(self, data: bytes) -> None:
        items, self.count = marshal.loads(data), 0
        self.records = [0] * len(items)
        keys, values = all_restored(items[::2]), unpickled(items[1::2])
        if self.job.operators:
            self.out.write(zip(keys, values))
        elif self.skip >= 0:
            self.each([(keys, values)])
        self.end_frame(len(data))

    def probe(self, items: list[Any]) -> None:
        """Joins keys and values with their matches. An exception fails the job, as it does if the join sorts."""
        found = zip(all_restored(items[::3]), unpickled(items[1::3]), items[2::3])
        self.out.write(outputs(self.job.join, probes(found, self.source)))
        self.end_frame(0)

    def map_values(self, lists: Iterable[Any], length: int) -> None:
        """Maps the lists of records of a frame, which stands for `length` bytes of input."""
        self.count = 0
        if self.room is not None and not self.job.operators:
            lists = [self.taken(joined(lists))]
        if self.skip < 0:
            pass
        elif self.job.operators:
            for values in lists:
                state.left, self.count = iter(values) if type(values) is list else None, self.count + len(values)
                self.out.write(state.left or values)
        elif self.job.map_batch:
            values = joined(lists)
            # A frame may have only a header, or empty lines.
            if len(values):
                self.map_batch(values, 0)
            # The function may use the same objects for its next batch.
            self.out.flush()
        elif self.job.shuffle and isinstance(self.out, Shuffle):
            self.shuffled(joined(lists), self.out)
        else:
            self.each(zip(repeat(repeat(self.key)), lists))
        self.end_frame(length)
        self.before += length

    def end_frame(self, length: int) -> None:
        state.left = state.at = None
        self.out.hold(length)

    def map_batch(self, values: Any, first: int) -> None:
        """Maps records, from number `first` of the frame on. If bad ones may be skipped, halving the batch finds them."""
        counts = dict(state.counts) if self.catches else {}
        try:
            own = pickle.loads(dumps(values)) if self.catches and type(values) is list else values
            made = self.job.map_batch(self.key, as_arrow(own) if self.takes_arrow and type(own) is list else own)
            made = list(made) if self.catches and hasattr(made, "__next__") else made
        except Exception as error:
            if not self.catches or isinstance(error, MemoryError):
                raise
            state.counts.clear()
            state.counts.update(counts)
            half = len(values) // 2
            if not half:
                return self.report(first, self.reason(error), (values if type(values) is list else values.to_pylist())[0])
            for start, part in ((0, values[:half]), (half, values[half:])):
                self.map_batch(part, first + start)
            return
        if made is not None:
            self.out.write((records_or_pairs if state.takes_records else pairs_of)(made, "map_batch"))

    def each(self, batches: Iterable[tuple[Iterable[Any], list[Any]]]) -> None:
        """Maps batches of keys and values."""

        def results() -> Iterator[Iterable[Any]]:
            map_, takes_records = self.mapper(), state.takes_records
            for keys, values in batches:
                state.left, self.count = iter(values), self.count + len(values)
                for key, value in zip(keys, state.left):
                    state.at = value
                    made = map_(key, value)
                    if type(made) is GeneratorType and not takes_records:
                        yield made
                    elif made is not None:
                        yield (records_or_pairs if takes_records else pairs_of)(made, "map")

        self.out.write(chain.from_iterable(results()))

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
                return self.report(self.index(), self.reason(error), value)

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
        self.reduce_groups([(key, values if self.sides > 1 else values[0])])

    def reduce_groups(self, groups: list[Any]) -> None:
        if tuple in map(type, map(itemgetter(0), groups)):
            if self.job.descends is not None:
                self.last_key = check_order(self.last_key, [key for key, _ in groups], self.job.descends)
            groups = [(restored(key), values) for key, values in groups]
        self.out.write(outputs(self.job.reduce or unreduced, groups))
        self.end_frame(0)

    def end(self) -> None:
        """Sends all that is held."""
        self.out.flush()
        generators.check()
        self.send_notes()

    def send_notes(self) -> None:
        self.streams.write_warnings()
        for text in [text for text, is_sent in state.notes.items() if not is_sent]:
            self.streams.write("N", f"{self.job_name} {text}".encode("utf-8", "replace"))
            state.notes[text] = True

    def progress(self) -> object:
        """A value that changes with every processed record or group."""
        left = state.left
        return self.before, self.count, self.out.n, id(state.at), left and left.__length_hint__(), LargeGroup.read

    # Failing.

    def report(self, number: int, reason: str, record: Any) -> None:
        """Reports a record of the frame as bad."""
        self.skip -= 1
        cause, text = reason.encode("utf-8", "replace"), field(record).encode("utf-8", "gristmill")
        self.streams.write("B", struct.pack("<QI", self.before + self.offset(number), len(cause)), cause, text)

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
        return self.before if state.left is None else self.before + self.offset(self.index())


def joined(lists: Iterable[Any]) -> Any:
    """The records of a frame as one list, or one batch of pyarrow."""
    first, *others = lists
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
