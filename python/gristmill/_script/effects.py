"""Proves that a function leaves alone the objects that it has already returned or yielded.

The proof only saves the copies of `_operators/handover.py`. So it knows only Python's own types and
a few libraries, and assumes the worst of all other code.
"""

from __future__ import annotations

import builtins
import dis
import enum
import functools
import inspect
import operator
import re
import types
from collections import Counter, OrderedDict, defaultdict
from typing import Any, NamedTuple

from gristmill._script.bytecode import all_code
from gristmill._script.modules import is_installed
from gristmill._script.references import (
    Kind,
    Reference,
    Visitor,
    has_only_atoms,
    is_user_class,
    is_user_function,
    members_of,
)
from gristmill._script.values import IMMUTABLE

# Bounds the time of a proof: the values that it enters, and the items of a collection.
MAX_VALUES = 500
MAX_ITEMS = 100_000
# Libraries that neither change their arguments, nor return a mutable object twice.
HARMLESS_LIBRARIES = {
    *("builtins", "gristmill", "abc", "_abc", "typing", "enum", "dataclasses", "pydantic"),
    *("collections", "_collections", "itertools", "math", "statistics", "decimal", "datetime"),
    *("re", "string", "unicodedata", "json", "base64", "binascii", "zlib", "hashlib", "time"),
}
# The classes whose instances and methods never change anything.
FROZEN = (*IMMUTABLE, tuple, frozenset, range, complex, re.Pattern, re.Match)
# The classes of values that have no effects, other than those of the values that they refer to.
LINKS = (tuple, frozenset, types.MethodType, staticmethod, classmethod, property, functools.partial)
# The classes of values that only read a field of an object.
GETTERS = (types.MemberDescriptorType, operator.itemgetter, type(vars(Reference)["kind"]))
MUTABLE = (dict, list, set, defaultdict, Counter, OrderedDict)
BUILT_IN_FUNCTIONS = (types.BuiltinFunctionType, types.MethodDescriptorType)
# With these, code can change objects without showing it.
INDIRECT = {"getattr", "hasattr", "setattr", "delattr", "vars", "globals", "locals", "eval", "exec"}
HARMLESS_NAMES = {
    *("get", "keys", "values", "items", "most_common", "_asdict", "_replace", "__class__"),
    *(name for owner in (builtins, *FROZEN) for name in dir(owner) if name[0] != "_"),
} - INDIRECT
CHANGING_OPERATIONS = {"STORE_SUBSCR", "STORE_SLICE", "DELETE_SUBSCR", "STORE_ATTR", "DELETE_ATTR"}
# These assign to a new object.
CONSTRUCTORS = ("__init__", "__post_init__")


class Effects(NamedTuple):
    # Whether it may change any object in place, or a variable that others see.
    changes: bool
    # Whether it may reach a mutable object that outlives the call, other than its argument.
    keeps: bool
    # Whether its code may go on running while its result is iterated.
    is_lazy: bool


class Code(NamedTuple):
    effects: Effects
    attributes: frozenset[str]
    globals: frozenset[str]


def effects_of(function: object) -> Effects:
    search = Search()
    search.add_root(function, True)
    search.walk()
    if not search.is_complete or search.names & INDIRECT:
        return Effects(changes=True, keeps=True, is_lazy=True)

    has_unknown_method = bool(search.names - search.harmless_names)
    return Effects(search.changes or has_unknown_method, search.keeps, search.is_lazy)


