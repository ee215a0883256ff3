"""The operators of `take` and `limit`. Records beyond the limit must not cause failures, counter
updates or skips.

Tasks run in parallel, so most cannot know how many of their records will be needed. Such a task
*defers* its side effects: it writes its counters, skipped records and failure as `Event`s between
its records. A second job then replays the events in order, up to the last record that is needed.
"""

from __future__ import annotations

from itertools import islice
from typing import Iterator, NamedTuple

from gristmill._operators.base import Operator
from gristmill._script.context import Tally
from gristmill._script.failures import Failure, Forwarded
from gristmill._task.task import LimitReached
from gristmill._task.views import View
from gristmill._task.writer import Record, Records

# A job increments this counter if it has written an `Event` between its records.
HAS_EVENTS = "gristmill:events among records"


class Event(NamedTuple):
    tally: Tally
    failure: Failure | None


class Head(Operator):
    """Forwards a task's first n records, or fewer if earlier tasks have already produced some.

    Writes `Event`s only if `may_defer`.
    """

    label = "limit"
    takes_views = True
    stops = True

    def __init__(self, n: int, may_defer: bool = True) -> None:
        self.remaining = n
        self.may_defer = may_defer
        self.held = 0

    def begin(self) -> None:
        description = self.task.description
        self.task.limit = self
        if description.room is not None:
            self.remaining = description.room
        self.defers = self.may_defer and not description.is_exact
        self.has_turn = description.is_exact or description.room is None

    def wait_for_turn(self) -> None:
        if self.has_turn:
            return

        self.has_turn = True
        self.remaining = self.task.ask_for_turn(self.remaining)
        if not self.remaining:
            raise LimitReached

    def write(self, records: Records) -> None:
        self.out.write(self.taken(records))
        self.report()

    def write_view(self, view: View) -> None:
        n = min(self.remaining, len(view))
        self.remaining -= n
        events = self.settle_tally() if n else []
        self.out.write(events)
        self.out.write_view(view.with_rows(range(n)))
        self.report()

    def report(self) -> None:
        self.task.write_room(self.remaining)
        if not self.remaining:
            raise LimitReached

    def taken(self, records: Records) -> Iterator[Record]:
        scope = self.task.scope
        for record in islice(records, self.remaining):
            if scope.counts or scope.skips:
                yield from self.settle_tally()
            self.remaining -= 1
            yield record

    def settle_tally(self, failure: Failure | None = None) -> list[Event]:
        """Commits the counters and skipped records so far.

        If the task defers them, returns them as an `Event` instead.
        """
        tally = self.task.scope.take()
        if not self.defers:
            self.task.commit(tally)
            return []

        counts, skips = tally
        has_effects = counts or skips or failure
        if not has_effects:
            return []

        self.task.counts[HAS_EVENTS] = 1
        self.task.skipped += len(skips)
        return [Event(tally, failure)]

    def stop(self, failure: Failure | None = None) -> bool:
        if failure and not self.defers:
            return False

        events = self.settle_tally(failure) if self.remaining else []
        self.out.write(events)
        self.task.write_room(0)
        self.out.flush()
        return True

    def flush(self) -> None:
        events = self.settle_tally()
        self.out.write(events)
        self.out.flush()


class Replay(Operator):
    """Applies the counters, skips and failure of each `Event`, and forwards the other records."""

    skips = True
    takes_views = True

    def write(self, records: Records) -> None:
        self.out.write(self.replayed(records))

    def write_view(self, view: View) -> None:
        self.out.write_view(view)

    def replayed(self, values: Records) -> Iterator[Record]:
        for value in values:
            if type(value) is not Event:
                yield value
                continue
            counts, skips = value.tally
            skips = [(reason, text, None) for reason, text, _ in skips]
            self.task.scope.add((counts, skips))
            if value.failure:
                raise Forwarded(value.failure)


class Limit(Operator):
    """Passes on the first n records. It runs in a step that has a single task."""

    takes_views = True

    def __init__(self, n: int) -> None:
        self.remaining = n

    def write(self, records: Records) -> None:
        self.out.write(self.taken(records))

    def taken(self, records: Records) -> Iterator[Record]:
        for record in islice(records, self.remaining):
            self.remaining -= 1
            yield record

    def write_view(self, view: View) -> None:
        n = min(self.remaining, len(view))
        self.remaining -= n
        self.out.write_view(view.with_rows(range(n)))
