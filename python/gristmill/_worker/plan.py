"""The steps of a Dataset, which take the place of a job's file.

The file of a plan has three pickles: its `versions` in a pair, as all releases read them, its `Caller`, and the plan with its
classes and generators.
Large values that the functions have captured are files beside it, named by their digests.
"""

from __future__ import annotations

import functools
import importlib
import os
import pickle
import sys
import time
from typing import IO, Any, Callable, Mapping, NamedTuple, Sequence

from gristmill._worker import classes, generators, logs, settings, user_warnings, variables
from gristmill._worker.modules import own_modules
from gristmill._worker.steps import Functions, nested_loops
from gristmill._worker.values import Wrong, state

# Changes when an older plan would no longer run as it did: with an operator's meaning, or the layout of the file.
VERSION = 5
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


class Caller(NamedTuple):
    """What the functions of a plan should find as it is in the program that has started the job."""

    # Its current folder, `sys.path` and environment. They are never sent to a cluster.
    process: tuple[str, list[str], dict[str, str]] | None
    arguments: list[str]
    settings: dict[str, Any]
    filters: list[tuple[Any, ...]]
    recursion_limit: int
    # The checksums of the variables that the functions read in the user's modules.
    variables: dict[tuple[str, str], int]
    # The levels of its loggers.
    levels: dict[str, int]


def matched(key: Any, left: Any, right: Any) -> tuple[Any, Any]:
    return key, (left, right)


class Plan(NamedTuple):
    steps: Sequence[Step]
    # A seed for each module whose random numbers must be the same in each run.
    seeds: Mapping[str, int]
    name: str = "the job"
    file: str = ""
    # The functions that run in actors (`calls.Called`).
    actors: Sequence[Any] = ()
    # With a checkpoint, the digests of the functions, by the keys of `Planner.tasks`.
    fingerprints: Mapping[str, str] = {}
    # Most tasks that a cluster runs at a time, if the `concurrency` of a function is divided among them.
    most_tasks: int = 0

    def shares(self) -> bool:
        """Seeded random numbers follow the order of a task's records, so no other interpreter can draw them."""
        return not self.seeds

    def takes_arrow(self) -> bool:
        return False

    def of_pass(self, pass_: dict[str, Any], stage: str) -> tuple[Functions, None]:
        step = self.steps[pass_["step"]]
        generators.seed(self.seeds, f"{pass_['step']} {pass_['source']} {stage} {state.task.number}")
        if pass_["work"] == "probe":
            return Functions(join=matched, operators=step.then), None
        if stage == "map":
            return Functions(operators=step.maps[pass_["source"]]), None
        reduce = nested_loops(matched, step.how) if step.how else step.reduce
        return Functions(reduce=reduce, operators=step.then), None


def versions() -> str:
    """What the writer and the reader of a plan must agree on: compiled functions work only in their version of Python."""
    return f"Python {sys.version_info[0]}.{sys.version_info[1]} and plans of version {VERSION}"


def empty_cache(parameters: dict[str, Any]) -> Any:
    """An `lru_cache` of the function that `fill_cache` gives it."""
    cache: Any = functools.lru_cache(**parameters)(lambda *arguments, **named: cache.__wrapped__(*arguments, **named))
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
        wanted, _ = pickle.load(file)
        if wanted != versions():
            raise Wrong(f"the job needs {wanted}, but this worker has {versions()}")
        caller = pickle.load(file)
        if caller.process:
            imitate(*caller.process)
        sys.argv[:] = caller.arguments
        settings.apply(caller.settings)
        logs.forward(caller.levels)
        sys.setrecursionlimit(max(caller.recursion_limit, 1000))
        plan, brought, copies = Unpickler(file, os.path.dirname(path)).load()
    classes.register(brought)
    user_warnings.use_filters(caller.filters)
    generators.watch([*copies.values(), *variables.compare(caller.variables)])
    return Plan._make(plan)


# No module of the user was imported before this time.
imported_from = time.time()


@functools.lru_cache(maxsize=1)
def own_among(_: tuple[str, ...]) -> dict[str, str]:
    """The user's modules, which are looked for again if the names of the loaded modules have changed."""
    return dict(own_modules())


def imitate(folder: str, path: list[str], environment: dict[str, str]) -> None:
    """Takes the current folder, `sys.path` and the variables of a caller on this machine, and forgets edited modules."""
    global imported_from
    os.chdir(folder)
    current = dict(os.environ)
    environment.update((name, current[name]) for name in OWN_VARIABLES if name in current)
    if environment != current:
        for name in current.keys() - environment.keys():
            del os.environ[name]
        os.environ.update(environment)
    time.tzset()
    own = own_among(tuple(sys.modules))
    # The clock of files lags by some milliseconds. Unlike the time of modification, this one also changes if a file is moved.
    if sys.path != path or not all(os.path.exists(file) and os.path.getctime(file) < imported_from - 0.02 for file in own.values()):
        for name in own:
            del sys.modules[name]
        sys.path[:], imported_from = path, time.time()
        own_among.cache_clear()
    importlib.invalidate_caches()
