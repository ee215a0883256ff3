"""Finds what the result of one call depends on, for a function that has options but no `version`.

Each call may cost money. So unlike the fingerprint of a task, this leaves out the job's other
functions, and whatever else provably cannot reach the function.
"""

from __future__ import annotations

import sys
import types
from typing import Any

from gristmill._checkpoint import fingerprints, library_state, source_files
from gristmill._checkpoint.records import RecordCode
from gristmill._script.bytecode import names_in, operands
from gristmill._script.modules import is_installed
from gristmill._script.references import Kind, is_user_class, references_of

# These give access to globals only as builtins. `model.eval()` and `model.modules()` do not.
REFLECTING_BUILTINS = {"eval", "exec", "globals", "modules"}
# These give access to the attributes of one object, as `getattr` does.
ATTRIBUTE_ACCESS = {"vars", "__dict__"}
# A file that calls one of these is a script with jobs of its own.
PLACES = {"local", "connect", "in_process"}


class CallWalk(fingerprints.Walk):
    ignored_attributes = fingerprints.IGNORED | library_state.DERIVED

    def globals_read(self, function: types.FunctionType) -> list[str]:
        return [name for kind, name, _, _ in references_of(function) if kind is Kind.GLOBAL]

    def has_reflection(self, code: types.CodeType) -> bool:
        names = names_in(code)
        if not ATTRIBUTE_ACCESS.isdisjoint(names):
            self.names.add("getattr")

        reflecting = fingerprints.REFLECTION.intersection(names) - ATTRIBUTE_ACCESS
        if "sys" not in names and "builtins" not in names:
            reflecting -= REFLECTING_BUILTINS.difference(operands(code, "LOAD_GLOBAL", "LOAD_NAME"))
        return bool(reflecting)

    def add_uninspectable(self, value: Any) -> None:
        # Such an object is either sent as this pickle, or built by importing a module.
        self.is_opaque = True
        self.add(type(value).__qualname__, self.main.pickled(value))

    def add_class(self, cls: type) -> None:
        super().add_class(cls)
        # A library may read the docstring of its subclasses, as pydantic does for a JSON schema.
        if is_user_class(cls) and any(map(is_of_library, cls.__mro__)):
            self.add(vars(cls).get("__doc__"))

    def may_look_up(self, name: str, value: Any, words: set[str]) -> bool:
        if self.reflects:
            return True
        if name not in words:
            return False
        return fingerprints.is_data(name, value) or any(f"@{name}" in text for text in self.strings)

    def may_import(self, name: str, source: source_files.Source, words: set[str]) -> bool:
        module = name[: -len(".py")].replace("/", ".")
        if self.reflects or module in sys.modules or words.issuperset(module.split(".")):
            return True
        is_script = "gristmill" in source.imports and not PLACES.isdisjoint(source.names)
        return not is_script

    def add_record_code(self, record_code: RecordCode) -> None:
        """Adds the code that the function's records may carry, unless it has reached that."""
        by_name: dict[str, list[Any]] = {}
        for definition in record_code.definitions:
            if id(definition) not in self.objects:
                name = f"{definition.__module__}.{definition.__qualname__}"
                by_name.setdefault(name, []).append(definition)

        for name, definitions in by_name.items():
            # Several definitions of one name come in no order, so hash them as a set.
            self.depend(f"the records' {name}", frozenset(definitions))

        for module in sorted(record_code.modules):
            if self.defines_classes(module):
                self.add_module(module)

        if record_code.is_open:
            self.add_importable_files(words=set(), only_classes=True)
        self.run()

    def defines_classes(self, module: str) -> bool:
        """Whether a module of the user's, or one that it imports, defines a class."""
        walk = fingerprints.Walk(self.main)
        walk.add_module(module)
        return any(source_files.source_of(path).has_classes for path in walk.source_paths)


def is_of_library(cls: type) -> bool:
    package = fingerprints.top_level_name(str(cls.__module__))
    return is_installed(cls.__module__) and package not in fingerprints.TRANSPARENT
