"""What an actor knows about the service behind its function, and the gate that each attempt passes.

A gate keeps to the function's rates, to a pause that the service has asked for, and to
`max_failures`. It never waits itself, so `attempts.py` and `concurrent.py` can both use it. One
thread uses all gates of an actor.
"""

from __future__ import annotations

import contextlib
import math
import time
from typing import Callable, Iterator

from gristmill._calls.function import Function
from gristmill._calls.rates import Pacer
from gristmill._calls.responses import retry_after
from gristmill._script.failures import UserError
from gristmill._task.writer import Record

# `max_failures` is a share of at least this many records, so that one early failure stops no job.
MIN_RECORDS = 100
# With `max_failures`: the records that a lane works on at once, until a call has succeeded.
TRIAL_RECORDS = 10
# Maximum seconds between two tries at a gate. Each try counts as progress of the interpreter.
MAX_WAIT = 1.0


class TooManyFailures(UserError):
    has_record = False


def check_failures(function: Function, failed: int, records: int, reason: str) -> None:
    """Raises if `failed` of `records` is more than the function's `max_failures` allows."""
    share = function.max_failures
    if share is not None and failed > share * max(records, MIN_RECORDS):
        raise TooManyFailures(
            f"{function.name} has failed for {failed} of {records} records, so the job stops at "
            f"max_failures={share:g}; the last error was {reason}"
        )


class Service:
    def __init__(
        self,
        function: Function,
        actor_number: int,
        actor_count: int,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.function = function
        self.actor_number = actor_number
        self.actor_count = actor_count
        self.clock = clock
        self.gates: dict[tuple[int, ...], Gate] = {}
        self.paused_until = -math.inf
        # How often a gate has told a call to wait.
        self.waits = 0

        # The attempts in flight, and the records that have succeeded or have failed for good.
        self.in_flight = 0
        self.succeeded = 0
        self.failed = 0
        # Once there are too many failures: the message with which all further calls fail.
        self.stop_message = ""

    def gate(self, lane: tuple[int, ...]) -> Gate:
        if lane not in self.gates:
            self.gates[lane] = Gate(self, lane)
        return self.gates[lane]

    def is_paused(self) -> bool:
        return self.clock() < self.paused_until

    def is_on_trial(self) -> bool:
        may_stop_early = self.function.max_failures not in (None, 1)
        return may_stop_early and not self.succeeded

    @contextlib.contextmanager
    def attempt(self, record: Record) -> Iterator[None]:
        records = len(record) if self.function.is_divisible else 1
        self.in_flight += 1
        try:
            yield
        except Exception as error:
            self.pause_for(error)
            raise
        else:
            self.succeeded += records
        finally:
            self.in_flight -= 1

    def pause_for(self, error: BaseException) -> None:
        if self.function.max_pause:
            seconds = min(retry_after(error, time.time()), self.function.max_pause)
            self.paused_until = max(self.paused_until, self.clock() + seconds)

    def give_up(self, reason: str) -> None:
        """Counts a record whose last attempt has failed. Raises if that is one too many."""
        self.check_not_stopped()
        self.failed += 1

        # Count the calls in flight as successes, because a failure often returns sooner.
        records = self.succeeded + self.failed + self.in_flight
        try:
            check_failures(self.function, self.failed, records, reason)
        except TooManyFailures as error:
            self.stop_message = str(error)
            raise

    def check_not_stopped(self) -> None:
        if self.stop_message:
            raise TooManyFailures(self.stop_message)


class Gate:
    """Admits the attempts of one lane. For its id, see `Piece.lane`."""

    def __init__(self, service: Service, lane: tuple[int, ...]) -> None:
        self.service = service
        function = service.function

        share = 1 / service.actor_count
        # Whether the lane has the calls of one attempt of a task, and no others.
        self.has_one_owner = bool(lane) and function.is_paced
        if self.has_one_owner:
            _, held_units, units = lane
            share *= held_units / units

        # On a cluster, another task may have used this share a moment ago.
        is_first_holder = not lane and service.actor_number == 0
        since = -math.inf if is_first_holder else service.clock()

        self.calls = Pacer(function.rate, share, since) if function.rate else None
        self.costs = Pacer(function.cost_rate, share, since) if function.cost_rate else None

    def admit(self, cost: float) -> float:
        """Returns 0 if an attempt starts now. Otherwise returns the seconds until the next try."""
        service = self.service
        service.check_not_stopped()

        ready = service.paused_until
        if self.calls:
            ready = max(ready, self.calls.ready_at(1))
        if self.costs:
            ready = max(ready, self.costs.ready_at(cost))

        now = service.clock()
        if now < ready:
            service.waits += 1
            return min(ready - now, MAX_WAIT)

        if self.calls:
            self.calls.start(1, now)
        if self.costs:
            self.costs.start(cost, now)
        return 0.0
