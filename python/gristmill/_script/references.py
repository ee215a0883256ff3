"""Walks from functions to everything that they refer to, without running the user's code.

`references_of` is the one definition of what a value refers to. Each search is a `Visitor` that
chooses among those references: for captured variables, for state, for names that code can rebind,
for the classes of records, and for a value that cannot be pickled. A fingerprint is a serialisation
with an order of its own, and takes the references of functions from here.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import sys
import types
from collections import deque
from itertools import islice
from types import (
    BuiltinMethodType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any, Collection, Generic, Iterable, Iterator, NamedTuple, TypeVar

from gristmill._script.bytecode import cells_of, is_imported, names_in, operands
from gristmill._script.modules import is_installed, is_user_file, namespace_of
from gristmill._script.values import PLAIN

Context = TypeVar("Context")
ATOMS = PLAIN | {complex}
CONTAINERS = (dict, list, tuple, set, frozenset, deque)
# The attributes in which a library's decorator keeps the user's function.
WRAPPED = ("__wrapped__", "func")


class Kind(enum.Enum):
    # A value at which a walk starts.
    ROOT = enum.auto()
    # Of a function: a variable of its closure, a global, and the default of a parameter.
    CELL = enum.auto()
    GLOBAL = enum.auto()
    DEFAULT = enum.auto()
    # A module that a function imports when it runs. The value is None if it is not loaded.
    IMPORT = enum.auto()
    # A variable that a function reads through a module, as in `config.MODEL`.
    MODULE_VARIABLE = enum.auto()
    # An attribute of the user's function, class or instance.
    ATTRIBUTE = enum.auto()
    # Code, or an instance of the user's class, in an attribute of a library's object.
    HELD = enum.auto()
    # The class of an instance, or a base or the metaclass of a class.
    CLASS = enum.auto()
    # The function of a method or a partial, or the instance of a method.
    PART = enum.auto()
    # An argument of a partial, and a function of a property.
    ARGUMENT = enum.auto()
    ACCESSOR = enum.auto()
    # Of a collection. The name of an item is its index or its key. Items of a set count as keys.
    KEY = enum.auto()
    ITEM = enum.auto()


class Reference(NamedTuple):
    kind: Kind
    name: Any
    value: Any
    # The function, module, class or object that has the reference.
    owner: Any


class Visitor(Generic[Context]):
    """A breadth-first walk that enters each value once.

    A context, such as a path, is handed from each value to those that it refers to.
    """

    # Maximum values that the walk enters.
    max_values = sys.maxsize

    def __init__(self) -> None:
        # The values by id. Holding them keeps their ids unique.
        self.seen: dict[int, object] = {}
        self.waiting: deque[tuple[Any, Context]] = deque()
        self.is_complete = True

    def follow(self, reference: Reference, context: Context) -> Context | None:
        """Sees each reference. Returns the context for its value, or None to leave that out."""
        raise NotImplementedError

    def enter(self, value: Any, context: Context) -> bool:
        """Sees each value once, unless it is an atom. Returns whether to list its references."""
        return True

    def item_count(self, collection: Any, container: Any) -> int:
        """How many items of a collection to list. `container` is its class in `CONTAINERS`."""
        return 0 if has_only_atoms(collection, container) else sys.maxsize

    def add(self, reference: Reference, context: Context) -> None:
        value = reference.value
        inner_context = self.follow(reference, context)
        if inner_context is None or type(value) in ATOMS or id(value) in self.seen:
            return

        if len(self.seen) >= self.max_values:
            self.is_complete = False
            return

        self.seen[id(value)] = value
        self.waiting.append((value, inner_context))

    def add_root(self, value: object, context: Context) -> None:
        self.add(Reference(Kind.ROOT, "", value, owner=None), context)

    def walk(self) -> None:
        while self.waiting:
            value, context = self.waiting.popleft()
            try:
                if self.enter(value, context):
                    self.add_references(value, context)
            except Exception:
                # A proxy may raise on any access, and another thread may change a collection.
                self.is_complete = False

    def add_references(self, value: Any, context: Context) -> None:
        for reference in references_of(value):
            self.add(reference, context)

        for container in CONTAINERS:
            if issubclass(type(value), container):
                count = self.item_count(value, container)
                for reference in items_of(value, container, count):
                    self.add(reference, context)


def references_of(value: Any) -> Iterator[Reference]:
    """The references of a value, except for the items of a collection.

    A module has none: its variables belong to the functions that read them.
    """
    # `isinstance` would run the `__class__` property of a proxy.
    cls = type(value)
    if cls is FunctionType:
        yield from references_of_function(value)
    elif cls is MethodType:
        yield Reference(Kind.PART, "__func__", value.__func__, value)
        yield Reference(Kind.PART, "__self__", value.__self__, value)
    elif cls is BuiltinMethodType:
        yield Reference(Kind.PART, "__self__", value.__self__, value)
    elif cls in (staticmethod, classmethod):
        yield Reference(Kind.PART, "__func__", value.__func__, value)
    elif cls is property:
        for name in ("fget", "fset", "fdel"):
            yield Reference(Kind.ACCESSOR, name, getattr(value, name), value)
    elif issubclass(cls, type):
        yield from references_of_class(value)
    elif not issubclass(cls, ModuleType) and cls not in CONTAINERS:
        yield from references_of_instance(value)


def references_of_function(function: FunctionType) -> Iterator[Reference]:
    """The globals of a library's function are left out."""
    variables = [
        Reference(Kind.CELL, name, cell.cell_contents, function)
        for name, cell in cells_of(function)
    ]
    for name, default in defaults_of(function).items():
        variables.append(Reference(Kind.DEFAULT, name, default, function))

    if not is_user_function(function):
        yield from variables
        return

    code = function.__code__
    namespace = function.__globals__
    for name in operands(code, "LOAD_GLOBAL", "LOAD_NAME"):
        if is_lazy(namespace.get(name)) and not is_imported(namespace):
            resolve(namespace, name)
        if name in namespace and not is_lazy(namespace[name]):
            variables.append(Reference(Kind.GLOBAL, name, namespace[name], function))
    for name in operands(code, "IMPORT_NAME"):
        variables.append(Reference(Kind.IMPORT, name, sys.modules.get(name), function))

    yield from variables
    yield from module_variables([variable.value for variable in variables], names_in(code))
    for name, attribute in list(vars(function).items()):
        yield Reference(Kind.ATTRIBUTE, name, attribute, function)


