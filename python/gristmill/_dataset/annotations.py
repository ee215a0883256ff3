"""Finds the Arrow type of a Python annotation, for `returns`.

Where the writers infer a type from values of the annotated type, it is that type. A dictionary
with any keys becomes a map. Any cell may be None, so `str | None` is `str`.
"""

from __future__ import annotations

import dataclasses
import enum
import os
import sys
import types
import typing
from collections import Counter, abc
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Iterable, Mapping, Sequence

from gristmill._codec import arrow
from gristmill._codec.declared_columns import REQUIRED, unmarked
from gristmill._codec.types import is_model_class, is_root_model

if TYPE_CHECKING:
    import pyarrow as pa

# Arrow's name of the type that the writers infer for each Python type. A subclass comes first.
TYPE_NAMES: dict[type, str] = {
    str: "string",
    bytes: "binary",
    bool: "bool",
    int: "int64",
    float: "float64",
    datetime: "timestamp[us]",
    date: "date32",
    time: "time64[us]",
    timedelta: "duration[us]",
}
OTHER_TYPE_NAMES: dict[type, str] = {bytearray: "binary", os.PathLike: "string"}
# The digits after the point of a Decimal whose annotation does not give them, as in Spark.
DECIMAL_SCALE = 18
# The classes with which pydantic only constrains a value, by the ends of their names.
PYDANTIC_CLASSES = {"Datetime": datetime, "Date": date, "Url": str, "Dsn": str, "EmailStr": str}
# The forms that say something about a field, and nothing about its type.
QUALIFIERS = ("Required", "NotRequired", "ReadOnly", "Final")
UNIONS = (typing.Union, getattr(types, "UnionType", typing.Union))


def arrow_type(annotation: Any) -> Any:
    import pyarrow

    return unmarked(pyarrow.field("", marked_type(annotation))).type


def marked_type(annotation: Any, outer: tuple[Any, ...] = (), extras: Sequence[Any] = ()) -> Any:
    """The type, in which the fields that a class requires are marked.

    `outer` has the annotations that contain this one, and `extras` its `Annotated` data.
    """
    import pyarrow

    chosen = [item for item in (annotation, *extras) if isinstance(item, pyarrow.DataType)]
    if chosen:
        return chosen[0]
    if any(annotation is other for other in outer):
        name = getattr(annotation, "__name__", annotation)
        raise TypeError(f"returns cannot take {name}, which contains itself")
    outer = (*outer, annotation)

    if isinstance(annotation, (str, typing.ForwardRef)):
        return marked_type(evaluated(annotation), outer, extras)
    if isinstance(annotation, Mapping):
        return pyarrow.struct([(name, marked_type(a, outer)) for name, a in annotation.items()])
    if hasattr(annotation, "__metadata__"):
        return marked_type(annotation.__origin__, outer, (*annotation.__metadata__, *extras))
    if hasattr(annotation, "__supertype__"):
        return marked_type(annotation.__supertype__, outer, extras)
    if type(annotation).__name__ == "TypeAliasType":
        return marked_type(annotation.__value__, outer, extras)

    origin = typing.get_origin(annotation) or annotation
    arguments = typing.get_args(annotation)
    form = getattr(origin, "_name", None)
    if form in QUALIFIERS and arguments:
        return marked_type(arguments[0], outer, extras)
    if form == "Literal":
        return one_type(annotation, [type(value) for value in arguments], outer, extras)
    if origin in UNIONS:
        return one_type(annotation, arguments, outer, extras)

    found = None
    if isinstance(origin, type):
        found = type_of_class(origin, arguments, outer, extras)
    if found is None:
        raise TypeError(
            f"returns cannot take {annotation!r}; it takes types such as str, list[float] and "
            "dict[str, int], a class with annotated fields, or a type of pyarrow"
        )
    return found


