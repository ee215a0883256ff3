"""Map output for the shuffle: groups pairs by key when that is worthwhile, combines them, and sends
them.
"""

from __future__ import annotations

import marshal
import struct
from collections import defaultdict
from itertools import islice, repeat
from operator import length_hint
from typing import Any, Callable, Iterable, NamedTuple

from gristmill._codec.keys import encode_key
from gristmill._codec.tags import MAX_ITEMS, with_tags
from gristmill._codec.values import marshalled, pickled
from gristmill._script.failures import UserError
from gristmill._script.values import shown
from gristmill._task.frames import MARSHAL_VERSION, Up
from gristmill._task.output import Output, Pairs
from gristmill._task.pairs import SCALARS, checked_pair, combined_values
from gristmill._task.position import Position
from gristmill._task.streams import Streams

# Sent in place of a part's number, so that the program chooses each key's part by its hash.
PART_BY_HASH = struct.pack("<I", 0xFFFFFFFF)
# Target bytes of a frame.
FRAME_BYTES = 4 << 20
# The flush threshold in pairs: its maximum, and its initial value. With a combine function the
# threshold is multiplied by `COMBINE_FACTOR`, because larger groups combine better.
MAX_PAIRS = 200_000
INITIAL_PAIRS = 10_000
COMBINE_FACTOR = 4
# Pairs are buffered for at most `MAX_HELD_BYTES` bytes of input. Until the first flush shows how
# large the pairs are, the limit is `INITIAL_HELD_BYTES`.
MAX_HELD_BYTES = 16 << 20
INITIAL_HELD_BYTES = 128 << 10
# Grouping is worthwhile if keys have at least `MIN_VALUES_PER_KEY` values on average. If they have
# fewer, at most `MAX_CACHED_KEYS` keys are buffered, so that they fit in the CPU cache.
MIN_VALUES_PER_KEY = 1.25
MAX_CACHED_KEYS = 4096


class Grouping(NamedTuple):
    """The functions of a job file that work on groups before the shuffle."""

    combine: Callable[[Any, list[Any]], Any] | None = None
    partition: Callable[[Any, int], Any] | None = None
    # Whether the file has a `shuffle_function`, which also needs groups.
    is_needed: bool = False


