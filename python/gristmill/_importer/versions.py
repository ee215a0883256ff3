"""The identity by which format 5 saved the calls of a function with a `version`.

It only serves to find those calls, so it must never change. `_checkpoint/versions.py` has today's.
"""

from __future__ import annotations

import functools
import types
from typing import Any

from gristmill._checkpoint import fingerprints
from gristmill._checkpoint.versions import is_unique, loop_variables, name_of, values_in
from gristmill._script.bytecode import cells_of, operands
from gristmill._script.modules import is_installed

METHODS = (types.MethodType, types.BuiltinMethodType, types.MethodWrapperType)
# The customary variables of modules. Like a module's own name, they need not be spelt out in an
# identity.
ALIASES = {"gm": "gristmill", "np": "numpy", "pa": "pyarrow", "pd": "pandas", "pl": "polars"}


def identity_of(function: object) -> object:
    loop_names = loop_variables()
    identities = Identities(loop_names)
    identity = identities.identify(function)
    if not loop_names:
        return identity

    # A loop at the top of a script makes a different function in each round, as an enclosing
    # function does in each call.
    walk = fingerprints.Walk(fingerprints.Main(path=None, namespace={}))
    walk.depend("", function)
    walk.run()

    reached = loop_names.intersection(walk.globals)
    names = sorted(reached - identities.globals)
    if not names:
        return identity

    loop_values = [identities.identify(walk.globals[name], name) for name in names]
    return identity, loop_values


class Identities:
    def __init__(self, loop_names: set[str]) -> None:
        """`loop_names` is the result of `loop_variables`."""
        self.loop_names = loop_names
        # The names of the globals that are part of an identity so far.
        self.globals: set[str] = set()
        # The ids of the values that are being identified, to end cycles.
        self.in_progress: set[int] = set()

    def identify(self, value: object, variable: str = "builtins") -> object:
        """`variable` is the name by which code refers to the value."""
        if isinstance(value, types.ModuleType):
            is_implied = ALIASES.get(variable, variable) == value.__name__
            return name_of(value) if is_implied else ("module", value.__name__)

        if id(value) in self.in_progress:
            return name_of(value)

        self.in_progress.add(id(value))
        identity = self.identify_object(value)
        self.in_progress.remove(id(value))
        return identity

    def identify_object(self, value: object) -> object:
        if isinstance(value, type):
            return self.identify_class(value)
        if isinstance(value, functools.partial):
            parts = [self.identify(part) for part in (value.func, *value.args)]
            return parts, value.keywords
        if isinstance(value, METHODS):
            return value.__name__, [self.identify(value.__self__)]
        if isinstance(value, types.FunctionType):
            return self.identify_function(value)

        # Identify an instance of a user class by its attributes, unless a library base class may
        # hold other state.
        if not hasattr(value, "__dict__"):
            return value
        classes = [cls for cls in type(value).__mro__ if cls is not object]
        if any(is_installed(cls.__module__) for cls in classes):
            return value

        return (
            self.identify(type(value)),
            list(vars(value)),
            [self.identify(part, name) for name, part in vars(value).items()],
        )

    def identify_function(self, function: types.FunctionType) -> object:
        code = function.__code__
        values = captured_by(function)

        # A lambda has no name, so identify it by its code and the globals that it reads.
        is_lambda = code.co_name == "<lambda>"
        if is_lambda:
            for name in operands(code, "LOAD_GLOBAL"):
                values[name] = function.__globals__.get(name)
                self.globals.add(name)

        identities = [self.identify(value, name) for name, value in sorted(values.items())]
        if is_lambda:
            return code, identities
        return name_of(function), identities

    def identify_class(self, cls: type) -> object:
        """A class that its module defines once is identified by its name.

        Any other also by the values that went into it.
        """
        if is_unique(cls, self.loop_names):
            return name_of(cls)

        parts = [self.identify(base) for base in cls.__bases__ if base is not object]
        parts += [(name, self.identify(value, name)) for name, value in values_in(cls, captured_by)]
        return (name_of(cls), parts) if parts else name_of(cls)


def captured_by(function: types.FunctionType) -> dict[str, Any]:
    """A function's closure and defaults, by name. The positional defaults have the name ""."""
    values = {name: cell.cell_contents for name, cell in cells_of(function)}
    values.update(function.__kwdefaults__ or {})
    values[""] = function.__defaults__
    return values
