"""Finds the rule (`_codec/rules.py`) for the values of an annotation that has an Arrow type."""

from __future__ import annotations

import enum
import sys
import typing
from collections import Counter, abc
from typing import Any, Iterable, Mapping

from gristmill._calls.function import FLAT
from gristmill._codec import rules
from gristmill._codec.rules import Rule
from gristmill._codec.types import is_model_class
from gristmill._dataset.annotations import QUALIFIERS, UNIONS, evaluated, fields_of_class, filled

# The packages whose data in `Annotated` constrains a value for pydantic.
CONSTRAINING = ("pydantic", "annotated_types")


def rule_of_rows(method: str, returns: Any, column: str | None) -> Rule | None:
    """The rule for each row of a function's results. `column` is that of `with_column`."""
    if returns is None:
        return None
    if column is not None:
        return rule_of({column: returns})

    rule = rule_of(returns)
    if rule and rule[0] == rules.ITEMS and method in FLAT:
        _, rule = rule
    return rule


def rule_of(annotation: Any) -> Rule | None:
    """None if the annotation allows all values of its type."""
    if isinstance(annotation, (str, typing.ForwardRef)):
        return rule_of(evaluated(annotation))
    if isinstance(annotation, Mapping):
        return rule_of_fields(annotation.items())
    if hasattr(annotation, "__metadata__"):
        return rule_of_annotated(annotation)
    if hasattr(annotation, "__supertype__"):
        return rule_of(annotation.__supertype__)
    if type(annotation).__name__ == "TypeAliasType":
        return rule_of(annotation.__value__)

    origin = typing.get_origin(annotation) or annotation
    arguments = typing.get_args(annotation)
    form = getattr(origin, "_name", None)
    if form in QUALIFIERS and arguments:
        return rule_of(arguments[0])
    if form == "Literal":
        return rules.ONE_OF, tuple(map(rules.plain, arguments))
    if origin in UNIONS:
        choices = tuple(rule_of(choice) for choice in arguments if choice is not type(None))
        return (rules.ANY_OF, choices) if all(choices) else None
    return rule_of_class(origin, arguments) if isinstance(origin, type) else None


def rule_of_annotated(annotation: Any) -> Rule | None:
    import pyarrow

    # A type of pyarrow takes the annotation's place.
    if any(isinstance(extra, pyarrow.DataType) for extra in annotation.__metadata__):
        return None

    packages = {type(extra).__module__.partition(".")[0] for extra in annotation.__metadata__}
    if not packages.isdisjoint(CONSTRAINING) and has_pydantic():
        return rules.VALIDATED, annotation
    return rule_of(annotation.__origin__)


def has_pydantic() -> bool:
    return hasattr(sys.modules.get("pydantic"), "TypeAdapter")


def rule_of_class(cls: type, arguments: tuple[Any, ...]) -> Rule | None:
    if issubclass(cls, enum.Enum):
        # Flags can be combined.
        values = tuple(member.value for member in cls)
        return None if issubclass(cls, enum.Flag) else (rules.ONE_OF, values)
    if is_model_class(cls):
        return rules.VALIDATED, cls

    fields = fields_of_class(cls)
    if fields:
        variables = dict(zip(getattr(cls, "__parameters__", ()), arguments))
        return rule_of_fields((name, filled(field, variables)) for name, field in fields.items())
    if not arguments or cls.__name__ == "ndarray":
        return None

    if issubclass(cls, abc.Mapping):
        cells = None if issubclass(cls, Counter) else rule_of(arguments[-1])
        both = rule_of(arguments[0]), cells
        return (rules.PAIRS, both) if any(both) else None
    if issubclass(cls, tuple) and arguments[-1] is not ...:
        return rule_of_fields((f"_{n}", item) for n, item in enumerate(arguments, 1))

    item = rule_of(arguments[0])
    return (rules.ITEMS, item) if item else None


def rule_of_fields(annotations: Iterable[tuple[str, Any]]) -> Rule | None:
    fields = tuple((name, rule_of(annotation)) for name, annotation in annotations)
    return (rules.FIELDS, fields) if any(rule for _, rule in fields) else None
