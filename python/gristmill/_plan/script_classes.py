"""Pickles what cloudpickle would change about the script's classes and the values in them.

These pickles call only Python and cloudpickle, so that workers of any release can load them.
"""

from __future__ import annotations

import enum
import functools
import sys
from types import ModuleType
from typing import Any

from gristmill._codec.detached import is_marker
from gristmill._plan.captures import is_imported_anew
from gristmill._script.modules import namespace_of
from gristmill._script.references import is_module


class Call:
    """Calls a function when it is unpickled."""

    def __init__(self, function: Any, *arguments: Any) -> None:
        self.reduction = function, arguments

    def __reduce__(self) -> tuple[Any, ...]:
        return self.reduction


def completed(value: Any, reduction: Any, markers: Markers) -> Any:
    """Improves on `reduction`, which cloudpickle's `reducer_override` has returned for a value."""
    if reduction is NotImplemented:
        if type(value) is functools.cached_property:
            # Before Python 3.12 it has a lock, which cannot be pickled.
            return type(value), (value.func,), {"attrname": value.attrname}
        return markers.reference_to(value) if is_marker(value) else reduction

    builder = getattr(reduction[0], "__name__", "")
    if builder == "_make_skeleton_enum":
        return with_members(value, reduction)
    if builder == "_make_skeleton_class" and vars(value).get("__slots__"):
        # Slots take effect only if the class has them when it is made.
        _, _, _, first_attributes, *_ = reduction[1]
        first_attributes["__slots__"] = value.__slots__
    return reduction


class Markers:
    """Names markers, such as `dataclasses.MISSING`, because code compares them with `is`.

    It reads the modules once for each class of marker, since a plan may hold a million of them.
    """

    def __init__(self) -> None:
        self.places: dict[type, dict[int, tuple[ModuleType, str]]] = {}

    def reference_to(self, marker: object) -> Any:
        """A marker that no module has is left to pickle."""
        cls = type(marker)
        if cls not in self.places:
            self.places[cls] = places_of(cls)

        place = self.places[cls].get(id(marker))
        return (getattr, place) if place else NotImplemented


def places_of(cls: type) -> dict[int, tuple[ModuleType, str]]:
    """The first module and name of each instance of a class, by its `id`."""
    modules: list[Any]
    if cls is object:
        # The module that has made it is not known, and has usually been imported first.
        modules = list(sys.modules.values())
    else:
        modules = [sys.modules.get(cls.__module__)]

    places: dict[int, tuple[ModuleType, str]] = {}
    for module in filter(is_module, modules):
        for name, value in list(namespace_of(module).items()):
            if type(value) is cls and is_imported_anew(module):
                places.setdefault(id(value), (module, name))
    return places


def with_members(cls: type[enum.Enum], reduction: Any) -> Any:
    """Adds an enum's aliases, and the attributes that its constructor has given to each member."""
    build, arguments, (attributes, _), *rest = reduction
    _, _, _, members, *_ = arguments

    assignments = []
    for name, member in cls.__members__.items():
        members[name] = member.value
        attributes.pop(name, None)
        for attribute, value in vars(member).items():
            is_enums_own = attribute.startswith("_") and attribute.endswith("_")
            if not is_enums_own:
                assignments.append(Call(setattr, Call(getattr, cls, name), attribute, value))

    # cloudpickle ignores the second part of a class's state, once that is unpickled.
    return (build, arguments, (attributes, assignments), *rest)
