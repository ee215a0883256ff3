"""Finds the tasks of a job that stop at a limit, and lets them tell each other how far they are.

On one machine they wait for each other (`_operators/turns.py`). On a cluster, those with costly
calls run one at a time, and leave their counts in the store.
"""

from __future__ import annotations

from typing import Iterator, NamedTuple

from gristmill._client.checkpoints import new_run
from gristmill._client.cluster import Cluster
from gristmill._operators.chains import functions_called
from gristmill._operators.limits import Head
from gristmill._operators.turns import may_cost
from gristmill._plan.planner import Planner


class Limited(NamedTuple):
    # The fields of `Plan` in runners/src/python/plan/mod.rs.
    settings: dict[str, object]
    # A folder of the store for the counts, in case the job has no checkpoint.
    folder: str | None


def limited_chains(planner: Planner) -> Iterator[tuple[int, str]]:
    """The step and the name of each kind of map task that calls functions before a limit."""
    for number, step in enumerate(planner.described):
        for source in range(len(step["sources"])):
            name = f"{number}/{source}"
            chain = planner.chains[name]
            if functions_called(chain) and any(isinstance(link, Head) for link in chain):
                yield number, name


def steps_in_turn(planner: Planner) -> set[int]:
    """The steps whose tasks make costly calls before a limit."""
    return {
        number
        for number, name in limited_chains(planner)
        if any(may_cost(link.function_with_options) for link in planner.chains[name])
    }


def limited_of(planner: Planner, cluster: Cluster | None) -> Limited:
    last = len(planner.described) - 1
    branches = [
        name
        for number, name in limited_chains(planner)
        if number != last or planner.steps[number].name == "union"
    ]

    settings: dict[str, object] = {"limited_branches": branches} if branches else {}
    if not (cluster and steps_in_turn(planner)):
        return Limited(settings, folder=None)

    # A checkpoint removes the folders of old runs (runners/src/python/saved/library.rs).
    settings["limit_notes"] = f"runs/{new_run():016x}/taken/"
    return Limited(settings, cluster.path("limit"))
