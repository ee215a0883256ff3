"""Asks the program for the columns of local files, so that they can be shown.

It runs the job with which actions find columns, on the first files or records only. Printing must
disturb nothing, so that job never waits for another, restarts no interpreter, and soon gives up.
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any, Mapping, Sequence

from gristmill._client.errors import JobError
from gristmill._client.places import Place
from gristmill._client.progress import Progress
from gristmill._client.session import LOCK, Report, session_for
from gristmill._plan.actions import Action
from gristmill._plan.graph import Files
from gristmill._plan.nodes import OPEN, ReadFiles, Schema
from gristmill._plan.probing import Prober
from gristmill._plan.schema import Depth
from gristmill._script import context, process

# The number of files that are opened; for JSON, the number of records that are read.
SAMPLE_SIZE = 100
# Seconds after which a job is cancelled, and after which a print starts no further job.
TIMEOUT = 10.0
# Without these settings all columns of CSV are text, so no job has to infer their types.
TYPE_SETTINGS = ("types", "other_type", "is_table")


def find_columns(place: Place, files: Files) -> Schema:
    """Returns `OPEN` if the files cannot be read at once, or without using them up."""
    is_remote = place._cluster or any("://" in path for path in files.paths)
    is_within_job = process.is_supervised or context.CALL.get()
    # A recursive glob may take long to list, and `TIMEOUT` cannot interrupt the listing.
    may_list_long = any("**" in path for path in files.paths)
    if is_remote or is_within_job or may_list_long:
        return OPEN

    settings = {name: value for name, value in files.settings.items() if name not in TYPE_SETTINGS}
    read = ReadFiles(replace(files, settings=settings))
    action = Action(DisplayPlace(cluster=None, flags_=place._flags, progress=False))
    prober = Prober(action.probe, is_local=True, read_once=())
    prober.sample_sizes = dict.fromkeys(("csv", "json", "parquet"), SAMPLE_SIZE)

    if not LOCK.acquire_if_free():
        return OPEN
    try:
        return prober.schema_of(read, Depth.SAMPLE)
    except (JobError, TimeoutError):
        # The next action reports what is wrong with the files.
        return OPEN
    finally:
        LOCK.release()


class DisplayPlace(Place):
    """Runs a job on this machine, with the interpreters as they are, until `TIMEOUT`."""

    def _run(self, arguments: Sequence[str], *_: Any, **__: Any) -> Report:
        deadline = Deadline(is_wanted=False, is_quiet=True)
        report = session_for(arguments).run([*self._flags, "--raises", *arguments], deadline)
        return {**report, "times": []}


class Deadline(Progress):
    """Shows nothing. The session cancels its job if this raises an error."""

    def receive(self, message: Mapping[str, Any]) -> None:
        is_running = "progress" in message
        if is_running and time.monotonic() - self.begun > TIMEOUT:
            raise TimeoutError
