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
    "mapped": each.Map,
    "filtered": each.Filter,
    "flattened": each.FlatMap,
    "mapped_values": each.MapValues,
    "of_batches": batches.MapBatches,
    "keyed": each.Keyed,
    "sort_keyed": each.SortKeyed,
    "keyed_values": each.KeyedValues,
    "of_ranges": each.Ranges,
    "item_of": each.Item,
    "with_count": each.WithCount,
    "with_one": each.WithOne,
    "paired": each.Paired,
    "values_of": each.Values,
    "unkeyed": each.Unkeyed,
    "as_lines": each.AsLines,
    "as_folders": each.AsFolders,
    "with_path": each.WithPath,
    "checked_format": each.Read,
    "sampled": each.Sample,
    "stored": ends.Store,
    "by_columns": ends.ByColumns,
    "as_rows": ends.AsRows,
    "entries": skipped.Skipped,
    "Fold": sums.Fold,
    "Calls": chains.Call,
    "Each": functools.partial,
    "Called": Called,
    "End": Fields,
    "Step": Fields,
    "Plan": Fields,
    "Caller": Fields,
}
METHODS = {
    each.Map: "map",
    each.Filter: "filter",
    each.FlatMap: "flat_map",
    each.MapValues: "map_values",
    batches.MapBatches: "map_batches",
}


def function_of(called: Called) -> Function:
    fields = called._asdict()
    options = {name: value for name, value in fields.items() if name in Function._fields}
    return Function(METHODS[called.generator], called.function, needs_actors=True, **options)


def converted(plan: Sequence[Any]) -> dict[str, Any]:
    """Converts a version 5 plan to the fields of the current `Plan`."""
    steps, seeds, _, _, actors, fingerprints, most_tasks = plan
    functions = {id(called): function_of(called) for called in actors}
    actor_keys = {
        id(function): fingerprints.get(f"actor/{number}")
        for number, function in enumerate(functions.values())
    }

    new_chains: dict[str, list[Operator]] = {}
    for step, (maps, reduce, join_kind, after_reduce) in enumerate(steps):
        for source, chain in enumerate(maps):
            new_chains[f"{step}/{source}"] = list(operators(chain, functions))

        reducers: list[Operator] = []
        if join_kind:
            reducers.append(groups.Join(join_kind))
        elif reduce:
            reducers.append(groups.Reduce(reduce))
        new_chains[f"{step}/reduce"] = [*reducers, *operators(after_reduce, functions)]

    # Calls of a plain function are keyed by its task's fingerprint.
    keys: dict[str, dict[int, Any]] = {}
    if fingerprints:
        for name, chain in new_chains.items():
            keys[name] = {}
            for position, operator in enumerate(chain):
                function = operator.function_with_options
                if function:
                    keys[name][position] = actor_keys[id(function)]
                else:
                    keys[name][position] = f"{fingerprints[name]} {position}"

    return dict(
        chains=new_chains,
        seeds=seeds,
        functions=list(functions.values()),
        keys=keys,
        most_tasks=most_tasks,
    )


def kind_and_arguments(pickled: Any) -> tuple[Any, Sequence[Any]]:
    """Takes apart an operator of version 5: a class, or a partial application of one."""
    kind = getattr(pickled, "func", pickled)
    arguments: Any = getattr(pickled, "args", ())
    if kind is not functools.partial:
        return kind, arguments

    # This was an `Each`, which holds the real kind and at most one argument.
    kind, argument = arguments
    if type(argument) is Fields:
        return kind, argument
    if argument is None:
        return kind, ()
    return kind, (argument,)


def operators(chain: Sequence[Any], functions: Mapping[int, Function]) -> Iterator[Operator]:
    format_ = "list"
    for pickled in chain:
        kind, arguments = kind_and_arguments(pickled)
        if kind is batches.Batches:
            size, format_ = arguments[:2]
            takes_tables = format_ != "list"
            yield batches.Batches(size, takes_tables)
        elif kind is batches.MapBatches:
            function = arguments[0]
            if function is not combine.same:
                yield batches.MapBatches(function, format_)
            yield batches.Unpack()
        elif kind is chains.Call:
            called = arguments[0]
            yield chains.Call(functions[id(called)])
        elif kind is limits.Head:
            record_count = arguments[0]
            may_defer = False
            yield limits.Head(record_count, may_defer)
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

    kind = next(kind for kind, method in METHODS.items() if method == function.method)
    old_name = next(name for name, equivalent in NAMES.items() if equivalent is kind)
    return function.call, namespace[old_name], function.format, function.arguments
