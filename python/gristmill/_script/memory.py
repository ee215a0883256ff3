"""Detects a function that remembers something from one call to the next.

It compares all that the function can reach with what that was before the first call. Any change is
state, except for loading a model or a client, and for what `known_libraries.py` leaves out.
"""

from __future__ import annotations

import enum
import functools
import inspect
import sys
from itertools import chain
from time import perf_counter
from types import (
    BuiltinMethodType,
    CodeType,
    FunctionType,
    MethodType,
    MethodWrapperType,
    ModuleType,
    WrapperDescriptorType,
)
from typing import Any, Iterator

from gristmill._script import generators
from gristmill._script.assignments import assigned_from_arguments
from gristmill._script.bytecode import all_code, names_in, operands
from gristmill._script.holdings import (
    ABSENT,
    Attributes,
    Content,
    Difference,
    Holding,
    Items,
    Length,
    Path,
    Variable,
    is_special,
)
from gristmill._script.known_libraries import (
    is_cache,
    is_data,
    is_without_state,
    mark_of,
    package_of,
)
from gristmill._script.modules import namespace_of
from gristmill._script.references import (
    CONTAINERS,
    WRAPPED,
    Kind,
    Reference,
    Visitor,
    attributes_of,
    has_only_atoms,
    is_user_class,
    is_user_function,
    module_variables,
)
from gristmill._script.values import IMMUTABLE

# Beyond this many objects, and in a collection with more items, values are compared by digests.
MAX_HOLDINGS = 2000
MAX_ITEMS = 200
# Comparing large values may take this share of the time, beyond `QUICK_SECONDS` for each task.
COSTLY_SHARE = 0.05
QUICK_SECONDS = 5e-4
# A collection that gains more models or clients than this remembers its records.
MAX_LOADED_ITEMS = 16
IMPORTERS = {"__import__", "import_module"}
# Classes whose instances have nothing but their attributes and items.
TRANSPARENT = (object, *CONTAINERS, *IMMUTABLE, functools.partial, BaseException)


