"""Gives the symbols of a function their values, without running any of the user's code.

Each value is the present one. `Lookups` notes the names that it passed through, so that the proof
can check that no code rebinds them.
"""

from __future__ import annotations

import functools
from types import FunctionType, MemberDescriptorType, MethodType
from typing import Any, Iterator, Mapping, NamedTuple, Sequence

from gristmill._script.bytecode import cells_of
from gristmill._script.expressions import SUPER, Symbol, summary_of
from gristmill._script.modules import namespace_of
from gristmill._script.reach import Reach, effects_of, is_initialisation
from gristmill._script.references import (
    attributes_of,
    is_user_class,
    is_user_function,
    is_user_module,
    methods_of,
    slot_of,
)

# A value that is only known when the function runs.
OPAQUE = object()
ABSENT = object()
# Classes of the standard library that neither compute nor set the attributes of their instances.
PLAIN_BASES = {
    *("builtins.object", "abc.ABC", "typing.Generic"),
    *("types.SimpleNamespace", "argparse.Namespace", "argparse._AttributeHolder"),
}
HOOKS = ("__getattribute__", "__getattr__", "__new__")
# Bounds chains of partials, and of constructors.
MAX_DEPTH = 20


class Unbuilt:
    """Stands for the instance of a class that the job will build."""

    def __init__(self, cls: type) -> None:
        self.cls = cls
        self.attributes: dict[str, object] = {}


class Scope(NamedTuple):
    """One call of a function."""

    # A `FunctionType`. With that annotation, mypy takes the field for a method.
    function: Any
    parameters: dict[str, object]
    # The arguments that go to `*args` and `**kwargs`.
    surplus: list[object]
    # The parameters that have their default values.
    defaulted: set[str]


