"""Encodes dates, times and Decimals for marshal, which lacks them, as (..., a letter, a number or
string). tags.rs reads this form.

All functions take many values at once and process containers column by column, so that the loops
run in C.
"""

from __future__ import annotations

import marshal
import pickle
from collections import defaultdict
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import chain, islice, repeat
from operator import add, attrgetter, floordiv, itemgetter, length_hint, mod, mul, sub
from typing import Any, Callable, Iterable, Iterator

from gristmill._codec import moments
from gristmill._codec.moments import MICROSECOND, spans_of
from gristmill._codec.types import EPOCH, TAG_MARK, UTC_EPOCH, tagged
from gristmill._script.failures import UserError
from gristmill._script.values import PLAIN

CONTAINERS: set[type] = {tuple, list, dict}
# The marshalled prefix of a tagged value.
TAGGED = b"(\x03\0\0\0.s\x01\0\0\0"
# The items of a tagged value.
TAGGED_LENGTH = 3
# Limits for tagging: the nesting depth of a value, and the average number of items per value on
# each level. When decoding, allow 4 more levels, for the containers that frames put around values.
MAX_DEPTH = 6
MAX_DECODED_DEPTH = MAX_DEPTH + 4
MAX_ITEMS = 64
# Maximum items on each level of a column's cells.
MAX_CELL_ITEMS = 1 << 22
# Maximum total length of all strings and bytes. marshal repeats a shared string for each reference,
# so its output could be huge.
MAX_TEXT = 32 << 20
# A Decimal's text must be shorter than this, so that it has at most 38 decimal places.
MAX_DIGITS = 39
FIRST_DAY = EPOCH.toordinal()

Values = Any


class Untaggable(Exception):
    """Raised if a value cannot be tagged, and must be pickled instead."""


def with_tags(
    values: list[Any],
    containers: set[type] = CONTAINERS,
    max_items: int = 0,
    key_types: set[type] = PLAIN,
) -> list[Any] | None:
    """Tags values so that marshal preserves them.

    Returns the same list if none needs a tag, and None if they are too large or have unsupported
    types. `max_items` limits the items on each level, by default to `MAX_ITEMS` per value.
    """

    max_items = max_items or MAX_ITEMS * len(values)
    text_length = 0

    def tag_values(values: Values, depth: int) -> Values:
        nonlocal text_length
        kinds = set(map(type, values))
        if kinds <= PLAIN:
            if str in kinds or bytes in kinds:
                text_length += sum(map(length_hint, values))
            if text_length > MAX_TEXT:
                raise Untaggable
            return values

        if len(kinds) > 1:
            return by_type(values, lambda group: tag_values(group, depth))

        kind = kinds.pop()
        if kind not in containers:
            tag, contents = contents_of(kind, values)
            return list(zip(repeat(TAG_MARK), repeat(tag), contents))

        if depth == MAX_DEPTH or sum(map(len, values)) > max_items:
            raise Untaggable
        if kind is dict:
            keys = chain.from_iterable(values)
            if not key_types.issuperset(map(type, keys)):
                raise Untaggable
        return by_column(values, lambda group: tag_values(group, depth + 1))

    try:
        return tag_values(values, depth=0)  # type: ignore[no-any-return]
    except Untaggable:
        return None


def with_tags_of_cells(cells: list[Any]) -> list[Any] | None:
    """Like `packable` for each cell of a column, as far as `with_tags` can do that."""
    if PLAIN.issuperset(map(type, cells)):
        return cells
    return with_tags(cells, max_items=MAX_CELL_ITEMS, key_types={str})


def with_tagged_dates(days: list[date | None]) -> list[Any]:
    """Like `with_tags`, but much quicker for a short list or one with missing values."""
    return [None if day is None else (TAG_MARK, b"d", day.toordinal() - FIRST_DAY) for day in days]


