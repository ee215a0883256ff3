"""Converts the readers' filter and type arguments to the form of `Read` in
code/src/python/plan/route.rs.
"""

from __future__ import annotations

import json
import re
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Mapping, Sequence, Tuple, Union

from gristmill._codec.types import simpler, tagged

Condition = Tuple[str, str, Any]
Filters = Union[Sequence[Condition], Sequence[Sequence[Condition]], None]
Types = Union[Mapping[str, Union[type, Tuple[type, str]]], None]

OPERATORS = ("=", "==", "!=", "<", "<=", ">", ">=", "in", "not in")
# Maximum bytes of the filters as JSON, because a job's plan is passed as one command-line argument.
MAX_BYTES = 64 << 10
KINDS = (str, int, float, Decimal, bool, date, time, datetime)
# The directive letters that mean the same in `strptime` and in the Rust crate chrono.
LETTERS = "aAbBdDeFGHIjmMpRSTuUVwWyY%"
# chrono's equivalents of the other directives. `FRACTION` and `ZONE_NAME` in
# code/src/python/codec/cells.rs explain the control characters.
DIRECTIVES = {
    ".%f": "%.f",
    "%f": "\1",
    "%Z": "\2",
    "%z": "%#z",
    "%c": "%a %b %d %T %Y",
    "%x": "%D",
    "%X": "%T",
}


def filters_of(given: Filters) -> list[list[Any]]:
    if given is None:
        return []

    if (
        not isinstance(given, (list, tuple))
        or not given
        or not all(isinstance(one, (list, tuple)) and one for one in given)
    ):
        raise TypeError(
            f"filters must be a list such as [('day', '>=', 7)], or a list of such lists, not {given!r}"
        )

    lists: Any = [given] if isinstance(given[0][0], str) else given
    filters = [list(map(condition, conditions)) for conditions in lists]
    if len(json.dumps(filters, separators=(",", ":"))) > MAX_BYTES:
        raise ValueError(
            f"the values of filters may take {MAX_BYTES >> 10} KiB; use filter or join for more"
        )
    return filters


def condition(given: Any) -> tuple[str, str, list[Any]]:
    if not (
        isinstance(given, (list, tuple))
        and len(given) == 3
        and isinstance(given[0], str)
        and given[1] in OPERATORS
    ):
        raise ValueError(
            f"a filter must be (column, operator, value) with one of {', '.join(OPERATORS)}, not {given!r}"
        )

    column, operator, value = given
    if operator.endswith("in") and (
        isinstance(value, (str, bytes)) or not hasattr(value, "__iter__")
    ):
        raise TypeError(
            f"the filter {operator!r} of {column!r} needs a collection of values, not {value!r}"
        )

    if not operator.endswith("in") and value is None:
        raise ValueError(
            f"no comparison with None is true; to find missing values, write ({column!r}, 'in', [None])"
        )
    return column, operator, list(map(literal, value if operator.endswith("in") else [value]))


def literal(value: Any) -> Any:
    if type(value) in (type(None), bool, str) or (type(value) is int and abs(value) < 2**63):
        return value
    if type(value) in (int, float, bytes):
        return type(value).__name__[0], value.hex() if type(value) is bytes else repr(value)
    if found := tagged(value):
        return found[0].decode(), found[1].hex() if type(found[1]) is bytes else str(found[1])

    if isinstance(plain := simpler(value), (list, tuple, dict)):
        raise TypeError(
            f"a filter cannot compare with {value!r}; to test for one of several values, use 'in'"
        )
    return literal(plain)


def spellings_of(types: Types, decimal: str, thousands: str | None) -> dict[str, Any]:
    if (
        len(decimal) != 1
        or len(thousands or " ") != 1
        or decimal == thousands
        or re.search(r"[\w+-]", decimal + (thousands or ""))
    ):
        raise ValueError(
            f"decimal and thousands must be two different signs, not {decimal!r} and {thousands!r}"
        )

    if not types and (decimal != "." or thousands):
        raise ValueError(
            "decimal and thousands apply to columns with a type; add types={'price': float}"
        )

    return {
        name: {**spelling(name, given), "decimal": decimal, "thousands": thousands}
        for name, given in (types or {}).items()
    }


def spelling(name: str, given: Any) -> dict[str, Any]:
    kind, format_ = given if isinstance(given, tuple) and len(given) == 2 else (given, None)
    if kind not in (KINDS if format_ is None else (date, time, datetime)):
        kinds = ", ".join(kind.__name__ for kind in KINDS)
        raise TypeError(
            f"the type of {name!r} must be one of {kinds}, or a pair such as (date, '%d.%m.%Y'), not {given!r}"
        )

    def translated(found: re.Match[str]) -> str:
        if found[0] not in DIRECTIVES and not (found[1] and found[1] in LETTERS):
            raise ValueError(
                f"the format of {name!r} has {found[0]!r}, which is no directive of strptime: {format_!r}"
            )
        return DIRECTIVES.get(found[0], found[0])

    return {
        "kind": kind.__name__.lower(),
        "format": format_ and re.sub(r"\.%f|%(.?)", translated, format_),
    }
