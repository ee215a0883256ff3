"""Detects functions that keep state between calls, which would give different results in another
interpreter.

A *summary* holds the plain values that a function can reach and mutate. A function has state if a
value differs between two summaries. Two common patterns are not treated as state: a cache that only
gains keys, and a model that is loaded once. Objects of installed packages are not examined.
"""

from __future__ import annotations

import contextlib
import functools
import types
from collections import deque
from itertools import islice
from typing import Any, Dict, Iterable, Sequence

from gristmill._script.bytecode import all_code, cells_of, operands
from gristmill._script.modules import is_installed
from gristmill._script.values import IMMUTABLE, shown

# The text of each value, keyed by its path. A path consists of the function that refers to the
# value, a space, and an expression such as `self.counts[0]`.
Summary = Dict[str, str]
# Maximum values of a summary, and maximum items of each collection in it.
MAX_VALUES = 400
MAX_ITEMS = 32
# Maximum characters of a string in a summary, and of a record that is searched for such strings.
MAX_TEXT = 200
MAX_RECORD_TEXT = 10_000
# The texts that a summary has for a variable that has not been initialised yet.
UNSET = ("None", "False", "0 items")
# Stands in for a missing attribute. It adds nothing to a summary.
NO_PARTS = ()
# Values that calls in this interpreter initialised once, such as models.
loaded: Summary = {}


class Walk:
    def __init__(self, functions: Iterable[object]) -> None:
        self.values: Summary = {}
        # The names of the variables that the functions assign, and the paths of all variables with
        # plain values.
        self.assigned: set[str] = set()
        self.variables: dict[str, str] = {}
        self.waiting: deque[tuple[str, object]] = deque(
            (f"{n} self", function) for n, function in enumerate(functions)
        )
        seen: dict[int, object] = {}
        while self.waiting and len(self.values) + len(seen) < MAX_VALUES:
            path, value = self.waiting.popleft()
            if type(value) in IMMUTABLE:
                if isinstance(value, (str, bytes)):
                    value = value[:MAX_TEXT]
                self.values[path] = shown(value)
            elif id(value) not in seen:
                seen[id(value)] = value
                # A proxy object may raise on any attribute access, and another thread may mutate a
                # collection.
                with contextlib.suppress(Exception):
                    self.add(path, value)

    def add(self, path: str, value: Any) -> None:
        if isinstance(value, types.FunctionType):
            self.add_function(value)
            return

        if isinstance(value, (list, set, deque, bytearray)):
            self.values[path] = f"{len(value)} items"

        parts = islice(parts_of(value), MAX_ITEMS)
        self.waiting += [(path + suffix, part) for suffix, part in parts]

    def add_function(self, function: types.FunctionType) -> None:
        code = function.__code__
        variables = {name: cell.cell_contents for name, cell in cells_of(function)}
        if not is_installed(function.__globals__.get("__name__")):
            assigned = operands(code, "STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR")
            self.assigned.update(assigned)
            variables.update(globals_and_defaults(function))
            variables.update(module_attributes(code, variables.values()))

        for name, value in variables.items():
            path = f"{code.co_name}:{code.co_firstlineno} {name}"
            if type(value) in IMMUTABLE:
                self.variables[path] = name
            self.waiting.append((path, value))


def globals_and_defaults(function: types.FunctionType) -> dict[str, Any]:
    """The globals that a function reads, the defaults of its parameters, and its attributes."""
    code = function.__code__
    namespace = function.__globals__
    names = operands(code, "LOAD_GLOBAL", "LOAD_NAME")
    variables = {name: namespace[name] for name in names if name in namespace}

    # The defaults belong to the last parameters.
    parameters = code.co_varnames[: code.co_argcount]
    defaults = function.__defaults__ or ()
    for name, default in zip(reversed(parameters), reversed(defaults)):
        variables[name] = default

    variables.update(vars(function))
    variables.update(function.__kwdefaults__ or {})
    return variables