def type_of_class(
    cls: type, arguments: tuple[Any, ...], outer: tuple[Any, ...], extras: Sequence[Any]
) -> pa.DataType | None:
    if issubclass(cls, enum.Enum):
        return one_type(cls, [type(member.value) for member in cls], outer, extras)
    if is_model_class(cls):
        return type_of_model(cls, outer)

    fields = fields_of_class(cls)
    if fields:
        # In `Box[int]`, `int` stands for the type variable of the class.
        variables = dict(zip(getattr(cls, "__parameters__", ()), arguments))
        fields = {name: filled(field, variables) for name, field in fields.items()}
        required = {name: fields[name] for name in fields_without_default(cls)}
        return with_marks(marked_type(fields, outer), required)
    if arguments:
        return type_of_collection(cls, arguments, outer)
    return type_of_scalar(cls, extras)


def type_of_scalar(cls: type, extras: Sequence[Any]) -> pa.DataType | None:
    import pyarrow

    package, _, _ = cls.__module__.partition(".")
    if package == "numpy" and hasattr(cls, "itemsize") and cls.__name__ != "ndarray":
        return pyarrow.from_numpy_dtype(cls)
    if package.startswith("pydantic"):
        if cls.__name__ == "AwareDatetime":
            return pyarrow.timestamp("us", "UTC")
        for ending, plain_class in PYDANTIC_CLASSES.items():
            if cls.__name__.endswith(ending):
                cls = plain_class

    if issubclass(cls, Decimal):
        scale = constraint(extras, "decimal_places")
        if scale is None:
            return pyarrow.decimal128(arrow.DECIMAL_DIGITS, DECIMAL_SCALE)
        return pyarrow.decimal128(constraint(extras, "max_digits") or arrow.DECIMAL_DIGITS, scale)

    from uuid import UUID

    # pyarrow has had a type for UUIDs since version 18.
    if issubclass(cls, UUID) and hasattr(pyarrow, "uuid"):
        return pyarrow.uuid()

    for base, name in {**TYPE_NAMES, **OTHER_TYPE_NAMES}.items():
        if issubclass(cls, base):
            return pyarrow.type_for_alias(name)
    return None


def constraint(extras: Sequence[Any], name: str) -> Any:
    """The value of one of pydantic's constraints, or None."""
    for extra in extras:
        for holder in (extra, *getattr(extra, "metadata", ())):
            if getattr(holder, name, None) is not None:
                return getattr(holder, name)
    return None


def type_of_collection(
    cls: type, arguments: tuple[Any, ...], outer: tuple[Any, ...]
) -> pa.DataType | None:
    import pyarrow

    if cls.__name__ == "ndarray":
        # The arguments are a shape, and a `dtype` with the class of the items.
        arguments = typing.get_args(arguments[-1]) or arguments
    if issubclass(cls, Counter):
        arguments = (arguments[0], int)

    if issubclass(cls, abc.Mapping):
        return pyarrow.map_(marked_type(arguments[0], outer), marked_type(arguments[-1], outer))

    if issubclass(cls, tuple) and arguments[-1] is not ...:
        items = [marked_type(argument, outer) for argument in arguments]
        if len(set(items)) > 1:
            return pyarrow.struct([(f"_{n + 1}", item) for n, item in enumerate(items)])
    if issubclass(cls, (abc.Iterable, abc.AsyncIterable)):
        return pyarrow.list_(marked_type(arguments[0], outer))
    return None


def one_type(
    whole: Any, choices: Sequence[Any], outer: tuple[Any, ...], extras: Sequence[Any]
) -> pa.DataType:
    """The type that holds the values of all choices."""
    import pyarrow

    present = [choice for choice in choices if choice is not type(None)]
    found = list(dict.fromkeys(marked_type(choice, outer, extras) for choice in present))
    if len(found) == 1:
        return found[0]
    if set(found) == {pyarrow.int64(), pyarrow.float64()}:
        return pyarrow.float64()

    if found and all(map(pyarrow.types.is_struct, found)):
        fields: dict[str, list[Any]] = {}
        for struct in found:
            for field in struct:
                fields.setdefault(field.name, []).append(field.type)
        return pyarrow.struct({name: one_type(whole, f, outer, ()) for name, f in fields.items()})
    raise TypeError(f"returns cannot take {whole!r}, because a column has one type; choose one")


