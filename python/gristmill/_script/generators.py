"""Seeds random generators, and detects the use of copied ones.

Copies of a generator draw the same numbers in every interpreter.
"""

from __future__ import annotations

import contextlib
import importlib
import pickle
import sys
from typing import Any, Iterable, Iterator, Mapping

from gristmill._script.user_warnings import warn

# The global generator behind each module's functions, as (module, attribute).
SHARED = {"random": ("random", "_inst"), "numpy.random": ("numpy.random.mtrand", "_rand")}
# The current job's copied generators, each with its initial state.
copies: list[tuple[Any, bytes]] = []


def shared(name: str) -> Any:
    module, attribute = SHARED[name]
    return getattr(importlib.import_module(module), attribute)


def name_of(value: object) -> str | None:
    """If `value` is a module's global generator, returns that module's name.

    Otherwise returns None.
    """
    for name, (module_name, attribute) in SHARED.items():
        module = sys.modules.get(module_name)
        if hasattr(module, attribute) and value is getattr(module, attribute):
            return name
    return None


def is_generator(value: object) -> bool:
    if is_instance_of(value, "random", "Random"):
        return not is_instance_of(value, "random", "SystemRandom")
    if is_instance_of(value, "numpy.random", "Generator"):
        return True
    return is_instance_of(value, "numpy.random", "RandomState")


def is_instance_of(value: object, module_name: str, class_name: str) -> bool:
    """Like `isinstance`, but does not import the class's module."""
    module = sys.modules.get(module_name)
    if not hasattr(module, class_name):
        return False
    return isinstance(value, getattr(module, class_name))


def seed(seeds: Mapping[str, int], task: str) -> None:
    """Seeds the shared generators of these modules for a task."""
    for name, number in seeds.items():
        text = f"{number} {task}".encode()
        generator = shared(name)
        if name == "random":
            generator.seed(text)
        else:
            # NumPy takes integers, not bytes.
            generator.seed(list(text))


@contextlib.contextmanager
def restored(names: Iterable[str]) -> Iterator[None]:
    """Restores the state of these modules' shared generators on exit."""
    with contextlib.ExitStack() as stack:
        for generator in map(shared, names):
            if hasattr(generator, "getstate"):
                stack.callback(generator.setstate, generator.getstate())
            else:
                stack.callback(generator.set_state, generator.get_state())
        yield


def watch(generators: Iterable[Any]) -> None:
    copies[:] = [(generator, pickle.dumps(generator)) for generator in generators]


def check() -> None:
    """Warns if a function has drawn numbers from a copied generator."""
    drawn = [generator for generator, before in copies if pickle.dumps(generator) != before]
    if drawn:
        copies.clear()
        warn(
            f"each interpreter has a copy of the {type(drawn[0]).__name__} that a function draws "
            "from, so random numbers repeat; call the functions of the module, as in "
            "random.random(), or create the generator within the function"
        )
