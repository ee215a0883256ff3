"""Decides when Python's collector of cyclic garbage runs."""

from __future__ import annotations

import contextlib
import gc
import time
from typing import Iterator

# After a collection, `collect_if_due` lets this multiple of its duration pass.
PAUSE_FACTOR = 4

next_collection = 0.0


def collect_if_due() -> None:
    """Collects all garbage, unless that would take a large share of the time.

    With a large library loaded, a collection takes longer than a small action.
    """
    global next_collection
    start = time.monotonic()
    if start < next_collection:
        return

    gc.collect()
    end = time.monotonic()
    next_collection = end + PAUSE_FACTOR * (end - start)


@contextlib.contextmanager
def paused_collector() -> Iterator[None]:
    """For a block that builds many objects, and no garbage. The collector would scan them often."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()
