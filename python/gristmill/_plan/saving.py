"""A job's checkpoint data: its folders, and the fingerprints of its tasks and of each function's
calls.
"""

from __future__ import annotations

import os
import sys
from typing import Any, Iterator, Mapping, NamedTuple

from gristmill._calls.function import Function
from gristmill._checkpoint import fingerprints, released_versions, task_files
from gristmill._checkpoint.file_states import Roots
from gristmill._checkpoint.records import RecordCode
from gristmill._client.checkpoints import Checkpoint, Identity, completed_jobs, digest, new_run
from gristmill._client.stored import Stored
from gristmill._operators import chains
from gristmill._operators.base import Each, Operator
from gristmill._plan import physical
from gristmill._plan.identities import Identities
from gristmill._plan.planner import Keying, Planner
from gristmill._worker import plan, released


class Saving(NamedTuple):
    # The checkpoint folder passed to the program, and the folder in which earlier releases saved
    # the calls of a local job.
    folder: str
    calls: str | None
    # The value of `Chain.keys` for each chain.
    keys: dict[str, dict[int, str]]
    # The value of `Chain.identities` for each chain.
    call_identities: dict[str, dict[int, chains.Identity]]
    settings: physical.Saving
    # The fields `fingerprints` and `dependencies` of `Plan` in runners/src/python/plan/mod.rs.
    tasks: dict[str, dict[str, str]]
    identity: str
    # Whether the job resumes in a numbered folder from an earlier release.
    is_numbered: bool
    # The user's classes and functions that may occur in the job's output records.
    record_code: RecordCode
    # The path of a local job's `task_files.Log`.
    opened_log: str | None


def identity_of(function: Function) -> tuple[object, ...]:
    """The fields of a function that determine the results of its calls."""
    fields: tuple[object, ...]
    fields = function.method, function.call, function.format, function.arguments, function.version
    if function.column is not None:
        fields += (function.column,)
    if function.reads is not None:
        fields += ("reads", function.reads)

    # A frame also has the columns that only other batches' records have.
    columns = function.columns or {}
    added = [name for name, column in columns.items() if column.may_be_absent]
    if added and function.reads is None and function.version is None:
        fields += ("added", added)
    return fields


def versioned_key(function: Function, seeds: Mapping[str, int]) -> str:
    from gristmill._plan import shipping

    call = released_versions.identity_of(function.call)
    method, _, *other_fields = identity_of(function)
    return fingerprints.of_values(
        method,
        call,
        *other_fields,
        sorted(seeds.items()),
        pickled=shipping.pickled,
    )


def code_of(operator: Operator) -> object:
    """An operator's part in the fingerprint of its task."""
    function = operator.function_with_options
    if not function:
        return operator

    # Of a function's options, include only those that decide which records are skipped.
    skipping: Any = (function.retries, function.timeout) if operator.skips else operator.skips
    if function.skips and function.plan_version == 13:
        limits = (function.cost, function.cost_rate, function.max_failures)
        skipping = (*skipping, function.gives_nulls, function.retry_on, *limits)
    return identity_of(function), skipping, function.columns


def functions_of(
    planner: Planner, is_numbered: bool
) -> Iterator[tuple[str, fingerprints.Function]]:
    """Yields the code to fingerprint: each kind of task by chain name, and each operator's function
    by CHAIN/POSITION.
    """
    numbers = {id(function): n for n, function in enumerate(planner.functions_with_options(), 1)}
    for n, step in enumerate(planner.described):
        maps = [f"{n}/{number}" for number in range(len(step["sources"]))]
        sources = [source["name"] for source in step["sources"]]
        task_kinds = list(zip(maps, sources))
        # A reducer has no source of its own.
        task_kinds.append((f"{n}/reduce", ""))

        for key, source in task_kinds:
            chain = planner.chains[key]
            input_ = planner.inputs.get(source)
            if not source:
                earlier = maps
            elif input_:
                earlier = []
            else:
                earlier = [f"{planner.numbers[source]}/reduce"]

            classes = sorted(input_.classes.items()) if isinstance(input_, Stored) else ()
            is_opaque = isinstance(input_, Stored) and not input_.is_plain

            code = [code_of(operator) for operator in chain if not operator.is_external]
            relation = "before" if source else "of"
            name = f"the functions {relation} step {step['name']}"
            task_identity = (plan.VERSION, code, classes)
            yield key, fingerprints.Function(name, task_identity, earlier, is_opaque)

            for position, operator in enumerate(chain):
                operator_key = f"{key}/{position}"
                has_functions = isinstance(operator, Each) and operator.functions
                function = operator.function_with_options
                if function and is_numbered:
                    name = f"function {numbers[id(function)]} with interpreters of its own"
                    identity = released.identity_of(function)
                    yield operator_key, fingerprints.Function(name, identity, is_released=True)
                elif function:
                    identity = identity_of(function)
                    yield (
                        operator_key,
                        fingerprints.Function(
                            "a function with options", identity, is_released=True
                        ),
                    )
                elif has_functions:
                    identity = (operator, classes)
                    yield (
                        operator_key,
                        fingerprints.Function("a function", identity, earlier, is_opaque),
                    )

                # Later operators depend on this function, because its records may be instances of
                # its classes.
                if has_functions:
                    earlier = [*earlier, operator_key]


