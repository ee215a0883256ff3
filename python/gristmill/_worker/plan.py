"""The plan of a Dataset, which takes the place of a job's file. It is data: operators by their `names`, and the user's functions.

Its file has three pickles: its `versions` in a pair, as all releases read them, the fields of its `Caller`, and its own fields with
its classes and generators. Large values that the functions have captured are files beside it, named by their digests.
"""

from __future__ import annotations

import functools
import importlib
import os
import pickle
import re
import sys
import time
from typing import IO, TYPE_CHECKING, Any, Mapping, NamedTuple, Sequence

from gristmill._calls.actors import Staff
from gristmill._calls.function import Function
from gristmill._codec import classes
from gristmill._operators.base import Operator
from gristmill._operators.chains import Chain, Work
from gristmill._program import generators, logs, settings, user_warnings, variables
from gristmill._program.failures import Wrong
from gristmill._program.modules import own_modules
from gristmill._task.task import Description
from gristmill._worker.names import NAMES

if TYPE_CHECKING:
    from gristmill._calls.actor import Actor

# Rises when a plan may have something that earlier releases do not know. The second is the oldest version that still runs.
VERSION, OLDEST = 9, 5
# The version of a plan whose tasks get no shares of a concurrency. Workers of the previous release can run it.
UNSHARED = 8
# Variables that keep the value which the program has given them.
OWN_VARIABLES = ("OMP_NUM_THREADS", "PYTHONHASHSEED")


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


class Plan:
    name, file = "the job", ""

    def __init__(
        self,
        chains: Mapping[str, Sequence[Operator]],
        seeds: Mapping[str, int],
        functions: list[Function],
        keys: Mapping[str, Mapping[int, str]],
        most_tasks: int,
        here: dict[int, Actor] | None = None,
        instances: Mapping[int, str] | None = None,
    ) -> None:
        """`chains` and their `keys` are by STEP/SOURCE for a map, and by STEP/reduce for the rest. `Staff` explains the others."""
        self.chains, self.keys, self.staff = chains, keys, Staff(functions, seeds, most_tasks, here, instances or {})

    def work_of(self, told: Description) -> Work:
        assert told.pass_, "a plan has steps"
        step, source = told.pass_["step"], told.pass_["source"]
        generators.seed(self.staff.seeds, f"{step} {source} {told.stage} {told.number}")
        name = f"{step}/{source if told.stage == 'map' and told.pass_['work'] != 'probe' else 'reduce'}"
        return Work(Chain(self.chains[name], self.keys.get(name, {}), self.staff))


def versions(version: int = VERSION) -> str:
    """What the reader of a plan must know first: compiled functions work only in their version of Python."""
    return f"Python {sys.version_info[0]}.{sys.version_info[1]} and plans of version {version}"


def version_in(wanted: object) -> int:
    """The version of a plan that this interpreter can run."""
    found = re.fullmatch(r"Python (\S+) and plans of version (\d+)", str(wanted))
    version = int(found[2]) if found else 0
    if not found or version < OLDEST:
        raise Wrong("the job comes from a package that is too old for this cluster; install the package of the cluster's release")
    if version > VERSION:
        raise Wrong(
            "the job comes from a package that is newer than this worker; upgrade the cluster, or install the package of its release"
        )
    if not versions().startswith(f"Python {found[1]} "):
        raise Wrong(f"the job needs {wanted}, but this worker has {versions()}")
    return version


class Unpickler(pickle.Unpickler):
    def __init__(self, file: IO[bytes], folder: str, names: Mapping[str, object]) -> None:
        super().__init__(file)
        self.folder, self.names = folder, names
        self.large: dict[str, object] = {}

    def find_class(self, module: str, name: str) -> Any:
        package = sys.modules["gristmill"]
        if module.partition(".")[0] == "gristmill" and (name in self.names or name in package.__all__):
            return self.names[name] if name in self.names else getattr(package, name)
        return super().find_class(module, name)

    def persistent_load(self, name: str) -> object:
        # Each plan gets its own objects: the functions of an earlier one may have changed theirs.
        if name not in self.large:
            with open(os.path.join(self.folder, name), "rb") as file:
                self.large[name] = Unpickler(file, self.folder, self.names).load()
        return self.large[name]


@functools.lru_cache(maxsize=1)
def load(path: str) -> Plan:
    with open(path, "rb") as file:
        names, converted = NAMES, dict
        if version_in(pickle.load(file)[0]) == OLDEST:
            from gristmill._worker import released

            names, converted = {**NAMES, **released.NAMES}, released.converted  # type: ignore[assignment]
        caller = Caller(*Unpickler(file, "", names).load())
        if caller.process:
            imitate(*caller.process)
        sys.argv[:] = caller.arguments
        settings.apply(caller.settings)
        logs.forward(caller.levels)
        sys.setrecursionlimit(max(caller.recursion_limit, 1000))
        fields, brought, copies = Unpickler(file, os.path.dirname(path), names).load()
    classes.register(brought)
    user_warnings.use_filters(caller.filters)
    generators.watch([*copies.values(), *variables.compare(caller.variables)])
    return Plan(**converted(fields))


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
