"""Whether a job has found records in its input. The program tells that with a counter, the mark.

It refuses to replace rows with the result of an empty input. An action may run several jobs, so a
stored result remembers the intake of the job that has made it. See engine/src/stats/intake.rs.
"""

from __future__ import annotations

from typing import Literal

Intake = Literal["empty", "unreadable", "partial", "records"]

EMPTY_MARK = "gristmill:input empty"
MARKS: dict[str, Intake] = {
    EMPTY_MARK: "empty",
    "gristmill:input unreadable": "unreadable",
    "gristmill:input partial": "partial",
}


def take_intake(counters: dict[str, int]) -> Intake:
    """Removes the mark from a job's counters."""
    for mark, intake in MARKS.items():
        if counters.pop(mark, 0):
            return intake
    return "records"
