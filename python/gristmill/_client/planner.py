"""Turns the graph of a Dataset into the steps of a job, with neighbouring functions fused.

Operators after a shuffle run in its reducers, unless several flows begin there. A flow that several others read is
computed once, and stored between steps. Operators after a union run in each of its branches, so its records are stored
only if something needs them together.
"""

from __future__ import annotations

import json
from collections import Counter
from typing import Any, Iterator, Mapping, NamedTuple

from gristmill._client.captures import Given
from gristmill._client.errors import UsageError
from gristmill._client.graph import PAIRED, STORED, UNKEYED, VALUES, Files, Flow, Operator, Step, draws, flows_of, sampled_from, uses
from gristmill._client.routes import route_of
from gristmill._client.stored import Stored
from gristmill._worker import plan
from gristmill._worker.batches import Batches
from gristmill._worker.calls import Called, Calls
from gristmill._worker.fingerprints import Function

# As in engine/src/graph/mod.rs.
MAX_STEPS, MAX_SOURCES = 256, 16
# Maximum number of operators in a row. Each takes two frames of Python's stack.
MAX_OPERATORS = 100


class Source(NamedTuple):
    """The records of a flow, while no step reads them yet."""

    # An input, or the name of a step.
    origin: Files | Stored | str
    # The operators that the records still have to pass, and the last of the user's functions among them.
    chain: tuple[Operator, ...] = ()
    given: Given | None = None
    # Whether the origin is a shuffle that nothing else reads.
    is_alone: bool = False


def followed(sources: list[Source], chain: tuple[Operator, ...]) -> list[Source]:
    return [source._replace(chain=(*source.chain, *chain)) for source in sources]


