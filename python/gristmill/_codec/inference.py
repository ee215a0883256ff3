"""Turns Python values into an Arrow column. `nearest.as_list` is the reverse.

At every depth it chooses the types that the writers choose (engine/src/row/schema.rs), and refuses
what they refuse. pyarrow converts only values of one kind, because it would silently cast all
others to the type of the first. Unlike the writers, it gives empty dictionaries no placeholder
field.
"""

from __future__ import annotations

import contextlib
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import accumulate, chain, repeat
from typing import TYPE_CHECKING, Any, Callable

from gristmill._codec.arrow import DECIMAL_DIGITS
from gristmill._codec.cells import as_numbers, name_of
from gristmill._codec.moments import name_of_zone
from gristmill._codec.nearest import with_integers
from gristmill._codec.types import UnsupportedValue, built_in_equivalent, is_missing, is_uuid

if TYPE_CHECKING:
    import pyarrow as pa

# The limits of the writers: levels of a value, fields of a struct, and items of a tuple that may
# differ in type.
MAX_LEVELS = 64
MAX_FIELDS = 10_000
MAX_TUPLE = 100
UUID_BYTES = 16
# The kinds of the classes that need no closer look, as error messages name them.
KINDS: dict[type, str] = {
    bool: "booleans",
    int: "integers",
    float: "floats",
    str: "text",
    bytes: "bytes",
    date: "dates",
    timedelta: "durations",
    list: "lists",
    tuple: "tuples",
    dict: "dictionaries",
}
# Kinds that may share a column, and the kind of that column.
WIDENED = {
    frozenset({"integers", "floats"}): "floats",
    frozenset({"integers", "Decimals"}): "Decimals",
    frozenset({"lists", "tuples"}): "lists",
}


class Misfit(ValueError):
    """Values of one kind that no column can hold. The text follows the column's name."""


def arrow_column(name: str, values: list[Any], stacks: bool = False) -> pa.Array:
    """Builds a column, or raises a TypeError or a ValueError that names it.

    For `stacks`, see `as_numbers`.
    """
    numbers = as_numbers(values, stacks)
    if numbers:
        return numbers.to_arrow()
    return column_of(name, values, depth=1)


def column_of(name: str, values: list[Any], depth: int) -> pa.Array:
    import pyarrow

    try:
        if depth > MAX_LEVELS:
            raise Misfit(f"has more than {MAX_LEVELS} levels")

        values, kinds = with_kinds(values)
        if not kinds:
            return pyarrow.nulls(len(values))

        kind = common_kind(name, kinds)
        if kind in CONTAINERS:
            return CONTAINERS[kind](name, values, depth)
        return SCALARS[kind](values)
    except UnsupportedValue as error:
        raise TypeError(f"the column {name!r} has {error}, which Arrow cannot hold") from None
    except Misfit as error:
        raise ValueError(f"the column {name!r} {error}") from None
    except (pyarrow.ArrowException, OverflowError, UnicodeError) as error:
        raise ValueError(
            f"the column {name!r} has values that no single Arrow type can hold: {error}"
        ) from None


def with_kinds(values: list[Any]) -> tuple[list[Any], set[str]]:
    """The values, with equivalents in place of those that have no kind, and their kinds."""
    classes = set(map(type, values)) - {type(None)}
    if classes <= KINDS.keys():
        return values, {KINDS[cls] for cls in classes}

    equivalents = []
    kinds = set()
    for value in values:
        while value is not None:
            kind = kind_of(value)
            if kind:
                kinds.add(kind)
                break
            value = equivalent(value)
        equivalents.append(value)
    return equivalents, kinds


def kind_of(value: Any) -> str | None:
    kind = KINDS.get(type(value))
    if kind or is_missing(value):
        return kind

    if isinstance(value, datetime):
        return "times without a zone" if value.utcoffset() is None else "times with a zone"
    if isinstance(value, Decimal):
        return "Decimals" if value.is_finite() else None
    if isinstance(value, time):
        if value.tzinfo:
            raise UnsupportedValue("a time of day with a time zone")
        return "times of day"

    for cls in (date, timedelta):
        if isinstance(value, cls):
            return KINDS[cls]
    return "UUIDs" if is_uuid(value) else None


def equivalent(value: Any) -> Any:
    is_infinite_decimal = isinstance(value, Decimal)
    return float(value) if is_infinite_decimal else built_in_equivalent(value)


def common_kind(name: str, kinds: set[str]) -> str:
    if len(kinds) == 1:
        return next(iter(kinds))

    widened = WIDENED.get(frozenset(kinds))
    if not widened:
        mixed = " and ".join(sorted(kinds))
        raise TypeError(f"the column {name!r} mixes {mixed}; convert its values to one type")
    return widened


def present(values: list[Any]) -> list[Any]:
    return [value for value in values if value is not None]


def null_mask(values: list[Any]) -> pa.Array | None:
    import pyarrow

    if type(None) not in map(type, values):
        return None
    return pyarrow.array([value is None for value in values])


# Scalars.


def plain(values: list[Any]) -> pa.Array:
    import pyarrow

    return pyarrow.array(values)


def integers(values: list[Any]) -> pa.Array:
    import pyarrow

    try:
        return pyarrow.array(values, pyarrow.int64())
    except (OverflowError, pyarrow.ArrowInvalid):
        return decimals(values)


