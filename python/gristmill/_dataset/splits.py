"""Checks the arguments of `random_split`, and builds the nodes of its parts."""

from __future__ import annotations

import math
import numbers
from fractions import Fraction
from itertools import accumulate
from typing import Sequence

from gristmill._operators.choosing import HASHES
from gristmill._plan import nodes
from gristmill._plan.nodes import Key, Node

# It must never change, or users' test data would change. No user would choose the next seed.
SEED_STEP = 0x9E3779B97F4A7C15


def parts_of(whole: Node, fractions: Sequence[float], seed: int, key: Key) -> list[Node]:
    fractions = checked(fractions)
    if key.capture or key.names:
        seed = unused_seed(whole, seed)
        return [
            Node(nodes.SplitByKey(key, seed, hashes), (whole,), splits=frozenset([(seed, hashes)]))
            for hashes in hashes_of(fractions)
        ]

    # All parts read one cache, so they fit together even if a function is random.
    counted = Node(nodes.Counted(), (whole,), is_cached=True)
    numbers = range(len(fractions))
    return [counted.then(nodes.SplitByNumber(fractions, part, seed)) for part in numbers]


def unused_seed(whole: Node, seed: int) -> int:
    """The keys of an earlier split's part have only some of the hashes of that split's seed."""
    used = {earlier_seed for earlier_seed, _ in whole.splits}
    while seed in used:
        seed += SEED_STEP
    return seed


def checked(fractions: Sequence[float]) -> list[float]:
    is_list = isinstance(fractions, (list, tuple))
    if not is_list or not all(isinstance(fraction, numbers.Real) for fraction in fractions):
        raise TypeError(f"fractions must be a list such as [0.8, 0.2], not {fractions!r}")

    if not math.isclose(sum(fractions), 1) or min(fractions) < 0:
        raise ValueError(f"fractions must be from 0 to 1 and add up to 1, not {fractions!r}")
    return [float(fraction) for fraction in fractions]


def hashes_of(fractions: list[float]) -> list[range]:
    """Divides all hashes among the parts."""
    sums = list(accumulate(Fraction(str(fraction)) for fraction in fractions))
    ends = [int(HASHES * partial_sum / sums[-1]) for partial_sum in sums]
    return [range(start, end) for start, end in zip([0, *ends], ends)]
