"""What a checkpoint knows of a job: its folders, and the fingerprints of its tasks and of the calls of each function."""

from __future__ import annotations

import functools
import sys
import types
from typing import Iterator, Mapping, NamedTuple

from gristmill._calls.function import Function
from gristmill._checkpoint import fingerprints
from gristmill._client.checkpoints import Checkpoint, Identity, digest
from gristmill._client.stored import Stored
from gristmill._dataset.planner import Planner
from gristmill._operators.base import Each
from gristmill._program.bytecode import cells_of, operands
from gristmill._program.modules import is_installed
from gristmill._program.values import IMMUTABLE
from gristmill._worker import plan, released


class Saving(NamedTuple):
    # The folder that the program gets as its checkpoint, and on this machine that of the saved calls.
    folder: str
    calls: str | None
    # As `Chain.keys`, for each chain.
    keys: dict[str, dict[int, str]]
    # The fields `fingerprints` and `dependencies` of `Plan` in code/src/python/plan/mod.rs.
    tasks: dict[str, dict[str, str]]
    identity: str
    # Whether the job goes on in the folder of an earlier release.
    is_numbered: bool


def is_data(value: object) -> bool:
    if isinstance(value, (dict, list, tuple, set, frozenset)):
        return all(map(is_data, value.items() if isinstance(value, dict) else value))
    return type(value) in IMMUTABLE


def vouched(function: object) -> object:
    """What tells a function with a version from others: its name, and the plain values that it was made with."""
    if isinstance(function, functools.partial):
        return vouched(function.func), function.args, function.keywords
    if isinstance(function, (types.MethodType, types.BuiltinMethodType)) and not isinstance(function.__self__, types.ModuleType):
        return function.__name__, vouched(function.__self__)
    if not isinstance(function, types.FunctionType):
        named = function if hasattr(function, "__qualname__") else type(function)
        values = getattr(function, "__dict__", {}) if named is not function else {}
        is_opaque = named is not function and is_installed(named.__module__) and not values
        return getattr(named, "__qualname__", ""), function if is_opaque else [item for item in sorted(values.items()) if is_data(item)]
    code, values = function.__code__, {name: cell.cell_contents for name, cell in cells_of(function)}
    inner = [vouched(value) for value in values.values() if callable(value) and not hasattr(value, "__closure__")]
    # A lambda has no name but its code.
    if function.__name__ == "<lambda>":
        values.update((name, function.__globals__.get(name)) for name in operands(code, "LOAD_GLOBAL"))
    name = code if function.__name__ == "<lambda>" else function.__qualname__
    names = [(name, getattr(value, "__qualname__", None)) for name, value in sorted(values.items()) if hasattr(value, "__closure__")]
    return name, inner, names, [item for item in (*sorted(values.items()), *(function.__defaults__ or ())) if is_data(item)]


def identity_of(function: Function) -> object:
    """What the results of its calls depend on. Its options do not count."""
    if function.version is None:
        return function.method, function.call, function.format, function.arguments
    return fingerprints.of_values(function.method, vouched(function.call), function.format, function.arguments, function.version)


def functions_of(planner: Planner, is_numbered: bool) -> Iterator[tuple[str, fingerprints.Function]]:
    """What each kind of task runs, by the name of its chain, and what each operator calls, by CHAIN/POSITION."""
    numbers = {id(function): n for n, function in enumerate(planner.paid(), 1)}
    for n, step in enumerate(planner.described):
        maps = [f"{n}/{number}" for number in range(len(step["sources"]))]
        for key, source in (*zip(maps, (source["name"] for source in step["sources"])), (f"{n}/reduce", "")):
            chain, input_ = planner.chains[key], planner.inputs.get(source)
            earlier = maps if not source else [] if input_ else [f"{planner.numbers[source]}/reduce"]
            classes = sorted(input_.classes.items()) if isinstance(input_, Stored) else ()
            is_opaque = isinstance(input_, Stored) and not input_.is_plain
            code = [(identity_of(one.paid), one.skips) if one.paid else one for one in chain]
            name = f"the functions {'before' if source else 'of'} step {step['name']}"
            yield key, fingerprints.Function(name, (plan.VERSION, code, classes), earlier, is_opaque)
            for at, one in enumerate(chain):
                if one.paid and is_numbered:
                    name = f"function {numbers[id(one.paid)]} with interpreters of its own"
                    yield f"{key}/{at}", fingerprints.Function(name, released.identity_of(one.paid))
                elif one.paid:
                    yield f"{key}/{at}", fingerprints.Function("a function with options", identity_of(one.paid))
                elif isinstance(one, Each) and one.functions:
                    yield f"{key}/{at}", fingerprints.Function("a function", (one, classes), earlier, is_opaque)
                # Its records may have its classes.
                earlier = [*earlier, f"{key}/{at}"] if isinstance(one, Each) and one.functions else earlier


def saving_of(planner: Planner, checkpoint: Checkpoint, seeds: Mapping[str, int], is_attached: bool) -> Saving:
    from gristmill._dataset import shipping

    script, numbered = vars(sys.modules["__main__"]), checkpoint.next_numbered()
    main = fingerprints.Main(script.get("__file__"), script if is_attached else None, pickled=shipping.pickled)
    common = {**({"the release": released.VERSION} if numbered else {}), **{f"the seed of {name}": seed for name, seed in seeds.items()}}
    found = fingerprints.of_functions(dict(functions_of(planner, bool(numbered))), common, main)
    keys: dict[str, dict[int, str]] = {name: {} for name in planner.chains}
    for name, chain in planner.chains.items():
        for at, one in enumerate(chain):
            if key := found["fingerprints"].pop(f"{name}/{at}", None):
                keys[name][at] = digest(identity_of(one.paid), seeds) if one.paid and one.paid.version is not None else key
    found["dependencies"] = {name: own for name, own in found["dependencies"].items() if not name.startswith("a function")}
    inputs = [one.origin if isinstance(one, Stored) else (one.paths, one.settings) for one in planner.inputs.values()]
    job = Identity(digest([type(one).__name__ for one in planner.chains["0/0"]]), digest(found["fingerprints"], inputs))
    functions = [*(one.call for one in planner.paid()), *(given.function for given in planner.functions), ""]
    calls = checkpoint.calls(getattr(functions[0], "__name__", type(functions[0]).__name__))
    folder = numbered or (calls if checkpoint.cluster else checkpoint.tasks(job))
    return Saving(folder, None if numbered else calls, keys, found, job.whole, bool(numbered))
