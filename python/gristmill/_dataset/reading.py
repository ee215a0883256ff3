"""Converts the readers' filter and type arguments to the form of `Read` in
runners/src/python/plan/route.rs.
"""

from __future__ import annotations

import json
import re
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Literal, Mapping, Sequence, Tuple, Union

from gristmill._client import argument_types
from gristmill._codec.types import built_in_equivalent, tagged

Condition = Tuple[str, str, Any]
Filters = Union[Sequence[Condition], Sequence[Sequence[Condition]], None]
ColumnType = Union[type, Tuple[type, str], Literal["infer"]]
# The keys of a mapping are names, or `...` for all other columns.
Types = Union[ColumnType, Mapping[Any, ColumnType], None]

OPERATORS = ("=", "==", "!=", "<", "<=", ">", ">=", "in", "not in")
# Maximum bytes of the filters as JSON, because a job's plan is passed as one command-line argument.
MAX_BYTES = 64 << 10
INT64_LIMIT = 2**63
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


def is_filled_list(value: object) -> bool:
    return isinstance(value, (list, tuple)) and len(value) > 0


def filters_of(filters: Filters) -> list[list[Any]]:
    if filters is None:
        return []

    if not is_filled_list(filters) or not all(is_filled_list(item) for item in filters):
        raise TypeError(
            "filters must be a list such as [('day', '>=', 7)], or a list of such lists, "
            f"not {filters!r}"
        )

    is_single_list = isinstance(filters[0][0], str)
    lists: Any = [filters] if is_single_list else filters
    encoded = [list(map(condition, conditions)) for conditions in lists]
    as_json = json.dumps(encoded, separators=(",", ":"))
    if len(as_json) > MAX_BYTES:
        raise ValueError(
            f"the values of filters may take at most {MAX_BYTES >> 10} KiB; use filter or join "
            "for more"
        )
    return encoded


def is_condition(filter_: Any) -> bool:
    if not isinstance(filter_, (list, tuple)) or len(filter_) != 3:
        return False
    column, operator, _ = filter_
    return isinstance(column, str) and operator in OPERATORS


def condition(filter_: Any) -> tuple[str, str, list[Any]]:
    if not is_condition(filter_):
        raise ValueError(
            f"a filter must be (column, operator, value) with one of {', '.join(OPERATORS)}, "
            f"not {filter_!r}"
        )

    column, operator, value = filter_
    if operator not in ("in", "not in"):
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
    if type(value) in (type(None), bool, str):
        return value
    if type(value) is int and abs(value) < INT64_LIMIT:
        return value
    if type(value) is bytes:
        return "b", value.hex()
    if type(value) is int:
        return "i", repr(value)
    if type(value) is float:
        return "f", repr(value)

    tagged_value = tagged(value)
    if tagged_value:
        tag, content = tagged_value
        text = content.hex() if type(content) is bytes else str(content)
        return tag.decode(), text

    plain = built_in_equivalent(value)
    if isinstance(plain, (list, tuple, dict)):
        raise TypeError(
            f"a filter cannot compare with {value!r}; to test for one of several values, use 'in'"
        )
    return literal(plain)


def are_valid_marks(decimal: str, thousands: str | None) -> bool:
    if len(decimal) != 1 or decimal == thousands:
        return False
    if thousands and len(thousands) != 1:
        return False

    marks = decimal + (thousands or "")
    return not re.search(r"[\w+-]", marks)


def type_settings(types: Types, decimal: str, thousands: str | None) -> dict[str, Any]:
    """The settings `types` and, where they apply, `other_type` and `is_table`."""
    argument_types.check_string("decimal", decimal)
    argument_types.check_string("thousands", thousands or "")
    if not are_valid_marks(decimal, thousands):
        raise ValueError(
            f"decimal and thousands must be two different characters, not {decimal!r} and "
            f"{thousands!r}"
        )

    if types is None:
        types = {}
    elif not isinstance(types, Mapping):
        types = {...: types}

    has_custom_marks = decimal != "." or bool(thousands)
    if has_custom_marks and not types:
        raise ValueError(
            "decimal and thousands apply to columns with a type; add types={'price': float}"
        )

    marks = {"decimal": decimal, "thousands": thousands}
    settings: dict[str, Any] = {"types": {}}
    for name, type_ in types.items():
        if name is ...:
            settings["other_type"] = {**spelling("the columns", type_), **marks}
        elif isinstance(name, str):
            settings["types"][name] = {**spelling(repr(name), type_), **marks}
        else:
            raise TypeError(
                "the keys of types must be column names, or ... for all other columns, "
                f"not {name!r}"
            )

    # A batch would give all Decimals of a column the same number of digits.
    chosen = list(types.values())
    if "infer" in chosen and Decimal not in chosen:
        settings["is_table"] = True
    return settings


def spelling(subject: str, type_: Any) -> dict[str, Any]:
    """`subject` names the columns in messages."""
    if isinstance(type_, str) and type_ == "infer":
        return {"kind": "infer", "format": None}

    kind = type_
    format_ = None
    if isinstance(type_, tuple) and len(type_) == 2:
        kind, format_ = type_

    allowed_kinds = KINDS if format_ is None else (date, time, datetime)
    is_format_valid = format_ is None or isinstance(format_, str)
    if not (isinstance(kind, type) and kind in allowed_kinds and is_format_valid):
        kinds = ", ".join(kind.__name__ for kind in KINDS)
        raise TypeError(
            f"the type of {subject} must be one of {kinds}, 'infer', or a pair such as "
            f"(date, '%d.%m.%Y'), not {type_!r}"
        )

    def translated(match: re.Match[str]) -> str:
        directive = match[0]
        if directive in DIRECTIVES:
            return DIRECTIVES[directive]

        letter = match[1]
        if not letter or letter not in LETTERS:
            raise ValueError(
                f"the format of {subject} has {directive!r}, which is not a strptime directive: "
                f"{format_!r}"
            )
        return directive

    if format_:
        format_ = re.sub(r"\.%f|%(.?)", translated, format_)
    return {"kind": kind.__name__.lower(), "format": format_}
