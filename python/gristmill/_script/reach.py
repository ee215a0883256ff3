"""Finds the user's code that some functions can reach, and the names that this code can rebind.

Names are compared as text, whichever object they belong to. That errs on the side of doubt.
"""

from __future__ import annotations

import dis
import functools
import importlib.util
import sys
from collections import defaultdict, deque
from types import (
    BuiltinFunctionType,
    CodeType,
    FunctionType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any, Iterable, NamedTuple

from gristmill._script.bytecode import all_code, cells_of, operands
from gristmill._script.expressions import Symbol, Use, summary_of
from gristmill._script.modules import is_installed, is_user_file, namespace_of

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
# To store one of these attributes changes what other names mean.
STRUCTURAL = {"__class__", "__bases__", "__code__", "__defaults__", "__getattribute__"}
ATOMS = {str, bytes, int, float, bool, complex, type(None)}
CONTAINERS = (dict, list, tuple, set, frozenset, deque)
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


def is_user_function(function: FunctionType) -> bool:
    # The cells of a notebook have no file, so the module decides.
    path = function.__code__.co_filename
    return is_user_file(path) or not is_installed(function.__globals__.get("__name__"))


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
            attributes = attributes_of(member)
            candidates = [attributes.get("func"), attributes.get("__wrapped__")]
        yield from (function for function in candidates if type(function) is FunctionType)


class Reach:
    """What the code that is reachable from some values can do. The search runs none of it."""

    def __init__(self, roots: Iterable[object]) -> None:
        self.rebound: set[str] = set()
        # The globals, closure variables and attributes whose values are handed to other code.
        self.shared = {UNNAMED}
        # The names that the code uses, and those of the library objects that it holds.
        self.names: set[str] = set()
        self.texts: set[str] = set()
        # Whether some code can rebind any name.
        self.is_dynamic = False
        self.is_complete = True
        # The names under which each value was found, by its id.
        self.labels: dict[int, set[str | None]] = defaultdict(set)
        # Holding the values keeps their ids unique.
        self.seen: dict[int, object] = {}
        self.pending: list[Any] = []
        self.namespaces: dict[int, dict[str, Any]] = {}
        self.modules: list[ModuleType] = []

        for root in roots:
            self.add(root)
        while self.pending and self.is_complete:
            while self.pending and self.is_complete:
                self.visit(self.pending.pop())
            for module in self.modules:
                self.add_named(namespace_of(module), self.names)

        for namespace in self.namespaces.values():
            self.visit_neighbours(namespace)
        if REBINDERS & self.names:
            self.is_dynamic = True

    def add(self, value: object, label: str | None = None) -> None:
        if type(value) is str:
            self.texts.add(value)
        if type(value) in ATOMS:
            return

        self.labels[id(value)].add(label)
        if len(self.seen) >= MAX_VALUES:
            self.is_complete = False
        elif id(value) not in self.seen:
            self.seen[id(value)] = value
            self.pending.append(value)

    def add_all(self, values: Iterable[object]) -> None:
        for value in list(values):
            self.add(value, UNNAMED)
            if not self.is_complete:
                return

    def add_named(self, namespace: Any, names: Iterable[str]) -> None:
        for name in list(names):
            if name in namespace:
                self.add(namespace[name], name)

    def visit(self, value: Any) -> None:
        # `isinstance` would run the `__class__` property of a proxy.
        cls = type(value)
        if cls is FunctionType:
            self.visit_function(value)
        elif cls is BuiltinFunctionType:
            self.add_library_names(value.__module__, value.__name__)
            self.is_dynamic |= value is eval or value is exec
        elif cls is MethodType:
            self.add(value.__func__)
            self.add(value.__self__)
        elif cls in (staticmethod, classmethod):
            self.add(value.__func__)
        elif cls is property:
            self.add_all([value.fget, value.fset, value.fdel])
        elif issubclass(cls, ModuleType):
            self.visit_module(value)
        elif issubclass(cls, type):
            self.visit_class(value)
        else:
            self.visit_instance(value)

    def visit_function(self, function: FunctionType) -> None:
        if not is_user_function(function):
            self.add_library_names(function.__module__, function.__name__)
            # The wrapper of a decorator holds the user's function.
            contents = [cell.cell_contents for _, cell in cells_of(function)]
            self.add_all(value for value in contents if type(value) is FunctionType)
            return

        for name, cell in cells_of(function):
            self.add(cell.cell_contents, name)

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
        self.add_named(function.__globals__, operands(code, "LOAD_GLOBAL", "LOAD_NAME"))
        self.add_all(function.__defaults__ or ())
        self.add_all((function.__kwdefaults__ or {}).values())
        self.add_named(vars(function), vars(function))
        for name in operands(code, "IMPORT_NAME"):
            self.visit_import(name, function.__globals__.get("__package__"))

    def visit_import(self, name: str, package: str | None) -> None:
        top, _, _ = name.partition(".")
        self.names.add(top)
        if top in sys.modules and is_installed(top):
            return

        # The module may be relative, or not loaded yet. Only a library's is harmless.
        spec = importlib.util.find_spec(top) if top and top not in sys.modules else None
        is_library = spec is not None and spec.origin is not None and not is_user_file(spec.origin)
        is_absent = spec is None and top not in sys.modules and not package
        if name in sys.modules:
            self.add(sys.modules[name], name)
            self.add(sys.modules.get(top), top)
            # `from package import module` may load code that is not there yet.
            self.is_complete &= "__path__" not in namespace_of(sys.modules[name])
        elif not (is_library or is_absent):
            self.is_complete = False

    def visit_module(self, module: ModuleType) -> None:
        namespace = namespace_of(module)
        if is_user_module(module):
            self.modules.append(module)
            self.namespaces[id(namespace)] = namespace
            self.add_named(namespace, ["__getattr__"])
        else:
            self.add_library_names(namespace.get("__name__"), "")

    def visit_class(self, cls: type) -> None:
        if not is_user_class(cls):
            self.add_library_names(cls.__module__, cls.__name__)
            return

        for base in (*cls.__bases__, type(cls)):
            self.add(base)

        members = members_of(cls)
        self.add_named(members, members)
        for name, member in members.items():
            is_constructor = type(member) is FunctionType and member.__code__.co_name == "__init__"
            if is_constructor and name != "__init__":
                self.is_dynamic = True

    def visit_instance(self, value: Any) -> None:
        cls = type(value)
        self.add(cls)
        if issubclass(cls, functools.partial):
            self.add(value.func)
            self.add_all([*value.args, *value.keywords.values()])
        for container in CONTAINERS:
            if issubclass(cls, container):
                self.visit_items(value, container)

        attributes = attributes_of(value)
        if is_user_class(cls) or cls.__name__.endswith("Namespace"):
            self.add_named(attributes, attributes)
            self.visit_slots(value)
            return

        # A library's object may wrap the user's code, as that of `lru_cache` does.
        for name, attribute in list(attributes.items()):
            if callable(attribute) or is_user_class(type(attribute)):
                self.add(attribute, name)

    def visit_slots(self, value: object) -> None:
        for cls in filter(is_user_class, type(value).__mro__):
            for name, member in vars(cls).items():
                if type(member) is MemberDescriptorType:
                    self.add(slot_of(value, member, None), name)

    def visit_items(self, value: Any, container: Any) -> None:
        size = container.__len__(value)
        if size > MAX_ITEMS:
            self.is_complete = False
            return

        items = list(container.__iter__(value))
        if container is dict:
            items.extend(dict.values(value))
        if size <= MAX_TEXTS or not ATOMS.issuperset(map(type, items)):
            self.add_all(items)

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


def slot_of(instance: object, slot: Any, default: object) -> Any:
    try:
        return slot.__get__(instance)
    except AttributeError:
        return default
