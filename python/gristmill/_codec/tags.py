"""Encodes dates, times and Decimals for marshal, which lacks them, as (..., a letter, a number or
string). tags.rs reads this form.

All functions take many values at once and process containers column by column, so that the loops
run in C.
"""

from __future__ import annotations

import marshal
from collections import defaultdict
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from itertools import chain, islice, repeat
from operator import add, attrgetter, floordiv, itemgetter, length_hint, mul, sub
from typing import Any, Callable, Iterable, Iterator

from gristmill._codec.types import EPOCH, UTC_EPOCH, tagged
from gristmill._script.values import PLAIN

CONTAINERS: set[type] = {tuple, list, dict}
# The marshalled prefix of a tagged value.
TAGGED = b"(\x03\0\0\0.s\x01\0\0\0"
# Limits for tagging: the nesting depth of a value, and the average number of items per value on
# each level. When decoding, allow 4 more levels, for the containers that frames put around values.
MAX_DEPTH = 6
MAX_ITEMS = 64
# Maximum total length of all strings and bytes. marshal repeats a shared string for each reference,
# so its output could be huge.
MAX_TEXT = 32 << 20
# A Decimal's text must be shorter than this, so that it has at most 38 decimal places.
MAX_DIGITS = 39
MICROSECOND = timedelta(microseconds=1)
FIRST_DAY = EPOCH.toordinal()

Values = Any


class Untaggable(Exception):
    """Raised if a value cannot be tagged, and must be pickled instead."""


def with_tags(
    values: list[Any], containers: set[type] = CONTAINERS, room: int = 0
) -> list[Any] | None:
    """Tags values so that marshal preserves them.

    Returns the same list if none needs a tag, and None if they are too large or have unsupported
    types. `room` limits the items on each level, by default to `MAX_ITEMS` per value.
    """

    max_items = room or MAX_ITEMS * len(values)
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
            return by_label(values, list(map(type, values)), lambda group: tag_values(group, depth))

        kind = kinds.pop()
        if kind not in containers:
            tag, contents = contents_of(kind, values)
            return list(zip(repeat(...), repeat(tag), contents))

        if depth == MAX_DEPTH or sum(map(len, values)) > max_items:
            raise Untaggable
        if kind is dict and not PLAIN.issuperset(map(type, chain.from_iterable(values))):
            raise Untaggable
        return by_column(values, lambda group: tag_values(group, depth + 1))

    try:
        return tag_values(values, 0)  # type: ignore[no-any-return]
    except Untaggable:
        return None


def contents_of(kind: type, values: list[Any]) -> tuple[bytes, Iterable[Any]]:
    """The tag letter and encoded contents of values of one type.

    Raises `Untaggable` unless they round-trip exactly.
    """
    if kind is Decimal:
        return b"m", digits_of(values)
    if kind is date:
        return b"d", map(sub, map(date.toordinal, values), repeat(FIRST_DAY))
    if kind is timedelta:
        return b"p", nanoseconds(values)

    if kind in (datetime, time) and not any(map(attrgetter("fold"), values)):
        zones = set(map(id, map(attrgetter("tzinfo"), values)))
        if zones == {id(None)} and kind is time:
            return b"t", map(itemgetter(1), filter(None, map(tagged, values)))
        for tag, epoch, zone in ((b"l", EPOCH, None), (b"z", UTC_EPOCH, timezone.utc)):
            if zones == {id(zone)} and kind is datetime:
                return tag, nanoseconds(map(sub, values, repeat(epoch)))
    raise Untaggable


def digits_of(values: list[Decimal]) -> list[str]:
    texts = list(map(str, values))
    letters = "".join(texts).encode().translate(None, b"-.0123456789")

    # Rewrite negative exponents, such as 1E-7, in fixed-point notation, which parses back to the
    # same Decimal.
    if letters and not letters.strip(b"Ee") and min(map(Decimal.adjusted, values)) > -MAX_DIGITS:
        texts = list(map(format, values, repeat("f")))
        letters = b""

    if letters or max(map(len, texts)) >= MAX_DIGITS:
        raise Untaggable
    return texts


def nanoseconds(spans: Iterable[timedelta]) -> Iterator[int]:
    return map(mul, map(floordiv, spans, repeat(MICROSECOND)), repeat(1000))


def spans_of(microseconds: Iterable[int]) -> Iterator[timedelta]:
    return map(mul, microseconds, repeat(MICROSECOND))


def values_of(tag: bytes, contents: Iterable[Any]) -> Iterator[Any]:
    if tag == b"m":
        return map(Decimal, contents)
    if tag == b"d":
        return map(date.fromordinal, map(add, contents, repeat(FIRST_DAY)))
    spans = spans_of(map(floordiv, contents, repeat(1000)))
    if tag == b"p":
        return spans
    moments = map(add, repeat(UTC_EPOCH if tag == b"z" else EPOCH), spans)
    return map(datetime.time, moments) if tag == b"t" else moments


def without_tags(values: Values, depth: int = 0) -> Values:
    kinds = set(map(type, values))
    if kinds.isdisjoint(CONTAINERS) or depth > MAX_DEPTH + 4:
        return values
    if len(kinds) > 1:
        return by_label(values, list(map(type, values)), lambda group: without_tags(group, depth))

    if tuple in kinds and 3 in map(len, values):
        tags = [
            value[1] if value and value[0] is ... and type(value[1]) is bytes else None
            for value in values
        ]
        if len(set(tags)) > 1:
            return by_label(values, tags, lambda group: without_tags(group, depth))
        if tags[0]:
            return list(values_of(tags[0], map(itemgetter(2), values)))
    return by_column(values, lambda group: without_tags(group, depth + 1))


def loads(payload: bytes, width: int = 1) -> list[Any]:
    """Decodes the list in a frame, and converts tagged values back.

    With `width`, the list is flattened records of that many items.
    """
    items: list[Any] = marshal.loads(payload)
    if TAGGED in payload:
        for n in range(width):
            items[n::width] = without_tags(items[n::width])
    return items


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
    return list(map(next, map(iterators.__getitem__, labels)))


def by_column(containers: Values, convert: Callable[[Values], Values]) -> Values:
    """Converts the items of containers of one type.

    If the containers look like records, converts each position as one column.
    """
    kind = type(containers[0])
    lengths = set(map(len, containers))
    items = list(chain.from_iterable(map(dict.values, containers) if kind is dict else containers))
    are_records = len(lengths) == 1 and kind is not list and len(containers) > 2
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

    rest = iter(items)
    if kind is dict:
        return list(map(dict, map(zip, containers, repeat(rest))))
    if width > 1:
        return list(zip(*[rest] * width))
    return list(map(kind, map(islice, repeat(rest), map(len, containers))))
