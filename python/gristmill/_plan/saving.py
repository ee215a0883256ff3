"""A job's checkpoint data: its folders, and the fingerprints of its tasks and of each function's
calls.
"""

from __future__ import annotations

import sys
from typing import Iterator, Mapping, NamedTuple

from gristmill._calls.function import Function
from gristmill._checkpoint import fingerprints, versions
from gristmill._client.checkpoints import Checkpoint, Identity, completed_jobs, digest
from gristmill._client.stored import Stored
from gristmill._operators.base import Each
from gristmill._plan.planner import Planner
from gristmill._worker import plan, released


class Saving(NamedTuple):
    # The checkpoint folder passed to the program, and for local jobs the folder of saved calls.
    folder: str
    calls: str | None
    # The value of `Chain.keys` for each chain.
    keys: dict[str, dict[int, str]]
    # The fields `fingerprints` and `dependencies` of `Plan` in code/src/python/plan/mod.rs.
    tasks: dict[str, dict[str, str]]
    identity: str
    # Whether the job resumes in a numbered folder from an earlier release.
    is_numbered: bool


def identity_of(function: Function) -> tuple[object, ...]:
    """The fields of a function that determine the results of its calls."""
    own = function.method, function.call, function.format, function.arguments, function.version
    return own if function.column is None else (*own, function.column)


def versioned_key(function: Function, seeds: Mapping[str, int]) -> str:
    from gristmill._plan import shipping

    call = versions.identity_of(function.call)
    return fingerprints.of_values(
        function.method,
        call,
        *identity_of(function)[2:],
        sorted(seeds.items()),
        pickled=shipping.pickled,
    )


def functions_of(
    planner: Planner, is_numbered: bool
) -> Iterator[tuple[str, fingerprints.Function]]:
    """Yields the code to fingerprint: each kind of task by chain name, and each operator's function
    by CHAIN/POSITION.
    """
    numbers = {id(function): n for n, function in enumerate(planner.paid(), 1)}
    for n, step in enumerate(planner.described):
        maps = [f"{n}/{number}" for number in range(len(step["sources"]))]
        for key, source in (
            *zip(maps, (source["name"] for source in step["sources"])),
            (f"{n}/reduce", ""),
        ):
            chain = planner.chains[key]
            input_ = planner.inputs.get(source)
            earlier = (
                maps if not source else [] if input_ else [f"{planner.numbers[source]}/reduce"]
            )
            classes = sorted(input_.classes.items()) if isinstance(input_, Stored) else ()
            is_opaque = isinstance(input_, Stored) and not input_.is_plain

            # Of a function's options, include only those that decide which records are skipped.
            inner = [one for one in chain if not one.is_external]
            code = [
                (identity_of(one.paid), one.skips and (one.paid.retries, one.paid.timeout))
                if one.paid
                else one
                for one in inner
            ]
            name = f"the functions {'before' if source else 'of'} step {step['name']}"
            yield (
                key,
                fingerprints.Function(name, (plan.VERSION, code, classes), earlier, is_opaque),
            )
            for at, one in enumerate(chain):
                if one.paid and is_numbered:
                    name = f"function {numbers[id(one.paid)]} with interpreters of its own"
                    yield f"{key}/{at}", fingerprints.Function(name, released.identity_of(one.paid))
                elif one.paid:
                    yield (
                        f"{key}/{at}",
                        fingerprints.Function("a function with options", identity_of(one.paid)),
                    )
                elif isinstance(one, Each) and one.functions:
                    yield (
                        f"{key}/{at}",
                        fingerprints.Function("a function", (one, classes), earlier, is_opaque),
                    )

                # Later operators depend on this function, because its records may be instances of
                # its classes.
                earlier = (
                    [*earlier, f"{key}/{at}"]
                    if isinstance(one, Each) and one.functions
                    else earlier
                )


def saving_of(
    planner: Planner,
    checkpoint: Checkpoint,
    seeds: Mapping[str, int],
    draws: bool,
    is_attached: bool,
) -> Saving:
    """Computes a job's checkpoint data.

    `draws` means that the functions use random numbers. If this process then repeats a completed
    job, nothing is reused.
    """
    from gristmill._plan import shipping

    script = vars(sys.modules["__main__"])
    numbered = checkpoint.next_numbered()
    main = fingerprints.Main(
        script.get("__file__"), script if is_attached else None, pickled=shipping.pickled
    )
    common = {
        **({"the release": released.VERSION} if numbered else {}),
        **{f"the seed of {name}": seed for name, seed in seeds.items()},
    }
    found = fingerprints.of_functions(dict(functions_of(planner, bool(numbered))), common, main)
    inputs = [
        one.origin if isinstance(one, Stored) else (one.paths, one.settings)
        for one in planner.inputs.values()
    ]
    identity = digest({name: found["fingerprints"][name] for name in planner.chains}, inputs)
    if before := completed_jobs[identity] * draws:
        found["fingerprints"] = {
            name: digest(own, before) for name, own in found["fingerprints"].items()
        }

    keys: dict[str, dict[int, str]] = {name: {} for name in planner.chains}
    for name, chain in planner.chains.items():
        for at, one in enumerate(chain):
            if key := found["fingerprints"].pop(f"{name}/{at}", None):
                keys[name][at] = (
                    versioned_key(one.paid, seeds)
                    if one.paid and one.paid.version is not None
                    else key
                )

    found["dependencies"] = {
        name: own
        for name, own in found["dependencies"].items()
        if not name.startswith("a function")
    }
    job = Identity(
        digest([type(one).__name__ for one in planner.chains["0/0"]]),
        digest(found["fingerprints"], inputs),
    )
    for name in (
        name for name, chain in planner.chains.items() if any(one.is_external for one in chain)
    ):
        del found["fingerprints"][name]

    functions = [
        *(one.call for one in planner.paid()),
        *(given.function for given in planner.functions),
        "",
    ]
    calls = checkpoint.calls(getattr(functions[0], "__name__", type(functions[0]).__name__))
    folder = numbered or (calls if checkpoint.cluster else checkpoint.tasks(job))
    return Saving(folder, None if numbered else calls, keys, found, identity, bool(numbered))
