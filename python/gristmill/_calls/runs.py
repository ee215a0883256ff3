"""A run is several consecutive records that go to an actor as one item.

Sending a record by itself takes about ten times as long as a quick call. Runs are only for
functions with at most one result per record, whose calls need no key, seed or limit of their own.
"""

from __future__ import annotations

from operator import length_hint
from typing import NamedTuple

from gristmill._calls.attempts import Attempts
from gristmill._calls.copies import Packed, is_flat, packed
from gristmill._task.position import Place
from gristmill._task.writer import Record


class Run:
    """The records of a run, and where each of them is in the task's input."""

    def __init__(self, file: str | None) -> None:
        self.file = file
        self.records: list[Record] = []
        self.offsets: list[int] = []
        self.places: list[Place | None] = []


class Called(NamedTuple):
    """What the calls of a run have returned."""

    # Each result, with the index of its record. A result with mutable parts is `Packed`.
    results: list[tuple[int, Record]]
    # The calls that have succeeded, and the error of the next one.
    rows: int
    error: BaseException | None = None


def call_run(attempts: Attempts, records: list[Record]) -> Called:
    remaining = iter(records)
    last = len(records) - 1
    results = []
    try:
        for result in attempts.results(remaining, position=None):
            # Copy the result, because the function may change it at its next call.
            if not is_flat(result):
                result = Packed(packed(result))
            elif type(result) is dict:
                result = result.copy()
            results.append((last - length_hint(remaining), result))
    except BaseException as error:
        return Called(results, last - length_hint(remaining), error)
    return Called(results, len(records))
