"""Keys and values as lines of a job's output."""

from __future__ import annotations

import json

from gristmill_large_group import LargeGroup


def field(value: object) -> str:
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, bytes):
        return text_of(value)
    if isinstance(value, (tuple, list, dict, LargeGroup)):
        try:
            return json.dumps(value, ensure_ascii=False, default=as_plain)
        except (TypeError, ValueError):
            return repr(value)
    return str(value)


def text_of(value: bytes | bytearray) -> str:
    return value.decode("utf-8", "surrogateescape")


def as_plain(value: object) -> object:
    """A value of a type that JSON does not have."""
    if isinstance(value, (bytes, bytearray)):
        return text_of(value)
    if isinstance(value, LargeGroup):
        return list(value)
    raise TypeError


def line_of(key: object, value: object) -> str:
    """A line of the output: key, tab, value. If one of them is None, only the other."""
    if value is None:
        return ("" if key is None else field(key)) + "\n"
    if key is None:
        return field(value) + "\n"
    return f"{field(key)}\t{field(value)}\n"
