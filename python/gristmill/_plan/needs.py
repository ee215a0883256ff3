"""Computes what a job's steps require from a cluster: worker capabilities, and shares of a
`concurrency`.
"""

from __future__ import annotations

from typing import Iterable, NamedTuple

from gristmill._calls.function import Function
from gristmill._client.cluster import Cluster
from gristmill._client.errors import ClusterError
from gristmill._plan.planner import Planner

# The cluster feature level that supports per-step requirements. Matches
# cluster/src/control/limits.rs.
NEEDS_LEVEL = 8
# On a cluster below `NEEDS_LEVEL`, plan for at least this many slots, since the cluster may grow.
MIN_SLOTS = 4


class Needs(NamedTuple):
    # The values of `--step-require` and `--step-concurrency`, each as STEP=VALUE.
    capabilities: list[str] = []
    concurrency: list[str] = []
    # For a cluster below `NEEDS_LEVEL`: how many tasks may run at a time, or 0 for no limit. Each
    # task gets an equal share of every function's concurrency.
    tasks: int = 0


def share_count(functions: Iterable[Function]) -> int:
    """The number of shares into which the concurrency of these functions can be divided, or 0 if
    none has a `concurrency`.

    Each share must allow at least one call per interpreter.
    """
    shares = []
    for function in functions:
        if function.is_bounded and function.concurrency:
            interpreters = function.interpreters or 1
            shares.append(function.concurrency // interpreters)
    return min(shares, default=0)


def needs_of(planner: Planner, cluster: Cluster) -> Needs:
    steps = {
        step["name"]: planner.functions_with_options(number)
        for number, step in enumerate(planner.described)
    }
    capabilities = []
    concurrency = []
    for name, functions in steps.items():
        capabilities += [f"{name}={word}" for word in planner.capabilities_of(functions)]
        shares = share_count(functions)
        if shares:
            concurrency.append(f"{name}={shares}")

    if not capabilities and not concurrency:
        return Needs(capabilities, concurrency)

    # None if the cluster does not tell its level.
    has_level = cluster.has_level(NEEDS_LEVEL)
    if capabilities and has_level is False:
        raise ClusterError(
            "this cluster cannot give a function its own workers; "
            "upgrade it, or pass pool or require to gm.connect"
        )

    if concurrency and not has_level:
        slots = max(cluster.slots(), MIN_SLOTS)
        shares = share_count(planner.functions_with_options())
        return Needs(capabilities, concurrency=[], tasks=min(shares, slots))
    return Needs(capabilities, concurrency)
