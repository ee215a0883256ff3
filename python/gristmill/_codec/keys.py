"""Maps keys of types other than str, bytes, numbers, None and tuples to plain keys with the same
order, and back.

Such a key is sent as (StopIteration, the plain key, the pickled original). Within a plain key,
(..., type, content) represents a value of another type, and (StopIteration, number, digits)
represents a Decimal just above that number. key/mod.rs reads these forms.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import math
import pickle
import struct
import types
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, Iterable

from gristmill._codec.cells import is_array
from gristmill._codec.classes import dumps
from gristmill._codec.types import (
    TAG_MARK,
    UnsupportedValue,
    built_in_equivalent,
    is_interval,
    is_missing,
    is_named_tuple,
    is_uuid,
    tagged,
)
from gristmill._script.failures import UserError
from gristmill._script.modules import is_installed
from gristmill._script.values import PLAIN, shown

TYPES = (
    "str, bytes, numbers, None, dates, times, Decimals, UUIDs, enums, frozensets, frozen "
    "dataclasses or tuples of these"
)
BASES = (tuple, str, bytes, int, float, frozenset, enum.Enum, date, time, timedelta, Decimal)
# Maximum digits of a Decimal on either side of its point.
MAX_DIGITS = 4000
# A float holds every integer up to this one exactly.
MAX_EXACT_FLOAT = 2**53
SMALLEST_POSITIVE_FLOAT = 5e-324
# The name of the type behind each tag letter of `tagged`.
TYPE_NAMES = {
    b"l": "datetime",
    b"z": "datetime with a zone",
    b"t": "time",
    b"p": "timedelta",
    b"u": "UUID",
}


def encode_key(key: Any, sorts: bool = False) -> Any:
    """Encodes a key so that it can be sorted and sent.

    Rejects classes with a custom `__eq__`, unless the key is used only for sorting.
    """
    if type(key) in PLAIN:
        return key

    changed: list[object] = []
    classes: set[type] = set()
    plain = sortable(key, changed, classes)
    if not sorts:
        for cls in classes:
            refuse_custom_equality(cls)

    if not changed:
        return plain

    try:
        return StopIteration, plain, dumps(key)
    except Exception as error:
        # A subclass defined inside a function cannot be pickled, but still works as its base type.
        if all(isinstance(part, (tuple, str, bytes, int, float)) for part in changed):
            return plain
        raise UserError(f"a key cannot be pickled: {error}") from error


def restored(key: Any) -> Any:
    if key.__class__ is not tuple or not key:
        return key
    if key[0] is not StopIteration:
        return key

    pickled_original = key[2]
    return pickle.loads(pickled_original)


def sortable(key: Any, changed: list[object], classes: set[type]) -> Any:
    """Returns a plain key with the same order and equality as `key`.

    Adds values whose types are lost to `changed`, and classes that may have custom comparisons to
    `classes`.
    """
    if type(key) in PLAIN:
        return key

    cls: Any = type(key)
    if cls is tuple:
        return tuple(sortable(item, changed, classes) for item in key)

    if isinstance(key, BASES) or hasattr(cls, "__dataclass_fields__"):
        classes.add(cls)

    if isinstance(key, tuple):
        if is_named_tuple(key) or keeps_class(cls):
            changed.append(key)
        return tuple(sortable(item, changed, classes) for item in key)

    if isinstance(key, (str, bytes, int, float)):
        if keeps_class(cls):
            changed.append(key)
        if isinstance(key, str):
            return str.__str__(key)
        if isinstance(key, int):
            return int.__index__(key)
        return bytes(key) if isinstance(key, bytes) else float(key)

    if is_missing(key):
        return None

    is_numpy_scalar = hasattr(key, "dtype") and hasattr(key, "item")
    if is_numpy_scalar:
        return sortable(built_in_equivalent(key), changed, classes)
    if hasattr(key, "__index__"):
        return key.__index__()

    changed.append(key)
    if isinstance(key, Decimal):
        return encode_decimal(key)

    type_name, content = type_name_and_content(key, changed, classes)
    return TAG_MARK, type_name, content


@functools.lru_cache(maxsize=1024)
def keeps_class(cls: Any) -> bool:
    """Whether a key that subclasses a plain type is pickled, so that it is restored with its class.

    Library classes are not, because the string subclasses of some parsers reference their whole
    document.
    """
    return issubclass(cls, enum.Enum) or not is_installed(cls.__module__)


@functools.lru_cache(maxsize=1024)
def has_custom_method(cls: Any, method: str) -> bool:
    """Whether a class has a hand-written comparison method, which may disagree with comparing its
    fields.
    """
    function = getattr(cls, method)
    if not isinstance(function, types.FunctionType):
        return False
    if function.__module__ in ("uuid", "datetime", "decimal", "gristmill._codec.moments"):
        return False

    # Ignore methods that `dataclasses` generated.
    code = function.__code__
    compares_classes = "__class__" in code.co_names and "NotImplemented" in code.co_names
    is_generated = code.co_filename == "<string>" and compares_classes
    return not is_generated


def refuse_custom_equality(cls: type) -> None:
    if has_custom_method(cls, "__eq__"):
        raise UserError(
            f"the class {cls.__qualname__} has its own __eq__, but keys are compared by their "
            "fields; use what that method compares as the key, as in distinct(key=lambda name: "
            "name.lower())"
        )


def class_with_custom_order(key: Any) -> type | None:
    """The first class within a key that has its own `__lt__`."""
    cls: type = type(key)
    if has_custom_method(cls, "__lt__"):
        return cls

    parts: Iterable[Any]
    if isinstance(key, tuple):
        parts = key
    elif dataclasses.is_dataclass(key):
        parts = compared_fields(key)
    else:
        return None

    for part in parts:
        found = class_with_custom_order(part)
        if found:
            return found
    return None


def check_order(last: Any, key: Any, descends: bool | list[bool]) -> None:
    """Raises if two adjacent sorted keys are out of order by their custom `__lt__`.

    `descends` may give a direction for each item.
    """
    if isinstance(descends, list):
        for last_item, item, item_descends in zip(last, key, descends):
            if fields_of(last_item) != fields_of(item):
                return check_order(last_item, item, item_descends)
        return

    cls = class_with_custom_order(key)
    if not cls:
        return

    is_in_order = key < last if descends else last < key
    if not is_in_order and fields_of(last) != fields_of(key):
        raise UserError(
            f"the class {cls.__qualname__} has its own __lt__, which orders {shown(last)} and "
            f"{shown(key)} differently from their fields; give sort_by a function that "
            "returns what that method compares"
        )


def fields_of(key: Any) -> Any:
    """The values that a key is sorted by, stripped of their classes' custom comparisons."""
    if isinstance(key, tuple):
        return [fields_of(part) for part in key]
    if dataclasses.is_dataclass(key):
        return [fields_of(part) for part in compared_fields(key)]

    for base in (str, bytes, int, float):
        if isinstance(key, base):
            return base.__repr__(key)
    return key


