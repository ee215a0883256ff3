"""The steps of a Dataset, which take the place of a job's file.

The file of a plan has two pickles: its `versions` with the state of a caller on this machine, and the steps with their classes.
Large values that the functions have captured are files beside it, named by their digests.
"""

from __future__ import annotations

import functools
import importlib
import os
import pickle
import sys
import time
from typing import IO, Any, Callable, NamedTuple, Sequence

from gristmill._worker import classes
from gristmill._worker.modules import own_modules
from gristmill._worker.steps import Functions, nested_loops
from gristmill._worker.values import Wrong

# Changes with the operators, and with the layout of the file.
VERSION = 1
# Variables that keep the value which the program has given them.
OWN_VARIABLES = ("OMP_NUM_THREADS", "PYTHONHASHSEED")

Operators = Sequence[Callable[[Any], Any]]


class Step(NamedTuple):
    # The operators for each source; empty if its pairs are passed on as they are.
    maps: Sequence[Operators]
    reduce: Callable[..., Any] | None
    # The kind of a join.
    how: str | None
    # The operators for the results of reduce or the join.
    then: Operators


def matched(key: Any, left: Any, right: Any) -> tuple[Any, Any]:
    return key, (left, right)


class Plan(NamedTuple):
    steps: Sequence[Step]
    name: str = "the job"
    file: str = ""

    def takes_arrow(self) -> bool:
        return False

    def of_pass(self, pass_: dict[str, Any], stage: str) -> tuple[Functions, None]:
        step = self.steps[pass_["step"]]
        if pass_["work"] == "probe":
            return Functions(join=matched, operators=step.then), None
        if stage == "map":
            return Functions(operators=step.maps[pass_["source"]]), None
        return Functions(reduce=nested_loops(matched, step.how) if step.how else step.reduce, operators=step.then), None


def versions() -> str:
    """What the writer and the reader of a plan must agree on: compiled functions work only in their version of Python."""
    return f"Python {sys.version_info[0]}.{sys.version_info[1]} and plans of version {VERSION}"


def empty_cache(settings: dict[str, Any]) -> Any:
    """An `lru_cache` of the function that `fill_cache` gives it."""
    cache: Any = functools.lru_cache(**settings)(lambda *arguments, **named: cache.__wrapped__(*arguments, **named))
    return cache


def fill_cache(cache: Any, function: Callable[..., Any]) -> None:
    functools.update_wrapper(cache, function)


class Unpickler(pickle.Unpickler):
    def __init__(self, file: IO[bytes], folder: str) -> None:
        super().__init__(file)
        self.folder = folder
        self.large: dict[str, Any] = {}

    def persistent_load(self, name: str) -> Any:
        # Each plan gets its own objects: the functions of an earlier one may have changed theirs.
        if name not in self.large:
            with open(os.path.join(self.folder, name), "rb") as file:
                self.large[name] = pickle.load(file)
        return self.large[name]


@functools.lru_cache(maxsize=1)
def load(path: str) -> Plan:
    with open(path, "rb") as file:
        wanted, caller = pickle.load(file)
        if wanted != versions():
            raise Wrong(f"the job needs {wanted}, but this worker has {versions()}")
        if caller:
            imitate(*caller)
        steps, brought = Unpickler(file, os.path.dirname(path)).load()
    classes.register(brought)
    return Plan(steps)


# No module of the user was imported before this time.
imported_from = time.time()


def imitate(folder: str, path: list[str], variables: dict[str, str]) -> None:
    """Takes the current folder, `sys.path` and the variables of a caller on this machine, and forgets edited modules."""
    global imported_from
    os.chdir(folder)
    variables.update((name, os.environ[name]) for name in OWN_VARIABLES if name in os.environ)
    for name in os.environ.keys() - variables.keys():
        del os.environ[name]
    os.environ.update(variables.items() - os.environ.items())
    own = dict(own_modules())
    # The clock of files lags by some milliseconds.
    if sys.path != path or not all(os.path.exists(file) and os.path.getmtime(file) < imported_from - 0.02 for file in own.values()):
        for name in own:
            del sys.modules[name]
        sys.path[:], imported_from = path, time.time()
    importlib.invalidate_caches()
