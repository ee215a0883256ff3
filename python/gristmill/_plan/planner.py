"""Turns the graph of a Dataset into the steps of a job, and fuses adjacent functions.

Operators after a shuffle run in its reducers, unless several flows read the shuffle. A flow that
several others read is computed once, and stored between steps. Operators after a union run in each
of its branches, so a union's records are stored only if a later step needs them all in one dataset.
"""

from __future__ import annotations

import functools
from collections import Counter
from typing import Any, Iterable, Iterator, NamedTuple, Sequence

from gristmill._calls.function import Function
from gristmill._checkpoint import fingerprints
from gristmill._client.errors import UsageError
from gristmill._client.stored import Stored
from gristmill._operators.base import Operator
from gristmill._operators.joins import JoinRows
from gristmill._operators.views import Open, with_narrow_map, with_views
from gristmill._plan.captures import Given
from gristmill._plan.graph import (
    PAIRED,
    STORED,
    UNKEYED,
    VALUES,
    Files,
    Flow,
    Step,
    flows_of,
    sampled_from,
)

# Maximum steps of a job, and maximum sources of a step. They match engine/src/graph/mod.rs.
MAX_STEPS = 256
MAX_SOURCES = 16
# Maximum length of a chain of operators. Each operator takes two frames of Python's call stack.
MAX_OPERATORS = 100
# The number of rows per batch when reading tables, unless the first function takes single rows.
ROWS = 8192


class Source(NamedTuple):
    """The records of a flow, while the planner has not assigned them to a step yet."""

    # An input, or the name of a step.
    origin: Files | Stored | str
    # The operators that the records have yet to pass through, and the last user function among
    # those operators.
    chain: tuple[Operator, ...] = ()
    given: Given | None = None
    # Whether the origin is a shuffle that nothing else reads.
    is_alone: bool = False
    # The capabilities that the functions of the chain require.
    requires: tuple[str, ...] = ()


def followed(sources: list[Source], chain: tuple[Operator, ...]) -> list[Source]:
    return [source._replace(chain=(*source.chain, *chain)) for source in sources]


def is_union(flow: Flow) -> bool:
    return isinstance(flow.source, Step) and not (
        flow.source.reduces() or flow.source.parts or flow.operators
    )


def draws(chain: Sequence[Operator]) -> bool:
    return any(operator.draws for operator in chain)


