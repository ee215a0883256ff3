"""Detects functions that keep state between calls, which would give different results in another
interpreter.

A *summary* holds the plain values that a function can reach and mutate. A function has state if a
value differs between two summaries. Two common patterns are not treated as state: a cache that only
gains keys, and a model that is loaded once. Objects of installed packages are not examined.
"""

from __future__ import annotations

import itertools
import types
from collections import deque
from typing import Any, Dict, Iterable, Sequence

from gristmill._script.bytecode import operands
from gristmill._script.references import WRAPPED, Kind, Reference, Visitor, is_user_function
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
# Values that calls in this interpreter initialised once, such as models.
loaded: Summary = {}


class Walk(Visitor[str]):
    """Collects a summary. The context of a value is its path."""

    max_values = MAX_VALUES

    def __init__(self, functions: Iterable[object]) -> None:
        super().__init__()
        self.values: Summary = {}
        # The names of the variables that the functions assign, and the paths of all variables with
        # plain values.
        self.assigned: set[str] = set()
        self.variables: dict[str, str] = {}

        for n, function in enumerate(functions):
            self.add_root(function, f"{n} self")
        self.walk()

    def follow(self, reference: Reference, context: str) -> str | None:
        path = path_of(reference, context)
        value = reference.value
        if path is None or type(value) not in IMMUTABLE:
            return path

        if isinstance(value, (str, bytes)):
            value = value[:MAX_TEXT]
        self.values[path] = shown(value)
        if is_variable(reference):
            self.variables[path] = reference.name
        return None

    def enter(self, value: Any, context: str) -> bool:
        cls = type(value)
        if cls is types.FunctionType and is_user_function(value):
            assigned = operands(value.__code__, "STORE_GLOBAL", "STORE_DEREF", "STORE_ATTR")
            self.assigned.update(assigned)
        elif issubclass(cls, (list, set, deque, bytearray)):
            self.values[context] = f"{len(value)} items"
        elif cls is itertools.count:
            self.values[context] = repr(value)
        return len(self.values) < MAX_VALUES

    def item_count(self, collection: Any, container: Any) -> int:
        return MAX_ITEMS


def is_variable(reference: Reference) -> bool:
    return type(reference.owner) is types.FunctionType or reference.kind is Kind.MODULE_VARIABLE


def path_of(reference: Reference, owner_path: str) -> str | None:
    """The path of a reference's value, or None if a summary leaves it out."""
    kind, name, _, owner = reference
    if kind in (Kind.KEY, Kind.IMPORT):
        return None
    if kind is Kind.MODULE_VARIABLE:
        return f"module {owner.__name__}.{name}"

    if type(owner) is types.FunctionType:
        if kind is not Kind.CELL and not is_user_function(owner):
            return None
        code = owner.__code__
        return f"{code.co_name}:{code.co_firstlineno} {name}"

    if kind in (Kind.ITEM, Kind.ARGUMENT):
        return f"{owner_path}[{shown(name)}]" if type(name) in IMMUTABLE else None
    if kind is Kind.HELD:
        return owner_path if name in WRAPPED else None
    if kind is Kind.ATTRIBUTE and name.startswith("__") and name != "__call__":
        return None
    if kind in (Kind.ROOT, Kind.PART):
        return owner_path
    return f"{owner_path}.{name}"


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
