"""Seeds random generators, so that no two interpreters or actions draw the same numbers."""

from __future__ import annotations

import contextlib
import importlib
import sys
from importlib.machinery import SourceFileLoader
from types import ModuleType
from typing import Any, Iterable, Iterator, Mapping

from gristmill._script.modules import is_user_file

# The global generator behind each module's functions, as (module, attribute).
SHARED = {"random": ("random", "_inst"), "numpy.random": ("numpy.random.mtrand", "_rand")}
# The number of 32-bit words in a new seed.
SEED_WORDS = 4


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


def renew(value: Any) -> None:
    """If a value is a generator of the user's own, seeds it with its next numbers."""
    if name_of(value) or is_instance_of(value, "random", "SystemRandom"):
        return

    if is_instance_of(value, "random", "Random"):
        value.seed(value.getrandbits(32 * SEED_WORDS))
    elif is_instance_of(value, "numpy.random", "RandomState"):
        value.seed(value.randint(2**32, size=SEED_WORDS, dtype="uint32"))
    elif is_instance_of(value, "numpy.random", "Generator"):
        bit_generator = value.bit_generator
        words = value.integers(2**32, size=SEED_WORDS)
        bit_generator.state = type(bit_generator)(words).state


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


def loaded() -> list[str]:
    modules = ((name, sys.modules.get(module)) for name, (module, _) in SHARED.items())
    return [name for name, module in modules if hasattr(module, SHARED[name][1])]


def seed_of_torch() -> int | None:
    generator = getattr(sys.modules.get("torch"), "default_generator", None)
    return generator.initial_seed() if generator else None


@contextlib.contextmanager
def ignoring_seeds() -> Iterator[None]:
    """For code that each interpreter runs. Its seeds hold only within the block."""
    earlier = loaded()
    torch_seed = seed_of_torch()
    with restored(earlier):
        yield

    for name in loaded():
        if name not in earlier:
            shared(name).seed()
    if seed_of_torch() != torch_seed:
        sys.modules["torch"].default_generator.seed()


def ignore_seeds_of_imports() -> None:
    """A module of the user may call `seed`, and may be imported at any time."""
    execute = SourceFileLoader.exec_module

    def execute_ignoring_seeds(loader: SourceFileLoader, module: ModuleType) -> None:
        with ignoring_seeds() if is_user_file(loader.path) else contextlib.nullcontext():
            execute(loader, module)

    SourceFileLoader.exec_module = execute_ignoring_seeds  # type: ignore[assignment, method-assign]
