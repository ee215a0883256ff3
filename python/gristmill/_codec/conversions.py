"""Converts single values for `cast`, without pyarrow.

This file defines what a cast gives. engine/src/row/casts.rs gives the same for the common cells of
Arrow's columns.
"""

from __future__ import annotations

import math
import re
import struct
from datetime import date, datetime, time, timedelta
from decimal import ROUND_HALF_UP, Context, Decimal
from typing import Any, Callable, NamedTuple

from gristmill._codec import moments
from gristmill._codec.cells import INT64
from gristmill._codec.moments import NANOSECONDS
from gristmill._codec.types import EPOCH, UTC_EPOCH, built_in_equivalent, is_missing, is_uuid, nanos
from gristmill._script.values import IMMUTABLE, shown

Convert = Callable[[Any], Any]

NUMBER = re.compile(r"[+-]?(\d+\.?\d*|\.\d+)([eE][+-]?\d+)?", re.ASCII)
NOT_FINITE = re.compile(r"[+-]?(nan|inf|infinity)", re.ASCII | re.IGNORECASE)
CLOCK = r"(\d\d):(\d\d)(?::(\d\d)(?:\.(\d+))?)?"
TIME = re.compile(CLOCK, re.ASCII)
MOMENT = re.compile(
    rf"(\d{{4}})-(\d\d?)-(\d\d?)(?:[T ]{CLOCK} ?(?:Z|([+-])(\d\d)(?::?([0-5]\d))?)?)?", re.ASCII
)
BOOLEANS = {
    **dict.fromkeys(("true", "t", "yes", "y", "1"), True),
    **dict.fromkeys(("false", "f", "no", "n", "0"), False),
}
# The `struct` formats of 16-bit and 32-bit floats.
FLOAT_FORMATS = {16: "<e", 32: "<f"}
# It has more digits than any of Arrow's decimals.
DECIMALS = Context(prec=100, rounding=ROUND_HALF_UP)


class Target(NamedTuple):
    """A type to cast to."""

    # A key of `CONVERSIONS`.
    kind: str
    # Its name in messages.
    name: str
    # For integers: the values that it holds.
    values: range = range(0)
    # The bits of a float, the digits of a decimal, or the items of a list of a fixed size.
    size: int | None = None
    # For decimals: the digits after the point.
    scale: int = 0
    # For times: a key of `NANOSECONDS`, and the name of their zone.
    unit: str = "us"
    zone: str | None = None
    # For lists: the `Target` of their items.
    item: Any = None


class Unfit(ValueError):
    """A value has no equivalent in the target type."""


def converter(column: str, target: Target, is_strict: bool) -> Convert:
    """A function that casts a cell. Unless `is_strict`, it gives None for one that does not fit."""
    conversion = CONVERSIONS[target.kind]

    def convert(cell: Any) -> Any:
        try:
            value = cell if type(cell) in IMMUTABLE else built_in(cell)
            return None if value is None else conversion(value, target)
        except (ValueError, TypeError, ArithmeticError):
            if not is_strict:
                return None
        raise ValueError(
            f"cannot cast {shown(cell)} in the column {column!r} to {target.name}; "
            "to get None for such values, add strict=False"
        )

    if target.item is None:
        return convert

    convert_item = converter(column, target.item, is_strict)

    def convert_list(cell: Any) -> list[Any] | None:
        items = convert(cell)
        return None if items is None else [convert_item(item) for item in items]

    return convert_list


def built_in(cell: Any) -> Any:
    """The equivalent of a value of NumPy or pandas, or of an enum."""
    if is_missing(cell):
        return None
    if isinstance(cell, (list, tuple, date, time, timedelta, Decimal)) or is_uuid(cell):
        return cell
    return built_in_equivalent(cell)


def is_array(value: object) -> bool:
    return hasattr(value, "tolist") and getattr(value, "ndim", 0) > 0


# Numbers.


def exact_number(value: Any) -> Decimal:
    if isinstance(value, str):
        value = value.strip()
        if not NUMBER.fullmatch(value):
            raise Unfit
    elif isinstance(value, float):
        value = repr(value)
    elif not isinstance(value, (int, Decimal)):
        raise Unfit

    number = Decimal(value)
    if not number.is_finite():
        raise Unfit
    return number


def to_integer(value: Any, target: Target) -> int:
    if isinstance(value, (int, float)):
        number = round(value)
    elif isinstance(value, str) and value.isascii() and value.isdigit():
        number = int(value)
    else:
        number = int(exact_number(value).quantize(Decimal(1), context=DECIMALS))

    if number not in target.values:
        raise Unfit
    return number


