"""Runs a function in one task, once a job has found that it keeps state.

`_calls/watch.py` finds the state. The function then gives the result of a plain loop, as with
`stateful=True`. Where that may not be what the user wants, the action is refused.
"""

from __future__ import annotations

import sys
from dataclasses import replace
from typing import Any, Iterable

from gristmill._client.advice import WORDS
from gristmill._client.errors import JobError, TaskError
from gristmill._plan import nodes
from gristmill._plan.captures import FunctionCapture, References
from gristmill._plan.nodes import Node, captures_of, nodes_of
from gristmill._plan.planner import Planner
from gristmill._script import generators
from gristmill._script.failures import KeepsState
from gristmill._script.memory import Memory
from gristmill._script.values import IMMUTABLE

# The operations whose function gets each record once, before any shuffle.
PER_RECORD = (
    nodes.Call,
    nodes.Transform,
    nodes.Sort,
    nodes.Distinct,
    nodes.GroupKeys,
    nodes.SplitByKey,
)
IF_HARMLESS = "if no result depends on it, as with a cache, add stateful=False"
IF_CACHE = "if it is a cache, use functools.lru_cache"

# How often this program has found state. Interpreters that may hold some are not used again.
found_count = 0


def obstacle_for(node: Node | None) -> str | None:
    """Why a function cannot simply run as a plain loop, with the ways out.

    None stands for the node of an action's own function.
    """
    operation = node.operation if node else None
    if isinstance(operation, nodes.MapGroups):
        return f"groups are divided among interpreters; {IF_HARMLESS}"
    if not isinstance(operation, PER_RECORD):
        return f"its records are divided among interpreters; compute that in a map, or {IF_CACHE}"
    if not isinstance(operation, nodes.Call):
        return None

    function = operation.function
    if function.method == "foreach" and not function.arguments:
        return (
            "your program would not see that change; use collect or gm.counter, or if only the "
            "function needs it, add stateful=True, or stateful=False for a cache"
        )

    is_concurrent = function.is_bounded and (function.concurrency or 1) > 1
    if is_concurrent or (function.interpreters or 1) > 1:
        return (
            "its calls run at the same time; keep what belongs to one call in a local variable, "
            f"use stateful=True instead of concurrency and interpreters, or {IF_HARMLESS}"
        )
    if function.is_kept or function.saves_rows:
        return f"keep and save='rows' reuse earlier calls; remove the option, or {IF_HARMLESS}"
    return None


def shares_variable(capture: FunctionCapture, other: FunctionCapture, name: str) -> bool:
    for variable in capture.variables:
        if variable.name != name:
            continue

        value = variable.value()
        for candidate in other.variables:
            is_alias = type(value) not in IMMUTABLE and candidate.value() is value
            if is_alias or candidate.key == variable.key:
                return True
    return False


def refusal(capture: FunctionCapture, state: str, obstacle: str) -> TaskError:
    message = f"{capture.name} remembers {state} from one call to the next, but {obstacle}"
    return TaskError(message, code=3)


class ProgramState:
    """With `in_process`, functions change the program's own values, which no job can take back."""

    def __init__(self, last: Node, own_capture: FunctionCapture | None) -> None:
        captures = [capture for node in nodes_of(last) for capture in captures_of(node.operation)]
        if own_capture:
            captures.append(own_capture)

        self.memories = {
            capture: Memory(capture.function)
            for capture in captures
            if capture.is_stateful is not False
        }

    def refuse_rerun(self, error: JobError) -> None:
        """Raises if a job that starts again after `error` would repeat a change."""
        for capture, memory in self.memories.items():
            path = memory.find_change(is_final=True)
            if not path:
                continue

            if error._caused_by == KeepsState.caused_by:
                obstacle = f"its calls run at the same time; add stateful=True, or {IF_HARMLESS}"
                raise refusal(capture, path.text, obstacle) from None

            reason = (
                f"with in_process the job cannot start again, because {capture.name} has changed "
                f"{path.text}; use gm.local(), or {IF_HARMLESS}"
            )
            error.args = (f"{error}\n{reason}",)
            raise error