def route_of(chain: Sequence[Operator]) -> dict[str, object]:
    """Builds the JSON of `Route` in code/src/python/plan/route.rs for a chain."""
    route: dict[str, object] = {"end": chain[-1].end} if chain and chain[-1].end else {}
    if any(one.paid and not one.paid.needs_actors for one in chain):
        route["may_need_actors"] = True
    if len(chain) < 2 or not (chain[0].is_beginning and chain[1].takes_tables):
        return route

    if isinstance(chain[1], Open):
        return {
            **route,
            "takes": "views",
            "reads": chain[1].reads,
            "batch_rows": ROWS,
            "keeps_empty": chain[1].keeps_tables,
        }

    if rows := chain[1].batch_rows:
        return {
            **route,
            "takes": "tables",
            "batch_rows": rows * max(1, ROWS // rows),
            "keeps_empty": "end" in route,
        }

    if chain[1].end == "count":
        return {"takes": "nothing", "end": "count", "batch_rows": 16 * ROWS}
    return {**route, "takes": "nothing", "batch_rows": ROWS, "keeps_empty": True}


class Planner:
    def __init__(
        self, last: Flow, sink: tuple[Operator, ...], shares: bool, narrows: bool = True
    ) -> None:
        """Plans the job that passes the records of a flow through `sink` to its output.

        Without `shares`, a flow's functions run once for each of its readers. Without `narrows`,
        maps get whole rows, which a checkpoint needs to identify their calls.
        """
        flows = list(flows_of(last))
        readers = Counter(parent for flow in flows for parent in flow.parents())
        sampled = sampled_from(flows)
        self.functions = [flow.given for flow in flows if flow.given]

        # The capabilities that each function requires, by `id` of the function.
        self.requires = {
            id(one.paid): flow.requires for flow in flows for one in flow.operators if one.paid
        }

        # The flows that feed a shuffle or a union.
        self.shuffled = {
            parent for flow in flows if isinstance(flow.source, Step) for parent in flow.parents()
        }

        # The functions that run more than once for a record.
        self.repeated: list[Given] = []
        # Whether records are stored only because several flows read them.
        self.has_shared = False
        self.inputs: dict[str, Files | Stored] = {}
        self.reads: list[dict[str, Any]] = []

        # The operators of each kind of task: STEP/SOURCE for a map, and STEP/reduce for the rest.
        self.chains: dict[str, tuple[Operator, ...]] = {}
        self.described: list[dict[str, Any]] = []
        self.numbers: dict[str, int] = {}

        # Steps that the program runs without an interpreter, by step number: sorts with their
        # directions, sorts that keep only the first record of each key, sorts that mark keys,
        # concatenations with their part counts, and joins on column names.
        self.sorts: dict[int, bool | list[bool]] = {}
        self.firsts: list[int] = []
        self.groups: list[int] = []
        self.parts: dict[int, int] = {}
        self.joins: dict[int, JoinRows] = {}

        # The branches of each flow. Only a union has several.
        self.sources: dict[Flow, list[Source]] = {}
        # The unions whose only reader is another union. Such nested unions are flattened into one.
        self.inner = {
            parent
            for flow in flows
            if is_union(flow)
            for parent in flow.parents()
            if is_union(parent) and readers[parent] == 1
        }
        for flow in (flow for flow in flows if flow not in self.inner):
            sources = self.sources_of(flow)
            self.sources[flow] = (
                self.shared(sources, shares and flow not in sampled)
                if readers[flow] > 1
                else sources
            )

        if len(self.sources[last]) > 1 and sink[-1] in (UNKEYED, STORED):
            self.concatenated(followed(self.sources[last], sink))
        else:
            name, chain = self.read(self.single(self.sources[last]))
            if chain:
                self.add_step("map", [(name, (*chain, *sink))])
            else:
                self.fuse(name, sink)

        for name in (f"{number}/reduce" for number in self.joins):
            # A join on column names emits rows. Wrap them as the values of pairs only if they are
            # stored.
            join, *fused = self.chains[name]
            self.chains[name] = (join, *(fused[1:] or [STORED]))

        self.chains = {
            name: tuple(with_views(with_narrow_map(chain) if narrows else chain))
            for name, chain in self.chains.items()
        }
        if len(self.described) > MAX_STEPS:
            raise UsageError(
                f"a job may have {MAX_STEPS} steps, not {len(self.described)}; divide it, as in data = data.cache()",
                2,
            )

    def sources_of(self, flow: Flow) -> list[Source]:
        step = flow.source
        if isinstance(step, Flow):
            sources = self.sources[step]
        elif not isinstance(step, Step):
            sources = [Source(step)]
        elif step.reduces() or step.parts:
            sources = [Source(self.add_shuffle(step), is_alone=bool(step.reduce))]
        else:
            sources = self.released(self.branches(flow))
            while len(sources) > MAX_SOURCES:
                sources = [
                    self.single(sources[at : at + MAX_SOURCES])
                    for at in range(0, len(sources), MAX_SOURCES)
                ]

        if draws(flow.operators):
            # Merge the branches before sampling. Each branch numbers its tasks from 0, so tasks of
            # different branches would get the same seed.
            sources = [self.single(sources)]

        sources = [
            self.stored(source) if len(source.chain) >= MAX_OPERATORS else source
            for source in sources
        ]
        if not flow.given:
            return followed(
                self.released(sources) if flow in self.shuffled else sources, flow.operators
            )

        # All functions of a step run on the same workers, so start a new step if this function
        # requires different capabilities.
        sources = [
            self.stored(source) if source.given and source.requires != flow.requires else source
            for source in sources
        ]
        return [
            source._replace(given=flow.given, requires=flow.requires)
            for source in followed(sources, flow.operators)
        ]

    def released(self, sources: Iterable[Source]) -> list[Source]:
        """Stores the sources that require capabilities, so that the next step may run on any
        worker.
        """
        return [self.stored(source) if source.requires else source for source in sources]

    def branches(self, union: Flow) -> Iterator[Source]:
        waiting = list(union.parents()[::-1])
        while waiting:
            if (flow := waiting.pop()) in self.inner:
                waiting += flow.parents()[::-1]
            else:
                yield from self.sources[flow]

    def shared(self, sources: list[Source], may_store: bool) -> list[Source]:
        """Prepares sources for several readers.

        If `may_store`, sources with user functions are stored, so that the functions run once.
        """
        if sources[0].chain[-1:] == (PAIRED,):
            # Only joins read this flow, and they take a step's pairs unchanged.
            return [Source(self.written(self.of_pairs(sources)))]

        givens = [source.given for source in sources if source.given]
        if givens and may_store:
            self.has_shared = True
            return [
                self.stored(source) if source.given else source._replace(is_alone=False)
                for source in sources
            ]

        self.repeated += givens
        return [source._replace(is_alone=False) for source in sources]

    def stored(self, source: Source) -> Source:
        return Source(self.written(*followed([source], (STORED,))), (VALUES,))

    def single(self, sources: list[Source]) -> Source:
        return (
            sources[0]
            if len(sources) == 1
            else Source(self.concatenated(followed(sources, (STORED,))), (VALUES,))
        )

    def of_pairs(self, sources: list[Source]) -> Source:
        """Like `single`, for branches whose records are pairs."""
        return sources[0] if len(sources) == 1 else Source(self.concatenated(sources))

    def concatenated(self, sources: list[Source]) -> str:
        return self.add_step("union", self.distinct(sources), Step("union", ()))

    def written(self, source: Source) -> str:
        """Returns the name of a step that outputs this source's pairs, and adds a map step if
        necessary.
        """
        name, chain = self.read(source)
        return self.add_step("map", [(name, chain)]) if chain else name

    def read(self, source: Source) -> tuple[str, tuple[Operator, ...]]:
        """Returns the name of the input or step to read for a source, and the operators that the
        reader must run.
        """
        origin = source.origin
        chain = source.chain
        if not isinstance(origin, str):
            return self.add_input(origin), chain or (PAIRED,)

        # Do not fuse a sample into the reducers: its tasks, and so its result, would then depend on
        # whether anything else reads the step. Do not fuse a function with options either, because
        # only a map task can skip records.
        if not source.is_alone or draws(chain) or any(operator.paid for operator in chain):
            return origin, chain

        self.fuse(origin, chain)
        return origin, ()

    def fuse(self, name: str, chain: tuple[Operator, ...]) -> None:
        self.chains[f"{self.numbers[name]}/reduce"] += chain

    def add_input(self, origin: Files | Stored) -> str:
        name = f"{origin.name if isinstance(origin, Files) else 'cached'}-{len(self.inputs) + 1}"
        self.inputs[name] = origin
        self.reads.append({"is_stored": True} if isinstance(origin, Stored) else origin.settings)
        return name

    def distinct(self, sources: list[Source]) -> list[tuple[str, tuple[Operator, ...]]]:
        """The inputs of a step.

        A step cannot read a source twice, so a repeated source gets an extra map step.
        """
        found: dict[str, tuple[Operator, ...]] = {}
        for name, chain in map(self.read, sources):
            found.update(
                {self.add_step("map", [(name, chain or (PAIRED,))]): ()}
                if name in found
                else {name: chain}
            )
        return list(found.items())

    def add_shuffle(self, step: Step) -> str:
        sources = [self.released(self.sources[parent]) for parent in step.parents]
        own = sources[0] if step.parts else [self.of_pairs(branches) for branches in sources]
        # The program sorts or repartitions without an interpreter, so its input must be the stored
        # result of a step.
        is_native = step.descends is not None or (step.parts and len(own) == 1)
        return self.add_step(
            step.name, [(self.written(own[0]), ())] if is_native else self.distinct(own), step
        )

    def add_step(
        self, kind: str, sources: list[tuple[str, tuple[Operator, ...]]], step: Step | None = None
    ) -> str:
        """Adds a step and returns its name. Without `step`, it is map-only."""
        step = step or Step(kind, ())
        number = len(self.described)
        name = f"{number + 1}-{kind}"
        self.numbers[name] = number
        self.chains.update(
            (f"{number}/{source}", chain) for source, (_, chain) in enumerate(sources)
        )
        self.chains[f"{number}/reduce"] = (step.reduce,) if step.reduce else ()
        self.sorts.update({} if step.descends is None else {number: step.descends})
        self.firsts += [number] * step.keeps_first
        self.groups += [number] * step.marks_keys
        self.joins.update({number: step.reduce} if isinstance(step.reduce, JoinRows) else {})
        self.parts.update({number: step.parts} if step.parts else {})
        described = [{"name": source, "maps": bool(chain)} for source, chain in sources]
        join = None if step.how == "full" else step.how
        self.described.append(
            {
                "name": name,
                "sources": described,
                "reduces": step.reduces(),
                "repeat": None,
                "join": join,
            }
        )
        return name

    def operators(self) -> Iterator[Operator]:
        return (operator for chain in self.chains.values() for operator in chain)

    def paid(self, step: int | None = None) -> list[Function]:
        """The functions with options in the whole job, or only in the step with this number."""
        chains = (
            chain
            for name, chain in self.chains.items()
            if step is None or name.startswith(f"{step}/")
        )
        return list(
            {
                id(operator.paid): operator.paid
                for chain in chains
                for operator in chain
                if operator.paid
            }.values()
        )

    def capabilities_of(self, functions: Iterable[Function]) -> list[str]:
        return sorted({word for one in functions for word in self.requires.get(id(one), ())})

    @functools.cached_property
    def instances(self) -> dict[int, str]:
        """For each function with `keep`, by its number: a digest of its class and arguments."""
        from gristmill._plan.shipping import pickled

        kept = ((n, one) for n, one in enumerate(self.paid()) if one.is_kept)
        return {
            n: fingerprints.of_values(
                one.call, one.arguments, one.concurrency, one.interpreters, pickled=pickled
            )
            for n, one in kept
        }

    def actors(self) -> Iterator[dict[str, object]]:
        """Yields the JSON of `Limits` in code/src/python/plan/mod.rs for each function with
        options.
        """
        for n, one in enumerate(self.paid()):
            kept = (
                {"class": one.call.__qualname__, "digest": self.instances[n]}
                if one.is_kept
                else None
            )

            # A function with a `concurrency` gets no helpers, because the limit would not apply to
            # their calls.
            spreads = one.needs_actors and not one.concurrency
            names = [
                name
                for name, chain in self.chains.items()
                if spreads and any(operator.paid is one for operator in chain)
            ]
            yield {
                "interpreters": one.interpreters,
                "is_concurrent": one.is_concurrent,
                "kept": kept,
                "spreads_in": names,
            }

    def shows_tasks(self, shows_parts: bool) -> bool:
        """Whether the result depends on how input files are split into tasks.

        `shows_parts` means that its division into parts matters.
        """
        of_files = [
            step
            for step in self.described
            if any(isinstance(self.inputs.get(one["name"]), Files) for one in step["sources"])
        ]

        # A map-only step writes one part per task.
        has_parts = shows_parts and any(
            len(step["sources"]) > 1 or not step["reduces"] for step in of_files
        )
        return has_parts or any(operator.shows_tasks for operator in self.operators())

    def description(self) -> dict[str, object]:
        """The description of the steps for the program, matching `Plan` in
        code/src/python/plan/mod.rs.
        """
        inputs = [
            {"name": name, "format": getattr(source, "format", None)}
            for name, source in self.inputs.items()
        ]
        return {
            "graph": {"inputs": inputs, "steps": self.described},
            "reads": self.reads,
            "routes": {
                name: route for name, chain in self.chains.items() if (route := route_of(chain))
            },
            "sorts": self.sorts,
            "firsts": self.firsts,
            "groups": self.groups,
            "joins": {number: join.description() for number, join in self.joins.items()},
            "parts": self.parts,
            "actors": list(self.actors()),
        }
