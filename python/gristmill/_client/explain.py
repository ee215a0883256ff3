"""Describes the jobs of a Dataset: their steps, and the functions that run together in each task."""

from __future__ import annotations

from typing import Any, Iterator, Sequence

from gristmill._client.graph import STORED, Files, Flow, Operator, flows_of, jobs_before
from gristmill._client.planner import Planner
from gristmill._client.stored import Stored
from gristmill._worker import operators
from gristmill._worker.calls import Calls

NAMES = {operators.sampled: "sample", operators.Head: "limit"}
NAMES.update(dict.fromkeys((operators.Fold, operators.Combine, operators.Aggregate), "combine"))


def explained(last: Flow) -> str:
    earlier = [(flow, dict(vars(flow))) for flow in jobs_before(last, True)]
    jobs = []
    try:
        for flow, _ in earlier:
            jobs.append(list(lines(flow)))
            flow.replace_by(Stored({}))
        jobs += [] if earlier and earlier[-1][0] is last else [list(lines(last))]
    finally:
        for flow, before in earlier:
            vars(flow).update(before)
    return "\n".join(line for n, job in enumerate(jobs, 1) for line in [*[f"job {n}:"][: len(jobs) - 1], *job])


def lines(last: Flow) -> Iterator[str]:
    planner = Planner(last, (STORED,), True)
    labels = {id(flow.operators[-1]): flow.given.label for flow in flows_of(last) if flow.given and flow.operators}

    def described(first: str, chain: Sequence[Operator]) -> str:
        words, notes = [first], ""
        for one in chain:
            function: Any = getattr(one, "func", one)
            notes = in_actors(one) if function is Calls else notes
            if label := labels.get(id(one), NAMES.get(function)):
                words, notes = [*words, label + notes], ""
        return "  " + " -> ".join(words)

    for step, told in zip(planner.steps, planner.described):
        yield f"step {told['name']}"
        for chain, name in zip(step.maps, (source["name"] for source in told["sources"])):
            origin = planner.inputs.get(name)
            read = f"read_{origin.name.rpartition('-')[2]} {', '.join(origin.paths)}" if isinstance(origin, Files) else "stored records"
            yield described(read if origin else f"step {name}", chain)
        if told["reduces"]:
            yield described(f"shuffle -> {told['name'].partition('-')[2]}", step.then)


def in_actors(operator: Any) -> str:
    called = operator.args[0]
    count = {None: "interpreters", 1: "1 interpreter"}.get(called.interpreters, f"{called.interpreters} interpreters")
    return f" in {count} of its own" + (f", {called.concurrency} calls at once" if called.concurrency else "")
