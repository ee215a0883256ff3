"""Runs a job's functions over the frames of one task."""

from __future__ import annotations

import json
import marshal
import pickle
import re
import struct
import traceback
import types
from collections import defaultdict
from itertools import chain, repeat
from typing import Any, Callable, Iterable, Iterator, Sequence

from gristmill_frames import WANTED, Streams
from gristmill_job import Job
from gristmill_keys import restored, sent
from gristmill_large_group import LargeGroup
from gristmill_output import Lines, Pairs, Rows, field
from gristmill_values import (
    State,
    Wrong,
    checked,
    combined_values,
    is_plain,
    outputs,
    pairs_of,
    pickled,
    records_or_pairs,
    shown,
    unpacked,
)

HASH = struct.pack("<I", 0xFFFFFFFF)
# Maximum pairs held before they are sent, and its initial value.
PAIRS, FIRST = 200_000, 10_000
# Each of these ends a line, as in Hadoop.
LINE_END = re.compile(rb"\r\n?|\n")
# Parses the JSON value at an offset of a string.
VALUE = json.JSONDecoder().scan_once  # type: ignore[attr-defined]


class Task:
    """A running task, with output that was not sent yet."""

    def __init__(self, job: Job, streams: Streams, told: dict[str, Any], counts: dict[str, int]) -> None:
        self.job, self.streams, self.counts = job, streams, counts
        self.name, self.parts, self.map_only = told["name"], told["parts"], told["map_only"]
        self.takes_arrow, self.file = job.takes_arrow(), job.name
        # The key with which records are mapped; the number of sources of a join, or 1.
        self.key, self.sides = self.name, 1
        self.out: Lines | Rows | Pairs = Rows(streams) if told["rows"] else Lines(streams)
        pass_ = told["pass"]
        if pass_:
            self.job, key = job.of_pass(pass_)
            self.key, self.sides = key or self.name, max(len(pass_["reads"]), 1)
            self.out = Pairs(streams) if pass_["writes"] == "dataset" else self.out
        State.takes_records = told["rows"] and (told["stage"] == "reduce" or self.map_only or not self.job.reduce)
        self.groups: dict[Any, list[Any]] = defaultdict(list)
        self.n, self.most = 0, FIRST
        # Bytes of input before the current frame; its content; offsets of its records, or None if they are its lines.
        self.before, self.data = 0, b""
        self.records: Sequence[int] | None = None
        # Number of its records; those that are left; current key or record.
        self.count = 0
        self.left: Any = None
        self.at: Any = None
        # Parsed format: "csv", "json", "parquet" or "" for none.
        self.parsed = told["parsed"]
        # Number of bad records that may still be skipped; below 0, the job fails, and later frames are ignored.
        self.skip = told["skip"]
        # Whether an exception makes a record bad. A join function fails the job, as it does if the join sorts.
        self.catches = self.skip > 0 and not (pass_ and pass_["work"] == "probe")

    # Mapping.

    def map_lines(self, data: bytes) -> None:
        text = data.decode("utf-8", "surrogateescape")
        if "\r" in text:
            text = text.replace("\r\n", "\n").replace("\r", "\n")
        values = text.split("\n") if self.skip >= 0 else [""]
        if not values[-1]:
            values.pop()
        self.records, self.data = None, data
        self.map_values(self.json_values(values) if self.parsed == "json" else values, len(data))

    def json_values(self, lines: list[str]) -> list[Any]:
        """The values of JSON Lines. Empty lines are left out. Others without a value are reported as bad records."""
        values, kept, is_odd = [], [], False
        for n, line in enumerate(lines):
            try:
                value, end = VALUE(line, 0)
                if end == len(line):
                    values.append(value)
                    kept.append(n)
                    continue
            except (StopIteration, ValueError, RecursionError):
                pass
            is_odd = True
            try:
                found = values_of(line)
            except (ValueError, RecursionError) as error:
                self.report(n, f"the line is no JSON value: {error}", line)
                if self.skip < 0:
                    break
                continue
            values += found
            kept += [n] * len(found)
        if is_odd:
            self.records = [self.offset(n) for n in kept]
        return values

    def map_rows(self, data: bytes, is_arrow: bool) -> None:
        length, n = struct.unpack_from("<II", data)
        offsets, content = memoryview(data)[8 : 8 + 4 * n], memoryview(data)[8 + 4 * n :]
        if is_arrow:
            import pyarrow

            values = pyarrow.ipc.open_stream(content).read_next_batch()
            values = values if self.job.map_batch else values.to_pylist()
        else:
            values = pickle.loads(content)
        self.records, self.data = offsets.cast("I") if n else range(len(values)), b""
        self.map_values(values if self.skip >= 0 else [], length)

    def map_records(self, data: bytes) -> None:
        starts, values = [], []
        for start, length in records_of(data):
            starts.append(start - 4)
            values.append(data[start : start + length].decode("utf-8", "surrogateescape"))
        self.records, self.data = starts, data
        self.map_values(values if self.skip >= 0 else [], len(data))

    def map_pairs(self, pairs: list[Any]) -> None:
        keys, values = pairs[::2], pairs[1::2]
        if tuple in set(map(type, keys)):
            keys = list(map(restored, keys))
        if bytes in set(map(type, values)):
            values = [pickle.loads(value)[0] if type(value) is bytes else value for value in values]
        self.records, self.count = [0] * len(values), len(values)
        self.each(keys, values if self.skip >= 0 else [])
        self.flush()

    def map_values(self, values: Any, length: int) -> None:
        """Maps the records of a frame, which stands for `length` bytes of input."""
        job, self.count = self.job, len(values)
        if job.map_batch:
            self.left = None
            # A frame may have only a header, or empty lines.
            if self.count:
                self.map_batch(values, 0)
        elif job.shuffle and not self.map_only:
            self.shuffled(values)
        else:
            self.each(repeat(self.key), values)
        self.flush()
        self.before += length
        self.at = None

    def map_batch(self, values: Any, first: int) -> None:
        """Maps records, from number `first` of the frame on. If bad ones may be skipped, halving the batch finds them."""
        counts = dict(self.counts) if self.catches else {}
        try:
            own = pickle.loads(pickle.dumps(values, 5)) if self.catches and type(values) is list else values
            made = self.job.map_batch(self.key, as_arrow(own) if self.takes_arrow and type(own) is list else own)
            made = list(made) if self.catches and hasattr(made, "__next__") else made
        except Exception as error:
            if not self.catches or isinstance(error, MemoryError):
                raise
            self.counts.clear()
            self.counts.update(counts)
            half = len(values) // 2
            if not half:
                return self.report(first, self.reason(error), (values if type(values) is list else values.to_pylist())[0])
            for start, part in ((0, values[:half]), (half, values[half:])):
                self.map_batch(part, first + start)
            return
        if made is not None:
            self.add((records_or_pairs if State.takes_records else pairs_of)(made, "map_batch"))

    def each(self, keys: Iterable[Any], values: list[Any]) -> None:
        map_, groups, takes_records = self.mapper(), self.groups, State.takes_records
        self.left = left = iter(values)
        n, type_, tuple_ = 0, type, tuple
        for key, value in zip(keys, left):
            self.at = value
            made = map_(key, value)
            if made is None:
                continue
            if takes_records:
                made = records_or_pairs(made, "map")
            elif made.__class__ is not types.GeneratorType:
                made = pairs_of(made, "map")
            if self.map_only:
                self.out.write(made)
                continue
            for pair in made:
                k, v = pair if type_(pair) is tuple_ else checked(pair)
                groups[k].append(v)
                n += 1
            if n > self.most:
                n = 0
                self.flush()
                groups = self.groups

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

    def add(self, pairs: Iterable[Any]) -> None:
        if self.map_only:
            return self.out.write(pairs)
        for pair in pairs:
            k, v = pair if type(pair) is tuple else checked(pair)
            self.groups[k].append(v)
            self.n += 1
            if self.n > self.most:
                self.flush()

    def shuffled(self, values: list[Any]) -> None:
        """For older files, which group all pairs of a batch with their own shuffle_function."""
        map_, name = self.mapper(), self.name
        all_: list[Any] = []
        self.left = iter(values)
        for value in self.left:
            self.at = value
            made = map_(name, value)
            all_.extend(() if made is None else pairs_of(made, "map_function"))
        for k, of_key in pairs_of(self.job.shuffle(all_) or (), "shuffle_function"):
            of_key = of_key if isinstance(of_key, (list, tuple)) else [of_key]
            self.groups[k].extend(of_key)

    def flush(self) -> None:
        """Combines and sends the mapped pairs."""
        groups, self.groups, self.n = self.groups, defaultdict(list), 0
        if not groups:
            return self.write_out()
        # An error from here on can come from any record of the batch.
        left, self.left, self.at = self.left, None, None
        combine = self.job.combine
        if combine:
            combined = {}
            for key, values in groups.items():
                self.at = key
                values = list(combined_values(key, values, combine(key, values)))
                if values:
                    combined[key] = values
            groups = combined
        self.part(groups)
        self.left, self.at = left, None

    def part(self, groups: dict[Any, Any]) -> None:
        """Sends groups, separately for each part if the job has a partition function."""
        partition = self.job.partition
        if not partition or self.parts < 2:
            return self.send(HASH, groups)
        parts: dict[int, dict[Any, Any]] = {}
        for key, values in groups.items():
            self.at = key
            part = partition(key, self.parts)
            if type(part) is not int or not 0 <= part < self.parts:
                raise Wrong(f"partition must return a number from 0 to {self.parts - 1}, not {shown(part)}")
            parts.setdefault(part, {})[key] = values
        for part, groups in parts.items():
            self.send(struct.pack("<I", part), groups)

    def send(self, part: bytes, groups: dict[Any, Any]) -> None:
        if not is_plain(groups, {tuple}):
            plain = defaultdict(list)
            for key, values in groups.items():
                self.at = key
                plain[sent(key)].extend(values)
            groups = plain
        kind, values = "P", list(chain.from_iterable(groups.values()))
        if not is_plain(values):
            kind = "Q"
            for key in groups:
                self.at = key
                groups[key] = pickled(groups[key])
        payload = marshal.dumps(dict(groups), 2)
        self.most = max(1, min(PAIRS, len(values) * WANTED // len(payload)))
        self.streams.write(kind, part, payload)

    # Reducing.

    def reduce_groups(self, groups: list[Any]) -> None:
        for key, values in groups:
            self.reduce(key, values)

    def reduce_pieces(self, groups: list[Any]) -> None:
        for key, pieces in groups:
            sides = [list(unpacked(side)) for side in self.each_side(pieces)]
            self.reduce(key, sides if self.sides > 1 else sides[0])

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
        self.reduce(key, values if self.sides > 1 else values[0])

    def reduce(self, key: Any, values: Any) -> None:
        self.at = key = restored(key) if key.__class__ is tuple else key
        reduce = self.job.reduce
        if reduce:
            self.out.write(outputs(key, reduce(key, values)))
        else:
            self.out.write((key, value) for value in values)

    def end_frame(self) -> None:
        """Sends the pairs for a later step, which a function may still change."""
        if isinstance(self.out, Pairs):
            self.out.flush()

    def write_out(self) -> None:
        self.out.flush()
        for text in [text for text, is_sent in State.notes.items() if not is_sent]:
            self.streams.write("N", f"{self.file} {text}".encode("utf-8", "replace"))
            State.notes[text] = True

    def progress(self) -> object:
        """A value that changes with every processed record or group."""
        return self.before, self.n, self.out.n, id(self.at), self.left and self.left.__length_hint__(), LargeGroup.read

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
        return f"{what} ({self.file}, line {lines[-1]})" if lines else what

    def index(self) -> int:
        """Number of the record that is being mapped, in its frame."""
        return max(self.count - int(self.left.__length_hint__()) - 1, 0)

    def offset(self, number: int) -> int:
        """Offset of a record in its frame."""
        if self.records is None:
            self.records = line_starts(self.data)
        return self.records[number] if number < len(self.records) else 0

    def done(self) -> int:
        """Bytes of input before the record that was being mapped."""
        return self.before if self.left is None else self.before + self.offset(self.index())


def values_of(line: str) -> list[Any]:
    """The values of a line of JSON: none if it is empty, and several if it has objects one after the other."""
    values, rest = [], line.strip()
    while rest.startswith("{"):
        value, end = json.JSONDecoder().raw_decode(rest)
        if not rest[end:].lstrip().startswith("{"):
            break
        values.append(value)
        rest = rest[end:].lstrip()
    return [*values, json.loads(rest if values else line)] if rest else []


def as_arrow(rows: list[Any]) -> Any:
    """A batch of pyarrow with all columns of these rows. Records that are no dictionaries are the column `value`."""
    import pyarrow

    rows = [row if isinstance(row, dict) else {"value": row} for row in rows]
    names = dict.fromkeys(chain.from_iterable(rows))
    return pyarrow.RecordBatch.from_pydict({name: [row.get(name) for row in rows] for name in names})


def line_starts(data: bytes) -> list[int]:
    """Offsets at which lines begin. The last one is that of the end, if a line ends there."""
    return [0, *(end.end() for end in LINE_END.finditer(data))]


def records_of(data: bytes) -> Iterator[tuple[int, int]]:
    """Start and length of each record in a frame."""
    at = 0
    while at < len(data):
        (length,) = struct.unpack_from("<I", data, at)
        yield at + 4, length
        at += 4 + length
