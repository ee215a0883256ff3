"""Packs the functions of a step onto a row of GPUs. A machine repeats that row as often as it fits:
see runners/src/python/calls/gpus.rs.
"""

from __future__ import annotations

import math
from typing import Sequence

from gristmill._calls.function import Function
from gristmill._client.errors import UsageError
from gristmill._plan import physical

# Fractions such as 0.1 do not add up exactly.
TOLERANCE = 1e-9


def take(loads: list[float], gpus: float) -> int:
    """Returns the first of the GPUs that it takes. A fraction takes the first with room for it."""
    share = min(gpus, 1)
    with_room = (index for index, load in enumerate(loads) if load + share <= 1 + TOLERANCE)
    first = next(with_room, len(loads))
    if first == len(loads):
        loads += [0] * math.ceil(gpus)
    for index in range(first, first + math.ceil(gpus)):
        loads[index] += share
    return first


def packed(functions: Sequence[Function]) -> list[physical.Gpus]:
    """The places of each function. A row has all its `interpreters`, or by default one."""
    loads: list[float] = []
    places = [
        [take(loads, function.gpus) for _ in range(function.interpreters or 1)]
        for function in functions
    ]
    return [
        physical.Gpus(row=len(loads), firsts=firsts, count=math.ceil(function.gpus))
        for function, firsts in zip(functions, places)
    ]


def check_room(functions: Sequence[Function], available: int) -> None:
    """Raises unless this machine's GPUs suffice for the functions of a step."""
    if not functions:
        return

    names = " and ".join(function.name for function in functions)
    if not available:
        raise UsageError(
            f"{names}: num_gpus needs a GPU, but none is declared; "
            "call gm.local(gpus=1), or set CUDA_VISIBLE_DEVICES",
            code=2,
        )

    needed = packed(functions)[0]["row"]
    if needed > available:
        raise UsageError(
            f"{names}: the interpreters need {needed} GPUs at once, but there are {available}; "
            "lower num_gpus or interpreters, or put cache() between the functions",
            code=2,
        )
