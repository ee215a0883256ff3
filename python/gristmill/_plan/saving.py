"""A job's checkpoint data: its folders, and the fingerprints of its tasks and of each function's
calls.
"""

from __future__ import annotations

import os
import sys
from typing import Any, Iterator, Mapping, NamedTuple

from gristmill._calls.function import Function
from gristmill._checkpoint import fingerprints, task_files
from gristmill._checkpoint.file_states import Roots
from gristmill._checkpoint.records import RecordCode
from gristmill._client.checkpoints import Checkpoint, Identity, completed_jobs, digest, new_run
from gristmill._client.stored import Stored
from gristmill._importer import keys as importer
from gristmill._operators import chains
from gristmill._operators.base import Each, Operator
from gristmill._plan import physical
from gristmill._plan.identities import Identities
from gristmill._plan.planner import Planner
from gristmill._worker import plan


class Saving(NamedTuple):
    # The checkpoint folder passed to the program.
    folder: str
    # The value of `Chain.identities` for each chain.
    call_identities: dict[str, dict[int, chains.Identity]]
    # The argument `imports` of `Plan`.
    imports: dict[str, dict[int, tuple[Any, ...]]]
    settings: physical.Saving
    # The fields `fingerprints` and `dependencies` of `Plan` in runners/src/python/plan/mod.rs.
    tasks: dict[str, dict[str, str]]
    identity: str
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


def code_of(operator: Operator) -> object:
    """An operator's part in the fingerprint of its task."""
    function = operator.function_with_options
    if not function:
        return operator

    # Of a function's options, include only those that decide which records are skipped.
    skipping: tuple[object, ...] = ()
    if function.skips:
        limits = (function.cost, function.cost_rate, function.max_failures)
        attempts = (function.retries, function.timeout, function.retry_on)
        skipping = (*attempts, function.gives_nulls, *limits)
    return identity_of(function), skipping, function.columns


def functions_of(planner: Planner) -> Iterator[tuple[str, fingerprints.Function]]:
    """Yields the code to fingerprint: each kind of task by chain name, and each operator's function
    by CHAIN/POSITION.
    """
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
                if function:
                    title = "a function with options"
                    identity = identity_of(function)
                    yield operator_key, fingerprints.Function(title, identity, has_options=True)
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


def take_call_identities(
    planner: Planner, all_fingerprints: dict[str, str], digests: Mapping[tuple[str, int], str]
) -> dict[str, dict[int, chains.Identity]]:
    """Removes the fingerprints of single operators, and returns their identities.

    A function with options has its item of `digests` instead, and the fields that it provably
    reads.
    """
    functions = [capture.function for capture in planner.functions]
    identities: dict[str, dict[int, chains.Identity]] = {name: {} for name in planner.chains}
    for name, chain in planner.chains.items():
        for position, operator in enumerate(chain):
            fingerprint = all_fingerprints.pop(f"{name}/{position}", None)
            function = operator.function_with_options
            if function:
                fields = function.proof(functions).fields
                sorted_fields = None if fields is None else sorted(fields)
                identities[name][position] = (digests[name, position], sorted_fields)
            elif fingerprint:
                identities[name][position] = (fingerprint, None)
    return identities


def main_of(is_attached: bool) -> fingerprints.Main:
    from gristmill._plan import shipping

    script = vars(sys.modules["__main__"])
    live_variables = script if is_attached else None
    installed = fingerprints.installed_once(shipped=None)
    path = script.get("__file__")
    return fingerprints.Main(path, live_variables, pickled=shipping.pickled, installed=installed)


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
    main = main_of(is_attached)
    common = {f"the seed of {name}": seed for name, seed in seeds.items()}
    code = dict(functions_of(planner))
    tasks = fingerprints.of_functions(code, common, main)
    identities = Identities(planner, main, variables, checkpoint)
    identities.add_to_tasks(tasks)
    inputs = [
        source.origin if isinstance(source, Stored) else (source.paths, source.settings)
        for source in planner.inputs.values()
    ]
    chain_fingerprints = {name: tasks["fingerprints"][name] for name in planner.chains}
    identity = digest(chain_fingerprints, inputs)
    repeats = completed_jobs[identity] if draws else 0
    if repeats:
        tasks["fingerprints"] = {
            name: digest(fingerprint, repeats)
            for name, fingerprint in tasks["fingerprints"].items()
        }

    digests = identities.digests(repeats)
    call_identities = take_call_identities(planner, tasks["fingerprints"], digests)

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

    importing_job = importer.Job(
        chains=planner.chains,
        functions=planner.functions_with_options(),
        identities=identities.calls,
        code=code,
        common=common,
        main=main,
        seeds=seeds,
        variables=variables,
        repeats=repeats,
    )
    imported = importer.import_for(checkpoint, importing_job)
    settings = physical.Saving(
        run=new_run(),
        folder=None if checkpoint.cluster else checkpoint.all_calls,
        imports=imported.settings if imported else None,
        retries_failed=checkpoint.retries_failed,
    )
    folder = checkpoint.all_calls if checkpoint.cluster else checkpoint.tasks(job)

    opened_log = None
    if not checkpoint.cluster:
        opened_log = os.path.abspath(os.path.join(folder, task_files.NAME))
        task_files.add_to_tasks(opened_log, tasks, Roots())

    return Saving(
        folder,
        call_identities=call_identities,
        imports=imported.stages if imported else {},
        settings=settings,
        tasks=tasks,
        identity=identity,
        record_code=identities.results,
        opened_log=opened_log,
    )
