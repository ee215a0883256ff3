"""Describes the jobs of a Dataset: their steps, and the functions that run together in each task."""

from __future__ import annotations

from typing import Iterator, Sequence

from gristmill._calls.function import Function
from gristmill._client.stored import Stored
from gristmill._operators.base import Operator
from gristmill._plan.graph import STORED, Files, Flow, flows_of, jobs_before
from gristmill._plan.planner import Planner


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

    return "\n".join(
        line for n, job in enumerate(jobs, 1) for line in [*[f"job {n}:"][: len(jobs) - 1], *job]
    )


def lines(last: Flow) -> Iterator[str]:
    planner = Planner(last, (STORED,), True)
    labels = {
        id(flow.operators[-1]): flow.given.label
        for flow in flows_of(last)
        if flow.given and flow.operators
    }

    def described(first: str, chain: Sequence[Operator]) -> str:
        words = [first]
        notes = ""
        for one in chain:
            notes = in_actors(one.paid) if one.paid and one.paid.needs_actors else notes
            if label := labels.get(id(one), one.label):
                words = [*words, label + notes]
                notes = ""
        return "  " + " -> ".join(words)

    for n, told in enumerate(planner.described):
        words = planner.capabilities_of(planner.paid(n))
        yield f"step {told['name']}" + f", on workers with {', '.join(words)}" * bool(words)
        for source, name in enumerate(source["name"] for source in told["sources"]):
            origin = planner.inputs.get(name)
            read = (
                f"read_{origin.name.rpartition('-')[2]} {', '.join(origin.paths)}"
                if isinstance(origin, Files)
                else "stored records"
            )
            yield described(read if origin else f"step {name}", planner.chains[f"{n}/{source}"])

        if told["reduces"]:
            yield described(
                f"shuffle -> {told['name'].partition('-')[2]}", planner.chains[f"{n}/reduce"]
            )


def in_actors(called: Function) -> str:
    count = {None: "interpreters", 1: "1 interpreter"}.get(
        called.interpreters, f"{called.interpreters} interpreters"
    )
    return f" in {count} of its own" + (
        f", {called.concurrency} calls at once" if called.concurrency else ""
    )