def to_float(value: Any, target: Target) -> float:
    if isinstance(value, str):
        value = value.strip()
        if not NUMBER.fullmatch(value):
            if NOT_FINITE.fullmatch(value):
                return float(value)
            raise Unfit
    elif not isinstance(value, (int, float, Decimal)):
        raise Unfit

    number = float(value)
    has_overflowed = math.isinf(number) and number != value
    if has_overflowed:
        raise Unfit

    if target.size in FLOAT_FORMATS:
        # `pack` raises an OverflowError for a number that is too large.
        format_ = FLOAT_FORMATS[target.size]
        (number,) = struct.unpack(format_, struct.pack(format_, number))
    return number


def to_decimal(value: Any, target: Target) -> Decimal:
    assert target.size is not None, "a decimal has a precision"
    last_digit = Decimal((0, (1,), -target.scale))
    number = exact_number(value).quantize(last_digit, context=DECIMALS)
    if len(number.as_tuple().digits) > target.size:
        raise Unfit
    # Arrow has no negative zero.
    return number if number else number.copy_abs()


def to_bool(value: Any, _: Target) -> bool:
    if isinstance(value, (int, float, Decimal)):
        return bool(value)

    word = value.strip().lower() if isinstance(value, str) else None
    if word not in BOOLEANS:
        raise Unfit
    return BOOLEANS[word]


# Text.


def to_text(value: Any, _: Target) -> str:
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, bytes):
        return value.decode()
    if isinstance(value, Decimal):
        return format(value, "f")
    if isinstance(value, (str, int, float, date, time)) or is_uuid(value):
        return str(value)
    raise Unfit


def to_bytes(value: Any, _: Target) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, bytes):
        return value
    raise Unfit


# Times.


def parsed_time(fields: tuple[str | None, ...], target: Target) -> time:
    """The time for the groups of `CLOCK`."""
    hour, minute, second, fraction = (field or "0" for field in fields)
    loses_digits = target.unit == "ns" and fraction[6:].strip("0")
    if loses_digits:
        raise Unfit

    microsecond = fraction[:6].ljust(6, "0")
    return time(int(hour), int(minute), int(second), int(microsecond))


def parsed_moment(text: str, target: Target) -> tuple[datetime, timedelta]:
    """A time in ISO 8601, as what its clock shows, and that clock's offset from UTC."""
    match = MOMENT.fullmatch(text.strip())
    if not match:
        raise Unfit

    fields = match.groups()
    year, month, day = map(int, fields[:3])
    clock = datetime.combine(date(year, month, day), parsed_time(fields[3:7], target))

    sign, hours, minutes = fields[7:]
    offset = timedelta(hours=int(hours or 0), minutes=int(minutes or 0))
    return clock, -offset if sign == "-" else offset


def since_1970(value: Any, target: Target) -> int:
    """In nanoseconds. A time without a zone counts as UTC."""
    if isinstance(value, str):
        clock, offset = parsed_moment(value, target)
        return nanos(clock - offset - EPOCH, None)
    if isinstance(value, datetime):
        epoch = EPOCH if value.utcoffset() is None else UTC_EPOCH
        return nanos(datetime.__sub__(value, epoch), value)
    if isinstance(value, date):
        return nanos(value - EPOCH.date(), None)
    raise Unfit


def in_unit(nanoseconds: int, target: Target) -> int:
    """Rounds nanoseconds down to the target's unit."""
    if target.unit == "ns" and nanoseconds not in INT64:
        raise Unfit
    return nanoseconds - nanoseconds % NANOSECONDS[target.unit]


def to_timestamp(value: Any, target: Target) -> datetime:
    return moments.moment_of(in_unit(since_1970(value, target), target), target.zone)


def to_date(value: Any, target: Target) -> date:
    if isinstance(value, str):
        value, _ = parsed_moment(value, target)
    if not isinstance(value, date):
        raise Unfit
    return date(value.year, value.month, value.day)


def to_time(value: Any, target: Target) -> time:
    match = TIME.fullmatch(value.strip()) if isinstance(value, str) else None
    if match:
        value = parsed_time(match.groups(), target)

    is_clock = isinstance(value, time) and not value.tzinfo
    if not is_clock and not isinstance(value, datetime):
        raise Unfit
    return moments.time_of(in_unit(moments.since_midnight(value), target))


def to_duration(value: Any, target: Target) -> timedelta:
    if not isinstance(value, timedelta):
        raise Unfit
    return moments.duration_of(in_unit(nanos(value, value), target))


def to_list(value: Any, target: Target) -> Any:
    """Checks a list. `converter` casts its items."""
    if not isinstance(value, (list, tuple)) or target.size not in (None, len(value)):
        raise Unfit
    return value


CONVERSIONS: dict[str, Callable[[Any, Target], Any]] = {
    "integer": to_integer,
    "float": to_float,
    "decimal": to_decimal,
    "bool": to_bool,
    "text": to_text,
    "bytes": to_bytes,
    "timestamp": to_timestamp,
    "date": to_date,
    "time": to_time,
    "duration": to_duration,
    "list": to_list,
}
