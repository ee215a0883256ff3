"""Checks the types that `cast` takes."""

from __future__ import annotations

import typing
from datetime import date, datetime, time, timedelta
from typing import Any, Mapping

from gristmill._codec import arrow, schemas
from gristmill._codec.cells import INT64
from gristmill._codec.conversions import Target
from gristmill._codec.nested import LISTS
from gristmill._dataset.annotations import arrow_type
from gristmill._dataset.arguments import names_in, storable
from gristmill._plan.nodes import Cast

PYTHON_TARGETS = {
    str: Target("text", "str"),
    bytes: Target("bytes", "bytes"),
    bool: Target("bool", "bool"),
    int: Target("integer", "int64", values=INT64),
    float: Target("float", "float", size=64),
    date: Target("date", "date"),
    time: Target("time", "time"),
    datetime: Target("timestamp", "datetime"),
    timedelta: Target("duration", "timedelta"),
}
# The names by which pyarrow knows these types.
ALIASES: dict[type, str] = {
    str: "string",
    bytes: "binary",
    bool: "bool",
    int: "int64",
    float: "double",
    date: "date32",
    time: "time64[us]",
    datetime: "timestamp[us]",
    timedelta: "duration[us]",
}
# The kind of target for the names of Arrow's types that have no parameters.
KINDS = {
    **dict.fromkeys(("string", "large_string", "string_view"), "text"),
    **dict.fromkeys(("binary", "large_binary", "binary_view"), "bytes"),
    "bool": "bool",
    "date": "date",
}


def cast_of(types: Mapping[str, Any], is_strict: bool) -> Cast:
    if not isinstance(types, Mapping):
        raise TypeError(f"cast takes a dictionary such as {{'sold': int}}, not {types!r}")

    names = names_in(list(types), "cast")
    targets = {name: target_of(types[name]) for name in names}
    columns: schemas.Columns = {}
    for name in names:
        alias = ALIASES.get(types[name]) if isinstance(types[name], type) else None
        if alias:
            columns[name] = schemas.column_of_alias(alias, schemas.DECLARED)

    others = [name for name in names if name not in columns]
    if others and arrow.is_installed():
        schema = storable([(name, arrow_type(types[name])) for name in others])
        columns.update(schemas.columns_in(schema, schemas.DECLARED))
    return Cast(targets, {name: columns.get(name, schemas.Column()) for name in names}, is_strict)


def target_of(type_: Any) -> Target:
    if isinstance(type_, type) and type_ in PYTHON_TARGETS:
        return PYTHON_TARGETS[type_]

    arguments = typing.get_args(type_)
    if typing.get_origin(type_) is list and arguments:
        item = target_of(arguments[0])
        return Target("list", f"list[{item.name}]", item=item)

    is_arrow = type(type_).__module__.startswith("pyarrow") and hasattr(type_, "num_fields")
    target = target_of_arrow(type_) if is_arrow else None
    if target is None:
        names = ", ".join(python_type.__name__ for python_type in PYTHON_TARGETS)
        raise TypeError(
            f"cannot cast to {type_!r}; cast takes {names}, a list such as list[str], or pyarrow's "
            "type for such values, as in pyarrow.int32() and pyarrow.decimal128(9, 2)"
        )
    return target


def target_of_arrow(type_: Any) -> Target | None:
    family = arrow.name_of(type_)
    name = str(type_)
    if family in KINDS:
        return Target(KINDS[family], name)

    if family == "int":
        half = 2 ** (type_.bit_width - 1)
        return Target("integer", name, values=range(-half, half))
    if family == "uint":
        return Target("integer", name, values=range(2**type_.bit_width))
    if family in ("halffloat", "float", "double"):
        return Target("float", f"float{type_.bit_width}", size=type_.bit_width)
    if family == "decimal":
        return Target("decimal", name, size=type_.precision, scale=type_.scale)

    if family in ("timestamp", "time", "duration"):
        return Target(family, name, unit=type_.unit, zone=getattr(type_, "tz", None))
    if family == "dictionary":
        return target_of(type_.value_type)
    if family in LISTS:
        size = getattr(type_, "list_size", None)
        return Target("list", name, size=size, item=target_of(type_.value_type))
    return None
