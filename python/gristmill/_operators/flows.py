"""Counts the rows and calls of the functions that share a window."""

from __future__ import annotations

from typing import Iterator, Sequence

from gristmill._calls.actors import Actors
from gristmill._calls.window import Window
from gristmill._operators.base import Each
from gristmill._task.figures import BatchCount, Count, Counted, Flow, Waited, name_of


class StageCount:
    """Only the last operator of a stage may change the number of records. So two counts are
    enough for all of its functions.
    """

    def __init__(self, window: Window, first_position: int, operators: Sequence[Each]) -> None:
        """Makes the window count."""
        self.window = window
        self.first_position = first_position
        self.operators = operators

        is_batched = operators[0].is_batched
        window.received = BatchCount(are_results=False) if is_batched else Count()

        self.written: Count | None = None
        if not operators[-1].resizes:
            return
        if isinstance(window.out, Window) and not is_batched:
            self.written = window.out.received
        else:
            self.written = BatchCount(are_results=True) if is_batched else Count()
            window.out = Counted(window.out, self.written)

    def flows(self) -> Iterator[Flow]:
        window = self.window
        received = window.received.items
        finished = max(received - window.held(), 0)
        rows = window.received.rows * finished // max(received, 1)
        reused = window.saved_calls.reused if window.saved_calls else 0

        # With `save="rows"`, a checkpoint counts a call for each row.
        function = self.operators[0].function_with_options
        all_calls = rows if function and function.saves_rows else finished

        waited = self.waited()
        for position, operator in enumerate(self.operators, self.first_position + 1):
            rows_out = self.written.rows if self.written and operator.resizes else rows
            for name in filter(None, map(name_of, operator.functions)):
                calls = max(all_calls - reused, 0)
                yield Flow(position, name, rows, rows_out, calls, reused, waited)

    def waited(self) -> Waited | None:
        """None unless a function of the task has actors."""
        window = self.window
        if isinstance(window, Actors):
            return Waited(*window.waits.starved_and_blocked(), is_dedicated=True)

        # A chain is built from its end.
        windows = window.task.windows[::-1]
        if not any(isinstance(other, Actors) for other in windows):
            return None
        index = windows.index(window)
        starved = seconds_waited_for(windows[:index])
        return Waited(starved, seconds_waited_for(windows[index:]), is_dedicated=False)


def seconds_waited_for(windows: Sequence[object]) -> float:
    return sum(window.waits.call_seconds for window in windows if isinstance(window, Actors))
