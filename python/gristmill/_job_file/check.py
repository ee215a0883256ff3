"""The interpreter's side of `gristmill check`.

It lists the functions of a job file, and varies how its combine and reduce functions are called.
`runners/src/check` chooses the variation and compares the results.
"""

from __future__ import annotations

import inspect
import os
from typing import Any, Callable, Iterator, NamedTuple

from gristmill._job_file.job import Job
from gristmill._job_file.steps import mapper
from gristmill._task.pairs import combined_items, combined_values

ORDERS: dict[str, Callable[[list[Any]], list[Any]]] = {
    "input": lambda values: values,
    "reversed": lambda values: values[::-1],
    "rotated": lambda values: values[1:] + values[:1],
}


class FunctionId(NamedTuple):
    kind: str
    step: int = 0
    source: int = 0


def functions(job: Job) -> Iterator[dict[str, Any]]:
    """The job's functions, in the order of their steps."""
    if not job.graph:
        for kind, function in job.as_written.items():
            if function:
                yield described(function, FunctionId(kind), where="", reads_splits=kind == "map")
        return

    for number, step in enumerate(job.graph.steps):
        sources = step.inputs or []
        where = f" of step {step.name}"
        for index, source in enumerate(sources):
            function = step.map_batch or mapper(step, source)
            if function:
                source_label = f"{where}, for {source}," if len(sources) > 1 else where
                reads_splits = source in job.graph.inputs
                id_ = FunctionId("map", number, index)
                yield described(function, id_, source_label, reads_splits)

        if step.combine:
            yield described(step.combine, FunctionId("combine", number), where)

        if step.reduce or step.join:
            role = "join" if step.join else ""
            function = step.reduce or step.join
            yield described(function, FunctionId("reduce", number), where, role=role)


def described(
    function: Any, id_: FunctionId, where: str, reads_splits: bool = False, role: str = ""
) -> dict[str, Any]:
    role = role or id_.kind
    without_partial = getattr(function, "func", function)
    function = inspect.unwrap(without_partial)
    function_name = getattr(function, "__name__", type(function).__name__)
    code = getattr(function, "__code__", None)
    if function_name in (role, f"{role}_batch"):
        name = function_name
    else:
        name = f"{role} function {function_name}"

    place = ""
    if code:
        file_name = os.path.basename(code.co_filename)
        place = f" ({file_name}, line {code.co_firstlineno})"

    return {
        "id": id_._asdict(),
        "name": name + place + where,
        "reads_splits": reads_splits,
    }


def vary(job: Job, variation: dict[str, Any]) -> None:
    """Wraps the combine and reduce functions of the varied step, or of all steps if the variation
    names no function.
    """
    combining = variation["combining"]
    order = variation["order"]
    if not job.graph:
        job.combine = varied_combine(job.combine, combining, order)
        job.reduce = varied_reduce(job.reduce, order)
        return

    varied_id = variation["function"]
    for number, step in enumerate(job.graph.steps):
        if not varied_id or varied_id["step"] == number:
            combine = varied_combine(step.combine, combining, order)
            reduce = varied_reduce(step.reduce, order)
            job.graph.steps[number] = step._replace(combine=combine, reduce=reduce)


def varied_reduce(reduce: Any, order: str) -> Any:
    if not reduce or order == "input":
        return reduce

    def reordered(values: Any) -> list[Any]:
        reorder = ORDERS[order]
        return reorder(list(values))

    return lambda key, *sides: reduce(key, *map(reordered, sides))


def varied_combine(combine: Any, combining: str, order: str) -> Any:
    def apart(key: Any, values: list[Any]) -> Iterator[Any]:
        for part in (values[:1], values[1:]):
            if not part:
                continue

            yield from combined_items(part, combine(key, part))

    def twice(key: Any, values: list[Any]) -> Any:
        result = combine(key, list(values))
        combined = list(combined_values(key, values, result))
        return combine(key, combined) if combined else None

    ways = {
        "never": None,
        "once": lambda key, values: combine(key, ORDERS[order](values)),
        "apart": apart,
        "twice": twice,
    }
    return ways[combining] if combine else None
