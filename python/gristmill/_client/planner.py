"""Turns the graph of a Dataset into the steps of a job, with neighbouring functions fused.

Operators after a shuffle run in its reducers, unless several flows begin there. A flow that several steps read is
computed once.
"""

from __future__ import annotations

import json
from collections import Counter
from typing import Any, Iterator

from gristmill._client.errors import JobError
from gristmill._client.graph import Cache, Files, Flow, Operator, Step, each
from gristmill._client.stored import Stored
from gristmill._worker import fingerprints, operators, plan

# As in engine/src/graph/mod.rs.
MAX_STEPS = 256
PAIRED = each(operators.paired)

# The name of an input or a step, and the operators that its records still have to pass.
Source = Any


def flows_of(last: Flow) -> Iterator[Flow]:
    """Each flow that `last` needs, once and after those that it needs itself."""
    seen: set[Flow] = set()
    stack = [(last, False)]
    while stack:
        flow, is_ready = stack.pop()
        if is_ready:
            yield flow
        elif flow not in seen:
            seen.add(flow)
            parents = flow.node.parents if isinstance(flow.node, Step) else ()
            stack += [(flow, True), *((parent, False) for parent in reversed(parents))]


def uses(chain: plan.Operators, function: Any) -> bool:
    return any(getattr(operator, "func", None) is function for operator in chain)


class Planner:
    def __init__(self, last: Flow, sink: tuple[Operator, ...]) -> None:
        """Plans the job that passes the records of a flow through `sink` to its output. Its caches must be stored."""
        flows = list(flows_of(last))
        nodes = Counter(flow.node for flow in flows)
        readers = Counter(parent for node in nodes if isinstance(node, Step) for parent in node.parents)
        self.inputs: dict[str, Files | Stored] = {}
        self.reads: list[dict[str, Any]] = []
        self.steps: list[plan.Step] = []
        self.described: list[dict[str, Any]] = []
        self.sorts: dict[int, bool] = {}
        self.numbers: dict[Step | str, int] = {}
        self.sources: dict[Flow, Source] = {}
        for flow in flows:
            source = self.source_of(flow, is_alone=nodes[flow.node] == 1)
            self.sources[flow] = self.mapped(source) if readers[flow] > 1 and source[1] else source
        name, chain = self.sources[last]
        if chain or name not in self.numbers:
            self.mapped((name, (*chain, *sink)))
        else:
            self.fuse(name, sink)
        if len(self.steps) > MAX_STEPS:
            raise JobError(f"a job may have {MAX_STEPS} steps, not {len(self.steps)}; divide it, as in data = data.cache()", 2)

    def source_of(self, flow: Flow, is_alone: bool) -> Source:
        node = flow.node
        if not isinstance(node, Step):
            return self.add_input(node, flow), flow.operators or (PAIRED,)
        if node not in self.numbers:
            self.numbers[node] = self.add_shuffle(node)
        name = self.described[self.numbers[node]]["name"]
        # A sort has one reducer, which would run the functions after it on one core.
        is_serial = node.descends is not None and len(flow.operators) > 1
        # A sample must see the same tasks, whatever else reads the step.
        if not is_alone or is_serial or uses(flow.operators, operators.sampled) or not (node.reduce or node.how):
            return name, flow.operators
        return self.fuse(name, flow.operators)

    def fuse(self, name: str, chain: tuple[Operator, ...]) -> Source:
        step = self.steps[self.numbers[name]]
        self.steps[self.numbers[name]] = step._replace(then=(*step.then, *chain))
        return name, ()

    def add_input(self, node: Files | Cache, flow: Flow) -> str:
        name = f"{node.name if isinstance(node, Files) else 'cached'}-{len(self.inputs) + 1}"
        if isinstance(node, Cache):
            assert isinstance(node.content, Stored)
            self.inputs[name] = node.content
            self.reads.append({"is_stored": True})
        else:
            # The first operator checks the format.
            batches: Any = flow.operators[1] if uses(flow.operators[1:2], operators.Batches) else None
            self.inputs[name] = node
            self.reads.append({**node.settings, "arrow": bool(batches and batches.args[2])})
        return name

    def add_shuffle(self, node: Step) -> int:
        sources = [self.sources[parent] for parent in node.parents]
        if len(sources) == 2 and sources[0][0] == sources[1][0]:
            # A step cannot read a source twice.
            sources[1] = self.mapped((sources[1][0], sources[1][1] or (PAIRED,)))
        if not (node.reduce or node.how):
            sources = [(name, chain or (PAIRED,)) for name, chain in sources]
        if node.descends is not None:
            self.sorts[len(self.steps)] = node.descends
        return self.numbers[self.add_step(node.name, sources, node.reduce, node.how)]

    def mapped(self, source: Source) -> Source:
        """Adds a step that only maps."""
        return self.add_step("map", [source], None, None), ()

    def add_step(self, kind: str, sources: list[Source], reduce: Any, how: str | None) -> str:
        name = f"{len(self.steps) + 1}-{kind}"
        self.numbers[name] = len(self.steps)
        self.steps.append(plan.Step([chain for _, chain in sources], reduce, how, ()))
        described = [{"name": source, "maps": bool(chain)} for source, chain in sources]
        join = None if how == "full" else how
        self.described.append({"name": name, "sources": described, "reduces": bool(reduce or how), "repeat": None, "join": join})
        return name

    def flag(self, take: int | None, unknown: bytes | None) -> str:
        """The flag that describes the plan. With `unknown`, which stands for what cannot be examined, it has fingerprints."""
        inputs = [{"name": name, "format": getattr(source, "format", None)} for name, source in self.inputs.items()]
        chains = {f"{n}/{source}": chain for n, step in enumerate(self.steps) for source, chain in enumerate(step.maps)}
        functions = {**chains, **{f"{n}/reduce": step[1:] for n, step in enumerate(self.steps)}}
        whole = {
            "graph": {"inputs": inputs, "steps": self.described},
            "reads": self.reads,
            "sorts": self.sorts,
            "take": take,
            "samples": any(uses(chain, operators.sampled) for step in self.steps for chain in (*step.maps, step.then)),
            "fingerprints": {name: fingerprints.digest(unknown, plan.VERSION, used) for name, used in functions.items()} if unknown else {},
        }
        return "--plan=" + json.dumps(whole, separators=(",", ":"))
