"""Finds the user's code that some functions can reach, and the names that this code can rebind.

Names are compared as text, whichever object they belong to. That errs on the side of doubt.
"""

from __future__ import annotations

import dis
import functools
import importlib.util
import sys
from collections import defaultdict
from types import BuiltinFunctionType, CodeType, FunctionType, ModuleType
from typing import Any, Iterable, NamedTuple

from gristmill._script.bytecode import all_code, operands
from gristmill._script.expressions import Symbol, Use, summary_of
from gristmill._script.modules import is_installed, is_user_file, namespace_of
from gristmill._script.references import (
    ATOMS,
    Kind,
    Reference,
    Visitor,
    has_only_atoms,
    is_user_class,
    is_user_function,
    is_user_module,
    members_of,
    methods_of,
)

# Code that uses one of these names can rebind names that it does not spell out.
REBINDERS = {
    *("setattr", "delattr", "__setattr__", "__delattr__", "__dict__", "vars", "globals"),
    *("__globals__", "f_globals", "f_locals", "reload", "patch"),
    *("import_module", "__import__", "__setstate__", "__kwdefaults__", "cell_contents"),
}
# So can these builtins. Methods of the same names, as in `model.eval()`, cannot.
INTERPRETERS = {"exec", "eval"}
# The label of a value in a collection, a partial or a default, whose uses cannot be traced by name.
UNNAMED = ""
UNNAMED_KINDS = (Kind.DEFAULT, Kind.ARGUMENT, Kind.ACCESSOR, Kind.KEY, Kind.ITEM)
# References that give a value no label.
UNLABELLED_KINDS = (Kind.ROOT, Kind.CLASS, Kind.PART)
# To store one of these attributes changes what other names mean.
STRUCTURAL = {"__class__", "__bases__", "__code__", "__defaults__", "__getattribute__"}
# The search runs for each batch, so it is bounded. Beyond the bounds, anything may happen.
MAX_VALUES = 5000
MAX_ITEMS = 200_000
# A larger collection of plain values is taken for data, and its texts are not searched.
MAX_TEXTS = 100


class Effects(NamedTuple):
    """What a function and its inner functions can change."""

    # The globals, closure variables and attributes that they rebind.
    rebound: frozenset[str]
    # The attributes that `__init__` sets on its own instance. They are not among `rebound`.
    initialised: frozenset[str]
    # The symbols that they hand to other code, which might set attributes on them.
    shared: frozenset[tuple[str, str]]
    texts: frozenset[str]
    is_dynamic: bool


@functools.lru_cache(maxsize=4096)
def effects_of(code: CodeType) -> Effects:
    summary = summary_of(code)
    rebound = set(operands(code, "STORE_GLOBAL", "DELETE_GLOBAL"))
    for inner in all_code(code):
        for op in dis.get_instructions(inner):
            if op.opname in ("STORE_DEREF", "DELETE_DEREF") and op.argval in inner.co_freevars:
                rebound.add(op.argval)

    initialised = set()
    shared = set()
    for use in summary.uses:
        if is_initialisation(code, use):
            initialised.add(use.operands[0].value)
        elif use.kind == "store":
            rebound.add(use.operands[0].value)

        for symbol in handed_on(use):
            if symbol.kind in ("global", "variable", "attribute"):
                shared.add((symbol.kind, symbol.value))

    initialises_again = "__init__" in summary.names and code.co_name != "__init__"
    interprets = INTERPRETERS.intersection(operands(code, "LOAD_GLOBAL"))
    is_dynamic = initialises_again or bool(interprets or STRUCTURAL & rebound)
    return Effects(
        frozenset(rebound), frozenset(initialised), frozenset(shared), texts_of(code), is_dynamic
    )


def texts_of(code: CodeType) -> frozenset[str]:
    """The string literals of a function, without its docstring and the keywords of its calls."""
    constants: list[Any] = []
    for use in summary_of(code).uses:
        roots = [symbol.root for symbol in use.operands]
        constants.extend(root.value for root in roots if root.kind == "constant")
    for inner in all_code(code):
        returns = [op for op in dis.get_instructions(inner) if op.opname == "RETURN_CONST"]
        constants.extend(op.argval for op in returns)

    texts = set()
    while constants:
        constant = constants.pop()
        if type(constant) is str:
            texts.add(constant)
        elif type(constant) in (tuple, frozenset):
            constants.extend(constant)
    return frozenset(texts)


def is_initialisation(code: CodeType, use: Use) -> bool:
    if use.kind != "store" or use.is_nested or code.co_name != "__init__" or not code.co_argcount:
        return False

    instance = code.co_varnames[0]
    is_on_instance = use.operands[0].owner == Symbol("variable", instance)
    return is_on_instance and instance not in summary_of(code).assigned


def handed_on(use: Use) -> tuple[Symbol, ...]:
    if use.kind == "other":
        return use.operands
    if use.kind in ("call", "store", "read"):
        return use.operands[1:]
    return ()