class Search(Visitor[bool]):
    """It is incomplete if it has met code that it does not know."""

    max_values = MAX_VALUES

    def __init__(self) -> None:
        super().__init__()
        self.changes = False
        self.keeps = False
        self.is_lazy = False
        # The attributes and built-in functions that the code uses, and those that are known.
        self.names: set[str] = set()
        self.harmless_names = set(HARMLESS_NAMES)

    def follow(self, reference: Reference, context: bool) -> bool | None:
        kind, name, value, owner = reference
        if kind is Kind.IMPORT and value is None:
            self.require_harmless(name)
        if kind is Kind.ATTRIBUTE and issubclass(type(owner), type) and is_bookkeeping(name, value):
            return None
        return True if self.is_complete else None

    def enter(self, value: Any, context: bool) -> bool:
        cls = type(value)
        if cls is types.FunctionType:
            self.enter_function(value)
        elif cls in BUILT_IN_FUNCTIONS:
            self.names.add(value.__name__)
        elif cls is types.ModuleType:
            self.enter_module(value)
        elif issubclass(cls, type):
            self.enter_class(value)
        elif cls in LINKS:
            return True
        elif cls in FROZEN or cls in GETTERS or issubclass(cls, enum.Enum):
            return False
        elif cls in MUTABLE or is_user_class(cls):
            self.keeps = True
        else:
            self.is_complete = False
        return self.is_complete

    def item_count(self, collection: Any, container: Any) -> int:
        length: int = container.__len__(collection)
        if length <= MAX_VALUES:
            return length
        if length > MAX_ITEMS or not has_only_atoms(collection, container):
            self.is_complete = False
        return 0

    def require_harmless(self, module_name: str | None) -> None:
        package, _, _ = (module_name or "").partition(".")
        if package not in HARMLESS_LIBRARIES:
            self.is_complete = False

    def enter_module(self, module: types.ModuleType) -> None:
        if is_installed(module.__name__):
            self.require_harmless(module.__name__)
        self.harmless_names.update(vars(module).keys() - INDIRECT)

    def enter_class(self, cls: type) -> None:
        if not is_user_class(cls):
            if cls not in (functools.partial, operator.itemgetter):
                self.require_harmless(cls.__module__)
            return

        self.harmless_names.update(members_of(cls), getattr(cls, "__dataclass_fields__", ()))

    def enter_function(self, function: types.FunctionType) -> None:
        if str(function.__module__).startswith("gristmill.") or not is_user_function(function):
            return self.require_harmless(function.__module__)

        code = summary_of(function.__code__)
        self.changes |= code.effects.changes
        self.keeps |= code.effects.keeps
        self.is_lazy |= code.effects.is_lazy
        self.names |= code.attributes
        self.names |= code.globals - function.__globals__.keys()


def is_bookkeeping(name: str, member: object) -> bool:
    """Whether Python or a library has put this member into the user's class."""
    if type(member) is types.FunctionType:
        return name in ("__repr__", "__replace__") or not is_user_function(member)
    is_special = name.startswith("_") and name.endswith("_")
    return is_special or name in ("_abc_impl", "_field_defaults")


@functools.lru_cache(maxsize=4096)
def summary_of(outer: types.CodeType) -> Code:
    changes = False
    keeps = False
    is_lazy = False
    attributes = set()
    globals_ = set()
    for code in all_code(outer):
        if code.co_flags & (inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR):
            is_lazy = True

        for instruction in dis.get_instructions(code):
            operation = instruction.opname
            if operation == "STORE_ATTR" and code.co_name in CONSTRUCTORS:
                continue
            if operation in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR", "IMPORT_FROM"):
                attributes.add(instruction.argval)
            elif operation in ("LOAD_GLOBAL", "LOAD_NAME"):
                globals_.add(instruction.argval)

            is_nonlocal = operation == "STORE_DEREF" and instruction.argval in outer.co_freevars
            rebinds = is_nonlocal or operation == "STORE_GLOBAL"
            changes |= rebinds or changes_object(instruction)
            keeps |= rebinds or operation == "STORE_ATTR"

    is_lazy |= not (attributes | globals_).isdisjoint(("map", "filter", "starmap", "accumulate"))
    return Code(Effects(changes, keeps, is_lazy), frozenset(attributes), frozenset(globals_))


def changes_object(instruction: dis.Instruction) -> bool:
    if instruction.opname == "BINARY_OP":
        return instruction.argrepr.endswith("=")
    return instruction.opname in CHANGING_OPERATIONS or instruction.opname.startswith("INPLACE_")
