"""Map output for the shuffle: groups pairs by key when that is worthwhile, combines them, and sends them."""

from __future__ import annotations

import marshal
import struct
from collections import defaultdict
from itertools import islice, repeat
from operator import length_hint
from typing import Any, Callable, Iterable, NamedTuple

from gristmill._codec.keys import sent
from gristmill._codec.tags import MAX_ITEMS, with_tags
from gristmill._codec.values import marshalled, pickled
from gristmill._program.failures import Wrong
from gristmill._program.values import shown
from gristmill._task.frames import Up
from gristmill._task.output import Output, Pairs
from gristmill._task.pairs import SCALARS, checked, combined_values
from gristmill._task.position import Position
from gristmill._task.streams import Streams

HASH = struct.pack("<I", 0xFFFFFFFF)
# Target bytes of a frame.
WANTED = 4 << 20
# Maximum and initial flush threshold, in pairs. A combine function gains from larger groups, so `FOR_COMBINE` multiplies the threshold.
PAIRS, FIRST, FOR_COMBINE = 200_000, 10_000, 4
# Maximum bytes of input whose pairs are buffered, and the initial limit until the size of the pairs is known.
HELD, FIRST_HELD = 16 << 20, 128 << 10
# Grouping is worthwhile from `REPEATS` values per key. Below that, at most `CACHED` keys are buffered, which fit in the CPU cache.
REPEATS, CACHED = 1.25, 4096


class Grouping(NamedTuple):
    """The functions of a job file that work on groups before the shuffle."""

    combine: Callable[[Any, list[Any]], Any] | None = None
    partition: Callable[[Any, int], Any] | None = None
    # Whether the file has a `shuffle_function`, which also needs groups.
    is_needed: bool = False


class Shuffle(Output):
    """Groups pairs. If nearly all keys of a batch were new and no function needs groups, the task's later pairs are
    `ungrouped`."""

    is_shuffled = True

    def __init__(self, streams: Streams, position: Position, grouping: Grouping, parts: int) -> None:
        super().__init__(streams)
        self.position, self.parts = position, parts
        self.combine, self.partition = grouping.combine, grouping.partition if parts > 1 else None
        self.needs_groups = bool(self.combine or self.partition or grouping.is_needed)
        self.groups: dict[Any, list[Any]] = defaultdict(list)
        self.ungrouped: Pairs | None = None
        # The number of buffered pairs, their flush threshold, and the input bytes left before a flush.
        self.n, self.most, self.room = 0, FIRST, FIRST_HELD

    def write(self, pairs: Iterable[Any]) -> None:
        pairs = iter(pairs)
        while not self.ungrouped:
            # End the batch at the same pair, regardless of how the pairs are split across calls.
            groups, room = self.groups, repeat(None, wanted := self.most - self.n + 1)
            for pair, _ in zip(islice(pairs, wanted), room):
                key, value = pair if type(pair) is tuple else checked(pair)
                groups[key].append(value)
            self.n += wanted - length_hint(room)
            if self.n <= self.most:
                return
            self.flush()
        self.ungrouped.write(pairs)

    def hold(self, length: int) -> None:
        """Ends a frame of `length` bytes. Its pairs are grouped with those of later frames, if that pays."""
        self.room -= length
        if self.ungrouped or self.room < 0 or max(CACHED, self.n / REPEATS) < len(self.groups):
            self.flush()

    def flush(self) -> None:
        """Combines and sends the pairs."""
        if self.ungrouped:
            return self.ungrouped.flush()
        groups, n = self.groups, self.n
        if not groups:
            return
        self.groups, self.n, self.room = defaultdict(list), 0, HELD
        # An error from here on can come from any record of the batch.
        position = self.position
        place, position.left, position.at = (position.left, position.at), None, None
        self.part(self.combined(self.combine, groups) if self.combine else groups)
        position.left, position.at = place
        if not self.needs_groups and n < REPEATS * len(groups):
            self.ungrouped = Pairs(self.streams, is_shuffled=True)

    def combined(self, combine: Callable[[Any, list[Any]], Any], groups: dict[Any, list[Any]]) -> dict[Any, list[Any]]:
        combined = {}
        for key, values in groups.items():
            self.position.at = key
            made = combine(key, values)
            values = [made] if type(made) in SCALARS else list(combined_values(key, values, made))
            if values:
                combined[key] = values
        return combined

    def part(self, groups: dict[Any, Any]) -> None:
        """Sends groups, separately for each part if the job has a partition function."""
        if not self.partition:
            return self.send(HASH, groups)
        parts: dict[int, dict[Any, Any]] = {}
        for key, values in groups.items():
            self.position.at = key
            part = self.partition(key, self.parts)
            if type(part) is not int or not 0 <= part < self.parts:
                raise Wrong(f"partition must return a number from 0 to {self.parts - 1}, not {shown(part)}")
            parts.setdefault(part, {})[key] = values
        for part, groups in parts.items():
            self.send(struct.pack("<I", part), groups)

    def send(self, part: bytes, groups: dict[Any, Any]) -> None:
        kind, n = Up.GROUPS, sum(map(len, groups.values()))
        payload = marshalled(dict(groups)) or with_all_tags(groups, n)
        if not payload and not marshalled(list(groups)):
            plain = defaultdict(list)
            for key, values in groups.items():
                self.position.at = key
                plain[sent(key)].extend(values)
            groups = plain
        if not payload and not marshalled(list(groups.values())):
            kind = Up.PICKLED_GROUPS
            for key in groups:
                self.position.at = key
                groups[key] = pickled(groups[key])
        # Keep grouping: ungrouped, such values would be pickled one by one.
        self.needs_groups = self.needs_groups or kind is Up.PICKLED_GROUPS or type(next(iter(groups.values()), [0])[0]) is bytes
        payload = payload or marshal.dumps(dict(groups), 2)
        self.most = max(1, min(PAIRS, n * WANTED // len(payload))) * (FOR_COMBINE if self.combine else 1)
        self.streams.write(kind, part, payload)


def with_all_tags(groups: dict[Any, Any], n: int) -> bytes | None:
    """Marshals groups with n values in total, tagging dates, times and Decimals. None if they contain other unsupported types."""
    keys = with_tags(list(groups), {tuple})
    values = keys and with_tags(list(groups.values()), room=MAX_ITEMS * n)
    return marshal.dumps(dict(zip(keys, values)), 2) if keys and values else None
