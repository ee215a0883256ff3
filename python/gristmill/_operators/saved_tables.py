"""Lets the calling program list, read and remove saved calls.

A task does that on its behalf, so it works alike for a folder and for a cluster's store.
"""

from __future__ import annotations

from typing import Iterator

from gristmill._calls import tables
from gristmill._operators.base import Each
from gristmill._task.writer import Record, Records


class SavedTables(Each):
    """Each record is a request for `tables.ask_about`. The items of its answer are the results."""

    resizes = True
    is_external = True

    def apply(self, requests: Records) -> Iterator[Record]:
        for request in requests:
            yield from tables.ask_about(self.task.streams, request) or ()


class ReadCalls(Each):
    """Each record is the number of a share. Its calls are the results."""

    resizes = True
    is_external = True
    label = "read_calls"

    def __init__(self, function: str | None) -> None:
        self.function = function

    def apply(self, shares: Records) -> Iterator[Record]:
        from gristmill._calls.listing import Share, calls_in

        for number in shares:
            yield from calls_in(Share(self.task.streams, number), self.function)