def compared_fields(record: Any) -> list[Any]:
    return [getattr(record, field.name) for field in dataclasses.fields(record) if field.compare]


def type_name_and_content(key: Any, changed: list[object], classes: set[type]) -> tuple[str, Any]:
    """The name of a key's type, and the value that orders keys of that type."""
    if isinstance(key, enum.Enum):
        members = list(type(key))
        if key in members:
            return type(key).__qualname__, members.index(key)
        plain_value = sortable(key.value, changed, classes)
        return type(key).__qualname__, (plain_value,)

    if isinstance(key, frozenset):
        items = (sortable(item, changed, classes) for item in key)
        return "frozenset", tuple(sorted(items, key=rank))

    if hasattr(type(key), "__dataclass_fields__"):
        fields = (sortable(value, changed, classes) for value in compared_fields(key))
        return type(key).__qualname__, tuple(fields)

    if is_interval(key):
        return "Interval", sortable((key.left, key.right, key.closed), changed, classes)

    if isinstance(key, date) and not isinstance(key, datetime):
        return "date", key.isoformat()

    tag_and_content = None
    if isinstance(key, (datetime, time, timedelta)) or is_uuid(key):
        try:
            tag_and_content = tagged(key)
        except UnsupportedValue:
            pass

    if not tag_and_content:
        raise UserError(f"keys must be {TYPES}, not {type(key).__name__}: {shown(key)}")

    tag, content = tag_and_content
    return TYPE_NAMES[tag], content


