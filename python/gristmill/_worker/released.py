"""Reads plans of version 5, which contain pickled operators, and finds the calls that the release
with that version saved.
"""

from __future__ import annotations

import functools
from typing import Any, Iterator, Mapping, NamedTuple, Sequence

from gristmill._calls.function import Function
from gristmill._operators import batches, chains, combine, each, ends, groups, limits, skipped, sums
from gristmill._operators.base import Operator

VERSION = 5


class Called(NamedTuple):
    function: Any
    generator: type[Operator]
    format: str
    arguments: tuple[tuple[Any, ...], dict[str, Any]] | None
    is_async: bool
    concurrency: int | None
    is_bounded: bool
    interpreters: int | None
    retries: int
    timeout: float | None
    skips: bool


class Fields(tuple):  # type: ignore[type-arg]
    """A stand-in for the other named tuples of version 5."""

    def __new__(cls, *fields: object) -> Fields:
        return super().__new__(cls, fields)


# Maps names in a version 5 plan to their current equivalents. Unchanged names are omitted.
NAMES: dict[str, object] = {
    **dict(
        mapped=each.Map,
        filtered=each.Filter,
        flattened=each.FlatMap,
        mapped_values=each.MapValues,
        of_batches=batches.MapBatches,
    ),
    **dict(
        keyed=each.Keyed,
        sort_keyed=each.SortKeyed,
        keyed_values=each.KeyedValues,
        of_ranges=each.Ranges,
        item_of=each.Item,
    ),
    **dict(
        with_count=each.WithCount,
        with_one=each.WithOne,
        paired=each.Paired,
        values_of=each.Values,
        unkeyed=each.Unkeyed,
    ),
    **dict(
        as_lines=each.AsLines,
        as_folders=each.AsFolders,
        with_path=each.WithPath,
        checked_format=each.Read,
        sampled=each.Sample,
    ),
    **dict(
        stored=ends.Store,
        by_columns=ends.ByColumns,
        as_rows=ends.AsRows,
        entries=skipped.Skipped,
        Fold=sums.Fold,
    ),
    **dict(
        Calls=chains.Call,
        Each=functools.partial,
        Called=Called,
        End=Fields,
        Step=Fields,
        Plan=Fields,
        Caller=Fields,
    ),
}
METHODS = {
    each.Map: "map",
    each.Filter: "filter",
    each.FlatMap: "flat_map",
    each.MapValues: "map_values",
    batches.MapBatches: "map_batches",
}


def function_of(called: Called) -> Function:
    options = {name: value for name, value in called._asdict().items() if name in Function._fields}
    return Function(METHODS[called.generator], called.function, needs_actors=True, **options)


def converted(plan: Sequence[Any]) -> dict[str, Any]:
    """Converts a version 5 plan to the fields of the current `Plan`."""
    steps, seeds, _, _, actors, fingerprints, most_tasks = plan
    functions = {id(called): function_of(called) for called in actors}
    keys = {
        id(function): fingerprints.get(f"actor/{n}")
        for n, function in enumerate(functions.values())
    }
    new_chains: dict[str, list[Operator]] = {}
    for n, (maps, reduce, how, after_reduce) in enumerate(steps):
        for source, chain in enumerate(maps):
            new_chains[f"{n}/{source}"] = list(operators(chain, functions))

        reducers: list[Operator] = []
        if how:
            reducers.append(groups.Join(how))
        elif reduce:
            reducers.append(groups.Reduce(reduce))
        new_chains[f"{n}/reduce"] = [*reducers, *operators(after_reduce, functions)]

    # Calls of a plain function are keyed by its task's fingerprint.
    saved: dict[str, dict[int, Any]] = {}
    if fingerprints:
        for name, chain in new_chains.items():
            saved[name] = {}
            for position, operator in enumerate(chain):
                if operator.function_with_options:
                    saved[name][position] = keys[id(operator.function_with_options)]
                else:
                    saved[name][position] = f"{fingerprints[name]} {position}"

    return dict(
        chains=new_chains,
        seeds=seeds,
        functions=list(functions.values()),
        keys=saved,
        most_tasks=most_tasks,
    )


def operators(chain: Sequence[Any], functions: Mapping[int, Function]) -> Iterator[Operator]:
    format_ = "list"
    for pickled in chain:
        kind: Any = getattr(pickled, "func", pickled)
        arguments: Any = getattr(pickled, "args", ())
        if kind is functools.partial:
            kind, argument = arguments
            if type(argument) is Fields:
                arguments = argument
            elif argument is None:
                arguments = ()
            else:
                arguments = (argument,)

        if kind is batches.Batches:
            format_ = arguments[1]
            yield kind(arguments[0], format_ != "list")
        elif kind is batches.MapBatches:
            if arguments[0] is not combine.same:
                yield kind(arguments[0], format_)
            yield batches.Unpack()
        elif kind is chains.Call:
            yield kind(functions[id(arguments[0])])
        elif kind is limits.Head:
            yield limits.Head(arguments[0], False)
        else:
            yield kind(*arguments)


# In version 5, the fingerprint of a function with options included the code of one of these
# generators. They never run, but editing them would change those fingerprints.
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


def identity_of(function: Function) -> tuple[object, ...]:
    """The values that version 5 hashed into the fingerprint of a function's saved calls."""
    namespace = {"__name__": "gristmill", "__spec__": __spec__}
    exec(compile(GENERATORS, __file__, "exec"), namespace)
    name = next(
        name
        for name, kind in NAMES.items()
        if isinstance(kind, type) and METHODS.get(kind) == function.method
    )
    return function.call, namespace[name], function.format, function.arguments
