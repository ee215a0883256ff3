"""Summarises the value of a variable, to see whether it has changed since it was captured."""

from __future__ import annotations

import enum
from datetime import date, time, timedelta
from decimal import Decimal
from itertools import islice
from typing import Any, Container

from gristmill._script.modules import is_installed
from gristmill._script.values import PLAIN

COLLECTIONS = (dict, list, tuple, set, frozenset)
# An outline describes at most `ITEMS` items of each collection, and `LEVELS` levels of nesting.
# It also has a hash of up to `HASHED_ITEMS` plain items.
ITEMS = 50
LEVELS = 2
HASHED_ITEMS = 100_000


def outline(value: Any, names: Container[str], levels: int = LEVELS) -> Any:
    """Of an object, only the attributes with these `names` count."""
    try:
        return outline_of(value, names, levels)
    except Exception:
        # A proxy object may raise on any attribute access.
        return type(value).__name__


def hash_of(collection: Any) -> int | None:
    items = tuple(islice(collection, HASHED_ITEMS))
    return hash(items) if PLAIN.issuperset(map(type, items)) else None


def outline_of(value: Any, names: Container[str], levels: int) -> Any:
    if type(value) in PLAIN:
        if isinstance(value, (str, bytes)):
            return len(value), hash(value)
        return hex(value) if type(value) is int else repr(value)

    if isinstance(value, (date, time, timedelta, Decimal, enum.Enum)):
        return str(value)
    if not levels:
        return type(value).__name__

    if isinstance(value, dict):
        keys = list(islice(value, HASHED_ITEMS))
        items = list(islice(value.values(), HASHED_ITEMS))
        return len(value), outline(keys, names, levels), outline(items, names, levels)
    if isinstance(value, COLLECTIONS):
        items = [outline(item, names, levels - 1) for item in islice(value, ITEMS)]
        return len(value), items, hash_of(value)

    cls = value if isinstance(value, type) else type(value)
    is_namespace = cls.__module__ in ("argparse", "types")
    if is_namespace or not is_installed(cls.__module__):
        attributes = getattr(value, "__dict__", {})
        used = {name: item for name, item in attributes.items() if name in names}
        return outline(used, names, levels)
    return cls.__name__
