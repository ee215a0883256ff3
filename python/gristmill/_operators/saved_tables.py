"""Lets the calling program list and remove saved calls.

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
