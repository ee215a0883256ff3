"""Checks what a function declares: the columns that it reads, and the types that it returns."""

from __future__ import annotations

import enum
import typing
from datetime import date, datetime, time, timedelta
from typing import TYPE_CHECKING, Any, Mapping

from gristmill._codec import arrow, schemas
from gristmill._codec.types import is_model_class, is_root_model
from gristmill._dataset.arguments import key_names, storable

if TYPE_CHECKING:
    import pyarrow as pa

# The methods whose functions get rows, and those whose functions make rows or a column.
READING = ("map", "filter", "flat_map", "with_column", "map_batches", "map_groups", "foreach")
RETURNING = ("map", "flat_map", "with_column", "map_batches", "map_groups")
# Arrow's name of the type that the writers infer for each Python type.
TYPE_NAMES = {
    str: "string",
    bytes: "binary",
    bool: "bool",
    int: "int64",
    float: "float64",
    date: "date32",
    time: "time64[us]",
    datetime: "timestamp[us]",
    timedelta: "duration[us]",
}


def names_read(method: str, reads: Any) -> tuple[str, ...] | None:
    if reads is None:
        return None
    if method not in READING:
        raise TypeError(f"reads names columns, but the function of {method} gets no rows")
    if isinstance(reads, (list, tuple)) and not reads:
        return ()

    try:
        return tuple(key_names(reads))
    except TypeError:
        raise TypeError(f"reads takes the names of columns, not {reads!r}") from None


def columns_returned(method: str, returns: Any, column: str | None) -> schemas.Columns | None:
    """`column` is the name that `with_column` gives to the function's result."""
    if returns is None:
        return None
    if method not in RETURNING:
        raise TypeError(f"returns declares columns, but the function of {method} makes none")
    if not arrow.is_installed():
        raise ModuleNotFoundError("returns needs pyarrow; install it", name="pyarrow")

    import pyarrow

    if column is not None:
        schema = [(column, arrow_type(returns))]
    elif isinstance(returns, Mapping):
        schema = [(name, arrow_type(type_)) for name, type_ in returns.items()]
    elif is_model(returns):
        schema = list(arrow_type(returns))
    elif isinstance(returns, pyarrow.Schema):
        schema = returns
    else:
        raise TypeError(
            f"returns of {method} takes the type of each column, as in "
            f"returns={{'label': str}}, or a schema of pyarrow, not {returns!r}"
        )
    return schemas.columns_in(storable(schema), schemas.DECLARED)


def is_model(type_: Any) -> bool:
    """Whether a type is a model of pydantic 2 that has fields."""
    if not (isinstance(type_, type) and is_model_class(type_)):
        return False
    return hasattr(type_, "model_fields") and not is_root_model(type_)


def types_in_model(model: Any) -> dict[str, Any]:
    """The type of each field that `model_dump` returns."""
    types = {}
    for name, field in model.model_fields.items():
        if not field.exclude:
            types[name] = field.annotation
    for name, field in model.model_computed_fields.items():
        types[name] = field.return_type
    return types


def choices_of(type_: Any) -> list[Any]:
    """The values of a `Literal` or an enum. Other types have none."""
    if typing.get_origin(type_) is typing.Literal:
        return list(typing.get_args(type_))
    if isinstance(type_, enum.EnumMeta):
        members: Mapping[str, enum.Enum] = type_.__members__
        return [member.value for member in members.values()]
    return []


def arrow_type(type_: Any, models: tuple[type, ...] = ()) -> pa.DataType:
    """`models` are the models of pydantic of which this type is a part."""
    import pyarrow

    if isinstance(type_, pyarrow.DataType):
        return type_
    if isinstance(type_, Mapping):
        return pyarrow.struct([(name, arrow_type(item, models)) for name, item in type_.items()])

    if is_model(type_):
        if type_ in models:
            raise TypeError(f"returns cannot take {type_.__name__}, which contains itself")
        return arrow_type(types_in_model(type_), (*models, type_))

    classes = set(map(type, choices_of(type_))) - {type(None)}
    if len(classes) == 1:
        return arrow_type(classes.pop())

    arguments = typing.get_args(type_)
    if typing.get_origin(type_) is list and arguments:
        return pyarrow.list_(arrow_type(arguments[0], models))

    # Any cell may be missing, so `str | None` is `str`.
    others = [argument for argument in arguments if argument is not type(None)]
    if len(arguments) == 2 and len(others) == 1:
        return arrow_type(others[0], models)

    if isinstance(type_, type) and type_ in TYPE_NAMES:
        return pyarrow.type_for_alias(TYPE_NAMES[type_])

    names = ", ".join(python_type.__name__ for python_type in TYPE_NAMES)
    raise TypeError(
        f"returns cannot take {type_!r}; it takes {names}, a list such as list[str], "
        "a dictionary of types, a model of pydantic 2, or a type of pyarrow"
    )