def contents_of(kind: type, values: list[Any]) -> tuple[bytes, Iterable[Any]]:
    """The tag letter and encoded contents of values of one type.

    Raises `Untaggable` unless they round-trip exactly.
    """
    if kind is Decimal:
        return b"m", digits_of(values)
    if kind is date:
        ordinals = map(date.toordinal, values)
        return b"d", map(sub, ordinals, repeat(FIRST_DAY))
    if kind is timedelta:
        return b"p", nanoseconds(values)

    if kind not in (datetime, time):
        raise Untaggable
    if any(map(attrgetter("fold"), values)):
        raise Untaggable

    # Compare zones by identity: a zone that merely equals UTC would not be restored.
    zones = map(attrgetter("tzinfo"), values)
    zone_ids = set(map(id, zones))
    are_naive = zone_ids == {id(None)}
    are_utc = zone_ids == {id(timezone.utc)}

    if kind is datetime and not are_naive and not are_utc:
        return b"Z", zoned_contents(values)
    if kind is time and are_naive:
        tags_and_contents: Iterable[Any] = map(tagged, values)
        return b"t", map(itemgetter(1), tags_and_contents)
    if kind is datetime and are_naive:
        return b"l", nanoseconds_since(EPOCH, values)
    if kind is datetime and are_utc:
        return b"z", nanoseconds_since(UTC_EPOCH, values)
    raise Untaggable


def digits_of(values: list[Decimal]) -> list[str]:
    texts = list(map(str, values))
    joined = "".join(texts).encode()
    letters = joined.translate(None, delete=b"-.0123456789")

    # Rewrite negative exponents, such as 1E-7, in fixed-point notation, which parses back to the
    # same Decimal.
    if letters:
        other_letters = letters.strip(b"Ee")
        if other_letters:
            raise Untaggable

        smallest_exponent = min(map(Decimal.adjusted, values))
        if smallest_exponent <= -MAX_DIGITS:
            raise Untaggable
        texts = list(map(format, values, repeat("f")))

    if max(map(len, texts)) >= MAX_DIGITS:
        raise Untaggable
    return texts


def nanoseconds(spans: Iterable[timedelta]) -> Iterator[int]:
    microseconds = map(floordiv, spans, repeat(MICROSECOND))
    return map(mul, microseconds, repeat(1000))


def nanoseconds_since(epoch: datetime, times: Iterable[datetime]) -> Iterator[int]:
    spans = map(sub, times, repeat(epoch))
    return nanoseconds(spans)


