"""The plan of a Dataset, which takes the place of a job file. It consists of operators and user
functions.

A plan file holds three pickles. The first is a pair that begins with the `header`, and all
releases can read it. The second has the fields of `Caller`. The third has the fields of `Plan`,
with the plan's classes and the source lines of its functions. Large captured values are in separate
files next to the plan, named by their digests.
"""

from __future__ import annotations

import functools
import importlib
import os
import pickle
import sys
import time
from typing import IO, TYPE_CHECKING, Any, Iterable, Iterator, Mapping, NamedTuple, Sequence

from gristmill._calls.actors import ActorConfig
from gristmill._calls.function import Function
from gristmill._calls.instances import Instances
from gristmill._calls.saved import Policy
from gristmill._calls.watch import Watched
from gristmill._checkpoint import observing
from gristmill._codec import classes
from gristmill._importer.calls import ImportingCalls
from gristmill._operators.base import Each, Operator
from gristmill._operators.chains import Chain, Identity, Work
from gristmill._script import (
    generators,
    logs,
    module_values,
    off_path,
    settings,
    user_warnings,
)
from gristmill._script.failures import UserError
from gristmill._script.modules import loaded_user_modules
from gristmill._task import source_lines
from gristmill._task.task import Description

if TYPE_CHECKING:
    from gristmill._calls.actor import Actor
    from gristmill._checkpoint.observer import Given

# Workers run only plans of their own version. Increment it in each release that changes what a plan
# holds or means, or moves a class that it names, here and in runners/src/python/plan/mod.rs.
VERSION = 20
# Environment variables that the program sets, and that the caller's environment must not override.
program_variables = {"OMP_NUM_THREADS", "PYTHONHASHSEED"}
MIN_RECURSION_LIMIT = 1000
# Seconds by which the timestamp of a file may lag the clock.
TIMESTAMP_MARGIN = 0.02


class Process(NamedTuple):
    """State of a calling process that is never sent to a cluster."""

    folder: str
    path: list[str]
    environment: dict[str, str]
    # Whether it caches the bytecode of the modules that it imports, and its `sys.pycache_prefix`.
    writes_bytecode: bool
    bytecode_folder: str | None
    # The files of the user's modules that `path` does not lead to, by name.
    other_modules: Mapping[str, str]

    @classmethod
    def current(cls) -> Process:
        path = [os.path.abspath(entry) for entry in sys.path]
        writes_bytecode = not sys.dont_write_bytecode
        return cls(
            os.getcwd(),
            path,
            dict(os.environ),
            writes_bytecode,
            sys.pycache_prefix,
            off_path.modules(),
        )


class Caller(NamedTuple):
    """State of the calling process that is reproduced for the plan's functions."""

    # The fields of its `Process`, if the job is local.
    process: tuple[Any, ...] | None
    arguments: list[str]
    settings: dict[str, Any]
    filters: list[tuple[Any, ...]]
    recursion_limit: int
    # The fields of each `module_values.Sent`, under the key "sent". With a checkpoint, the key
    # "opened" has the `log` of the job's `Observer`.
    variables: dict[str, Any]
    # The levels of its loggers.
    levels: dict[str, int]


class Plan:
    name = "the job"
    file = ""

    def __init__(
        self,
        chains: Mapping[str, Sequence[Operator]],
        seeds: Mapping[str, int],
        functions: list[Function],
        local_actors: dict[int, Actor] | None = None,
        instances: Mapping[int, str] | None = None,
        identities: Mapping[str, Mapping[int, Identity]] | None = None,
        imports: Mapping[str, Mapping[int, Sequence[Any]]] | None = None,
        retries_failed: bool = False,
        saves_arguments: bool = False,
        watched: Mapping[str, Any] | None = None,
        remote: Sequence[int] = (),
    ) -> None:
        """`chains`, `identities` and `imports` are indexed by STEP/SOURCE for a map, and by
        STEP/reduce for the rest.

        For the other arguments, see `ActorConfig`, `Policy` and `Watched`.
        """
        self.chains = chains
        self.identities = identities or {}
        self.imports = imports or {}
        self.policy = Policy(retries_failed, saves_arguments)
        watches = Watched(**watched or {})
        self.actor_config = ActorConfig(
            functions, seeds, local_actors, instances or {}, watches, Instances(watches), remote
        )

    def functions(self) -> Iterator[Given]:
        from gristmill._checkpoint.observer import Given

        for chain in self.chains.values():
            for operator in chain:
                function = operator.function_with_options
                if function:
                    yield Given(function.call, function.arguments, function.version is not None)
                elif isinstance(operator, Each):
                    yield from map(Given, operator.functions)

    def work_of(self, description: Description) -> Work:
        assert description.pass_, "a plan has steps"
        step = description.pass_["step"]
        source = description.pass_["source"]
        task_label = f"{step} {source} {description.stage} {description.number}"
        generators.seed(self.actor_config.seeds, task_label)

        if description.stage == "map" and description.pass_["work"] != "probe":
            name = f"{step}/{source}"
        else:
            name = f"{step}/reduce"

        operators = self.chains[name]
        identities = self.identities.get(name, {})
        importers = {
            position: functools.partial(ImportingCalls, stage)
            for position, stage in self.imports.get(name, {}).items()
        }
        return Work(Chain(operators, self.actor_config, identities, importers, self.policy))


def header() -> str:
    """The header of a plan.

    It includes the Python version, because bytecode runs only in the version that compiled it.
    Workers of the previous release look for the plan's version here.
    """
    return f"Python {python_version()} and plans of version {VERSION}"


