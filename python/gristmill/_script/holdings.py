"""Records what one object holds, so that a later look shows what has changed.

`memory.py` makes a `Holding` for each object that a function can reach and change.
"""

from __future__ import annotations

import operator
from types import MemberDescriptorType
from typing import Any, Iterator, Mapping, NamedTuple

from gristmill._script.digests import StatePickler, digest_of
from gristmill._script.references import attributes_of, slot_of
from gristmill._script.values import IMMUTABLE, shown

# The value of a variable, an attribute or an item that does not exist.
ABSENT = object()
# Maximum characters of a key in a path.
MAX_KEY_TEXT = 40


class Path(NamedTuple):
    """How a function reaches a value."""

    # An expression such as `self.counts[0]`, and the variable with which it begins.
    text: str
    variable: str
    is_in_library: bool = False

    def to_variable(self, name: str) -> Path:
        return Path(name, name)

    def to_attribute(self, name: str) -> Path:
        return self._replace(text=f"{self.text}.{name}")

    def to_item(self, key: object) -> Path:
        if type(key) not in IMMUTABLE:
            return self
        return self._replace(text=f"{self.text}[{shown(key, MAX_KEY_TEXT)}]")


class Difference(NamedTuple):
    path: Path
    # The variable or attribute that has another value. None for an item, or for the whole content.
    name: str | None = None
    old: object = ABSENT
    new: object = ABSENT
    # The instance or class whose attribute it is.
    owner: object = None


def is_same(old: object, new: object) -> bool:
    if old is new:
        return True
    return type(old) is type(new) and type(old) in IMMUTABLE and old == new


def are_identical(old: list[object], new: list[object]) -> bool:
    return len(old) == len(new) and all(map(operator.is_, old, new))


def changed_entries(
    old: Mapping[Any, object], new: Mapping[Any, object]
) -> Iterator[tuple[Any, object, object]]:
    for key in {**old, **new}:
        old_value = old.get(key, ABSENT)
        new_value = new.get(key, ABSENT)
        if not is_same(old_value, new_value):
            yield key, old_value, new_value


class Holding:
    path: Path

    def differences(self) -> list[Difference]:
        raise NotImplementedError


class Variable(Holding):
    """A variable in a module's namespace, or in the cell of a closure."""

    def __init__(self, holder: Any, name: str, path: Path) -> None:
        self.holder = holder
        self.name = name
        self.path = path
        self.old = self.value()

    def value(self) -> Any:
        if isinstance(self.holder, dict):
            return self.holder.get(self.name, ABSENT)
        try:
            return self.holder.cell_contents
        except ValueError:
            return ABSENT

    def differences(self) -> list[Difference]:
        new = self.value()
        if is_same(self.old, new):
            return []
        return [Difference(self.path, self.name, self.old, new)]


class Attributes(Holding):
    """The attributes of an instance, a class or a function."""

    def __init__(self, owner: object, path: Path) -> None:
        self.owner = owner
        self.path = path
        self.slots = {} if isinstance(owner, type) else slots_in(type(owner))
        self.old = self.read()

    def read(self) -> dict[str, Any]:
        owner = self.owner
        if isinstance(owner, type):
            return dict(vars(owner))

        attributes = attributes_of(owner).copy()
        for name, slot in self.slots.items():
            attributes[name] = slot_of(owner, slot, ABSENT)
        return attributes

    def differences(self) -> list[Difference]:
        new = self.read()
        if are_identical(list(self.old.values()), list(new.values())):
            return []

        return [
            Difference(self.path.to_attribute(name), name, old_value, new_value, self.owner)
            for name, old_value, new_value in changed_entries(self.old, new)
            if not is_special(name)
        ]


def slots_in(cls: type) -> dict[str, Any]:
    slots = {}
    for base in cls.__mro__:
        if "__slots__" in vars(base):
            for name, member in vars(base).items():
                if type(member) is MemberDescriptorType:
                    slots[name] = member
    return slots


def is_special(name: object) -> bool:
    """Whether Python or a base class keeps this attribute, such as `__slotnames__`."""
    return str(name).startswith("_") and str(name).endswith("_")


class Items(Holding):
    """The items of a collection. `container` is its class in `references.CONTAINERS`."""

    def __init__(self, collection: Any, container: Any, path: Path) -> None:
        self.collection = collection
        self.container = container
        self.path = path
        self.old = self.read()

    def read(self) -> list[object]:
        """For a dictionary: its keys, and then its values.

        `list` copies them without running Python code, so no other thread interferes.
        """
        items = list(self.container.__iter__(self.collection))
        if self.container is dict:
            items += self.container.values(self.collection)
        return items

    def entries(self, items: list[object]) -> dict[object, object]:
        if self.container is not dict:
            return dict(enumerate(items))
        count = len(items) // 2
        return dict(zip(items[:count], items[count:]))

    def differences(self) -> list[Difference]:
        new = self.read()
        if are_identical(self.old, new):
            return []

        entries = changed_entries(self.entries(self.old), self.entries(new))
        return [Difference(self.path, None, old, item) for _, old, item in entries]


class Length(Holding):
    """The length of a large collection, or the items that an iterator has left."""

    def __init__(self, value: object, path: Path) -> None:
        self.value = value
        self.path = path
        self.old = operator.length_hint(value)

    def differences(self) -> list[Difference]:
        if operator.length_hint(self.value) == self.old:
            return []
        return [Difference(self.path)]


class Content(Holding):
    """All that pickling shows of a value. One that cannot be pickled is a client."""

    def __init__(self, value: object, path: Path) -> None:
        self.value = value
        self.path = path
        self.old = digest_of(value, StatePickler)

    def differences(self) -> list[Difference]:
        if self.old is None or digest_of(self.value, StatePickler) in (None, self.old):
            return []
        return [Difference(self.path)]