def module_attributes(code: types.CodeType, values: Iterable[object]) -> dict[str, Any]:
    """The attributes that the code may read from the user's modules among these values."""
    attributes = {}
    for value in values:
        if not isinstance(value, types.ModuleType) or is_installed(value.__name__):
            continue

        namespace = vars(value)
        for inner in all_code(code):
            for name in inner.co_names:
                if name in namespace:
                    attributes[name] = namespace[name]
    return attributes


def parts_of(value: Any) -> Iterable[tuple[str, object]]:
    """The values that a value refers to, each with the suffix that it adds to the path."""
    if isinstance(value, (types.MethodType, types.BuiltinMethodType, staticmethod, classmethod)):
        instance = getattr(value, "__self__", NO_PARTS)
        function = getattr(value, "__func__", NO_PARTS)
        return [("", instance), ("", function)]
    if isinstance(value, functools.partial):
        return [("", value.func), (".args", value.args), (".keywords", value.keywords)]

    if isinstance(value, dict):
        return ((f"[{shown(key)}]", item) for key, item in value.items() if type(key) in IMMUTABLE)
    if isinstance(value, (set, bytearray)):
        return []
    if isinstance(value, (list, tuple, deque)):
        return ((f"[{n}]", item) for n, item in enumerate(value))

    cls = value if isinstance(value, type) else type(value)
    if cls.__name__ in ("SimpleNamespace", "count"):
        content = vars(value) if hasattr(value, "__dict__") else repr(value)
        return [("", content)]

    if not is_installed(cls.__module__):
        slot_names = getattr(cls, "__slots__", ())
        slots = {name: getattr(value, name, None) for name in slot_names}
        fields = getattr(value, "__dict__", slots)
        attributes = {**fields, "__class__": cls}
        return (
            (f".{name}", item)
            for name, item in attributes.items()
            if name in ("__call__", "__class__") or not name.startswith("__")
        )

    if callable(value):
        wrapped = getattr(value, "__wrapped__", NO_PARTS)
        return [("", wrapped)]
    return []


class Watch:
    """Watches the state of some functions.

    `others` are all functions of the task, which may assign the same variables.
    """

    def __init__(self, functions: Sequence[object], others: Sequence[object]) -> None:
        self.functions = functions
        self.assigned = Walk(others).assigned

    def summary(self) -> Summary:
        walk = Walk(self.functions)
        # Ignore variables that no function assigns. They are not state, but may still differ
        # between interpreters, like the path of a temporary folder.
        constants = {
            path
            for path, name in walk.variables.items()
            if name not in self.assigned and name not in walk.assigned
        }
        return {path: text for path, text in walk.values.items() if path not in constants}

    def learn(self, before: Summary, record: object) -> Summary:
        """Returns the summary after a call.

        A variable that the call has set for the first time is added to `loaded`, like a lazily
        loaded model. The exception is a string that occurs in the record, such as a remembered
        header line, which is treated as state.
        """
        now = self.summary()
        initialised = {}
        for path, text in now.items():
            was_unset = path not in before or before[path] in UNSET
            if was_unset and text != before.get(path):
                initialised[path] = text

        if not initialised:
            return now

        record_text = shown(record, MAX_RECORD_TEXT)
        for path, text in initialised.items():
            if not is_string_within(text, record_text):
                loaded[path] = text
        return now


def is_string_within(text: str, record_text: str) -> bool:
    """Whether `text` is the `repr` of a string or of bytes whose content is in `record_text`."""
    last_character = text[-1:]
    if last_character not in "'\"":
        return False

    quoted = text.lstrip("b")
    return quoted[1:-1] in record_text


def changed(before: Summary, now: Summary) -> str | None:
    """The name of the first variable that differs between two summaries, ignoring those in
    `loaded`. None if there is no change.
    """
    for path, text in now.items():
        has_changed = path in before and text != before[path]
        if has_changed and text != loaded.get(path):
            _, _, expression = path.partition(" ")
            return expression
    return None