class Survey(Visitor[Path]):
    """Makes a holding for each object that a function can reach."""

    def __init__(self, function: object) -> None:
        super().__init__()
        self.quick: list[Holding] = []
        self.costly: list[Holding] = []
        self.codes: list[CodeType] = []
        # The iterators, and those that calls surely advance. Most do not show their position.
        self.iterators: list[Path] = []
        self.advanced: list[Path] = []
        self.overflow: list[object] = []

        is_builtin = type(function) is BuiltinMethodType
        self.add_root(function, Path("its object" if is_builtin else "self", ""))
        self.walk()
        if any("next" in names_in(code) for code in self.codes):
            self.advanced += self.iterators
        if self.overflow:
            self.costly.append(Content(self.overflow, Path("one of its many objects", "")))

    def hold(self, holding: Holding) -> None:
        holdings = self.costly if holding.path.is_in_library else self.quick
        holdings.append(holding)

    def follow(self, reference: Reference, context: Path) -> Path | None:
        kind, name, value, owner = reference
        if kind is Kind.IMPORT:
            return None
        if type(owner) is FunctionType and not is_user_function(owner):
            # The wrapper of a library's decorator holds the user's function, and its own state.
            is_code = type(value) in (FunctionType, functools.partial)
            return context if is_code or is_user_class(type(value)) else None

        if kind is Kind.MODULE_VARIABLE:
            path = Path(f"{owner.__name__}.{name}", name)
            self.hold(Variable(namespace_of(owner), name, path))
            return path
        if kind in (Kind.CELL, Kind.GLOBAL, Kind.DEFAULT):
            return context.to_variable(name)
        if kind in (Kind.ITEM, Kind.ARGUMENT):
            return context.to_item(name)

        if kind is Kind.HELD:
            return context if name in WRAPPED else None
        if kind is Kind.ATTRIBUTE:
            is_internal = is_special(name) and type(value) is not FunctionType
            return None if is_internal else context.to_attribute(name)
        return context

    def enter(self, value: Any, context: Path) -> bool:
        cls = type(value)
        if cls is FunctionType:
            if is_user_function(value):
                self.enter_function(value)
        elif issubclass(cls, type):
            if is_user_class(value):
                self.hold(Attributes(value, Path(value.__name__, value.__name__)))
        elif cls is MethodWrapperType and value.__name__ == "__next__":
            self.advanced.append(context)
        elif has_state(value):
            if len(self.quick) + len(self.costly) >= MAX_HOLDINGS:
                self.overflow.append(value)
                return False
            self.enter_object(value, context)
        return True

    def enter_function(self, function: FunctionType) -> None:
        code = function.__code__
        self.codes.append(code)
        for name in operands(code, "STORE_GLOBAL", "DELETE_GLOBAL", "LOAD_GLOBAL"):
            is_builtin = name not in function.__globals__
            if not is_builtin or name in operands(code, "STORE_GLOBAL"):
                self.hold(Variable(function.__globals__, name, Path(name, name)))
        for name, cell in zip(code.co_freevars, function.__closure__ or ()):
            self.hold(Variable(cell, name, Path(name, name)))
        self.hold(Attributes(function, Path(code.co_name, code.co_name)))

        if not IMPORTERS.isdisjoint(names_in(code)):
            modules = [sys.modules.get(text) for text in code.co_consts if type(text) is str]
            for reference in module_variables(modules, names_in(code)):
                self.add(reference, Path("", ""))

    def enter_object(self, value: Any, path: Path) -> None:
        cls = type(value)
        is_of_library = not is_user_class(cls) and not cls.__name__.endswith("Namespace")
        if mark_of(value) is not None:
            self.costly.append(Content(value, path))
            return
        if type(getattr(cls, "__next__", None)) is WrapperDescriptorType:
            self.iterators.append(path)
            self.hold(Length(value, path))
            return

        for container in CONTAINERS:
            if issubclass(cls, container):
                self.enter_collection(value, container, path)
                if not attributes_of(value):
                    return

        if not is_transparent(cls):
            self.costly.append(Content(value, path))
        elif is_of_library:
            self.enter_library_object(value, path._replace(is_in_library=True))
        if not is_of_library:
            self.hold(Attributes(value, path))

    def enter_collection(self, collection: Any, container: Any, path: Path) -> None:
        if container.__len__(collection) <= MAX_ITEMS:
            if container not in (tuple, frozenset):
                self.hold(Items(collection, container, path))
            return

        self.hold(Length(collection, path))
        if has_only_atoms(collection, container):
            self.costly.append(Items(collection, container, path))
        else:
            self.costly.append(Content(collection, path))

    def enter_library_object(self, value: object, path: Path) -> None:
        attributes = Attributes(value, path)
        self.hold(attributes)
        for name, attribute in attributes.old.items():
            if not is_cache(name) and attribute is not ABSENT:
                self.add(Reference(Kind.ATTRIBUTE, name, attribute, value), path)

    def item_count(self, collection: Any, container: Any) -> int:
        size: int = container.__len__(collection)
        return size if size <= MAX_ITEMS else 0


def has_state(value: object) -> bool:
    """Whether an object can change in a way that matters."""
    cls = type(value)
    if cls in IMMUTABLE or issubclass(cls, (ModuleType, enum.Enum)) or generators.name_of(value):
        return False
    if inspect.isroutine(value) or cls is property:
        return False
    return mark_of(value) is not None or not is_without_state(value)


def is_transparent(cls: type) -> bool:
    """Whether no compiled base class holds a part of an instance."""
    if issubclass(cls, tuple(CONTAINERS)):
        return True
    for base in cls.__mro__:
        constructor = vars(base).get("__new__")
        if constructor is not None and not isinstance(constructor, staticmethod):
            return base in TRANSPARENT or base.__name__ == "SimpleNamespace"
    return True


