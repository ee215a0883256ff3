"""Finds the sessions of each user: python sessions.py LOGS OUT

LOGS are JSON Lines with "user", and "time" in seconds. OUT gets Parquet with a row for each
session.
"""

from __future__ import annotations

import sys
from typing import Iterator

import gristmill as gm

# A longer pause ends a session, in seconds.
PAUSE = 1800


def sessions(user: str, times: list[int]) -> Iterator[tuple[str, int, int, int]]:
    times = sorted(times)
    pauses = [n for n in range(1, len(times)) if times[n] - times[n - 1] > PAUSE]
    starts = [0, *pauses]
    ends = [*pauses, len(times)]
    for start, end in zip(starts, ends):
        yield user, times[start], times[end - 1], end - start


events = gm.read_json(sys.argv[1])
by_user = events.map(lambda event: (event["user"], event["time"])).group_by_key()
rows = by_user.flat_map(lambda pair: sessions(*pair))
rows.write_parquet(sys.argv[2], columns=["user", "start", "end", "events"])
