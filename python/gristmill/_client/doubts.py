"""Recognises the failure of a task that doubts keys whose types the plan did not know.

A task sees only some keys, so its doubt decides nothing. The action then runs again, and inspects
all of them first.
"""

from __future__ import annotations

from gristmill._client.errors import JobError

DOUBTS = ("convert_keys", "store_categories")


def doubts_keys(error: JobError) -> bool:
    return not error._advice_names.isdisjoint(DOUBTS)