def take_call_keys(
    planner: Planner, all_fingerprints: dict[str, str], seeds: Mapping[str, int]
) -> dict[str, dict[int, str]]:
    """Removes the fingerprints of single operators, and returns them by chain and position."""
    keys: dict[str, dict[int, str]] = {name: {} for name in planner.chains}
    for name, chain in planner.chains.items():
        for position, operator in enumerate(chain):
            key = all_fingerprints.pop(f"{name}/{position}", None)
            if not key:
                continue

            function = operator.function_with_options
            if function and function.version is not None:
                key = versioned_key(function, seeds)
            keys[name][position] = key
    return keys


def with_fields_read(
    planner: Planner, identities: Mapping[str, Mapping[int, str]]
) -> dict[str, dict[int, chains.Identity]]:
    """Adds to the identity of each function with options the fields that it provably reads."""
    functions = [capture.function for capture in planner.functions]
    extended: dict[str, dict[int, chains.Identity]] = {}
    for name, by_position in identities.items():
        extended[name] = {}
        for position, identity in by_position.items():
            function = planner.chains[name][position].function_with_options
            fields = function.proof(functions).fields if function else None
            extended[name][position] = (identity, None if fields is None else sorted(fields))
    return extended


def main_function_of(planner: Planner) -> str:
    """The name that selects the folder in which earlier releases saved a job's calls."""
    functions = [function.call for function in planner.functions_with_options()]
    functions += [capture.function for capture in planner.functions]
    return name_in_checkpoint(functions[0] if functions else "")


def name_in_checkpoint(function: object) -> str:
    return getattr(function, "__name__", type(function).__name__)


def saving_of(
    planner: Planner,
    checkpoint: Checkpoint,
    seeds: Mapping[str, int],
    draws: bool,
    is_attached: bool,
    variables: Mapping[str, str],
) -> Saving:
    """Computes a job's checkpoint data.

    `draws` means that the functions use random numbers. If this process then repeats a completed
    job, nothing is reused. For `variables`, see `Identities`.
    """
    from gristmill._plan import shipping

    script = vars(sys.modules["__main__"])
    numbered = checkpoint.next_numbered()
    live_variables = script if is_attached else None
    installed = fingerprints.installed_once(shipped=None)
    path = script.get("__file__")
    main = fingerprints.Main(path, live_variables, pickled=shipping.pickled, installed=installed)

    common: dict[str, object] = {}
    if numbered:
        common["the release"] = released.VERSION
    for name, seed in seeds.items():
        common[f"the seed of {name}"] = seed

    code = dict(functions_of(planner, is_numbered=bool(numbered)))
    tasks = fingerprints.of_functions(code, common, main)
    identities = Identities(planner, main, variables, checkpoint)
    identities.add_to_tasks(tasks)
    inputs = [
        source.origin if isinstance(source, Stored) else (source.paths, source.settings)
        for source in planner.inputs.values()
    ]
    chain_fingerprints = {name: tasks["fingerprints"][name] for name in planner.chains}
    identity = digest(chain_fingerprints, inputs)
    repeats = completed_jobs[identity]
    if draws and repeats:
        tasks["fingerprints"] = {
            name: digest(fingerprint, repeats)
            for name, fingerprint in tasks["fingerprints"].items()
        }

    keys = take_call_keys(planner, tasks["fingerprints"], seeds)
    digests = identities.beside(keys, repeats if draws else 0)

    tasks["dependencies"] = {
        name: dependency
        for name, dependency in tasks["dependencies"].items()
        if not name.startswith("a function")
    }
    first_operators = [type(operator).__name__ for operator in planner.chains["0/0"]]
    job = Identity(digest(first_operators), digest(tasks["fingerprints"], inputs))
    for name, chain in planner.chains.items():
        # A task without a fingerprint is not saved.
        functions = filter(None, (operator.function_with_options for operator in chain))
        buffers = any(function.buffers for function in functions)
        if buffers or any(operator.is_external for operator in chain):
            del tasks["fingerprints"][name]

    calls = checkpoint.calls(main_function_of(planner), is_earlier=planner.keying is Keying.ROWS)
    settings = physical.Saving(
        run=new_run(),
        folder=None if checkpoint.cluster else checkpoint.all_calls,
        released=None if numbered else os.path.basename(calls),
        retries_failed=checkpoint.retries_failed,
    )
    if numbered:
        folder = numbered
    elif checkpoint.cluster:
        folder = checkpoint.all_calls
    else:
        folder = checkpoint.tasks(job)

    opened_log = None
    if not checkpoint.cluster:
        opened_log = os.path.abspath(os.path.join(folder, task_files.NAME))
        task_files.add_to_tasks(opened_log, tasks, Roots())

    return Saving(
        folder,
        calls=None if numbered else calls,
        keys=keys,
        call_identities=with_fields_read(planner, digests),
        settings=settings,
        tasks=tasks,
        identity=identity,
        is_numbered=bool(numbered),
        record_code=identities.results,
        opened_log=opened_log,
    )
