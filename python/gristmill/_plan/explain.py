"""Describes the jobs of a Dataset: their steps, and the functions that run together in a task."""

from __future__ import annotations

from typing import Iterator, Sequence

from gristmill._calls.function import Function
from gristmill._client.stored import Stored
from gristmill._operators.base import Operator
from gristmill._plan.graph import STORED, Files, Flow, flows_of, jobs_before
from gristmill._plan.planner import Planner


def explained(last: Flow) -> str:
    earlier = jobs_before(last, shares=True)
    saved_attributes = [dict(vars(flow)) for flow in earlier]
    jobs = []
    try:
        for flow in earlier:
            jobs.append(list(lines(flow)))
            flow.replace_by(Stored({}))

        is_last_described = bool(earlier) and earlier[-1] is last
        if not is_last_described:
            jobs.append(list(lines(last)))
    finally:
        for flow, attributes in zip(earlier, saved_attributes):
            vars(flow).update(attributes)

    output = []
    for n, job in enumerate(jobs, 1):
        if len(jobs) > 1:
            output.append(f"job {n}:")
        output += job
    return "\n".join(output)


def lines(last: Flow) -> Iterator[str]:
    planner = Planner(last, (STORED,), shares=True)
    labels = {
        id(flow.operators[-1]): flow.capture.label
        for flow in flows_of(last)
        if flow.capture and flow.operators
    }

    def described(first: str, chain: Sequence[Operator]) -> str:
        words = [first]
        notes = ""
        for operator in chain:
            function = operator.function_with_options
            if function and function.needs_actors:
                notes = in_actors(function)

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
                _, _, file_format = origin.name.rpartition("-")
                read = f"read_{file_format} {', '.join(origin.paths)}"
            elif origin:
                read = "stored records"
            else:
                read = f"step {source['name']}"
            yield described(read, planner.chains[f"{n}/{number}"])

        if step["reduces"]:
            _, _, kind = step["name"].partition("-")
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