def refuse_found_state(
    stateless: set[FunctionCapture], changes: Iterable[tuple[int, str, str]]
) -> None:
    """Raises if a `KeepsState` names a function that would forget the rows of earlier runs."""
    global found_count
    by_number = {capture.number: capture for capture in stateless}
    for number, state, _ in changes:
        if number not in by_number:
            continue

        found_count += 1
        obstacle = (
            "with only_new it would not remember the rows of earlier runs; "
            f"{WORDS['rebuild_or_per_run']}; or {IF_HARMLESS}"
        )
        raise refusal(by_number[number], state, obstacle) from None


def declare_found_state(
    last: Node, own_capture: FunctionCapture | None, changes: Iterable[tuple[int, str, str]]
) -> None:
    """Marks the functions of a `KeepsState`, or raises. `own_capture` is that of the action."""
    global found_count
    found_count += 1

    owners: dict[FunctionCapture, Node | None] = {}
    for node in nodes_of(last):
        owners.update(dict.fromkeys(captures_of(node.operation), node))
    if own_capture:
        owners[own_capture] = None

    by_number = {capture.number: capture for capture in owners}
    found = [(by_number[number], state, name) for number, state, name in changes]
    for capture, state, name in found:
        obstacle = obstacle_for(owners[capture])
        for other in owners:
            may_matter = other is not capture and other.is_stateful is not False
            if not obstacle and may_matter and shares_variable(capture, other, name):
                obstacle = (
                    f"{other.name} has its own copy; make one function of both, or {IF_HARMLESS}"
                )
        if obstacle:
            raise refusal(capture, state, obstacle) from None

    for capture, state, _ in found:
        capture.is_stateful = True
        capture.found_state = state
        advice = IF_HARMLESS if isinstance(operation_of(owners[capture]), nodes.Call) else IF_CACHE
        print(
            f"gristmill: {capture.name} remembers {state} from one call to the next, so the job "
            f"starts again, and makes its calls one after the other; {advice}",
            file=sys.stderr,
        )


def operation_of(node: Node | None) -> nodes.Operation | None:
    return node.operation if node else None


def run_in_one_task(last: Node) -> None:
    """Gives each function in which state was found all records of its node, in order."""
    for node in list(nodes_of(last)):
        operation = node.operation
        if not any(capture.found_state for capture in captures_of(operation)):
            continue

        if isinstance(operation, nodes.Call):
            function = operation.function
            concurrency = 1 if function.concurrency else None
            function = function._replace(is_stateful=True, concurrency=concurrency)
            node.operation = replace(operation, function=function, is_plain=False)

        (input_,) = node.inputs
        before = input_.operation
        is_one_part = isinstance(before, nodes.Repartition) and before.parts == 1
        if input_.is_cached or not is_one_part:
            node.inputs = (Node(nodes.Repartition(1), (input_,)),)


def reasons_for_storing(last: Node) -> list[str]:
    captures = (capture for node in nodes_of(last) for capture in captures_of(node.operation))
    return [
        f"the records of {capture.name} are gathered in one task, because it remembers "
        f"{capture.found_state}; {IF_HARMLESS}"
        for capture in captures
        if capture.found_state
    ]


def watched(
    planner: Planner,
    captures: list[FunctionCapture],
    is_attached: bool,
    stateless: set[FunctionCapture],
) -> dict[str, Any]:
    """The arguments of `Watched`.

    With `in_process`, calls are made in order anyway, unless they are concurrent. So other
    functions are watched there only if they must be `stateless`.
    """
    undeclared = {}
    for capture in captures:
        if is_attached and capture not in stateless:
            continue

        is_called_in_tasks = not isinstance(capture.function, type)
        if capture.is_stateful is None and capture.method != "write_to" and is_called_in_tasks:
            undeclared[capture.number] = capture.function

    numbers = {}
    for index, function in enumerate(planner.functions_with_options()):
        its_capture = planner.captures[id(function)]
        is_in_order = is_attached and not function.is_concurrent and its_capture not in stateless
        if its_capture and function.is_stateful is None and not is_in_order:
            numbers[index] = its_capture.number

    calls = {id(function.call) for function in planner.functions_with_options()}
    found = [capture.function for capture in captures if capture.found_state]
    return {
        "undeclared": undeclared,
        "numbers": numbers,
        "stateful": [function for function in found if id(function) not in calls],
    }


def renew_generators(captures: Iterable[FunctionCapture]) -> None:
    """After a job has drawn from copies, the next one must not draw the same numbers."""
    functions = [capture.function for capture in captures if capture.is_stateful]
    if functions:
        for value in References(functions).seen.values():
            generators.renew(value)
