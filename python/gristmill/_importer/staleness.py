"""Says whether a function depends on something that its key of format 4 or 5 leaves out.

The calls under that key may then be stale, and are not imported.
"""

from __future__ import annotations

import types
from typing import Any, Iterable

from gristmill._calls.function import Function
from gristmill._checkpoint import definitions, fingerprints, versions
from gristmill._checkpoint.calls import CallWalk
from gristmill._checkpoint.records import RecordCode
from gristmill._script.references import Kind, is_user_class, is_user_function, references_of

# Methods that do not run on a record that exists already.
CONSTRUCTORS = {"__init__", "__post_init__", "__new__", "__annotate__", "__annotate_func__"}
# The references of a lambda that its key covers.
DIRECT = (Kind.CELL, Kind.DEFAULT, Kind.GLOBAL)


def may_be_stale(
    function: Function, record_code: RecordCode, main: fingerprints.Main, variables: Iterable[str]
) -> bool:
    """`variables` are the names of the environment variables that a cluster sets for the job."""
    if function.depends_on or function.reads is not None:
        return True

    if function.version is not None:
        version_walk = VersionCheck(main)
        version_walk.depend("", (function.call, function.arguments))
        version_walk.run()
        version_walk.add_loop_variables((function.call, function.arguments))
        version_walk.run()
        return version_walk.exceeds_key

    # A frame now also has the columns that only other batches' records have.
    columns = function.columns or {}
    if any(column.may_be_absent for column in columns.values()):
        return True

    walk = CallWalk(main)
    walk.depend("", (function.call, function.arguments))
    walk.run()
    if runs_code_of_records(walk, record_code):
        return True

    walk.add_record_code(record_code)
    may_read_variables = walk.is_opaque or walk.reflects
    return may_read_variables and not walk.strings.isdisjoint(variables)


class VersionCheck(versions.VersionWalk):
    exceeds_key = False

    def values_of_lambda(self, function: types.FunctionType) -> list[object]:
        values = super().values_of_lambda(function)
        direct_count = sum(reference.kind in DIRECT for reference in references_of(function))
        if not all(map(is_named_code, values[direct_count:])):
            self.exceeds_key = True
        return values

    def add_class(self, cls: type) -> None:
        super().add_class(cls)
        is_keyed_by_name = is_user_class(cls) and versions.is_unique(cls, self.loop_names)
        if is_keyed_by_name and definitions.is_defined_in_loop(cls):
            self.exceeds_key = True


def is_named_code(value: object) -> bool:
    if isinstance(value, types.FunctionType):
        return value.__qualname__.isidentifier()
    return isinstance(value, type)


def runs_code_of_records(walk: CallWalk, record_code: RecordCode) -> bool:
    """Whether the function that `walk` has visited evidently runs code that it does not mention."""
    names = walk.names | walk.strings
    for definition in record_code.definitions:
        if id(definition) not in walk.objects and is_run_by(definition, names):
            return True
    return any(map(walk.defines_classes, record_code.modules))


def is_run_by(definition: Any, names: set[str]) -> bool:
    """Whether code with these names may run a function, or use a member of a class."""
    if not isinstance(definition, type):
        return True

    for cls in filter(is_user_class, definition.__mro__):
        fields = getattr(cls, "__dataclass_fields__", None) or getattr(cls, "_fields", ())
        for name, member in vars(cls).items():
            if name in fields or name in CONSTRUCTORS:
                continue
            if not name.startswith("__"):
                if name in names or "getattr" in names:
                    return True
            elif is_written(member):
                return True
    return False


def is_written(member: Any) -> bool:
    """Whether a member is a method that the user wrote, and not one that a library generated."""
    if not isinstance(member, types.FunctionType):
        return False
    is_generated = member.__code__.co_filename == "<string>"
    return is_user_function(member) and not is_generated