class Shuffle(Output):
    """Groups pairs by key for the shuffle.

    If nearly all keys of a batch were distinct and no function needs groups, the task's later pairs
    are sent ungrouped.
    """

    is_shuffled = True
    holds_records = True

    def __init__(
        self, streams: Streams, position: Position, grouping: Grouping, parts: int
    ) -> None:
        super().__init__(streams)
        self.position = position
        self.parts = parts
        self.combine = grouping.combine
        self.partition = grouping.partition if parts > 1 else None
        self.needs_groups = bool(self.combine or self.partition or grouping.is_needed)
        self.groups: dict[Any, list[Any]] = defaultdict(list)
        self.ungrouped: Pairs | None = None

        # The number of buffered pairs, their flush threshold, and the input bytes left before a
        # flush.
        self.n = 0
        self.max_pairs = INITIAL_PAIRS
        self.free_bytes = INITIAL_HELD_BYTES

    def write(self, pairs: Iterable[Any]) -> None:
        pairs = iter(pairs)
        while not self.ungrouped:
            # End the batch after an exact number of pairs, regardless of how the pairs are split
            # across calls of `write`.
            groups = self.groups
            wanted = self.max_pairs - self.n + 1
            batch = islice(pairs, wanted)

            # Consuming an iterator counts the pairs faster than an addition in the loop would.
            countdown = repeat(None, wanted)
            for pair, _ in zip(batch, countdown):
                if type(pair) is not tuple:
                    pair = checked_pair(pair)
                key, value = pair
                groups[key].append(value)

            self.n += wanted - length_hint(countdown)
            if self.n <= self.max_pairs:
                return
            self.flush()
        self.ungrouped.write(pairs)

    def end_input_frame(self, length: int) -> None:
        """Called after an input frame of `length` bytes.

        Keeps its pairs buffered if grouping them with later frames is worthwhile.
        """
        self.free_bytes -= length
        max_keys = max(MAX_CACHED_KEYS, self.n / MIN_VALUES_PER_KEY)
        is_full = self.free_bytes < 0 or len(self.groups) > max_keys
        if self.ungrouped or is_full:
            self.flush()

    def flush(self) -> None:
        """Combines and sends the pairs."""
        if self.ungrouped:
            return self.ungrouped.flush()

        groups = self.groups
        pair_count = self.n
        if not groups:
            return

        self.groups = defaultdict(list)
        self.n = 0
        self.free_bytes = MAX_HELD_BYTES

        # Clear the position, because an error from here on could come from any record of the batch.
        position = self.position
        remaining = position.remaining
        current = position.current
        position.remaining = None
        position.current = None
        if self.combine:
            self.send_by_part(self.combined(self.combine, groups))
        else:
            self.send_by_part(groups)
        position.remaining = remaining
        position.current = current

        has_few_repeats = pair_count < MIN_VALUES_PER_KEY * len(groups)
        if has_few_repeats and not self.needs_groups:
            self.ungrouped = Pairs(self.streams, is_shuffled=True)

    def combined(
        self, combine: Callable[[Any, list[Any]], Any], groups: dict[Any, list[Any]]
    ) -> dict[Any, list[Any]]:
        combined = {}
        for key, values in groups.items():
            self.position.current = key
            result = combine(key, values)
            if type(result) in SCALARS:
                values = [result]
            else:
                values = list(combined_values(key, values, result))
            if values:
                combined[key] = values
        return combined

    def send_by_part(self, groups: dict[Any, Any]) -> None:
        """Sends groups, separately for each part if the job has a partition function."""
        if not self.partition:
            return self.send(PART_BY_HASH, groups)

        parts: dict[int, dict[Any, Any]] = {}
        for key, values in groups.items():
            self.position.current = key
            part = self.partition(key, self.parts)
            is_valid = type(part) is int and 0 <= part < self.parts
            if not is_valid:
                raise UserError(
                    f"partition must return a number from 0 to {self.parts - 1}, not {shown(part)}"
                )
            parts.setdefault(part, {})[key] = values

        for part, part_groups in parts.items():
            self.send(struct.pack("<I", part), part_groups)

    def send(self, part: bytes, groups: dict[Any, Any]) -> None:
        kind = Up.GROUPS
        value_count = sum(map(len, groups.values()))
        payload = marshalled(dict(groups))
        if not payload:
            payload = with_all_tags(groups, value_count)

        if not payload:
            if not can_marshal(groups.keys()):
                groups = self.with_encoded_keys(groups)
            if not can_marshal(groups.values()):
                kind = Up.PICKLED_GROUPS
                self.pickle_values(groups)
            payload = marshal.dumps(dict(groups), MARSHAL_VERSION)

        # Keep grouping if values need pickling. Without groups, each value would be pickled
        # separately.
        if kind is Up.PICKLED_GROUPS or starts_with_bytes(groups):
            self.needs_groups = True

        pairs_per_frame = value_count * FRAME_BYTES // len(payload)
        self.max_pairs = max(1, min(MAX_PAIRS, pairs_per_frame))
        if self.combine:
            self.max_pairs *= COMBINE_FACTOR
        self.streams.write(kind, part, payload)

    def with_encoded_keys(self, groups: dict[Any, Any]) -> dict[Any, Any]:
        encoded = defaultdict(list)
        for key, values in groups.items():
            self.position.current = key
            encoded[encode_key(key)].extend(values)
        return encoded

    def pickle_values(self, groups: dict[Any, Any]) -> None:
        for key in groups:
            self.position.current = key
            groups[key] = pickled(groups[key])


def can_marshal(values: Iterable[Any]) -> bool:
    return bool(marshalled(list(values)))


def starts_with_bytes(groups: dict[Any, Any]) -> bool:
    if not groups:
        return False
    first_group = next(iter(groups.values()))
    return type(first_group[0]) is bytes


def with_all_tags(groups: dict[Any, Any], value_count: int) -> bytes | None:
    """Marshals groups with `value_count` values in total, tagging dates, times and Decimals.

    None if they contain other unsupported types.
    """
    keys = with_tags(list(groups), containers={tuple})
    if not keys:
        return None

    values = with_tags(list(groups.values()), max_items=MAX_ITEMS * value_count)
    if not values:
        return None

    tagged_groups = dict(zip(keys, values))
    return marshal.dumps(tagged_groups, MARSHAL_VERSION)
