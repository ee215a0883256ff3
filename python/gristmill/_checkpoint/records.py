"""Finds the user's code that records may carry, such as the methods of their classes.

A saved record names its class, but does not hold the code. So a function that receives the record
depends on that code, although it may never mention it.
"""

from __future__ import annotations

import sys
import types
from typing import Any, NamedTuple

from gristmill._script.bytecode import is_imported, names_in
from gristmill._script.modules import is_installed
from gristmill._script.reach import effects_of
from gristmill._script.references import (
    Kind,
    Reference,
    Visitor,
    is_module,
    is_user_class,
    is_user_function,
    methods_of,
)
from gristmill._script.scopes import shares_instance

# Names and modules with which code can make instances of classes that it does not mention.
IMPORTERS = {"import_module", "__import__", "read_pickle", "spec_from_file_location"}
UNPICKLERS = {"_pickle", "cloudpickle", "dill", "joblib", "pickle", "shelve"}


class RecordCode(NamedTuple):
    # The user's classes, and the imported functions that records may hold.
    definitions: frozenset[Any] = frozenset()
    # The modules that earlier functions import when they run, and that are not loaded here.
    modules: frozenset[str] = frozenset()
    # Whether the records may be of any class that can be imported.
    is_open: bool = False

    def union(self, other: RecordCode) -> RecordCode:
        return RecordCode(
            self.definitions | other.definitions,
            self.modules | other.modules,
            self.is_open or other.is_open,
        )


class Producers(Visitor[bool]):
    """Searches the code that makes records.

    The context of a value says whether it is the callable of a step. Its class is then no class of
    records, unless a method gives the instance away.
    """

    def __init__(self) -> None:
        super().__init__()
        self.definitions: set[Any] = set()
        self.modules: set[str] = set()
        self.is_open = False
        # The names of the values that the code hands on, instead of only calling them.
        self.shared: set[str] = set()

    def record_code(self) -> RecordCode:
        self.walk()
        return RecordCode(frozenset(self.definitions), frozenset(self.modules), self.is_open)

    def follow(self, reference: Reference, context: bool) -> bool | None:
        kind, name, value, _ = reference
        if kind is Kind.CELL and name == "__class__":
            return None
        if kind is Kind.IMPORT:
            self.is_open |= name in UNPICKLERS
            if name and name not in sys.modules:
                self.modules.add(name)

        is_step = context and kind in (Kind.ROOT, Kind.PART, Kind.CLASS)
        if issubclass(type(value), type) and is_user_class(value):
            if not is_step or any(map(shares_instance, methods_of(value))):
                self.definitions.add(value)
        elif is_imported_function(value):
            if kind in (Kind.KEY, Kind.ITEM) or name in self.shared:
                self.definitions.add(value)
        return is_step

    def enter(self, value: Any, context: bool) -> bool:
        if type(value) is types.FunctionType and is_user_function(value):
            self.shared.update(name for _, name in effects_of(value.__code__).shared)
            self.is_open |= not IMPORTERS.isdisjoint(names_in(value.__code__))
        elif is_module(value):
            self.is_open |= value.__name__ in UNPICKLERS
        elif type(value) in (types.FunctionType, types.BuiltinFunctionType):
            package, _, _ = str(value.__module__).partition(".")
            self.is_open |= package in UNPICKLERS
        return True


def is_imported_function(value: Any) -> bool:
    if type(value) is not types.FunctionType or not value.__qualname__.isidentifier():
        return False
    return is_imported(value.__globals__) and not is_installed(value.__module__)