def floats(values: list[Any]) -> pa.Array:
    import pyarrow

    if int in map(type, values):
        if any(type(value) is int and float(value) != value for value in values):
            raise Misfit("has floats, and an integer that a float cannot hold exactly")
        values = [None if value is None else float(value) for value in values]
    return pyarrow.array(values, pyarrow.float64())


def decimals(values: list[Any]) -> pa.Array:
    import pyarrow

    exponents = [value.as_tuple().exponent for value in values if isinstance(value, Decimal)]
    scale = -min([0, *map(int, exponents)])
    if scale <= DECIMAL_DIGITS:
        with contextlib.suppress(pyarrow.ArrowInvalid):
            return pyarrow.array(values, pyarrow.decimal128(DECIMAL_DIGITS, scale))
    raise Misfit(f"needs more than {DECIMAL_DIGITS} digits; round its numbers, or make them text")


def uuids(values: list[Any]) -> pa.Array:
    import pyarrow

    contents = [None if value is None else value.bytes for value in values]
    storage = pyarrow.array(contents, pyarrow.binary(UUID_BYTES))
    # pyarrow has had a type for UUIDs since version 18.
    if not hasattr(pyarrow, "uuid"):
        raise UnsupportedValue("a UUID")
    return pyarrow.ExtensionArray.from_storage(pyarrow.uuid(), storage)


def unit_of(values: list[Any], attribute: str = "nanosecond") -> str:
    has_nanoseconds = any(map(getattr, values, repeat(attribute), repeat(0)))
    return "ns" if has_nanoseconds else "us"


def naive_times(values: list[Any]) -> pa.Array:
    import pyarrow

    return pyarrow.array(values, pyarrow.timestamp(unit_of(values)))


def zoned_times(values: list[Any]) -> pa.Array:
    import pyarrow

    times = present(values)
    zones = {id(value.tzinfo): value.tzinfo for value in times}
    zone_names = set(map(name_of_zone, zones.values()))
    zone = zone_names.pop() if len(zone_names) == 1 else "UTC"
    return pyarrow.array(values, pyarrow.timestamp(unit_of(times), zone))


def times_of_day(values: list[Any]) -> pa.Array:
    import pyarrow

    unit = unit_of(values)
    if unit == "ns":
        values = with_integers(values)
    return pyarrow.array(values, pyarrow.time64(unit))


def durations(values: list[Any]) -> pa.Array:
    import pyarrow

    return pyarrow.array(values, pyarrow.duration(unit_of(values, "nanoseconds")))


SCALARS: dict[str, Callable[[list[Any]], pa.Array]] = {
    "booleans": plain,
    "text": plain,
    "bytes": plain,
    "dates": plain,
    "integers": integers,
    "floats": floats,
    "Decimals": decimals,
    "UUIDs": uuids,
    "times without a zone": naive_times,
    "times with a zone": zoned_times,
    "times of day": times_of_day,
    "durations": durations,
}


# Containers.


def lists(name: str, values: list[Any], depth: int) -> pa.Array:
    import pyarrow

    items = list(chain.from_iterable(present(values)))
    item_column = column_of(name, items, depth + 1)
    if isinstance(item_column, pyarrow.ChunkedArray):
        raise Misfit("has more than 2 GiB in one batch")

    lengths = (len(value or ()) for value in values)
    offsets = pyarrow.array(accumulate(lengths, initial=0), pyarrow.int32())
    return pyarrow.ListArray.from_arrays(offsets, item_column, mask=null_mask(values))


def tuples(name: str, values: list[Any], depth: int) -> pa.Array:
    """A column of lists or, if the items differ in type, of structs with fields `_1`, `_2`, …"""
    try:
        return lists(name, values, depth)
    except TypeError:
        lengths = set(map(len, present(values)))
        if len(lengths) > 1 or max(lengths) > MAX_TUPLE:
            raise

    names = [f"_{n + 1}" for n in range(max(lengths))]
    records = [None if value is None else dict(zip(names, value)) for value in values]
    return structs(name, records, depth)


def structs(name: str, values: list[Any], depth: int) -> pa.Array:
    import pyarrow

    keys = chain.from_iterable(present(values))
    if not set(map(type, keys)) <= {str}:
        values = [None if value is None else with_names(value) for value in values]

    names = list(dict.fromkeys(chain.from_iterable(present(values))))
    if not names:
        return pyarrow.array(values, pyarrow.struct([]))
    if len(names) > MAX_FIELDS:
        raise Misfit(f"has more than {MAX_FIELDS} field names; use a list of pairs for such data")

    fields = []
    for field in names:
        cells = [None if value is None else value.get(field) for value in values]
        fields.append(column_of(f"{name}.{field}", cells, depth + 1))
    return pyarrow.StructArray.from_arrays(fields, names, mask=null_mask(values))


def with_names(record: dict[Any, Any]) -> dict[str, Any]:
    if None in record:
        raise UnsupportedValue("a field with the name None")

    named = {name_of(key): item for key, item in record.items()}
    if len(named) < len(record):
        raise UnsupportedValue("two keys of a dictionary that have the same text")
    return named


CONTAINERS: dict[str, Callable[[str, list[Any], int], pa.Array]] = {
    "lists": lists,
    "tuples": tuples,
    "dictionaries": structs,
}
