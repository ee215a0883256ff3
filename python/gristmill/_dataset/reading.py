"""Converts the readers' filter and type arguments to the form of `Read` in
runners/src/python/plan/route.rs.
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
# runners/src/python/codec/cells.rs explain the control characters.
DIRECTIVES = {
    ".%f": "%.f",
    "%f": "\1",
    "%Z": "\2",
    "%z": "%#z",
    "%c": "%a %b %d %T %Y",
    "%x": "%D",
    "%X": "%T",
}


def filters_of(filters: Filters) -> list[list[Any]]:
    if filters is None:
        return []

    if (
        not isinstance(filters, (list, tuple))
        or not filters
        or not all(isinstance(item, (list, tuple)) and item for item in filters)
    ):
        raise TypeError(
            "filters must be a list such as [('day', '>=', 7)], or a list of such lists, "
            f"not {filters!r}"
        )

    lists: Any = [filters] if isinstance(filters[0][0], str) else filters
    encoded = [list(map(condition, conditions)) for conditions in lists]
    if len(json.dumps(encoded, separators=(",", ":"))) > MAX_BYTES:
        raise ValueError(
            f"the values of filters may take at most {MAX_BYTES >> 10} KiB; use filter or join "
            "for more"
        )
    return encoded


def condition(filter_: Any) -> tuple[str, str, list[Any]]:
    if not (
        isinstance(filter_, (list, tuple))
        and len(filter_) == 3
        and isinstance(filter_[0], str)
        and filter_[1] in OPERATORS
    ):
        raise ValueError(
            f"a filter must be (column, operator, value) with one of {', '.join(OPERATORS)}, "
            f"not {filter_!r}"
        )

    column, operator, value = filter_
    if not operator.endswith("in"):
        if value is None:
            raise ValueError(
                "no comparison with None is true; "
                f"to find missing values, write ({column!r}, 'in', [None])"
            )
        return column, operator, [literal(value)]

    if isinstance(value, (str, bytes)) or not hasattr(value, "__iter__"):
        raise TypeError(
            f"the filter {operator!r} of {column!r} needs a collection of values, not {value!r}"
        )
    return column, operator, list(map(literal, value))


def literal(value: Any) -> Any:
    if type(value) in (type(None), bool, str) or (type(value) is int and abs(value) < 2**63):
        return value
    if type(value) is bytes:
        return "b", value.hex()
    if type(value) in (int, float):
        return type(value).__name__[0], repr(value)

    found = tagged(value)
    if found:
        tag = found[0].decode()
        content = found[1]
        return tag, content.hex() if type(content) is bytes else str(content)

    plain = simpler(value)
    if isinstance(plain, (list, tuple, dict)):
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
            f"decimal and thousands must be two different characters, not {decimal!r} and "
            f"{thousands!r}"
        )

    if not types and (decimal != "." or thousands):
        raise ValueError(
            "decimal and thousands apply to columns with a type; add types={'price': float}"
        )

    return {
        name: {**spelling(name, type_), "decimal": decimal, "thousands": thousands}
        for name, type_ in (types or {}).items()
    }


def spelling(name: str, type_: Any) -> dict[str, Any]:
    kind = type_
    format_ = None
    if isinstance(type_, tuple) and len(type_) == 2:
        kind, format_ = type_
    if kind not in (KINDS if format_ is None else (date, time, datetime)):
        kinds = ", ".join(kind.__name__ for kind in KINDS)
        raise TypeError(
            f"the type of {name!r} must be one of {kinds}, or a pair such as (date, '%d.%m.%Y'), "
            f"not {type_!r}"
        )

    def translated(directive: re.Match[str]) -> str:
        if directive[0] not in DIRECTIVES and not (directive[1] and directive[1] in LETTERS):
            raise ValueError(
                f"the format of {name!r} has {directive[0]!r}, which is not a strptime directive: "
                f"{format_!r}"
            )
        return DIRECTIVES.get(directive[0], directive[0])

    if format_:
        format_ = re.sub(r"\.%f|%(.?)", translated, format_)
    return {"kind": kind.__name__.lower(), "format": format_}
