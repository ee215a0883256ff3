"""Chooses the workers of a step's tasks, from what its functions require.

A function that requires other workers than its tasks have is *remote*: on a cluster, the tasks send
it their records. A step ends only where two functions that cannot be remote need different workers.
The steps are the same on one machine, so that batches and samples are too.
"""

from __future__ import annotations

from typing import NamedTuple

from gristmill._plan.graph import Flow


class Workers(NamedTuple):
    requires: tuple[str, ...] = ()
    # Whether a function needs the tasks themselves to run there.
    is_fixed: bool = True


def workers_for(flow: Flow) -> Workers:
    """The workers that the function of a flow asks for."""
    for operator in flow.operators:
        function = operator.function_with_options
        if function and function.requires:
            return Workers(function.requires, function.needs_its_task)
    return Workers()


def shared_by(earlier: Workers, wanted: Workers) -> Workers | None:
    """The workers of tasks that also call the next function. None if it needs a new step."""
    if not wanted.is_fixed:
        return earlier
    if not earlier.is_fixed or earlier.requires == wanted.requires:
        return wanted
    return None
