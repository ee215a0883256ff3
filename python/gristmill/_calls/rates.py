"""Paces calls to a rate. Nothing here reads a clock or waits: the caller passes the time.

Calls are spread evenly, because a service may enforce its limit over any shorter window too, and
because a task that takes over a share of the rate then needs to know nothing about earlier calls.
"""

from __future__ import annotations

import math
from collections import deque
from typing import Tuple

# An amount of calls or of their cost, and the seconds in which a service allows it.
Rate = Tuple[float, float]

# A period counts as this much longer, because calls do not all take equally long to arrive.
MARGIN = 0.03
# How far calls may catch up after a delay: as a share of the period, and at most in seconds. The
# share is below `MARGIN`, so the next holder of the rate need not know about it.
CATCH_UP = 0.02
MAX_CATCH_UP = 0.1
# The calls of a period are remembered in at most about this many groups.
GROUPS = 1000


class Pacer:
    """Decides when the next call may start.

    Each call first waits for the time that its cost takes at the rate. Costs may differ widely, so
    it also waits until it fits into the period that ends with it.
    """

    def __init__(self, rate: Rate, share: float, since: float) -> None:
        """The first call's wait begins at the time `since`."""
        amount, seconds = rate
        self.limit = amount * share
        self.period = seconds * (1 + MARGIN)
        self.catch_up = min(seconds * CATCH_UP, MAX_CATCH_UP)
        # The time up to which earlier calls have used the rate.
        self.used_until = since

        # The calls of the last period, in groups: when a group leaves the period, and its cost.
        self.recent: deque[tuple[float, float]] = deque()
        self.recent_cost = 0.0

    def evenly_at(self, cost: float) -> float:
        return self.used_until + cost / self.limit * self.period

    def ready_at(self, cost: float) -> float:
        ready = self.evenly_at(cost)
        excess = self.recent_cost + cost - self.limit
        for expiry, group_cost in self.recent:
            if excess <= 0:
                break
            ready = max(ready, expiry)
            excess -= group_cost
        return ready

    def start(self, cost: float, now: float) -> None:
        """Records a call. `now` is not before `ready_at`."""
        self.used_until = max(self.evenly_at(cost), now - self.catch_up)

        while self.recent and self.recent[0][0] <= now:
            _, expired_cost = self.recent.popleft()
            self.recent_cost -= expired_cost
        self.recent_cost += cost

        step = self.period / GROUPS
        expiry = math.ceil((now + self.period) / step) * step
        group_cost = cost
        if self.recent and self.recent[-1][0] == expiry:
            group_cost += self.recent.pop()[1]
        self.recent.append((expiry, group_cost))
