"""Describes the jobs of a Dataset: their steps, and the functions that run together in a task."""

from __future__ import annotations

from typing import Iterator, Mapping, Sequence

from gristmill._calls.function import Function
from gristmill._client.stored import Stored
from gristmill._codec.classes import Collected
from gristmill._operators.base import Operator
from gristmill._plan.graph import STORED, Files, Flow, flows_of
from gristmill._plan.jobs import jobs_before, stored_for_columns
from gristmill._plan.lowering import Lowering
from gristmill._plan.nodes import Node, ReadStored
from gristmill._plan.planner import Planner
from gristmill._plan.schema import Resolver, Sources


def explained(last: Node) -> str:
    lowering = Lowering(Resolver(Sources()), read_to_the_end=())
    earlier = jobs_before(last, others=stored_for_columns(last))
    stored: dict[Node, ReadStored] = {}
    jobs = []
    for node in earlier:
        flow = lowering.flow_of(node, stored)
        jobs.append(list(lines(flow)))
        stored[node] = ReadStored(Stored(Collected()), is_table=flow.is_table)

    if last not in stored:
        jobs.append(list(lines(lowering.flow_of(last, stored))))

    output = []
    for n, job in enumerate(jobs, 1):
        if len(jobs) > 1:
            output.append(f"job {n}:")
        output += job
    return "\n".join(output)


def lines(last: Flow) -> Iterator[str]:
    planner = Planner(last, (STORED,))
    labels = labels_of(last)
    # The names of the functions that get rows of tables, by `id` of their operator.
    on_tables = {
        id(flow.operators[0]): flow.capture.label
        for flow in flows_of(last)
        if flow.capture and flow.operators and any(parent.is_table for parent in flow.parents())
    }

    for n, step in enumerate(planner.described):
        title = f"step {step['name']}"
        capabilities = planner.capabilities_of(planner.functions_with_options(n))
        if capabilities:
            title += f", on workers with {', '.join(capabilities)}"
        yield title
        for function in filter(planner.is_remote, planner.functions_with_options(n)):
            yield f"  {function.name} runs on workers with {', '.join(function.requires)}"

        for beginning, chain in chains_of(planner, n):
            yield "  " + described(beginning, chain, labels)
            yield from whole_rows_in(chain, on_tables)


def described_steps(planner: Planner, last: Flow) -> list[list[str]]:
    """A line for each chain of each step."""
    labels = labels_of(last)
    return [
        [described(beginning, chain, labels) for beginning, chain in chains_of(planner, n)]
        for n in range(len(planner.described))
    ]


def labels_of(last: Flow) -> dict[int, str]:
    """The names of the user's functions, by `id` of their operator."""
    return {
        id(flow.operators[-1]): flow.capture.label
        for flow in flows_of(last)
        if flow.capture and flow.operators
    }


def chains_of(planner: Planner, n: int) -> Iterator[tuple[str, Sequence[Operator]]]:
    """The chains of a step, each after the words for what it reads."""
    step = planner.described[n]
    for number, source in enumerate(step["sources"]):
        origin = planner.inputs.get(source["name"])
        if isinstance(origin, Files):
            _, _, file_format = origin.name.rpartition("-")
            read = f"read_{file_format} {', '.join(origin.paths)}"
        elif origin:
            read = "stored records"
        else:
            read = f"step {source['name']}"
        yield read, planner.chains[f"{n}/{number}"]

    if step["reduces"]:
        _, _, kind = step["name"].partition("-")
        yield f"shuffle -> {kind}", planner.chains[f"{n}/reduce"]


def described(beginning: str, chain: Sequence[Operator], labels: Mapping[int, str]) -> str:
    words = [beginning]
    notes = ""
    for operator in chain:
        function = operator.function_with_options
        if function and function.needs_actors:
            notes = in_actors(function)

        label = labels.get(id(operator), operator.label)
        if label:
            words.append(label + notes)
            notes = ""
    return " -> ".join(words)


def whole_rows_in(chain: Sequence[Operator], labels: Mapping[int, str]) -> Iterator[str]:
    """Says why functions of a chain get all columns of a table."""
    for operator in chain:
        proof = operator.proof()
        if id(operator) in labels and proof and proof.fields is None:
            yield f"    {labels[id(operator)]} needs whole rows, because {proof.obstacle}"


def in_actors(function: Function) -> str:
    if function.interpreters is None:
        text = " in interpreters of its own"
    elif function.interpreters == 1:
        text = " in 1 interpreter of its own"
    else:
        text = f" in {function.interpreters} interpreters of its own"

    if function.concurrency:
        text += f", {function.concurrency} calls at once"
    if function.rate:
        calls, seconds = function.rate
        text += f", {calls:g} calls in {seconds:g} s"
    return text