def zoned_contents(values: list[datetime]) -> list[str]:
    """Raises `Untaggable` unless the times share a zone, and are restored exactly."""
    zones = list(map(attrgetter("tzinfo"), values))
    name = moments.name_of_zone(zones[0])
    if name == "UTC" or None in zones:
        raise Untaggable

    distinct_zones = dict(zip(map(id, zones), zones)).values()
    try:
        if set(map(repr, distinct_zones)) != {repr(moments.zone_of(name))}:
            raise Untaggable
    except UserError:
        raise Untaggable from None

    # A time that its zone skips in spring would come back an hour later.
    counts = list(nanoseconds_since(UTC_EPOCH, values))
    restored = moments.moments_in(name, [count // 1000 for count in counts])
    if restored != values:
        raise Untaggable
    return [f"{count} {name}" for count in counts]


def tagged_with_zone(value: Any) -> tuple[bytes, Any] | None:
    """Like `tagged`, but a time keeps its zone."""
    tag_and_content = tagged(value)
    if not tag_and_content or tag_and_content[0] != b"z":
        return tag_and_content

    name = moments.name_of_zone(value.tzinfo)
    if name == "UTC":
        return tag_and_content
    return b"Z", f"{tag_and_content[1]} {name}"


def zoned_value(content: str) -> datetime:
    count, _, zone_name = content.partition(" ")
    return moments.moment_of(int(count), zone_name)


def precise_values(tag: bytes, counts: list[int]) -> Iterator[Any]:
    """Like `values_of`, for times of which some have nanoseconds."""
    if tag == b"p":
        return map(moments.duration_of, counts)
    if tag == b"t":
        return map(moments.time_of, counts)

    zone_name = "UTC" if tag == b"z" else None
    return map(moments.moment_of, counts, repeat(zone_name))


def values_of(tag: bytes, contents: Iterable[Any]) -> Iterator[Any]:
    if tag == b"m":
        return map(Decimal, contents)
    if tag == b"o":
        return (pickle.loads(content)[0] for content in contents)
    if tag == b"u":
        from uuid import UUID

        return (UUID(bytes=content) for content in contents)
    if tag == b"d":
        ordinals = map(add, contents, repeat(FIRST_DAY))
        return map(date.fromordinal, ordinals)

    if tag == b"Z":
        return map(zoned_value, contents)

    counts = list(contents)
    if any(map(mod, counts, repeat(1000))):
        return precise_values(tag, counts)

    microseconds = map(floordiv, counts, repeat(1000))
    spans = spans_of(microseconds)
    if tag == b"p":
        return spans

    epoch = UTC_EPOCH if tag == b"z" else EPOCH
    times = map(add, repeat(epoch), spans)
    return map(datetime.time, times) if tag == b"t" else times


def without_tags(values: Values, depth: int = 0) -> Values:
    kinds = set(map(type, values))
    if kinds.isdisjoint(CONTAINERS) or depth > MAX_DECODED_DEPTH:
        return values
    if len(kinds) > 1:
        return by_type(values, lambda group: without_tags(group, depth))

    may_have_tags = tuple in kinds and TAGGED_LENGTH in map(len, values)
    if may_have_tags:
        tags = tags_of(values)
        if len(set(tags)) > 1:
            return by_label(values, tags, lambda group: without_tags(group, depth))

        tag = tags[0]
        if tag:
            contents = map(itemgetter(2), values)
            return list(values_of(tag, contents))
    return by_column(values, lambda group: without_tags(group, depth + 1))


def tags_of(tuples: Values) -> list[bytes | None]:
    """The tag of each tuple that has the form (..., tag, content), and None for any other."""
    return [
        value[1] if value and value[0] is ... and type(value[1]) is bytes else None
        for value in tuples
    ]


def loads(payload: bytes, width: int = 1) -> list[Any]:
    """Decodes the list in a frame, and converts tagged values back.

    With `width`, the list is flattened records of that many items.
    """
    items: list[Any] = marshal.loads(payload)
    if TAGGED in payload:
        for n in range(width):
            items[n::width] = without_tags(items[n::width])
    return items


def by_type(values: Values, convert: Callable[[Values], Values]) -> Values:
    types = list(map(type, values))
    return by_label(values, types, convert)


def by_label(values: Values, labels: list[Any], convert: Callable[[Values], Values]) -> Values:
    """Groups the values by label, converts each group at once, and returns the results in the
    original order.
    """
    groups: dict[Any, list[Any]] = defaultdict(list)
    for label, value in zip(labels, values):
        groups[label].append(value)

    converted = {label: convert(group) for label, group in groups.items()}
    if all(converted[label] is group for label, group in groups.items()):
        return values

    iterators = {label: iter(group) for label, group in converted.items()}
    iterator_per_value = map(iterators.__getitem__, labels)
    return list(map(next, iterator_per_value))


def by_column(containers: Values, convert: Callable[[Values], Values]) -> Values:
    """Converts the items of containers of one type.

    If the containers look like records, converts each position as one column.
    """
    kind = type(containers[0])
    lengths = set(map(len, containers))
    contents = map(dict.values, containers) if kind is dict else containers
    items = list(chain.from_iterable(contents))

    are_alike = len(lengths) == 1 and len(containers) > 2
    are_records = are_alike and kind is not list
    width = len(containers[0]) if are_records else 1

    has_changed = False
    for n in range(width):
        column = items[n::width] if width > 1 else items
        converted = convert(column)
        if converted is not column:
            items[n::width] = converted
            has_changed = True

    if not has_changed:
        return containers

    # Each new container takes its items from this one iterator, in turn.
    remaining = iter(items)
    if kind is dict:
        entries = map(zip, containers, repeat(remaining))
        return list(map(dict, entries))
    if width > 1:
        one_per_position = [remaining] * width
        return list(zip(*one_per_position))

    sizes = map(len, containers)
    slices = map(islice, repeat(remaining), sizes)
    return list(map(kind, slices))
