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
# The first item of a tuple that stands for a value of another type: (TAG_MARK, tag, content).
TAG_MARK: Any = ...
# The `dtype.kind` of NumPy's datetime64 and timedelta64.
NUMPY_TIME_KINDS = ("M", "m")
# The attributes that mark a root model in pydantic 2 and 1.
ROOT_MARKS = ("__pydantic_root_model__", "__custom_root_type__")


class UnsupportedValue(TypeError):
    """A value has no supported equivalent."""


def is_uuid(value: object) -> bool:
    # Avoid importing `uuid`, which takes milliseconds. If it has not been imported, no UUID can
    # exist.
    uuid_class = getattr(sys.modules.get("uuid"), "UUID", None)
    return uuid_class is not None and isinstance(value, uuid_class)


def is_missing(value: object) -> bool:
    """Whether a value is NA or NaT of pandas."""
    return type(value).__name__ in ("NAType", "NaTType")


def is_interval(value: object) -> bool:
    """Whether a value is an Interval of pandas, such as a bin of `pandas.cut`."""
    interval_class = getattr(sys.modules.get("pandas"), "Interval", None)
    return interval_class is not None and isinstance(value, interval_class)


def is_named_tuple(value: object) -> bool:
    return isinstance(value, tuple) and hasattr(value, "_fields")


def is_model_class(cls: type) -> bool:
    """Whether a class is a model of pydantic 1 or 2."""
    return hasattr(cls, "__pydantic_fields_set__") or hasattr(cls, "__fields_set__")


def is_root_model(cls: type) -> bool:
    """Whether a model of pydantic stands for a single value, such as a list."""
    return any(getattr(cls, name, False) for name in ROOT_MARKS)


def is_record(value: object) -> bool:
    return (
        isinstance(value, Mapping)
        or is_named_tuple(value)
        or hasattr(type(value), "__dataclass_fields__")
        or (is_model_class(type(value)) and not is_root_model(type(value)))
    )


def dumped(model: Any) -> Any:
    """What a model of pydantic gives as its Python value, usually a dictionary."""
    cls = type(model)
    if hasattr(cls, "__pydantic_fields_set__") and cls.__module__.startswith("openai."):
        # These models do not declare the type of a parsed answer, so pydantic would warn of each.
        return model.model_dump(warnings=False)
    if hasattr(cls, "model_dump"):
        return model.model_dump()
    fields = model.dict()
    return fields["__root__"] if is_root_model(cls) else fields


def is_pydantic_text(value: object) -> bool:
    """Whether a value is a URL of pydantic 2, which is not a `str`."""
    cls = type(value)
    return cls.__module__.startswith("pydantic") and hasattr(cls, "unicode_string")


def built_in_equivalent(value: Any) -> Any:
    """The built-in equivalent of a value other than a date, time, Decimal or UUID. Nested items are
    not converted.
    """
    if is_missing(value):
        return None
    if isinstance(value, enum.Enum):
        return value.value
    if is_named_tuple(value):
        return value._asdict()
    if hasattr(type(value), "__dataclass_fields__"):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if isinstance(value, Mapping):
        return dict(value)
    if is_model_class(type(value)):
        return dumped(value)
    if is_pydantic_text(value):
        return str(value)
    if is_interval(value):
        return {"left": value.left, "right": value.right}

    is_pandas = hasattr(value, "iloc")
    if is_pandas:
        is_frame = hasattr(type(value), "columns")
        return value.to_dict("records") if is_frame else value.to_dict()

    dtype = getattr(value, "dtype", None)
    if getattr(dtype, "kind", None) in NUMPY_TIME_KINDS:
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
    raise UnsupportedValue(f"a value of type {type(value).__name__}")


def numpy_times(value: Any) -> Any:
    """Converts NumPy times to Python times.

    NumPy's `tolist` returns integers for nanosecond precision.
    """
    if not value.dtype.name.endswith("[ns]"):
        return value.tolist()
    micros = value.astype(value.dtype.name.replace("[ns]", "[us]"))
    is_present = value == value  # False for NaT.
    is_rounded = (micros != value) & is_present
    if is_rounded.any():
        raise UnsupportedValue("a NumPy time with nanoseconds")
    return micros.tolist()


def nanos(span: timedelta, original: object) -> int:
    """A span in nanoseconds, including the extra nanoseconds of an `original` of pandas."""
    microseconds = (span.days * 86400 + span.seconds) * 1_000_000 + span.microseconds
    extra = getattr(original, "nanosecond", 0) or getattr(original, "nanoseconds", 0)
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
        # Bypass the subtraction of subclasses, such as the `Timestamp` of pandas.
        if value.utcoffset() is None:
            span = datetime.__sub__(value, EPOCH)
            return b"l", nanos(span, value)
        span = datetime.__sub__(value, UTC_EPOCH)
        return b"z", nanos(span, value)

    if isinstance(value, date):
        return b"d", value.toordinal() - EPOCH.toordinal()
    if isinstance(value, timedelta):
        span = value
        return b"p", nanos(span, value)

    if isinstance(value, time):
        if value.tzinfo:
            raise UnsupportedValue("a time of day with a time zone")
        since_midnight = datetime.combine(EPOCH, value) - EPOCH
        return b"t", nanos(since_midnight, value)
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
    return str(value) if is_uuid(value) else built_in_equivalent(value)
