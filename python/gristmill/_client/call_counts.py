"""Turns the counters of saved calls into lines for the user."""

from __future__ import annotations

import sys
from collections import Counter, defaultdict

from gristmill._calls import saved, tables

REASONS = {
    saved.FIRST: "",
    saved.CHANGED: ", because it has changed",
    saved.NEW: " for records without one",
}


def print_summary(counters: dict[str, int]) -> None:
    """Removes the counters of calls from those of a job, and prints a line for each function."""
    by_function: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for name in sorted(counters):
        kind, _, function = name.partition(":")
        if kind == tables.REUSED or kind.startswith(f"{tables.MADE} "):
            by_function[function][kind] += counters.pop(name)

    for function, counts in sorted(by_function.items()):
        print(f"gristmill: {line_of(function, counts)}", file=sys.stderr)


def line_of(function: str, counts: Counter[str]) -> str:
    reused = counts.pop(tables.REUSED, 0)
    made = sum(counts.values())
    noun = "call" if reused == 1 else "calls"
    line = f"{function}: reused {reused:,} saved {noun}, and made {made:,}"
    if not made:
        return line

    kind, _ = counts.most_common()[0]
    return line + REASONS.get(kind[len(tables.MADE) + 1 :], "")
