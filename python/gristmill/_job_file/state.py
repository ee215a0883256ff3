"""Fails a job whose functions remember something, if several tasks divide its records.

Its result would depend on which tasks share an interpreter.
"""

from __future__ import annotations

import os
from typing import Any, Mapping, Sequence

from gristmill._calls.watch import Watch
from gristmill._script.failures import UserError
from gristmill._task.task import Task


class JobWatch(Watch):
    def check_in(self, task: Task, is_final: bool = False) -> None:
        description = task.description
        task_count = description.maps if description.stage == "map" else description.parts
        evidence = self.evidence(is_final) if self.is_strict and task_count > 1 else None
        if evidence:
            error = UserError(
                f"a function {evidence}, but each interpreter has its own, and sees only some "
                "records; let reduce bring related records together, or if no result depends on "
                "it, as with a cache, add the line stateful = False"
            )
            error.has_record = False
            raise error


def watch_of(namespace: Mapping[str, Any], functions: Sequence[object]) -> Watch:
    """`gristmill check` shows the effect of state instead."""
    declared = namespace.get("stateful")
    if declared is True:
        raise UserError("a job file takes no stateful = True; a Dataset's functions do")

    is_watched = declared is not False and not os.environ.get("GRISTMILL_CHECK")
    return JobWatch({0: list(functions)} if is_watched else {}, is_strict=True)
