"""Runs a job's functions over the frames of one task."""

from __future__ import annotations

import csv
import io
import json
import marshal
import pickle
import re
import struct
import sys
import types
from collections import defaultdict
from itertools import chain, repeat
from typing import Any, Iterable, Iterator

from gristmill_frames import WANTED, Streams
from gristmill_job import Job
from gristmill_large_group import LargeGroup
from gristmill_lines import line_of
from gristmill_values import Wrong, combined_values, is_plain, outputs, pairs_of, pickled, plain_key, shown, unpacked

HASH = struct.pack("<I", 0xFFFFFFFF)
# Maximum pairs held before they are sent, and its initial value; target bytes of a frame of lines.
PAIRS, FIRST = 200_000, 10_000
BYTES = 256 << 10
# Cells may have any length.
csv.field_size_limit(sys.maxsize)
# Each of these ends a line, as in Hadoop.
LINE_END = re.compile(rb"\r\n?|\n")
# Parses the JSON value at an offset of a string.
VALUE = json.JSONDecoder().scan_once  # type: ignore[attr-defined]


class Task:
    """A running task, with output that was not sent yet."""

    def __init__(self, job: Job, streams: Streams, told: dict[str, Any]) -> None:
        self.job, self.streams = job, streams
        self.name, self.parts, self.map_only = told["name"], told["parts"], told["map_only"]
        # The key with which records are mapped; the number of sources of a join, or 1.
        self.key, self.sides = self.name, 1
        # Keys and values for a later step that were not sent yet, or None if the task writes lines. Their number at which
        # they are sent is small until their size is known.
        self.pairs: list[Any] | None = None
        self.most_pairs = 16
        pass_ = told["pass"]
        if pass_:
            self.job, key = job.of_pass(pass_)
            self.key, self.sides = key or self.name, max(len(pass_["reads"]), 1)
            self.pairs = [] if pass_["writes"] == "dataset" else None
        self.groups: dict[Any, list[Any]] = defaultdict(list)
        self.lines: list[str] = []
        self.n, self.most, self.line_bytes = 0, FIRST, 0
        # Bytes of input before the current frame; its content; offsets of its records; records left; current key or record.
        self.before, self.data = 0, b""
        self.records: list[int] | None = None
        self.left: Any = None
        self.at: Any = None
        # Parsed format: "csv", "json" or "" for none; for CSV, separator, whether spaces follow separators, and header.
        self.parsed, self.separator, self.spaced = told["parsed"], "", False
        self.header: list[str] = []
        # Number of bad records that may still be skipped; below 0, the job fails, and the rest of the input is ignored.
        self.skip = told["skip"]

    # Mapping.

    def map_lines(self, data: bytes) -> None:
        text = data.decode("utf-8", "surrogateescape")
        if "\r" in text:
            text = text.replace("\r\n", "\n").replace("\r", "\n")
        values = text.split("\n")
        if not values[-1]:
            values.pop()
        self.records, self.data = None, data
        self.map_values(self.json_values(values) if self.parsed == "json" else values)

    def json_values(self, lines: list[str]) -> list[Any]:
        """The values of JSON Lines. Empty lines are left out. Others without a value are reported as bad records."""
        values, kept, bad = [], [], []
        for n, line in enumerate(lines if self.skip >= 0 else ()):
            try:
                value, end = VALUE(line, 0)
                if end < len(line):
                    value = json.loads(line)
            except (StopIteration, ValueError, RecursionError):
                if not line or line.isspace():
                    continue
                try:
                    value = json.loads(line)
                except (ValueError, RecursionError) as error:
                    bad.append((n, f"the line is no JSON value: {error}"))
                    self.skip -= 1
                    if self.skip < 0:
                        break
                    continue
            values.append(value)
            kept.append(n)
        if len(kept) < len(lines):
            starts = line_starts(self.data)
            self.records = [starts[n] for n in kept]
            for n, reason in bad:
                end = starts[n + 1] if n + 1 < len(starts) else None
                cause, record = reason.encode("utf-8", "replace"), self.data[starts[n] : end].rstrip(b"\r\n")
                head = struct.pack("<QI", self.before + starts[n], len(cause))
                self.streams.write("B", head, cause, record)
        return values

    def map_rows(self, data: bytes) -> None:
        blocks = [data[start : start + length] for start, length in records_of(data)]
        if not self.separator:
            self.separator, header = chr(blocks[0][0]), blocks.pop(0)[1:]
            names = next(self.rows(header), [])
            # Some programs write a space after each separator.
            self.spaced = len(names) > 1 and all(name.startswith(" ") for name in names[1:])
            self.header = [name.strip() for name in names]
        names, wanted = self.header, len(self.header)
        rows = self.rows(b"".join(blocks))
        # As csv.DictReader does, but blank lines and rows of empty cells, which spreadsheets write, are left out.
        rows = (row for row in rows if any(row) and not (len(row) == 1 and row[0].isspace()))
        values = [dict(zip(names, row)) if len(row) == wanted else self.ragged(row) for row in rows]
        self.records, self.data = [], data
        self.map_values(values)

    def rows(self, data: bytes) -> Iterator[list[str]]:
        text = io.StringIO(data.decode("utf-8", "surrogateescape"), newline="")
        return csv.reader(text, delimiter=self.separator, skipinitialspace=self.spaced)

    def ragged(self, row: list[str]) -> dict[Any, Any]:
        """A row with more or fewer cells than the header. Further cells are a list under the key None."""
        value: dict[Any, Any] = dict(zip(self.header, row))
        wanted = len(self.header)
        if len(row) > wanted:
            value[None] = row[wanted:]
        value.update((name, None) for name in self.header[len(row) :])
        return value

    def map_records(self, data: bytes) -> None:
        starts, values = [], []
        for start, length in records_of(data):
            starts.append(start - 4)
            values.append(data[start : start + length].decode("utf-8", "surrogateescape"))
        self.records, self.data = starts, data
        self.map_values(values)

    def map_pairs(self, pairs: list[Any]) -> None:
        values = pairs[1::2]
        if bytes in set(map(type, values)):
            values = [pickle.loads(value)[0] if type(value) is bytes else value for value in values]
        self.records = []
        self.each(pairs[::2], values)
        self.flush()

    def map_values(self, values: list[Any]) -> None:
        job, name = self.job, self.key
        if job.map_batch:
            self.left = None
            # A frame may have only a header, or empty lines.
            made = job.map_batch(name, values) if values else None
            self.add(() if made is None else pairs_of(made, "map_batch"))
        elif job.shuffle and not self.map_only:
            self.shuffled(values)
        else:
            self.each(repeat(name), values)
        self.flush()
        self.before += len(self.data)
        self.at = None

    def each(self, keys: Iterable[Any], values: list[Any]) -> None:
        map_, groups = self.job.map, self.groups
        self.left = left = iter(values)
        n = 0
        for key, value in zip(keys, left):
            self.at = value
            made = map_(key, value)
            if made is None:
                continue
            if made.__class__ is not types.GeneratorType:
                made = pairs_of(made, "map")
            if self.map_only:
                self.write(made)
                continue
            for k, v in made:
                groups[k].append(v)
                n += 1
            if n > self.most:
                n = 0
                self.flush()
                groups = self.groups

    def add(self, pairs: Iterable[Any]) -> None:
        if self.map_only:
            return self.write(pairs)
        for k, v in pairs:
            self.groups[k].append(v)
            self.n += 1
            if self.n > self.most:
                self.flush()

    def shuffled(self, values: list[Any]) -> None:
        """For older files, which group all pairs of a batch with their own shuffle_function."""
        map_, name = self.job.map, self.name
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
        if not is_plain(groups, {tuple}):
            plain = defaultdict(list)
            for key, values in groups.items():
                self.at = key
                plain[plain_key(key)].extend(values)
            groups = plain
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
        self.at = key
        reduce = self.job.reduce
        if reduce:
            self.write(outputs(key, reduce(key, values)))
        else:
            self.write((key, value) for value in values)

    def write(self, pairs: Iterable[Any]) -> None:
        if self.pairs is not None:
            for key, value in pairs:
                self.pairs += key, value
                self.n += 1
                if len(self.pairs) > self.most_pairs:
                    self.write_pairs()
            return
        for key, value in pairs:
            made = line_of(key, value)
            self.lines.append(made)
            self.line_bytes += len(made)
            self.n += 1
            if self.line_bytes > BYTES:
                self.write_out()

    def write_pairs(self) -> None:
        if not self.pairs:
            return
        pairs, self.pairs = self.pairs, []
        keys, values = pairs[::2], pairs[1::2]
        # An error can come from any record of the batch.
        at, self.at = self.at, None
        if not is_plain(keys, {tuple}):
            pairs[::2] = map(plain_key, keys)
        if bytes in set(map(type, values)) or not is_plain(values):
            pairs[1::2] = (one if type(one) is not bytes and is_plain([one]) else pickled([one]) for one in values)
        payload = marshal.dumps(pairs, 2)
        self.most_pairs, self.at = min(FIRST, len(pairs) * BYTES // len(payload)), at
        self.streams.write("W", payload)

    def write_out(self) -> None:
        self.write_pairs()
        if self.lines:
            self.streams.write("O", "".join(self.lines).encode("utf-8", "gristmill"))
            self.lines, self.line_bytes = [], 0

    def progress(self) -> object:
        """A value that changes with every processed record or group."""
        return self.before, self.n, id(self.at), self.left and self.left.__length_hint__(), LargeGroup.read

    # Failing.

    def done(self) -> int:
        """Bytes of input before the record that was being mapped."""
        if self.left is None:
            return self.before
        left = self.left.__length_hint__()
        if self.records is not None:
            index = len(self.records) - left - 1
            return self.before + (self.records[index] if 0 <= index < len(self.records) else 0)
        starts = line_starts(self.data)
        lines = len(starts) - self.data.endswith((b"\n", b"\r"))
        return self.before + starts[max(lines - left - 1, 0)]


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
