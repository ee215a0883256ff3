"""Summarises the value of a variable, to see whether it has changed since it was captured."""

from __future__ import annotations

import enum
from datetime import date, time, timedelta
from decimal import Decimal
from itertools import islice
from typing import Any

from gristmill._script.modules import is_installed
from gristmill._script.values import PLAIN

COLLECTIONS = (dict, list, tuple, set, frozenset)
# An outline describes at most `ITEMS` items of each collection, and `LEVELS` levels of nesting.
# Of a longer collection of plain values, it has a hash.
ITEMS = 50
LEVELS = 2


def outline(value: Any, levels: int = LEVELS) -> Any:
    try:
        return outline_of(value, levels)
    except Exception:
        # A proxy object may raise on any attribute access.
        return type(value).__name__


def hash_of(items: Any) -> int | None:
    """None unless all items are plain."""
    return hash(tuple(items)) if PLAIN.issuperset(map(type, items)) else None


def outline_of(value: Any, levels: int) -> Any:
    if type(value) in PLAIN:
        if isinstance(value, (str, bytes)):
            return len(value), hash(value)
        return hex(value) if type(value) is int else repr(value)

    if isinstance(value, (date, time, timedelta, Decimal, enum.Enum)):
        return str(value)
    if not levels:
        return type(value).__name__

    if isinstance(value, (set, frozenset)):
        if len(value) > ITEMS:
            return len(value), hash_of(value)
        items = [outline(item, levels - 1) for item in value]
        return len(value), sorted(map(repr, items))

    if isinstance(value, dict):
        entries = islice(value.items(), ITEMS)
        items = [[outline(key, levels - 1), outline(item, levels - 1)] for key, item in entries]
        return len(value), items, hash_of(value), hash_of(value.values())

    if isinstance(value, (list, tuple)):
        items = [outline(item, levels - 1) for item in value[:ITEMS]]
        return len(value), items, hash_of(value)

    cls = value if isinstance(value, type) else type(value)
    is_namespace = cls.__module__ in ("argparse", "types")
    if is_namespace or not is_installed(cls.__module__):
        attributes = getattr(value, "__dict__", {})
        public = {name: item for name, item in attributes.items() if not name.startswith("__")}
        return outline(public, levels)
    return cls.__name__
