"""Warns if a function remembers something, although it sees only a part of the records.

No search can tell whether that changes the function's results: a dictionary may be a cache, or the
records seen so far. So the user has to declare it with the option `stateful`.
"""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple, Sequence

from gristmill._script.state import UNSET, Walk
from gristmill._script.user_warnings import warn
from gristmill._script.values import IMMUTABLE
from gristmill._task import profile


class Size(NamedTuple):
    items: int
    # Whether it holds nothing but one object, such as a model.
    is_one_object: bool


class Survey(Walk):
    """A summary that also has the size of each collection."""

    def __init__(self, functions: Sequence[object]) -> None:
        self.sizes: dict[str, Size] = {}
        super().__init__(functions)

    def enter(self, value: Any, context: str) -> bool:
        for container in (dict, list, set, deque):
            if issubclass(type(value), container):
                count = container.__len__(value)
                items = dict.values(value) if container is dict else container.__iter__(value)
                is_one_object = count == 1 and type(next(iter(items))) not in IMMUTABLE
                self.sizes[context] = Size(count, is_one_object)
        return super().enter(value, context)


class Memory:
    """What some functions hold before their calls."""

    def __init__(self, functions: Sequence[object]) -> None:
        self.functions = functions
        self.before = Survey(functions)

    def gain(self) -> str | None:
        """The path of a variable that has changed since, other than by being initialised."""
        before = self.before
        now = Survey(self.functions)
        for path, size in now.sizes.items():
            earlier = before.sizes.get(path)
            if earlier and size.items != earlier.items and not size.is_one_object:
                return path

        for path, text in now.values.items():
            was_set = before.values.get(path, UNSET[0]) not in UNSET
            if was_set and text != before.values[path] and path not in now.sizes:
                return path
        return None

    def check(self) -> bool:
        """Returns whether it has warned."""
        path = self.gain()
        if path is None:
            return False

        _, _, variable = path.partition(" ")
        name = " or ".join(map(profile.name_of, self.functions))
        warn(
            f"{name} remembers {variable} from one call to the next, but each interpreter has its "
            "own, and sees only some records; if results depend on it, add stateful=True to the "
            "method, and if it is only a cache, add stateful=False or use functools.lru_cache"
        )
        return True
