"""Computes the fingerprints under which formats 4 and 5 saved the calls of a job's functions.

Checkpoints hold digests of them, so nothing here may change what it hashes.
"""

from __future__ import annotations

import hashlib
from itertools import takewhile
from typing import Any, Callable, Collection, Mapping, NamedTuple, Protocol, Sequence

from gristmill._calls.function import Function
from gristmill._checkpoint import fingerprints
from gristmill._checkpoint.records import RecordCode
from gristmill._importer import folders, staleness, versions
from gristmill._importer.calls import Stage, digest_of
from gristmill._operators import chains, views
from gristmill._operators.base import Operator

# In format 4, the fingerprint of a function with options included the code of a generator for its
# method. These never run.
GENERATORS = """
def mapped(function, records):
    for record in records:
        yield function(record)
def filtered(function, records):
    for record in records:
        if is_kept := function(record):
            if type(is_kept) is CoroutineType:
                is_kept.close()
                raise TypeError(AWAIT)
            yield record
def flattened(function, records):
    for record in records:
        yield from function(record)
def mapped_values(function, records):
    for record in records:
        key, value = record if type(record) is tuple and len(record) == 2 else as_pair(record)
        yield key, function(value)
def of_batches(function, batches):
    for record in batches:
        yield from records_of(result_of(function, record))
"""
GENERATOR_OF_METHOD = {
    "map": "mapped",
    "filter": "filtered",
    "flat_map": "flattened",
    "map_values": "mapped_values",
    "map_batches": "of_batches",
}


class Identity(Protocol):
    """What `CallIdentity` of `_plan/identities.py` knows about a function with options."""

    @property
    def record_code(self) -> RecordCode: ...

    @property
    def has_suffix(self) -> bool: ...


class Job(NamedTuple):
    chains: Mapping[str, Sequence[Operator]]
    # Its functions with options, and their identities by chain and position.
    functions: Sequence[Function]
    identities: Mapping[tuple[str, int], Identity]
    # The arguments of `fingerprints.of_functions`. An operator's key is CHAIN/POSITION.
    code: Mapping[str, fingerprints.Function]
    common: Mapping[str, object]
    main: fingerprints.Main

    seeds: Mapping[str, int]
    # The names of the environment variables that a cluster sets for it.
    variables: Collection[str]
    # How often this process has completed it, if each run draws new random numbers.
    repeats: int


class Import(NamedTuple):
    # `Import` of runners/src/python/saved/import.rs.
    settings: dict[str, list[str]]
    # The fields of each `Stage`, by its chain and its first position.
    stages: dict[str, dict[int, tuple[Any, ...]]]


def import_for(checkpoint: folders.Checkpoint, job: Job) -> Import | None:
    """What a job imports. None unless its checkpoint has a folder of format 4 or 5."""
    found = folders.find(checkpoint)
    all_keys = []
    if found.of_format_4:
        common = {"the release": 5, **job.common}
        all_keys.append(keys_of(job, code_of_format_4, common))
    if found.of_format_5:
        all_keys.append(keys_of(job, code_of_format_5, job.common))
    if not all_keys:
        return None

    stages: dict[str, dict[int, tuple[Any, ...]]] = {}
    digests: set[str] = set()
    for name, chain in job.chains.items():
        stages[name] = {}
        for positions in chains.stages(chain):
            first = positions[0]
            if not may_import(job, name, positions):
                continue

            joined = [chains.fingerprint_of(chain, positions, keys[name]) for keys in all_keys]
            distinct = list(dict.fromkeys(filter(None, joined)))
            if followed_other_workers(chain, first):
                stage = Stage(distinct, had_whole_rows=True, had_file=False)
            else:
                stage = Stage(distinct, had_whole_rows(chain, first), had_file=True)
            stages[name][first] = tuple(stage)
            digests.update(map(digest_of, distinct))

    all_folders = [*found.of_format_4, *found.of_format_5]
    return Import({"folders": all_folders, "functions": sorted(digests)}, stages)


def may_import(job: Job, name: str, positions: list[int]) -> bool:
    operators = [job.chains[name][position] for position in positions]
    function = operators[0].function_with_options
    if not function:
        return bool(chains.functions_called(operators))

    identity = job.identities[name, positions[0]]
    if function.saves_rows or identity.has_suffix:
        return False
    return not staleness.may_be_stale(function, identity.record_code, job.main, job.variables)


def followed_other_workers(chain: Sequence[Operator], position: int) -> bool:
    """A new step began wherever a function required other workers than the one before it."""
    requirements = set()
    for operator in filter(chains.calls_functions, chain[: position + 1]):
        function = operator.function_with_options
        requirements.add(function.requires if function else ())
    return len(requirements) > 1


def had_whole_rows(chain: Sequence[Operator], position: int) -> bool:
    """Rows were narrowed only for a run of plain functions that read literal names, and no map."""
    start = position
    while start > 0 and chain[start - 1].takes_views:
        start -= 1

    run = list(takewhile(lambda operator: not isinstance(operator, views.Close), chain[start:]))
    if any(operator.maps_rows for operator in run):
        return True
    return views.columns_read(run, is_cautious=True) is None


def keys_of(
    job: Job,
    code_of: Callable[[Job, Function], fingerprints.Function],
    common: Mapping[str, object],
) -> dict[str, dict[int, str]]:
    """The key of each operator that calls functions, by chain and position."""
    code = dict(job.code)
    for name, position in job.identities:
        function = job.chains[name][position].function_with_options
        assert function, "only functions with options have identities"
        code[f"{name}/{position}"] = code_of(job, function)
    found = fingerprints.of_functions(code, common, job.main)["fingerprints"]

    keys: dict[str, dict[int, str]] = {name: {} for name in job.chains}
    for name, chain in job.chains.items():
        for position, operator in enumerate(chain):
            function = operator.function_with_options
            key = found.get(f"{name}/{position}")
            if function and function.version is not None:
                keys[name][position] = versioned_key(function, job.seeds, job.main.pickled)
            elif key and job.repeats:
                data = ascii((key, job.repeats)).encode()
                keys[name][position] = hashlib.blake2b(data, digest_size=12).hexdigest()
            elif key:
                keys[name][position] = key
    return keys


def code_of_format_4(job: Job, function: Function) -> fingerprints.Function:
    namespace = {"__name__": "gristmill", "__spec__": __spec__}
    exec(compile(GENERATORS, __file__, "exec"), namespace)
    # That format had no other methods, so their keys match nothing.
    generator = namespace.get(GENERATOR_OF_METHOD.get(function.method, ""))
    code: tuple[object, ...] = (function.call, generator, function.format, function.arguments)
    if function.column is not None:
        code += (function.column,)

    number = 1 + list(map(id, job.functions)).index(id(function))
    name = f"function {number} with interpreters of its own"
    return fingerprints.Function(name, code, has_options=True)


def code_of_format_5(_: Job, function: Function) -> fingerprints.Function:
    code = fields_of(function, function.call)
    return fingerprints.Function("a function with options", code, has_options=True)


def fields_of(function: Function, call: object) -> tuple[object, ...]:
    fields = (function.method, call, function.format, function.arguments, function.version)
    if function.column is None:
        return fields
    return (*fields, function.column)


def versioned_key(
    function: Function, seeds: Mapping[str, int], pickled: Callable[[Any], bytes]
) -> str:
    fields = fields_of(function, versions.identity_of(function.call))
    return fingerprints.of_values(*fields, sorted(seeds.items()), pickled=pickled)