class Planner:
    def __init__(self, last: Flow, sink: tuple[Operator, ...], shares: bool) -> None:
        """Plans the job that passes the records of a flow through `sink` to its output.

        Without `shares`, the functions of a flow run once for each of its readers.
        """
        flows = list(flows_of(last))
        readers, sampled = Counter(parent for flow in flows for parent in flow.parents()), sampled_from(flows)
        self.functions = [flow.given for flow in flows if flow.given]
        # The functions that run more than once for a record.
        self.repeated: list[Given] = []
        # Whether records are stored only because several flows read them.
        self.has_shared = False
        self.inputs: dict[str, Files | Stored] = {}
        self.reads: list[dict[str, Any]] = []
        self.steps: list[plan.Step] = []
        self.described: list[dict[str, Any]] = []
        self.numbers: dict[str, int] = {}
        # The steps that the program runs without an interpreter: whether a sort descends or keeps only the first
        # record of each key, and the parts of a concatenation.
        self.sorts: dict[int, bool] = {}
        self.firsts: list[int] = []
        self.parts: dict[int, int] = {}
        # The branches of each flow. Only a union has several.
        self.sources: dict[Flow, list[Source]] = {}
        for flow in flows:
            sources = self.sources_of(flow)
            self.sources[flow] = self.shared(sources, shares and flow not in sampled) if readers[flow] > 1 else sources
        if len(self.sources[last]) > 1 and sink[-1] in (UNKEYED, STORED):
            self.concatenated(followed(self.sources[last], sink))
        else:
            name, chain = self.read(self.single(self.sources[last]))
            if chain:
                self.add_step("map", [(name, (*chain, *sink))])
            else:
                self.fuse(name, sink)
        if len(self.steps) > MAX_STEPS:
            raise UsageError(f"a job may have {MAX_STEPS} steps, not {len(self.steps)}; divide it, as in data = data.cache()", 2)

    def sources_of(self, flow: Flow) -> list[Source]:
        step = flow.source
        if isinstance(step, Flow):
            sources = self.sources[step]
        elif not isinstance(step, Step):
            sources = [Source(step)]
        elif step.reduces() or step.parts:
            sources = [Source(self.add_shuffle(step), is_alone=bool(step.reduce or step.how))]
        else:
            left, right = (self.sources[parent] for parent in step.parents)
            sources = left + right if len(left + right) <= MAX_SOURCES else [self.single(left), self.single(right)]
        if draws(flow.operators):
            # Each branch numbers its tasks from 0.
            sources = [self.single(sources)]
        sources = [self.stored(source) if len(source.chain) >= MAX_OPERATORS else source for source in sources]
        return [source._replace(given=flow.given or source.given) for source in followed(sources, flow.operators)]

    def shared(self, sources: list[Source], may_store: bool) -> list[Source]:
        """The same records, for several readers."""
        if sources[0].chain[-1:] == (PAIRED,):
            # Only joins read them, and these take the pairs of a step as they are.
            return [Source(self.written(self.of_pairs(sources)))]
        givens = [source.given for source in sources if source.given]
        if givens and may_store:
            self.has_shared = True
            return [self.stored(source) if source.given else source._replace(is_alone=False) for source in sources]
        self.repeated += givens
        return [source._replace(is_alone=False) for source in sources]

    def stored(self, source: Source) -> Source:
        return Source(self.written(*followed([source], (STORED,))), (VALUES,))

    def single(self, sources: list[Source]) -> Source:
        return sources[0] if len(sources) == 1 else Source(self.concatenated(followed(sources, (STORED,))), (VALUES,))

    def of_pairs(self, sources: list[Source]) -> Source:
        """Like `single`, for branches whose records are pairs."""
        return sources[0] if len(sources) == 1 else Source(self.concatenated(sources))

    def concatenated(self, sources: list[Source]) -> str:
        return self.add_step("union", self.distinct(sources), Step("union", ()))

    def written(self, source: Source) -> str:
        """The name of a step whose result has these pairs."""
        name, chain = self.read(source)
        return self.add_step("map", [(name, chain)]) if chain else name

    def read(self, source: Source) -> tuple[str, tuple[Operator, ...]]:
        """The name of an input or a step, and the operators that its reader has to run."""
        origin, chain = source.origin, source.chain
        if not isinstance(origin, str):
            return self.add_input(origin), chain or (PAIRED,)
        # A sample must see the same tasks, whatever else reads the step. Only a map task can skip records.
        if not source.is_alone or draws(chain) or uses(chain, Calls):
            return origin, chain
        self.fuse(origin, chain)
        return origin, ()

    def fuse(self, name: str, chain: tuple[Operator, ...]) -> None:
        step = self.steps[self.numbers[name]]
        self.steps[self.numbers[name]] = step._replace(then=(*step.then, *chain))

    def add_input(self, origin: Files | Stored) -> str:
        name = f"{origin.name if isinstance(origin, Files) else 'cached'}-{len(self.inputs) + 1}"
        self.inputs[name] = origin
        self.reads.append({"is_stored": True} if isinstance(origin, Stored) else origin.settings)
        return name

    def distinct(self, sources: list[Source]) -> list[tuple[str, tuple[Operator, ...]]]:
        """What a step reads. It cannot read a source twice."""
        found: dict[str, tuple[Operator, ...]] = {}
        for name, chain in map(self.read, sources):
            found.update({self.add_step("map", [(name, chain or (PAIRED,))]): ()} if name in found else {name: chain})
        return list(found.items())

    def add_shuffle(self, step: Step) -> str:
        sources = [self.sources[parent] for parent in step.parents]
        own = sources[0] if step.parts else [self.of_pairs(branches) for branches in sources]
        # The program sorts or divides the result of a step.
        is_native = step.descends is not None or (step.parts and len(own) == 1)
        return self.add_step(step.name, [(self.written(own[0]), ())] if is_native else self.distinct(own), step)

    def add_step(self, kind: str, sources: list[tuple[str, tuple[Operator, ...]]], step: Step | None = None) -> str:
        """Without a `step`, it only maps."""
        step, number = step or Step(kind, ()), len(self.steps)
        name = f"{number + 1}-{kind}"
        self.numbers[name] = number
        self.steps.append(plan.Step([chain for _, chain in sources], step.reduce, step.how, ()))
        self.sorts.update({} if step.descends is None else {number: step.descends})
        self.firsts += [number] * step.keeps_first
        self.parts.update({number: step.parts} if step.parts else {})
        described = [{"name": source, "maps": bool(chain)} for source, chain in sources]
        join = None if step.how == "full" else step.how
        self.described.append({"name": name, "sources": described, "reduces": step.reduces(), "repeat": None, "join": join})
        return name

    def tasks(self) -> Iterator[tuple[str, Function]]:
        """What each kind of task runs, for a checkpoint. The key STEP/SOURCE is for a map, STEP/reduce for the rest, and actor/N for
        what the journal of a function depends on."""
        for n, called in enumerate(self.actors()):
            yield f"actor/{n}", Function(f"function {n + 1} with interpreters of its own", called[:4])
        for n, (step, described) in enumerate(zip(self.steps, self.described)):
            maps = [f"{n}/{number}" for number in range(len(step.maps))]
            for key, chain, source in zip(maps, step.maps, (source["name"] for source in described["sources"])):
                input_, name = self.inputs.get(source), f"the functions before step {described['name']}"
                earlier = [] if input_ else [f"{self.numbers[source]}/reduce"]
                classes = sorted(input_.classes.items()) if isinstance(input_, Stored) else ()
                yield key, Function(name, (chain, classes), earlier, isinstance(input_, Stored) and not input_.is_plain)
            yield f"{n}/reduce", Function(f"the functions of step {described['name']}", tuple(step[1:]), maps)

    def chains(self) -> Iterator[tuple[Operator, ...]]:
        return (tuple(chain) for step in self.steps for chain in (*step.maps, step.then))

    def actors(self) -> list[Called]:
        found: list[Any] = [operator for chain in self.chains() for operator in chain if uses((operator,), Calls)]
        return list({id(operator.args[0]): operator.args[0] for operator in found}.values())

    def routes(self) -> dict[str, Any]:
        """How the records of each kind of task enter and leave it, by the keys of `tasks`."""
        maps = {f"{n}/{source}": route_of(chain, True) for n, step in enumerate(self.steps) for source, chain in enumerate(step.maps)}
        reduces = {f"{n}/reduce": route_of(step.then, False) for n, step in enumerate(self.steps)}
        return {key: route for key, route in {**maps, **reduces}.items() if route}

    def shows_tasks(self) -> bool:
        """Whether the records of the result depend on the borders of tasks."""
        return any(draws(chain) or uses(chain, Batches) for chain in self.chains())

    def flag(self, own: plan.Plan, take: int | None, joins_files: bool, is_strict: bool, fingerprints: Mapping[str, Any]) -> str:
        """The flag that describes the plan."""
        inputs = [{"name": name, "format": getattr(source, "format", None)} for name, source in self.inputs.items()]
        whole = {
            "graph": {"inputs": inputs, "steps": self.described},
            "reads": self.reads,
            "routes": self.routes(),
            "sorts": self.sorts,
            "firsts": self.firsts,
            "parts": self.parts,
            "joins_files": joins_files,
            "actors": [{"interpreters": one.interpreters, "is_concurrent": bool(one.concurrency)} for one in self.actors()],
            "is_strict": is_strict,
            "has_journal": bool(own.fingerprints),
            "take": take,
            "samples": bool(own.seeds) or any(map(draws, self.chains())),
            "fingerprints": {},
            "dependencies": {},
            **fingerprints,
        }
        return "--plan=" + json.dumps(whole, separators=(",", ":"))