def rank(plain: Any) -> tuple[Any, ...]:
    """A sort key that orders plain keys even if their types differ.

    Its first item orders the types: others, numbers, NaN, bytes, strings, tuples.
    """
    if isinstance(plain, tuple):
        return 5, [rank(item) for item in plain]
    if isinstance(plain, (int, float)):
        is_nan = isinstance(plain, float) and math.isnan(plain)
        return (2,) if is_nan else (1, plain)
    if isinstance(plain, bytes):
        return 3, plain
    if isinstance(plain, str):
        return 4, plain
    return 0, repr(plain)


def encode_decimal(key: Decimal) -> Any:
    """Encodes a Decimal as an equal integer or float, if there is one.

    Otherwise it is encoded as the greatest integer or float below it, together with its fractional
    digits.
    """
    if not key.is_finite():
        return math.nan if key.is_nan() else float(key)

    places = -int(key.as_tuple().exponent)
    if max(places, key.adjusted()) > MAX_DIGITS:
        raise UserError(
            f"a Decimal in a key may have at most {MAX_DIGITS} digits on each side of its point; "
            f"got {shown(key)}"
        )

    numerator, denominator = key.as_integer_ratio()
    whole, rest = divmod(numerator, denominator)
    if not rest:
        return whole

    below: float = whole
    if abs(whole) < MAX_EXACT_FLOAT:
        below = float(key)
        # Comparing a Decimal with a float raises if the context traps `FloatOperation`, so convert
        # explicitly.
        if Decimal.from_float(below) == key:
            return below
        if Decimal.from_float(below) > key:
            below = next_below(below)

    fraction = rest * 10**places // denominator
    digits = str(fraction).zfill(places)
    return StopIteration, below, digits.rstrip("0")


def next_below(x: float) -> float:
    if x == 0:
        return -SMALLEST_POSITIVE_FLOAT
    (bits,) = struct.unpack("<q", struct.pack("<d", x))
    # Adjacent floats of one sign have adjacent bits, which grow with the magnitude.
    bits += -1 if x > 0 else 1
    (below,) = struct.unpack("<d", struct.pack("<q", bits))
    return float(below)


def frozen(record: Any) -> Any:
    """Converts a record to a hashable key that is equal for equal records, even if they contain
    dictionaries, lists, sets or arrays. A field that is None equals an absent one, as in a table.
    """
    if type(record) in PLAIN:
        return record

    is_collection = isinstance(record, (dict, list, tuple, set))
    is_taken_apart = is_collection or hasattr(type(record), "__dataclass_fields__")
    if is_taken_apart and type(record).__module__ not in ("builtins", "collections"):
        refuse_custom_equality(type(record))
    if isinstance(record, dict):
        fields = ((name, frozen(value)) for name, value in record.items() if value is not None)
        return b"\0dict", frozenset(fields)

    if isinstance(record, (list, tuple)):
        items = tuple(map(frozen, record))
        return (b"\0list", items) if isinstance(record, list) else items

    if hasattr(type(record), "__dataclass_fields__"):
        name = b"\0" + type(record).__qualname__.encode()
        return name, tuple(map(frozen, compared_fields(record)))

    if isinstance(record, set):
        return frozenset(record)
    if isinstance(record, bytearray):
        return bytes(record)
    if is_array(record):
        return frozen(built_in_equivalent(record))
    return record


def as_tuples(key: Any) -> Any:
    """Converts nested values to a key, like `write` in tags.rs."""
    if isinstance(key, dict):
        return tuple((name, as_tuples(key[name])) for name in sorted(key))
    if isinstance(key, (list, tuple)):
        return tuple(map(as_tuples, key))
    if is_array(key):
        return as_tuples(built_in_equivalent(key))
    return key


def is_hashable(value: Any) -> bool:
    try:
        hash(value)
    except TypeError:
        return False
    return True
