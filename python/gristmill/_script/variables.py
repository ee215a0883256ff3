"""Detects variables whose value in a job is not the one that the user expects.

A variable may have changed after its function was passed to a method, or may have a different value
in another interpreter.
"""

from __future__ import annotations

import enum
import importlib
import os
import sys
import weakref
import zlib
from datetime import date, time, timedelta
from decimal import Decimal
from itertools import islice
from typing import Any, Iterator, Mapping

from gristmill._script import generators
from gristmill._script.modules import is_installed
from gristmill._script.user_warnings import warn
from gristmill._script.values import PLAIN

COLLECTIONS = (dict, list, tuple, set, frozenset)
# An outline covers at most `ITEMS` items of each collection, and `LEVELS` levels of nesting.
ITEMS = 50
LEVELS = 2
# The characters of a string that an outline covers.
CHARACTERS = 1000
# Stands in for the items of a set or dictionary that has more than `ITEMS`.
OMITTED = False


def outline(value: Any, levels: int = LEVELS) -> Any:
    """Summarises a value as plain data, to detect changes to a setting or a small collection.

    The cost is independent of its size.
    """
    try:
        return outline_of(value, levels)
    except Exception:
        # A proxy object may raise on any attribute access.
        return type(value).__name__


def outline_of(value: Any, levels: int) -> Any:
    if type(value) in PLAIN:
        if isinstance(value, (str, bytes)):
            return len(value), value[:CHARACTERS]
        return hex(value) if type(value) is int else repr(value)

    if isinstance(value, (date, time, timedelta, Decimal, enum.Enum)):
        return str(value)
    if not levels:
        return type(value).__name__

    if isinstance(value, (set, frozenset)):
        if len(value) > ITEMS:
            return len(value), OMITTED
        items = [outline(item, levels - 1) for item in value]
        return len(value), sorted(map(repr, items))

    if isinstance(value, dict):
        entries = list(islice(value.items(), ITEMS))
        if len(value) > ITEMS:
            return len(value), OMITTED

        items = [[outline(key, levels - 1), outline(item, levels - 1)] for key, item in entries]
        # Sort the items: a dictionary filled from a set has a different order in each interpreter.
        return len(value), sorted(map(repr, items))

    if isinstance(value, (list, tuple)):
        items = [outline(item, levels - 1) for item in value[:ITEMS]]
        return len(value), items

    cls = value if isinstance(value, type) else type(value)
    is_namespace = cls.__module__ in ("argparse", "types")
    if is_namespace or not is_installed(cls.__module__):
        attributes = getattr(value, "__dict__", {})
        public = {name: item for name, item in attributes.items() if not name.startswith("__")}
        return outline(public, levels)
    return cls.__name__


def checksum(module: Any, name: str) -> int:
    """Checksum of a module variable.

    Returns 0 if the value contains the module's folder, because that path differs on a cluster.
    """
    value = vars(module).get(name)
    text = repr(outline(value))

    path = getattr(module, "__file__", None) or ""
    folder = os.path.dirname(path)
    if folder and folder in text:
        return 0

    data = text.encode("utf-8", "backslashreplace")
    return zlib.crc32(data) & 0xFFFF


# For each module, the checksums that its variables had before a function ran.
initial_checksums: weakref.WeakKeyDictionary[Any, dict[str, int]] = weakref.WeakKeyDictionary()


def compare(callers_checksums: Mapping[tuple[str, str], int]) -> Iterator[Any]:
    """Warns about module variables whose checksums differ from the caller's.

    Yields the variables that are random generators.
    """
    for (module_name, name), callers_checksum in callers_checksums.items():
        try:
            module = sys.modules.get(module_name) or importlib.import_module(module_name)
        except ImportError:
            # Ignore a missing module here. If a function that imports it is called, that function
            # gets the error.
            continue

        value = vars(module).get(name)
        if generators.is_generator(value):
            yield value

        checksums = initial_checksums.setdefault(module, {})
        checksums.setdefault(name, checksum(module, name))
        if checksums[name] != callers_checksum:
            warn(
                f"{module_name}.{name} has a different value in the job than in your program, "
                f"because the job imports {module_name} anew; to send your program's values, call "
                f"cloudpickle.register_pickle_by_value({module_name})"
            )
