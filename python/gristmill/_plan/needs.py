"""Computes what a job's steps require from a cluster: worker capabilities, and shares of a
`concurrency` and a rate.
"""

from __future__ import annotations

from typing import Iterable, NamedTuple

from gristmill._calls.function import Function
from gristmill._client.cluster import Cluster
from gristmill._plan.limited import steps_in_turn
from gristmill._plan.planner import Planner

# A share of a rate has at least this many calls a second, which one interpreter makes with ease.
MIN_CALLS_PER_SHARE = 100
# The cluster has at least this many slots for each share of a rate, so that losing a worker leaves
# no share without a task.
SLOTS_PER_SHARE = 2


class Needs(NamedTuple):
    # The values of `--step-require` and `--step-concurrency`, each as STEP=VALUE.
    capabilities: list[str] = []
    concurrency: list[str] = []


def shares_of_rate(function: Function, cluster: Cluster) -> int:
    """The number of shares into which a function's rates are divided.

    A task cannot use the share of another, so a share is wasted while it has no task, as at the end
    of a step. A rate thus stays whole unless one task might not reach it.
    """
    if not function.rate:
        return 1

    calls, seconds = function.rate
    # A share must also have whole calls in each period.
    calls_per_second = calls / max(seconds, 1)
    shares = int(calls_per_second / MIN_CALLS_PER_SHARE)
    if shares > 1:
        shares = min(shares, cluster.slots() // SLOTS_PER_SHARE)
    return max(shares, 1)


def share_count(functions: Iterable[Function], cluster: Cluster) -> int:
    """The number of shares into which the concurrency of these functions can be divided, or 0 if
    none has a `concurrency`.

    Each share must allow at least one call per interpreter.
    """
    shares = []
    for function in functions:
        if function.is_bounded and function.concurrency:
            interpreters = function.interpreters or 1
            shares.append(function.concurrency // interpreters)
        if function.is_paced:
            shares.append(shares_of_rate(function, cluster))
    return min(shares, default=0)


def needs_of(planner: Planner, cluster: Cluster) -> Needs:
    steps = {
        step["name"]: planner.functions_with_options(number)
        for number, step in enumerate(planner.described)
    }
    capabilities = []
    concurrency = []
    in_turn = steps_in_turn(planner)
    for number, (name, functions) in enumerate(steps.items()):
        capabilities += [f"{name}={word}" for word in planner.capabilities_of(functions)]
        shares = 1 if number in in_turn else share_count(functions, cluster)
        if shares:
            concurrency.append(f"{name}={shares}")

    return Needs(capabilities, concurrency)