def python_version() -> str:
    major, minor = sys.version_info[:2]
    return f"{major}.{minor}"


def check_header(found: str) -> None:
    """Raises `UserError` if another version of Python has pickled the plan with this header."""
    _, job_python, *_ = found.split()
    worker_python = python_version()
    if job_python != worker_python:
        raise UserError(
            f"the job needs Python {job_python}, but this worker has Python {worker_python}; "
            "run your program with that, or install yours here"
        )


class Unpickler(pickle.Unpickler):
    def __init__(self, file: IO[bytes], folder: str) -> None:
        super().__init__(file)
        self.folder = folder
        self.large_values: dict[str, object] = {}

    def persistent_load(self, name: str) -> object:
        # Cache large values only within one plan, because the functions of an earlier plan may have
        # mutated their copies.
        if name not in self.large_values:
            with open(os.path.join(self.folder, name), "rb") as file:
                self.large_values[name] = Unpickler(file, self.folder).load()
        return self.large_values[name]


def adopt_process_of(path: str) -> None:
    """Takes the caller's folder, `sys.path` and environment from a plan, but not its functions."""
    with open(path, "rb") as file:
        read_caller(file)


def read_caller(file: IO[bytes]) -> Caller:
    """Reads the first two pickles of a plan, and adopts the process of a local caller."""
    check_header(pickle.load(file)[0])
    caller = Caller(*Unpickler(file, folder="").load())
    if caller.process:
        adopt_caller_process(Process(*caller.process))
    return caller


@functools.lru_cache(maxsize=1)
def load(path: str) -> Plan:
    with open(path, "rb") as file:
        caller = read_caller(file)
        observe_files(caller.variables)
        sys.argv[:] = caller.arguments
        settings.apply(caller.settings)
        logs.forward(caller.levels)
        sys.setrecursionlimit(max(caller.recursion_limit, MIN_RECURSION_LIMIT))

        plan_folder = os.path.dirname(path)
        fields, plan_classes, lines = Unpickler(file, plan_folder).load()

    source_lines.of_plan = lines
    classes.register(plan_classes)
    classes.of_plan = dict(plan_classes)
    user_warnings.use_filters(caller.filters)
    module_values.adopt(caller.variables.get("sent", ()))
    plan = Plan(**fields)
    if observing.observer:
        observing.observer.watch(plan.functions())
    return plan


# Whether a job without a checkpoint may have left the content of files in modules or instances.
has_run_unobserved = False


def observe_files(variables: Mapping[str, Any]) -> None:
    """With a checkpoint, starts to observe files, and first drops what may hold stale content."""
    global has_run_unobserved
    has_checkpoint = "opened" in variables
    if has_checkpoint or observing.observer:
        from gristmill._calls import file_events
        from gristmill._checkpoint import observer

        file_events.end()

    if has_checkpoint:
        if observer.forget_changed() or has_run_unobserved:
            unload(modules_without_native_code())
            file_events.outdate_instances()
        file_events.begin(variables["opened"])
    has_run_unobserved = not has_checkpoint


# All loaded user modules were imported after this time. A module whose file has changed since then
# may be stale.
imports_started = time.time()
# The modules of the template. They are libraries, even if they lie outside of `site-packages`.
inherited_modules: set[str] = set()


@functools.lru_cache(maxsize=1)
def user_modules(_: tuple[str, ...]) -> dict[str, str]:
    """The user's modules.

    The argument is only a cache key, so the search reruns when the loaded modules change.
    """
    return {name: file for name, file in loaded_user_modules() if name not in inherited_modules}


def adopt_caller_process(process: Process) -> None:
    """Adopts the working directory, `sys.path` and environment of a local caller.

    Unloads the user's modules if any was edited.
    """
    global imports_started
    os.chdir(process.folder)
    if process.writes_bytecode:
        cache_bytecode(process.bytecode_folder)

    environment = process.environment
    current = dict(os.environ)
    for name in program_variables:
        if name in current:
            environment[name] = current[name]

    if environment != current:
        for name in current.keys() - environment.keys():
            del os.environ[name]
        os.environ.update(environment)

    time.tzset()
    modules = user_modules(tuple(sys.modules))

    has_moved = off_path.adopt(process.other_modules)
    has_same_places = sys.path == process.path and not has_moved
    are_current = has_same_places and all(map(is_unchanged, modules.values()))
    if not are_current:
        unload(modules)
        imports_started = time.time()
        sys.path[:] = process.path
    importlib.invalidate_caches()


def modules_without_native_code() -> list[str]:
    """The user's modules, except for packages that may refuse to be imported twice."""
    modules = user_modules(tuple(sys.modules))
    native = {name.partition(".")[0] for name, file in modules.items() if file.endswith(".so")}
    return [name for name in modules if name.partition(".")[0] not in native]


def unload(modules: Iterable[str]) -> None:
    for name in modules:
        del sys.modules[name]
    user_modules.cache_clear()


def cache_bytecode(folder: str | None) -> None:
    """Caches the bytecode of later imports, as the caller does.

    uv installs packages without bytecode. Every interpreter of every run would otherwise compile
    the modules that the caller does not import itself.
    """
    sys.dont_write_bytecode = False
    sys.pycache_prefix = folder


def is_unchanged(file: str) -> bool:
    """Whether a module's file is older than the imports of the user's modules."""
    # Allow a margin, because file timestamps lag the clock by a few milliseconds. Use ctime,
    # because unlike mtime it also changes when a file is moved.
    return os.path.exists(file) and os.path.getctime(file) < imports_started - TIMESTAMP_MARGIN
