"""Describes the jobs of a Dataset: their steps, and the functions that run together in a task."""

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
        if not earlier or earlier[-1][0] is not last:
            jobs.append(list(lines(last)))
    finally:
        for flow, before in earlier:
            vars(flow).update(before)

    output = []
    for n, job in enumerate(jobs, 1):
        if len(jobs) > 1:
            output.append(f"job {n}:")
        output += job
    return "\n".join(output)


def lines(last: Flow) -> Iterator[str]:
    planner = Planner(last, (STORED,), True)
    labels = {
        id(flow.operators[-1]): flow.capture.label
        for flow in flows_of(last)
        if flow.capture and flow.operators
    }

    def described(first: str, chain: Sequence[Operator]) -> str:
        words = [first]
        notes = ""
        for operator in chain:
            if operator.function_with_options and operator.function_with_options.needs_actors:
                notes = in_actors(operator.function_with_options)

            label = labels.get(id(operator), operator.label)
            if label:
                words.append(label + notes)
                notes = ""
        return "  " + " -> ".join(words)

    for n, step in enumerate(planner.described):
        title = f"step {step['name']}"
        capabilities = planner.capabilities_of(planner.functions_with_options(n))
        if capabilities:
            title += f", on workers with {', '.join(capabilities)}"
        yield title

        for number, source in enumerate(step["sources"]):
            origin = planner.inputs.get(source["name"])
            if isinstance(origin, Files):
                read = f"read_{origin.name.rpartition('-')[2]} {', '.join(origin.paths)}"
            elif origin:
                read = "stored records"
            else:
                read = f"step {source['name']}"
            yield described(read, planner.chains[f"{n}/{number}"])

        if step["reduces"]:
            kind = step["name"].partition("-")[2]
            yield described(f"shuffle -> {kind}", planner.chains[f"{n}/reduce"])


def in_actors(function: Function) -> str:
    if function.interpreters is None:
        text = " in interpreters of its own"
    elif function.interpreters == 1:
        text = " in 1 interpreter of its own"
    else:
        text = f" in {function.interpreters} interpreters of its own"

    if function.concurrency:
        text += f", {function.concurrency} calls at once"
    return text