class Reach(Visitor[bool]):
    """What the code that is reachable from some values can do. The search runs none of it."""

    max_values = MAX_VALUES

    def __init__(self, roots: Iterable[object]) -> None:
        super().__init__()
        self.rebound: set[str] = set()
        # The globals, closure variables and attributes whose values are handed to other code.
        self.shared = {UNNAMED}
        # The names that the code uses, and those of the library objects that it holds.
        self.names: set[str] = set()
        self.texts: set[str] = set()
        # Whether some code can rebind any name.
        self.is_dynamic = False
        # The names under which each value was found, by its id.
        self.labels: dict[int, set[str | None]] = defaultdict(set)
        self.namespaces: dict[int, dict[str, Any]] = {}
        self.modules: list[ModuleType] = []

        for root in roots:
            self.add_root(root, True)
        while self.waiting:
            self.walk()
            # One function may hand a module to another, which reads its variables.
            for module in self.modules:
                self.add_variables(module, self.names)

        for namespace in self.namespaces.values():
            self.visit_neighbours(namespace)
        if REBINDERS & self.names:
            self.is_dynamic = True

    def add_variables(self, module: ModuleType, names: Iterable[str]) -> None:
        namespace = namespace_of(module)
        for name in list(names):
            if name in namespace:
                self.add(Reference(Kind.GLOBAL, name, namespace[name], module), True)

    def follow(self, reference: Reference, context: bool) -> bool | None:
        kind, label, value, owner = reference
        if kind is Kind.MODULE_VARIABLE:
            return None
        if kind is Kind.IMPORT and not self.visit_import(label, owner):
            return None

        if type(owner) is FunctionType and not is_user_function(owner):
            # The wrapper of a decorator holds the user's function.
            if kind is not Kind.CELL or type(value) is not FunctionType:
                return None
            label = UNNAMED
        elif kind in UNNAMED_KINDS:
            label = UNNAMED
        elif kind in UNLABELLED_KINDS:
            label = None

        if type(value) is str:
            self.texts.add(value)
        if type(value) not in ATOMS:
            self.labels[id(value)].add(label)
        return True

    def enter(self, value: Any, context: bool) -> bool:
        cls = type(value)
        if cls is BuiltinFunctionType:
            self.add_library_names(value.__module__, value.__name__)
            self.is_dynamic |= value is eval or value is exec
            return False

        if cls is FunctionType:
            self.visit_function(value)
        elif issubclass(cls, ModuleType):
            self.visit_module(value)
        elif issubclass(cls, type):
            self.visit_class(value)
        return self.is_complete

    def item_count(self, collection: Any, container: Any) -> int:
        size: int = container.__len__(collection)
        if size > MAX_ITEMS:
            self.is_complete = False
            return 0

        is_data = size > MAX_TEXTS and has_only_atoms(collection, container)
        return 0 if is_data else size

    def visit_function(self, function: FunctionType) -> None:
        if not is_user_function(function):
            self.add_library_names(function.__module__, function.__name__)
            return

        code = function.__code__
        effects = effects_of(code)
        self.names |= summary_of(code).names
        self.rebound |= effects.rebound
        self.texts |= effects.texts
        self.is_dynamic |= effects.is_dynamic
        for kind, name in effects.shared:
            if kind != "variable" or name in code.co_freevars:
                self.shared.add(name)

        self.namespaces[id(function.__globals__)] = function.__globals__

    def visit_import(self, name: str, function: FunctionType) -> bool:
        """Returns whether the module is the user's, and loaded."""
        package = function.__globals__.get("__package__")
        top, _, _ = name.partition(".")
        self.names.add(top)
        if top in sys.modules and is_installed(top):
            return False

        # The module may be relative, or not loaded yet. Only a library's is harmless.
        spec = importlib.util.find_spec(top) if top and top not in sys.modules else None
        is_library = spec is not None and spec.origin is not None and not is_user_file(spec.origin)
        is_absent = spec is None and top not in sys.modules and not package
        if name in sys.modules:
            self.add(Reference(Kind.GLOBAL, top, sys.modules.get(top), function), True)
            # `from package import module` may load code that is not there yet.
            self.is_complete &= "__path__" not in namespace_of(sys.modules[name])
        elif not (is_library or is_absent):
            self.is_complete = False
        return name in sys.modules

    def visit_module(self, module: ModuleType) -> None:
        namespace = namespace_of(module)
        if is_user_module(module):
            self.modules.append(module)
            self.namespaces[id(namespace)] = namespace
            self.add_variables(module, ["__getattr__"])
        else:
            self.add_library_names(namespace.get("__name__"), "")

    def visit_class(self, cls: type) -> None:
        if not is_user_class(cls):
            self.add_library_names(cls.__module__, cls.__name__)
            return

        for name, member in members_of(cls).items():
            is_constructor = type(member) is FunctionType and member.__code__.co_name == "__init__"
            if is_constructor and name != "__init__":
                self.is_dynamic = True

    def visit_neighbours(self, namespace: dict[str, Any]) -> None:
        """Adds what the other functions of a module rebind, as another step may call them."""
        functions: list[FunctionType] = []
        for value in list(namespace.values()):
            if type(value) is FunctionType:
                functions.append(value)
            elif issubclass(type(value), type) and value.__module__ == namespace.get("__name__"):
                functions.extend(methods_of(value))

        for function in functions:
            if function.__globals__ is namespace:
                self.rebound |= effects_of(function.__code__).rebound

    def add_library_names(self, module: object, name: str) -> None:
        self.names.add(name)
        if type(module) is str:
            self.names.add(module.partition(".")[0].lstrip("_"))
