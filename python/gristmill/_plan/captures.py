"""Finds what the user's functions refer to: captured variables, variables of the user's modules,
and random generators.
"""

from __future__ import annotations

import functools
import inspect
import os
import re
import sys
import types
from typing import Any, Callable, Iterable

from gristmill._plan.class_arguments import check_class
from gristmill._script import generators
from gristmill._script.bytecode import cells_of, is_imported, names_in, operands
from gristmill._script.modules import is_installed
from gristmill._script.references import (
    WRAPPED,
    Kind,
    Reference,
    Visitor,
    attributes_of,
    is_module,
    is_user_function,
    module_variables,
)
from gristmill._script.user_warnings import warn
from gristmill._script.values import PLAIN
from gristmill._script.variables import COLLECTIONS, checksum, outline
from gristmill._task import profile

# A collection with more items is not searched for functions.
MAX_ITEMS = 50
# `random()` has 53 random bits.
SEED_RANGE = 2**53
AWAIT = (
    "its result would never be awaited; give the async function itself to map, filter, flat_map, "
    "map_values or map_batches"
)
# The names of calls such as `random.seed`, `set_seed` and `seed_everything`.
SEEDS = re.compile(r"(\w+_)?seed|seed_\w+")


def is_imported_anew(module: types.ModuleType) -> bool:
    if not is_imported(vars(module)):
        return False

    cloudpickle: Any = sys.modules.get("cloudpickle")
    if not cloudpickle:
        return True

    dotted_name = f"{module.__name__}."
    copied_packages = cloudpickle.list_registry_pickle_by_value()
    return not any(dotted_name.startswith(f"{package}.") for package in copied_packages)


def is_by_name(value: Any) -> bool:
    """Whether other interpreters import this function or class by name, instead of receiving a
    pickled copy.
    """
    module_name = getattr(value, "__module__", None) or ""
    module = sys.modules.get(module_name)
    if not module or not is_imported_anew(module):
        return False

    found: Any = module
    qualified_name = getattr(value, "__qualname__", "<none>")
    for name in qualified_name.split("."):
        found = getattr(found, name, None)
    return found is value


class References(Visitor[bool]):
    """The context of a value says whether other interpreters import it by name."""

    def __init__(self, functions: Iterable[Any]) -> None:
        super().__init__()
        # The variables that are pickled with the functions. Each entry is a name and a function
        # that returns the current value.
        self.captured: list[tuple[str, Callable[[], Any]]] = []
        # The variables of the user's modules that the functions read, and those that they assign.
        self.read: dict[tuple[str, str], types.ModuleType] = {}
        self.assigned: set[tuple[str, str]] = set()

        # The modules whose global random generators the functions use.
        self.generators: set[str] = set()
        # All names in the code of the functions.
        self.names: set[str] = set()

        self.roots = list(functions)
        for function in self.roots:
            self.add_root(function, False)
        self.walk()

    def follow(self, reference: Reference, context: bool) -> bool | None:
        kind, name, value, owner = reference
        if kind is Kind.KEY and isinstance(owner, dict):
            return None
        if kind is Kind.HELD and name not in WRAPPED:
            return None

        if kind is Kind.MODULE_VARIABLE and not is_module(value):
            if not is_imported_anew(owner):
                return None
            self.read[owner.__name__, name] = owner
            return True

        if kind in (Kind.CELL, Kind.GLOBAL) and is_user_function(owner):
            self.add_variable(reference, is_named=context)

        is_code = type(value) is types.FunctionType or issubclass(type(value), type)
        is_wrapper = "__wrapped__" in attributes_of(value)
        return context or ((is_code or is_wrapper) and is_by_name(value))

    def add_variable(self, reference: Reference, is_named: bool) -> None:
        kind, name, _, function = reference
        namespace = function.__globals__
        module = namespace.get("__name__", "")
        if is_named and module in sys.modules:
            if kind is Kind.GLOBAL:
                self.read[module, name] = sys.modules[module]
        elif kind is Kind.GLOBAL:
            read_global = functools.partial(namespace.get, name)
            self.captured.append((name, read_global))
        else:
            cell = dict(cells_of(function))[name]
            read_cell = functools.partial(getattr, cell, "cell_contents", None)
            self.captured.append((name, read_cell))

    def enter(self, value: Any, context: bool) -> bool:
        if type(value) is types.FunctionType and is_user_function(value):
            module = value.__globals__.get("__name__", "")
            for name in operands(value.__code__, "STORE_GLOBAL"):
                self.assigned.add((module, name))
            self.names |= names_in(value.__code__)
        elif is_module(value) and value.__name__ in generators.SHARED:
            self.generators.add(value.__name__)
        elif generator := generators.name_of(value):
            self.generators.add(generator)
        return True

    def item_count(self, collection: Any, container: Any) -> int:
        size: int = container.__len__(collection)
        return size if size <= MAX_ITEMS else 0

    def checksums(self) -> dict[tuple[str, str], int]:
        """Checksums of the module variables that the functions read.

        Variables that they assign, such as a loaded model, are excluded.
        """
        code_types = (types.FunctionType, types.ModuleType)
        checksums = {}
        for key, module in self.read.items():
            _, name = key
            if key in self.assigned or name.startswith("__"):
                continue
            value = vars(module).get(name)
            if type(value) not in code_types:
                checksums[key] = checksum(module, name)
        return checksums

    def seeds(self, declared: int | None) -> dict[str, int]:
        """The seed of each global random generator that the functions may use.

        Unless the user has declared one, it is drawn from a generator that the script may have
        seeded.
        """
        if declared is not None:
            # A library may draw the numbers, which no search would find.
            has_numpy = "numpy" in sys.modules or any(
                name.startswith("numpy") for name in self.names
            )
            return dict.fromkeys(generators.SHARED if has_numpy else ["random"], declared)

        if not (self.generators and may_have_seeded()):
            return {}

        seeds = {}
        for name in sorted(self.generators):
            fraction = generators.shared(name).random()
            seeds[name] = int(fraction * SEED_RANGE)
        return seeds