class Memory:
    """What a function holds before its calls."""

    def __init__(self, function: object) -> None:
        self.function = function
        self.change: Path | None = None
        self.loaded_items = 0
        # The private attributes of libraries' objects that have changed once.
        self.warmed: set[tuple[int, str]] = set()
        self.has_compared_all = False
        self.take_survey()

    def take_survey(self) -> None:
        started = perf_counter()
        self.survey = Survey(self.function)
        self.module_count = len(sys.modules)
        self.costly_seconds = 0.0
        self.next_comparison = started + (perf_counter() - started) / COSTLY_SHARE

    def find_change(self, is_final: bool = False) -> Path | None:
        """The path of something that the function remembers.

        `is_final` means that results are about to be handed on, and no later look is certain.
        """
        if self.change:
            return self.change

        survey = self.survey
        differences = [found for holding in survey.quick for found in holding.differences()]
        # A function may have imported one of the user's modules, with variables of its own.
        needs_survey = bool(differences) or len(sys.modules) != self.module_count
        if survey.costly and (needs_survey or self.is_comparison_due(is_final)):
            differences += self.compare_costly()
            self.has_compared_all |= is_final

        if differences or needs_survey or survey.advanced:
            self.change = next(chain(self.state_among(differences), survey.advanced), None)
            if not self.change:
                self.take_survey()
        return self.change

    def is_comparison_due(self, is_final: bool) -> bool:
        if is_final and (self.costly_seconds < QUICK_SECONDS or not self.has_compared_all):
            return True
        return perf_counter() >= self.next_comparison

    def compare_costly(self) -> list[Difference]:
        started = perf_counter()
        differences = [found for holding in self.survey.costly for found in holding.differences()]
        self.costly_seconds = perf_counter() - started
        self.next_comparison = started + self.costly_seconds / COSTLY_SHARE
        return differences

    def state_among(self, differences: list[Difference]) -> Iterator[Path]:
        # A flag such as `is_loaded` counts as part of what was loaded with it.
        flags = []
        has_loaded = False
        for difference in differences:
            if self.is_caching(difference):
                continue
            if not self.may_be_loading(difference):
                yield difference.path
            elif type(difference.new) in IMMUTABLE:
                flags.append(difference.path)
            else:
                has_loaded = True

        if not has_loaded:
            yield from flags

    def is_caching(self, difference: Difference) -> bool:
        path, name, old, _, owner = difference
        if name is None or owner is None:
            return False

        is_cached_property = old is ABSENT and inspect.ismethoddescriptor(
            inspect.getattr_static(type(owner), name, None)
        )
        if is_cached_property:
            return True
        if not path.is_in_library:
            return False
        if is_cache(name):
            return True

        # A library may prepare a private attribute in its first call.
        is_first_change = (id(owner), name) not in self.warmed
        self.warmed.add((id(owner), name))
        return name.startswith("_") and is_first_change

    def may_be_loading(self, difference: Difference) -> bool:
        path, name, old, new, _ = difference
        if new is ABSENT or not is_unset(old):
            return False

        if name is None:
            self.loaded_items += 1
            is_of_library = bool(package_of(new)) and not is_data(new)
            return is_of_library and self.loaded_items <= MAX_LOADED_ITEMS
        if path.is_in_library:
            return not is_data(new)

        # Other functions get the name of a model as an argument, so they count only for data.
        codes = self.survey.codes if is_data(new) else called_codes(self.function)
        inner_codes = (inner for code in codes for inner in all_code(code))
        return not any(name in assigned_from_arguments(code) for code in inner_codes)


def is_unset(value: Any) -> bool:
    if value is ABSENT or value is None or value is False:
        return True
    return type(value) in CONTAINERS and not value


def called_codes(function: Any) -> list[CodeType]:
    """The code that gets a function's record."""
    while isinstance(function, functools.partial):
        function = function.func
    if type(function) is MethodType:
        function = function.__func__
    elif type(function) is not FunctionType:
        function = type(function).__call__

    function = inspect.unwrap(function)
    return [function.__code__] if type(function) is FunctionType else []
