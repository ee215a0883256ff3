"""Checks the values that `returns` allows beyond their types: those of a `Literal` or an enum, and
those that pydantic accepts.

A rule is a plain tuple, because plans hold it. None always passes, as in any column.
"""

from __future__ import annotations

import functools
from typing import Any, Callable, Iterable, Mapping, Tuple

from gristmill._codec.types import UnsupportedValue, built_in_equivalent
from gristmill._script.values import shown

# A kind, and what it needs.
Rule = Tuple[str, Any]
# Raises a ValueError for a value that breaks a rule.
Check = Callable[[Any], None]

# The kinds. These have the allowed values, and an annotation for pydantic.
ONE_OF = "one of"
VALIDATED = "validated"
# Has rules of which one must hold.
ANY_OF = "any of"
# Has the rule of a list's items.
ITEMS = "items"
# Has the name and the rule, or None, of each field of a struct. A tuple gives them in this order.
FIELDS = "fields"
# Has the rules of a map's keys and values, each of which may be None.
PAIRS = "pairs"

# The errors of pydantic that concern only the shape of a value. The column's type decides that.
# pydantic 2.10 calls the fields of a named tuple arguments.
SHAPE_ERRORS = ("_type", "missing", "extra_forbidden", "is_instance_of", "_argument")


def refusal(value: Any, reason: str) -> ValueError:
    return ValueError(f"returns does not allow {shown(value)}: {reason}")


def plain(value: Any) -> Any:
    if type(value) in (dict, list, tuple, str, int):
        return value
    try:
        return built_in_equivalent(value)
    except UnsupportedValue:
        return value


def check_for(rule: Rule | None) -> Check:
    """The check expects a value that fits the column's type."""
    if rule is None:
        return lambda _: None

    kind, detail = rule
    check = CHECKS[kind](detail)
    return lambda value: None if value is None else check(value)


def one_of(allowed: tuple[Any, ...]) -> Check:
    # The column's type turns "3" into 3, or the reverse.
    texts = set(map(str, allowed))

    def check(value: Any) -> None:
        cell = plain(value)
        if cell is not None and cell not in allowed and str(cell) not in texts:
            raise refusal(value, f"it takes only {shown(list(allowed))}")

    return check


def any_of(rules: tuple[Rule, ...]) -> Check:
    *others, last = map(check_for, rules)

    def check(value: Any) -> None:
        for other in others:
            try:
                return other(value)
            except ValueError:
                continue
        last(value)

    return check


def items(rule: Rule) -> Check:
    check_item = check_for(rule)

    def check(value: Any) -> None:
        for item in plain(value) or ():
            check_item(item)

    return check


def fields(rules: tuple[tuple[str, Rule | None], ...]) -> Check:
    checks = {name: check_for(rule) for name, rule in rules}

    def check(value: Any) -> None:
        cells = plain(value)
        if type(cells) is not dict:
            cells = dict(zip(checks, cells or ()))
        for name, check_cell in checks.items():
            check_cell(cells.get(name))

    return check


def pairs(rules: tuple[Rule | None, Rule | None]) -> Check:
    check_key, check_cell = map(check_for, rules)

    def check(value: Any) -> None:
        container = plain(value) or ()
        found: Iterable[Any] = container.items() if type(container) is dict else container
        for key, cell in found:
            check_key(key)
            check_cell(cell)

    return check


def validated(annotation: Any) -> Check:
    import inspect

    import pydantic  # type: ignore[import-not-found,unused-ignore]

    validate = pydantic.TypeAdapter(annotation).validate_python
    # The columns have the names of the fields, and not their aliases. This needs pydantic 2.11.
    if "by_name" in inspect.signature(validate).parameters:
        validate = functools.partial(validate, by_name=True)

    def check(value: Any) -> None:
        # A model has validated itself.
        if type(value) is annotation:
            return

        try:
            validate(plain(value))
        except pydantic.ValidationError as failure:
            for error in filter(is_about_value, failure.errors()):
                place = "".join(f"{part}: " for part in error["loc"])
                raise refusal(error["input"], place + error["msg"]) from None

    return check


def is_about_value(error: Mapping[str, Any]) -> bool:
    return error["input"] is not None and not error["type"].endswith(SHAPE_ERRORS)


CHECKS: dict[str, Callable[[Any], Check]] = {
    ONE_OF: one_of,
    VALIDATED: validated,
    ANY_OF: any_of,
    ITEMS: items,
    FIELDS: fields,
    PAIRS: pairs,
}