def may_have_seeded() -> bool:
    """Guesses whether the script has seeded a random generator, which a generator does not record.

    It searches the code on the call stack, a notebook's cells, and the user's functions that these
    name, for a call such as `seed`.
    """
    names: set[str] = set()
    namespaces = []
    main = sys.modules.get("__main__")
    notebook_cells = getattr(main, "In", None)
    if isinstance(notebook_cells, list):
        source = " ".join(map(str, notebook_cells))
        called_names = re.findall(r"(\w+)\(", source)
        names.update(called_names)

    frame: types.FrameType | None = sys._getframe()
    while frame:
        if not is_installed(frame.f_globals.get("__name__")):
            names |= names_in(frame.f_code)
            namespaces.append(frame.f_globals)
        frame = frame.f_back

    values = [namespace[name] for namespace in namespaces for name in names if name in namespace]
    values += [reference.value for reference in module_variables(values, names)]
    functions = [value for value in values if type(value) is types.FunctionType]
    names |= References(filter(is_user_function, functions)).names
    return any(map(SEEDS.fullmatch, names))


class FunctionCapture:
    """A function passed to a Dataset method, with the values that its captured variables had at
    that moment.
    """

    def __init__(self, function: Any, method: str, may_await: bool = False) -> None:
        if not callable(function):
            raise TypeError(f"expected a function, not {function!r}")
        check_class(function, method, builds_classes=may_await)
        if is_async(function) and not may_await:
            raise TypeError(f"{method} cannot take an async function: {AWAIT}")

        self.method = method
        if isinstance(function, type):
            self.label = f"{method} {function.__name__}"
        else:
            self.label = f"{method} {profile.name_of(function)}"
        frame = sys._getframe()
        while frame.f_back and is_package_frame(frame):
            frame = frame.f_back

        self.function = function
        file = os.path.basename(frame.f_code.co_filename)
        self.name = f"the function of {method} ({file}, line {frame.f_lineno})"
        self.remember()

    def remember(self) -> None:
        values = []
        for name, read in References([self.function]).captured:
            value = read()
            values.append((name, read, identity(value), outline(value)))
        self.values = values

    def check(self) -> None:
        """Warns if a captured variable, such as a loop variable, has changed since the function was
        passed to its method.
        """
        for name, read, old_identity, old_outline in self.values:
            value = read()
            if identity(value) is not old_identity or outline(value) != old_outline:
                warn(
                    f"{name} has changed since {self.name} captured it, "
                    "and the function gets its latest value; to keep the value of that moment, "
                    f"as in a loop, write lambda record, {name}={name}: ..., "
                    "with a copy if you change it in place"
                )
                return


def is_package_frame(frame: types.FrameType) -> bool:
    module: str = frame.f_globals.get("__name__", "")
    return module.startswith("gristmill.")


def identity(value: Any) -> Any:
    """The object whose identity is compared.

    None for plain values and collections, for which comparing `outline` is enough.
    """
    if type(value) in PLAIN or type(value) in COLLECTIONS:
        return None
    return value


def is_async(function: Any) -> bool:
    forms = (function, type(function).__call__)
    return any(
        inspect.iscoroutinefunction(form) or inspect.isasyncgenfunction(form) for form in forms
    )