def is_lazy(value: object) -> bool:
    """Whether a value stands for a `lazy import` of Python 3.15 that nothing has used yet."""
    return type(value) is getattr(types, "LazyImportType", None)


def resolve(namespace: dict[str, Any], name: str) -> None:
    """Completes a lazy import, as its first use would. The script's functions need its value."""
    with contextlib.suppress(ImportError):
        namespace[name] = namespace[name].resolve()


def defaults_of(function: FunctionType) -> dict[str, Any]:
    code = function.__code__
    positional = function.__defaults__ or ()
    # The defaults belong to the last parameters.
    parameters = code.co_varnames[: code.co_argcount]
    defaults = dict(zip(reversed(parameters), reversed(positional)))
    defaults.update(function.__kwdefaults__ or {})
    return defaults


def module_variables(values: list[Any], names: Collection[str]) -> Iterator[Reference]:
    """The variables with these names in the modules among `values`, and in their submodules.

    Of a library, only the submodules are listed.
    """
    waiting = [value for value in values if is_module(value)]
    seen = set(map(id, waiting))
    while waiting:
        module = waiting.pop()
        namespace = namespace_of(module)
        for name in sorted(name for name in names if name in namespace):
            value = namespace[name]
            if is_lazy(value):
                continue
            if is_module(value) and id(value) not in seen:
                seen.add(id(value))
                waiting.append(value)
            if is_module(value) or is_user_module(module):
                yield Reference(Kind.MODULE_VARIABLE, name, value, module)