class Lookups:
    def __init__(self) -> None:
        # The names whose values were used.
        self.names: set[str] = set()
        # The objects whose attributes were used, each with the name of the attribute.
        self.owners: list[tuple[object, str]] = []
        # The dicts that held the names, each with the name.
        self.namespaces: list[tuple[object, str]] = []

    def value_of(self, symbol: Symbol, scope: Scope) -> object:
        if symbol.kind == "constant":
            return symbol.value
        if symbol.kind == "variable":
            return self.variable(symbol.value, scope)
        if symbol.kind == "global":
            self.names.add(symbol.value)
            self.namespaces.append((scope.function.__globals__, symbol.value))
            return scope.function.__globals__.get(symbol.value, OPAQUE)
        if symbol.kind != "attribute":
            return OPAQUE
        if symbol.owner == SUPER:
            return self.inherited(symbol.value, scope)

        is_shared = symbol.owner[:2] in effects_of(scope.function.__code__).shared
        if is_shared:
            return OPAQUE
        return self.attribute(self.value_of(symbol.owner, scope), symbol.value)

    def variable(self, name: str, scope: Scope) -> object:
        if name in summary_of(scope.function.__code__).assigned:
            return OPAQUE
        if name in scope.defaulted:
            self.names.add(f"the default of {name}")
        if name in scope.parameters:
            return scope.parameters[name]

        cell = dict(cells_of(scope.function)).get(name)
        if cell is None:
            return OPAQUE
        self.names.add(name)
        return cell.cell_contents

    def attribute(self, owner: Any, name: str) -> object:
        self.names.add(name)
        self.owners.append((owner, name))
        if is_user_module(owner):
            self.namespaces.append((namespace_of(owner), name))
            return namespace_of(owner).get(name, OPAQUE)

        cls = class_of(owner)
        if not is_plain(cls):
            return OPAQUE

        member = member_of(cls.__mro__, name)
        if owner is cls:
            return bound(member, owner)

        is_slot = type(member) is MemberDescriptorType
        if not is_slot and member_of(type(member).__mro__, "__set__") is not ABSENT:
            return OPAQUE
        if type(owner) is Unbuilt:
            attributes = owner.attributes
        elif is_slot:
            return slot_of(owner, member, OPAQUE)
        else:
            attributes = attributes_of(owner)
            self.namespaces.append((attributes, name))
        return attributes[name] if name in attributes else bound(member, owner)

    def inherited(self, name: str, scope: Scope) -> object:
        """The value of `super().name`."""
        code = scope.function.__code__
        if not code.co_argcount or "super" in scope.function.__globals__:
            return OPAQUE

        owner = self.variable(code.co_varnames[0], scope)
        defining: Any = self.variable("__class__", scope)
        cls = class_of(owner)
        if not is_plain(cls) or not any(base is defining for base in cls.__mro__):
            return OPAQUE

        self.names.add(name)
        self.owners.append((owner, name))
        start = cls.__mro__.index(defining) + 1
        return bound(member_of(cls.__mro__[start:], name), owner)

    def scope_of(
        self, callee: Any, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Scope | None:
        """The call of a Python function that this call amounts to, or None if it is unknown."""
        for _ in range(MAX_DEPTH):
            if type(callee) is FunctionType:
                return self.bind(callee, args, kwargs)

            if type(callee) is MethodType:
                args = [callee.__self__, *args]
                callee = callee.__func__
            elif type(callee) is functools.partial:
                self.namespaces.append((callee.keywords, "keywords"))
                args = [*callee.args, *args]
                kwargs = {**callee.keywords, **kwargs}
                callee = callee.func
            elif class_of(callee) is not callee and is_plain(class_of(callee)):
                self.names.add("__call__")
                callee = bound(member_of(class_of(callee).__mro__, "__call__"), callee)
            else:
                break
        return None

    def bind(
        self, function: FunctionType, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Scope:
        code = function.__code__
        names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
        positional = names[: code.co_argcount]
        parameters = dict(zip(positional, args))
        surplus = list(args[code.co_argcount :])
        for name, value in kwargs.items():
            if name in names[code.co_posonlyargcount :] and name not in parameters:
                parameters[name] = value
            else:
                surplus.append(value)

        defaults = dict(zip(reversed(positional), reversed(function.__defaults__ or ())))
        defaults.update(function.__kwdefaults__ or {})
        return Scope(
            function, {**defaults, **parameters}, surplus, defaults.keys() - parameters.keys()
        )

    def call_in(
        self, scope: Scope, operands: Sequence[Symbol], keywords: Sequence[str]
    ) -> Scope | None:
        callee, *values = [self.value_of(symbol, scope) for symbol in operands]
        count = len(values) - len(keywords)
        return self.scope_of(callee, values[:count], dict(zip(keywords, values[count:])))

    def instance_of(
        self, cls: type, args: Sequence[object], kwargs: Mapping[str, object]
    ) -> Unbuilt:
        """The instance of a class, with the attributes that its constructors set."""
        instance = Unbuilt(cls)
        constructors = [vars(base).get("__init__") for base in cls.__mro__[:-1]]
        for constructor in constructors:
            if type(constructor) is FunctionType:
                names = effects_of(constructor.__code__).initialised
                instance.attributes.update(dict.fromkeys(names, OPAQUE))

        constructor = bound(member_of(cls.__mro__, "__init__"), instance)
        scope = self.scope_of(constructor, args, kwargs)
        if scope is None or any("__setattr__" in vars(base) for base in cls.__mro__[:-1]):
            # A frozen dataclass sets its fields without naming them in a store.
            instance.attributes.update(
                dict.fromkeys(getattr(cls, "__dataclass_fields__", ()), OPAQUE)
            )
            return instance

        stores = list(self.stores_of(scope, is_certain=True, depth=0))
        if None in stores:
            return instance

        for name in instance.attributes:
            matching = [store for store in stores if store is not None and store.name == name]
            # If the store is skipped, the attribute of the class shows through.
            has_fallback = member_of(cls.__mro__, name) is not ABSENT
            if len(matching) == 1 and (matching[0].is_certain or not has_fallback):
                instance.attributes[name] = matching[0].value
        return instance

    def stores_of(self, scope: Scope, is_certain: bool, depth: int) -> Iterator[Store | None]:
        """The stores of a constructor and of those that it calls. None stands for unknown ones."""
        code = scope.function.__code__
        unfollowed = 0
        for use in summary_of(code).uses:
            first = use.operands[0]
            names_constructor = first[:2] == ("attribute", "__init__")
            is_reached = is_certain and use.is_certain
            if is_initialisation(code, use):
                yield Store(first.value, self.value_of(use.operands[1], scope), is_reached)
            elif names_constructor and use.kind == "attribute":
                unfollowed += 1
            elif names_constructor and use.kind == "call" and first.owner == SUPER:
                inner = self.call_in(scope, use.operands, use.keywords)
                if use.is_nested or depth > MAX_DEPTH:
                    yield None
                elif inner is not None:
                    unfollowed -= 1
                    yield from self.stores_of(inner, is_reached, depth + 1)
                elif len(use.operands) == 1 and self.is_last_constructor(scope):
                    unfollowed -= 1
        if unfollowed:
            yield None

    def is_last_constructor(self, scope: Scope) -> bool:
        """Whether `super().__init__` is that of `object`."""
        instance = self.variable(scope.function.__code__.co_varnames[0], scope)
        bases = class_of(instance).__mro__[:-1]
        constructors = [vars(base)["__init__"] for base in bases if "__init__" in vars(base)]
        return bool(constructors) and constructors[-1] is scope.function

    def changeable_name(self, reach: Reach) -> str | None:
        """One of the names that were used, if some code might rebind it."""
        rebound = self.names & reach.rebound
        if rebound:
            return min(rebound)
        if self.names and (reach.is_dynamic or not reach.is_complete):
            return min(self.names)

        for namespace, name in self.namespaces:
            is_held = id(namespace) in reach.seen
            if is_held or (name == "keywords" and name in reach.names):
                return name
        for owner, name in self.owners:
            if is_shared(owner, reach):
                return name
        return None


class Store(NamedTuple):
    name: str
    value: object
    is_certain: bool


def is_shared(owner: object, reach: Reach) -> bool:
    """Whether other code receives an object or its class, and so might set attributes on it."""
    bases = [base for base in class_of(owner).__mro__ if is_user_class(base)]
    for value in (owner, *bases):
        if reach.shared.intersection(reach.labels.get(id(value), ())):
            return True

    for base in bases:
        constructor = vars(base).get("__init__")
        is_own = type(constructor) is FunctionType and is_user_function(constructor)
        if constructor is not None and not is_own:
            return True
        if any(shares_instance(method) for method in methods_of(base)):
            return True
    return False


def shares_instance(method: FunctionType) -> bool:
    code = method.__code__
    # Python 3.14 keeps the annotations of a class in a function among its members.
    if not is_user_function(method) or code.co_name.startswith("__annotate"):
        return False
    if code.co_argcount:
        return ("variable", code.co_varnames[0]) in effects_of(code).shared
    # A wrapper takes the instance among its `*args`.
    return bool(code.co_varnames)


def class_of(value: Any) -> type:
    """The class of an instance, or a class itself."""
    if type(value) is Unbuilt:
        return value.cls
    return value if issubclass(type(value), type) else type(value)


def is_plain(cls: type) -> bool:
    """Whether the attributes of a class and its instances follow Python's ordinary rules."""
    metaclass = type(cls)
    if metaclass is not type and (metaclass.__module__, metaclass.__name__) != ("abc", "ABCMeta"):
        return False

    for base in cls.__mro__:
        if f"{base.__module__}.{base.__name__}" in PLAIN_BASES:
            continue
        if not is_user_class(base) or any(hook in vars(base) for hook in HOOKS):
            return False
    return True


def member_of(classes: Sequence[type], name: str) -> Any:
    for cls in classes:
        if name in vars(cls):
            return vars(cls)[name]
    return ABSENT


def bound(member: Any, owner: object) -> object:
    """The value of a class's member, when read from an instance or from the class."""
    cls = class_of(owner)
    if type(member) is FunctionType:
        return member if owner is cls else MethodType(member, owner)
    if type(member) is staticmethod:
        return member.__func__
    if type(member) is classmethod and type(member.__func__) is FunctionType:
        return MethodType(member.__func__, cls)

    is_computed = member_of(type(member).__mro__, "__get__") is not ABSENT
    return OPAQUE if member is ABSENT or is_computed else member
