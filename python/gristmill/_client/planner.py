"""Turns the graph of a Dataset into the steps of a job, with neighbouring functions fused.

Operators after a shuffle run in its reducers, unless several flows begin there. A flow that several others read is
computed once, and stored between steps.
"""

from __future__ import annotations

import json
from collections import Counter
from typing import Any, Iterator, Mapping, NamedTuple

from gristmill._client.captures import Given
from gristmill._client.errors import UsageError
from gristmill._client.graph import PAIRED, UNKEYED, VALUES, Files, Flow, Operator, Step, flows_of, sampled_from, uses
from gristmill._client.stored import Stored
from gristmill._worker import operators, plan
from gristmill._worker.fingerprints import Function

# As in engine/src/graph/mod.rs.
MAX_STEPS = 256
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
        self.sources: dict[Flow, Source] = {}
        for flow in flows:
            source = self.source_of(flow)
            self.sources[flow] = self.shared(source, shares and flow not in sampled) if readers[flow] > 1 else source
        name, chain = self.read(self.sources[last])
        if chain:
            self.add_step("map", [(name, (*chain, *sink))])
        else:
            self.fuse(name, sink)
        if len(self.steps) > MAX_STEPS:
            raise UsageError(f"a job may have {MAX_STEPS} steps, not {len(self.steps)}; divide it, as in data = data.cache()", 2)

    def source_of(self, flow: Flow) -> Source:
        if isinstance(flow.source, Flow):
            source = self.sources[flow.source]
        else:
            source = Source(self.add_shuffle(flow.source), is_alone=True) if isinstance(flow.source, Step) else Source(flow.source)
        if len(source.chain) >= MAX_OPERATORS:
            source = self.stored(source)
        return source._replace(chain=(*source.chain, *flow.operators), given=flow.given or source.given)

    def shared(self, source: Source, may_store: bool) -> Source:
        """The same records, for several readers."""
        if source.chain[-1:] == (PAIRED,):
            # Only joins read them, and these take the pairs of a step as they are.
            return Source(self.written(source))
        if source.given and may_store:
            self.has_shared = True
            return self.stored(source)
        self.repeated += [source.given] if source.given else []
        return source._replace(is_alone=False)

    def stored(self, source: Source) -> Source:
        return Source(self.written(source._replace(chain=(*source.chain, UNKEYED))), (VALUES,))

    def written(self, source: Source) -> str:
        """The name of a step whose result has these pairs."""
        name, chain = self.read(source)
        return self.add_step("map", [(name, chain)]) if chain else name

    def read(self, source: Source) -> tuple[str, tuple[Operator, ...]]:
        """The name of an input or a step, and the operators that its reader has to run."""
        origin, chain = source.origin, source.chain
        if not isinstance(origin, str):
            return self.add_input(origin, chain), chain or (PAIRED,)
        # A sort has one reducer, which would run the functions after it on one core.
        is_serial = self.steps[self.numbers[origin]].descends is not None and len(chain) > 1
        # A sample must see the same tasks, whatever else reads the step.
        if not source.is_alone or is_serial or uses(chain, operators.sampled):
            return origin, chain
        self.fuse(origin, chain)
        return origin, ()

    def fuse(self, name: str, chain: tuple[Operator, ...]) -> None:
        step = self.steps[self.numbers[name]]
        self.steps[self.numbers[name]] = step._replace(then=(*step.then, *chain))

    def add_input(self, origin: Files | Stored, chain: tuple[Operator, ...]) -> str:
        name = f"{origin.name if isinstance(origin, Files) else 'cached'}-{len(self.inputs) + 1}"
        self.inputs[name] = origin
        if isinstance(origin, Stored):
            self.reads.append({"is_stored": True})
        else:
            # The first operator checks the format.
            batches: Any = chain[1] if uses(chain[1:2], operators.Batches) else None
            self.reads.append({**origin.settings, "arrow": bool(batches and batches.args[2])})
        return name

    def add_shuffle(self, step: Step) -> str:
        sources = [self.read(self.sources[parent]) for parent in step.parents]
        if len(sources) == 2 and sources[0][0] == sources[1][0]:
            # A step cannot read a source twice.
            sources[1] = self.add_step("map", [(sources[1][0], sources[1][1] or (PAIRED,))]), ()
        return self.add_step(step.name, sources, step)

    def add_step(self, kind: str, sources: list[tuple[str, tuple[Operator, ...]]], shuffle: Step | None = None) -> str:
        """Without a `shuffle`, the step only maps."""
        name, (_, _, reduce, how, descends) = f"{len(self.steps) + 1}-{kind}", vars(shuffle or Step(kind, ())).values()
        self.numbers[name] = len(self.steps)
        self.steps.append(plan.Step([chain for _, chain in sources], reduce, how, (), descends))
        described = [{"name": source, "maps": bool(chain)} for source, chain in sources]
        join = None if how == "full" else how
        self.described.append({"name": name, "sources": described, "reduces": bool(shuffle), "repeat": None, "join": join})
        return name

    def tasks(self) -> Iterator[tuple[str, Function]]:
        """What each kind of task runs, for a checkpoint. The key STEP/SOURCE is for a map, and STEP/reduce for the rest."""
        for n, (step, described) in enumerate(zip(self.steps, self.described)):
            maps = [f"{n}/{number}" for number in range(len(step.maps))]
            for key, chain, source in zip(maps, step.maps, (source["name"] for source in described["sources"])):
                input_, name = self.inputs.get(source), f"the functions before step {described['name']}"
                earlier = [] if input_ else [f"{self.numbers[source]}/reduce"]
                classes = sorted(input_.classes.items()) if isinstance(input_, Stored) else ()
                yield key, Function(name, (chain, classes), earlier, isinstance(input_, Stored) and not input_.is_plain)
            yield f"{n}/reduce", Function(f"the functions of step {described['name']}", tuple(step[1:]), maps)

    def flag(self, take: int | None, is_seeded: bool, fingerprints: Mapping[str, Any]) -> str:
        """The flag that describes the plan."""
        inputs = [{"name": name, "format": getattr(source, "format", None)} for name, source in self.inputs.items()]
        chains = (tuple(chain) for step in self.steps for chain in (*step.maps, step.then))
        whole = {
            "graph": {"inputs": inputs, "steps": self.described},
            "reads": self.reads,
            "sorts": {n: step.descends for n, step in enumerate(self.steps) if step.descends is not None},
            "take": take,
            "samples": is_seeded or any(uses(chain, operators.sampled) for chain in chains),
            "fingerprints": {},
            "dependencies": {},
            **fingerprints,
        }
        return "--plan=" + json.dumps(whole, separators=(",", ":"))