def references_of_class(cls: type) -> Iterator[Reference]:
    if not is_user_class(cls):
        return

    for name, member in members_of(cls).items():
        yield Reference(Kind.ATTRIBUTE, name, member, cls)
    for base in (*cls.__bases__, type(cls)):
        yield Reference(Kind.CLASS, base.__name__, base, cls)


def references_of_instance(instance: Any) -> Iterator[Reference]:
    cls = type(instance)
    yield Reference(Kind.CLASS, "__class__", cls, instance)
    if issubclass(cls, functools.partial):
        yield Reference(Kind.PART, "func", instance.func, instance)
        for name, argument in (*enumerate(instance.args), *instance.keywords.items()):
            yield Reference(Kind.ARGUMENT, name, argument, instance)

    attributes = list(attributes_of(instance).items())
    if is_user_class(cls) or cls.__name__.endswith("Namespace"):
        for name, attribute in (*attributes, *slots_of(instance)):
            yield Reference(Kind.ATTRIBUTE, name, attribute, instance)
        return

    for name, attribute in attributes:
        if callable(attribute) or is_user_class(type(attribute)):
            yield Reference(Kind.HELD, name, attribute, instance)


def items_of(collection: Any, container: Any, count: int) -> Iterator[Reference]:
    if container is dict:
        for key, item in list(islice(dict.items(collection), count)):
            yield Reference(Kind.KEY, None, key, collection)
            yield Reference(Kind.ITEM, key, item, collection)
        return

    kind = Kind.KEY if container in (set, frozenset) else Kind.ITEM
    items = list(islice(container.__iter__(collection), count))
    for index, item in enumerate(items):
        yield Reference(kind, index, item, collection)


def has_only_atoms(collection: Any, container: Any) -> bool:
    if container is dict and not ATOMS.issuperset(map(type, dict.values(collection))):
        return False
    return ATOMS.issuperset(map(type, container.__iter__(collection)))


def is_module(value: object) -> bool:
    return issubclass(type(value), ModuleType)


def is_user_function(function: FunctionType) -> bool:
    # The cells of a notebook have no file, so the module decides.
    path = function.__code__.co_filename
    module = function.__globals__.get("__name__")
    return is_user_file(path) or not module or not is_installed(module)


def is_user_class(cls: type) -> bool:
    return not is_installed(cls.__module__)


def is_user_module(value: object) -> bool:
    return type(value) is ModuleType and not is_installed(namespace_of(value).get("__name__"))


def attributes_of(instance: object) -> dict[str, Any]:
    """The `__dict__` of an instance, read without running its code."""
    try:
        attributes = object.__getattribute__(instance, "__dict__")
    except (AttributeError, TypeError):
        return {}
    return attributes if type(attributes) is dict else {}


def slots_of(instance: object) -> Iterator[tuple[str, Any]]:
    for cls in filter(is_user_class, type(instance).__mro__):
        for name, member in vars(cls).items():
            if type(member) is MemberDescriptorType:
                yield name, slot_of(instance, member, None)


def slot_of(instance: object, slot: Any, default: object) -> Any:
    try:
        return slot.__get__(instance)
    except AttributeError:
        return default


def members_of(cls: type) -> dict[str, Any]:
    """The members of one class that matter to what its code can do."""
    members = dict(vars(cls))
    members.pop("__doc__", None)
    if getattr(members.get("__dataclass_params__"), "frozen", False):
        # These are generated. They use `__setattr__`, but only to build or to refuse.
        for name in ("__init__", "__setattr__", "__delattr__"):
            members.pop(name, None)
    return members


def methods_of(cls: type) -> Iterable[FunctionType]:
    """The functions of one class that receive the instance or the class."""
    candidates: list[Any]
    for member in members_of(cls).values():
        if type(member) is classmethod:
            candidates = [member.__func__]
        elif type(member) is property:
            candidates = [member.fget, member.fset, member.fdel]
        elif type(member) is FunctionType:
            candidates = [member, vars(member).get("__wrapped__")]
        else:
            candidates = [attributes_of(member).get(name) for name in WRAPPED]
        yield from (function for function in candidates if type(function) is FunctionType)