def type_of_model(model: Any, outer: tuple[Any, ...]) -> pa.DataType | None:
    """The type of what `model_dump` returns. None for a model of pydantic 1."""
    import pyarrow

    if not hasattr(model, "model_fields"):
        return None

    fields = {}
    for name, field in model.model_fields.items():
        if not field.exclude:
            fields[name] = marked_type(field.annotation, outer, field.metadata)
    for name, field in model.model_computed_fields.items():
        fields[name] = marked_type(field.return_type, outer)
    if is_root_model(model):
        return fields["root"]

    declared = model.model_fields.items()
    required = {name: field.annotation for name, field in declared if field.is_required()}
    return with_marks(pyarrow.struct(fields), required)


def with_marks(struct: pa.DataType, required: dict[str, Any]) -> pa.DataType:
    """`required` has the annotations of fields without a default. Optional ones get no mark."""
    import pyarrow

    names = {name for name, annotation in required.items() if not takes_none(annotation)}
    fields = [field.with_metadata(REQUIRED) if field.name in names else field for field in struct]
    return pyarrow.struct(fields)


def takes_none(annotation: Any) -> bool:
    if hasattr(annotation, "__metadata__"):
        return takes_none(annotation.__origin__)
    if type(annotation).__name__ == "TypeAliasType":
        return takes_none(annotation.__value__)

    origin = typing.get_origin(annotation)
    form = getattr(origin, "_name", None)
    if origin in UNIONS or form in (*QUALIFIERS, "Literal"):
        # Where annotations are text, a TypedDict does not see `NotRequired` itself.
        return form == "NotRequired" or any(map(takes_none, typing.get_args(annotation)))
    return annotation is None or annotation is type(None)


def fields_without_default(cls: Any) -> Iterable[str]:
    """For a dataclass, a named tuple or a TypedDict."""
    if dataclasses.is_dataclass(cls):
        return [
            field.name
            for field in dataclasses.fields(cls)
            if field.default is field.default_factory is dataclasses.MISSING
        ]
    if issubclass(cls, tuple):
        defaults = getattr(cls, "_field_defaults", ())
        return [name for name in getattr(cls, "_fields", ()) if name not in defaults]

    # A TypedDict of Python 3.8 does not know whether its bases are total.
    names: Iterable[str] = getattr(cls, "__required_keys__", ())
    return names


def fields_of_class(cls: type) -> dict[str, Any]:
    """The annotations of a dataclass, a named tuple or a TypedDict. Other classes have none."""
    if dataclasses.is_dataclass(cls):
        names = [field.name for field in dataclasses.fields(cls)]
    elif issubclass(cls, tuple) or hasattr(cls, "__total__"):
        names = list(getattr(cls, "_fields", None) or getattr(cls, "__annotations__", ()))
    else:
        return {}

    try:
        hints = hints_of(cls, None)
    except NameError:
        # The class may name another that a function has defined.
        hints = hints_in_caller(cls, cls.__name__)
    return {name: hints.get(name, Any) for name in names}


def filled(annotation: Any, variables: dict[Any, Any]) -> Any:
    if isinstance(annotation, typing.TypeVar):
        return variables.get(annotation, annotation)

    parameters = getattr(annotation, "__parameters__", ()) if variables else ()
    if not parameters or not typing.get_origin(annotation):
        return annotation
    return annotation[tuple(variables.get(parameter, parameter) for parameter in parameters)]


def evaluated(text: Any) -> Any:
    def annotated() -> None:
        """Lets `typing` evaluate the text."""

    annotated.__annotations__ = {"return": text}
    return hints_in_caller(annotated, repr(text))["return"]


def hints_in_caller(owner: Any, label: str) -> dict[str, Any]:
    """Evaluates annotations with the names of the code that has called the Dataset's method."""
    frame = sys._getframe()
    while frame.f_back and str(frame.f_globals.get("__name__")).startswith("gristmill."):
        frame = frame.f_back

    from uuid import UUID

    names = {**vars(typing), "UUID": UUID, **frame.f_globals, **frame.f_locals}
    try:
        return hints_of(owner, names)
    except (NameError, SyntaxError) as error:
        raise TypeError(f"returns cannot evaluate the annotation of {label}: {error}") from None


def hints_of(owner: Any, names: dict[str, Any] | None) -> dict[str, Any]:
    if sys.version_info >= (3, 9):
        return typing.get_type_hints(owner, None, names, include_extras=True)
    return typing.get_type_hints(owner, None, names)
