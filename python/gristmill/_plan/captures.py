"""Finds what the user's functions refer to: captured variables, variables of the user's modules,
and random generators.
"""

from __future__ import annotations

import inspect
import itertools
import os
import re
import sys
import types
from typing import Any, Container, Iterable, Sequence, Tuple

from gristmill._plan.class_arguments import check_class
from gristmill._script import generators
from gristmill._script.bytecode import cells_of, is_imported, names_in, operands
from gristmill._script.holdings import ABSENT, Path, Variable, is_special
from gristmill._script.modules import is_installed
from gristmill._script.references import (
    WRAPPED,
    Kind,
    Reference,
    Visitor,
    attributes_of,
    is_module,
    is_user_class,
    is_user_function,
    module_variables,
)
from gristmill._script.values import IMMUTABLE
from gristmill._script.variables import COLLECTIONS, outline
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
NUMBERS = itertools.count()
BINDINGS = (Kind.ROOT, Kind.DEFAULT, Kind.ARGUMENT, Kind.PART)

# A call that is being made: its caller's code, and the offset in that.
Site = Tuple[types.CodeType, int]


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


class Captured(Variable):
    """A variable that a function reads, with the value that it has now."""

    def __init__(self, holder: Any, name: str, label: str) -> None:
        super().__init__(holder, name, Path(label, name))
        self.label = label
        self.key = (id(holder), name)
        # The names in the function's code.
        self.names: Container[str] = ()
        self.old_outline: object = None

    def take_outline(self, names: Container[str]) -> None:
        self.names = names
        self.old_outline = outline(self.old, names)

    def has_changed_in_place(self) -> bool:
        return bool(outline(self.old, self.names) != self.old_outline)

    def has_changed(self) -> bool:
        new = self.value()
        if new is self.old:
            return self.has_changed_in_place()
        if new is ABSENT:
            return True
        if type(new) in IMMUTABLE or type(new) in COLLECTIONS:
            return bool(outline(new, self.names) != self.old_outline)
        return True

    def is_redefined(self) -> bool:
        """Whether a function or a class was defined again, as when a notebook's cell was edited."""
        names = {getattr(value, "__qualname__", None) for value in (self.old, self.value())}
        return isinstance(self.old, (type, types.FunctionType)) and names == {self.name}


class References(Visitor[bool]):
    """The context of a value says whether other interpreters import it by name."""

    def __init__(self, functions: Iterable[Any]) -> None:
        super().__init__()
        # The variables that are pickled with the functions.
        self.captured: list[Captured] = []
        # The objects that are bound to them otherwise, such as defaults. They have no variable.
        self.bound: list[Captured] = []
        # What the functions read of the user's modules: the module or class, by the name of the
        # module, of the class if any, and of the variable.
        self.read: dict[tuple[str, str, str], Any] = {}
        # The names of the variables and attributes that they assign.
        self.assigned: set[str] = set()

        # The modules whose global random generators the functions use.
        self.generators: set[str] = set()
        # The packages of all modules that they refer to.
        self.packages: set[str] = set()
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
            self.read[owner.__name__, "", name] = owner
            return True

        if kind is Kind.ATTRIBUTE and is_class_variable(reference):
            self.read[owner.__module__, owner.__qualname__, name] = owner

        if kind in (Kind.CELL, Kind.GLOBAL) and is_user_function(owner):
            self.add_variable(reference, is_named=context)

        if kind in BINDINGS and not context and is_data(value):
            label = name if kind is Kind.DEFAULT else f"the {type(value).__name__}"
            self.bound.append(Captured({label: value}, label, label))

        is_code = type(value) is types.FunctionType or issubclass(type(value), type)
        is_wrapper = "__wrapped__" in attributes_of(value)
        return context or ((is_code or is_wrapper) and is_by_name(value))

    def add_variable(self, reference: Reference, is_named: bool) -> None:
        kind, name, _, function = reference
        namespace = function.__globals__
        module = namespace.get("__name__", "")
        if is_named and module in sys.modules:
            if kind is Kind.GLOBAL:
                self.read[module, "", name] = sys.modules[module]
        elif kind is Kind.GLOBAL:
            self.captured.append(Captured(namespace, name, name))
        else:
            cell = dict(cells_of(function))[name]
            self.captured.append(Captured(cell, name, name))

    def enter(self, value: Any, context: bool) -> bool:
        if type(value) is types.ModuleType:
            self.packages.add(value.__name__.partition(".")[0])

        if type(value) is types.FunctionType and is_user_function(value):
            self.assigned.update(operands(value.__code__, "STORE_GLOBAL", "STORE_ATTR"))
            self.names |= names_in(value.__code__)
        elif is_module(value) and value.__name__ in generators.SHARED:
            self.generators.add(value.__name__)
        elif generator := generators.name_of(value):
            self.generators.add(generator)
        return True

    def item_count(self, collection: Any, container: Any) -> int:
        size: int = container.__len__(collection)
        return size if size <= MAX_ITEMS else 0

    def variables(self) -> list[Captured]:
        """All variables that the functions read, but for those of classes."""
        variables = [*self.captured, *self.bound]
        for (module, cls, name), owner in self.read.items():
            if not cls:
                variables.append(Captured(vars(owner), name, f"{module}.{name}"))
        return variables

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


def is_data(value: object) -> bool:
    cls = type(value)
    return cls in COLLECTIONS or cls.__name__.endswith("Namespace") or is_user_class(cls)


def is_class_variable(reference: Reference) -> bool:
    """Whether an attribute is data of a class that other interpreters import."""
    _, name, value, owner = reference
    if not isinstance(owner, type) or not is_user_class(owner) or not is_by_name(owner):
        return False
    is_member = hasattr(type(value), "__get__") or isinstance(value, (type, owner))
    return not (is_member or is_special(name) or name == "_abc_impl")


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

    def __init__(
        self, function: Any, method: str, may_await: bool = False, arguments: Sequence[Any] = ()
    ) -> None:
        """`arguments` are those of a class's constructor."""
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
        self.arguments = arguments
        file = os.path.basename(frame.f_code.co_filename)
        self.name = f"the function of {method} ({file}, line {frame.f_lineno})"
        self.sites = sites_of(frame)
        # Identifies it to the interpreters of a job.
        self.number = next(NUMBERS)
        # The option `stateful`. It becomes True when a job sees the function keep state.
        self.is_stateful: bool | None = None
        # The expression that the job saw change, such as `self.seen`, or "".
        self.found_state = ""
        self.remember()

    def remember(self) -> None:
        references = References([self.function, *self.arguments])
        self.assigned = references.assigned
        self.variables = references.variables()
        for variable in self.variables:
            variable.take_outline(references.names)

    def date_back_to(self, earlier: FunctionCapture) -> None:
        """For a function that the user has passed to an earlier method."""
        self.sites = earlier.sites
        self.variables = earlier.variables


def sites_of(frame: types.FrameType | None) -> list[Site]:
    """The calls of the user's code that lead to a frame."""
    sites = []
    while frame:
        if not is_installed(frame.f_globals.get("__name__")):
            sites.append((frame.f_code, frame.f_lasti))
        frame = frame.f_back
    return sites


def is_package_frame(frame: types.FrameType) -> bool:
    module: str = frame.f_globals.get("__name__", "")
    return module.startswith("gristmill.")


def is_async(function: Any) -> bool:
    forms = (function, type(function).__call__)
    return any(
        inspect.iscoroutinefunction(form) or inspect.isasyncgenfunction(form) for form in forms
    )
