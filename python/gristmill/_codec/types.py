"""Converts values of types that JSON and Parquet lack to supported equivalents.
docs/reference/formats.md has the table.
"""

from __future__ import annotations

import array
import dataclasses
import enum
import os
import sys
from collections.abc import Collection, Mapping
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any

EPOCH = datetime(1970, 1, 1)
UTC_EPOCH = EPOCH.replace(tzinfo=timezone.utc)


class Unknown(TypeError):
    """A value has no supported equivalent."""


def is_uuid(value: object) -> bool:
    # Avoid importing `uuid`, which takes milliseconds. If it has not been imported, no UUID can
    # exist.
    return isinstance(value, getattr(sys.modules.get("uuid"), "UUID", ()))


def is_missing(value: object) -> bool:
    """Whether a value is NA or NaT of pandas."""
    return type(value).__name__ in ("NAType", "NaTType")


def is_named(value: object) -> bool:
    return isinstance(value, tuple) and hasattr(value, "_fields")


def is_record(value: object) -> bool:
    return (
        isinstance(value, Mapping)
        or is_named(value)
        or hasattr(type(value), "__dataclass_fields__")
    )


def simpler(value: Any) -> Any:
    """The built-in equivalent of a value other than a date, time, Decimal or UUID. Nested items are
    not converted.
    """
    if is_missing(value):
        return None
    if isinstance(value, enum.Enum):
        return value.value
    if is_named(value):
        return value._asdict()
    if hasattr(type(value), "__dataclass_fields__"):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return dict(value)
    if hasattr(value, "iloc"):
        return value.to_dict("records") if hasattr(type(value), "columns") else value.to_dict()
    if getattr(getattr(value, "dtype", None), "kind", "") in ("M", "m"):
        return numpy_times(value)

    for method in ("to_pylist", "as_py", "tolist"):
        if hasattr(value, method) and not isinstance(value, memoryview):
            converted = getattr(value, method)()
            # For a NumPy long double, `tolist` returns the value unchanged, so convert it to a
            # float.
            if type(converted) is type(value) and hasattr(converted, "__float__"):
                return float(converted)
            return converted
    return built_in(value)


def built_in(value: Any) -> Any:
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int):
        return int(value)
    if isinstance(value, float):
        return float(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, os.PathLike):
        return os.fspath(value)

    if isinstance(value, (set, frozenset)):
        try:
            return sorted(value)
        except TypeError:
            return sorted(value, key=repr)

    if isinstance(value, (Collection, array.array)):
        return tuple(value) if isinstance(value, tuple) else list(value)
    raise Unknown(f"a value of type {type(value).__name__}")


def numpy_times(value: Any) -> Any:
    """Converts NumPy times to Python times.

    NumPy's `tolist` returns integers for nanosecond precision.
    """
    if not value.dtype.name.endswith("[ns]"):
        return value.tolist()
    micros = value.astype(value.dtype.name.replace("[ns]", "[us]"))
    if ((micros != value) & (value == value)).any():
        raise Unknown("a NumPy time with nanoseconds")
    return micros.tolist()


def nanos(span: timedelta, value: object) -> int:
    """A span in nanoseconds, including the extra nanoseconds of `value` if it is a pandas type."""
    microseconds = (span.days * 86400 + span.seconds) * 1_000_000 + span.microseconds
    extra = getattr(value, "nanosecond", 0) or getattr(value, "nanoseconds", 0)
    return microseconds * 1000 + int(extra)


def tagged(value: Any) -> tuple[bytes, Any] | None:
    """Returns (tag letter, content) for a date, a time, a finite Decimal or a UUID. Returns None
    for other values.
    """
    if isinstance(value, Decimal):
        return (b"m", format(value, "f")) if value.is_finite() else None

    if isinstance(value, datetime):
        if is_missing(value):
            return None
        if value.utcoffset() is None:
            return b"l", nanos(datetime.__sub__(value, EPOCH), value)
        return b"z", nanos(datetime.__sub__(value, UTC_EPOCH), value)

    if isinstance(value, date):
        return b"d", value.toordinal() - EPOCH.toordinal()
    if isinstance(value, timedelta):
        return b"p", nanos(value, value)

    if isinstance(value, time):
        if value.tzinfo:
            raise Unknown("a time of day with a time zone")
        return b"t", nanos(datetime.combine(EPOCH, value) - EPOCH, value)
    return (b"u", value.bytes) if is_uuid(value) else None


def as_json(value: Any) -> Any:
    """Converts a value that `json` cannot serialise to one that it can."""
    if isinstance(value, (bytes, bytearray)):
        return value.decode("utf-8", "surrogateescape")
    if isinstance(value, (date, time)) and not is_missing(value):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    if isinstance(value, Decimal):
        return format(value, "f")
    return str(value) if is_uuid(value) else simpler(value)
