"""Asks the program about a table, and runs the jobs that take care of it."""

from __future__ import annotations

import os
import re
from typing import Any, Iterable

from gristmill._client.errors import JobError
from gristmill._client.paths import check_text
from gristmill._client.places import Place, flags
from gristmill._client.progress import Progress
from gristmill._client.session import LOCK, current_folder, session_for

# Matches `CARE_APP` in engine/src/registry.rs.
CARE_APP = "_table"
# The feature level from which jobs report the origins of their rows: `ACCIDENTS_LEVEL` in
# cluster/src/control/limits.rs.
ORIGINS_LEVEL = 11
# The end of a path that selects some of a table's files: a partition, a glob or a part.
SELECTION = re.compile(r"=|[*?\[{]|^part-")
# More sources than this in a bucket or a store are taken for plain files, and not looked up.
MAX_REMOTE_SOURCES = 16


def state_of(place: Place, table: str) -> dict[str, Any]:
    """The fields of `State` in engine/src/output/table/state.rs."""
    check_text([table])
    with LOCK:
        if place._cluster:
            state = place._cluster.ask({"table": table})
        else:
            request = {"table": [current_folder(), table]}
            state = session_for([table]).ask(request, Progress(is_wanted=False))
    return dict(state)


def has_inputs(place: Place, path: str) -> bool:
    """Whether there is a table at this path that has recorded input files."""
    if name_of(place, path) not in versions_of(place, [path]):
        return False
    return bool(state_of(place, path)["inputs"])


def take_care(place: Place, table: str, care_flags: list[str]) -> None:
    arguments = [*care_flags, *flags(table=table, output=table, append=True), "--", table]
    check_text(arguments)
    with LOCK, Progress(place._shows_progress) as progress:
        if place._cluster:
            request = {"submit": [current_folder(), [CARE_APP, *arguments]]}
            place._cluster.checked(place._cluster.ask(request, progress), progress)
        else:
            resources = ("--threads=", "--memory=", "--temp-dir=")
            limits = [flag for flag in place._flags if flag.startswith(resources)]
            request = {"run": [current_folder(), [CARE_APP, *limits, *arguments]]}
            session_for(arguments).ask(request, progress)


def name_of(place: Place, table: str) -> str:
    """One name for all spellings of a table's path."""
    if place._cluster or "://" in table:
        return table.rstrip("/")
    return os.path.realpath(table)


def versions_of(place: Place, paths: Iterable[str]) -> dict[str, int]:
    """The current version of each table that these paths lie in, by its `name_of`."""
    folders: set[str] = set()
    for path in paths:
        names = path.rstrip("/").split("/")
        while len(names) > 1 and SELECTION.search(names[-1]):
            names.pop()
        folders.add(name_of(place, "/".join(names)))

    remote = {folder for folder in folders if place._cluster or "://" in folder}
    tables = {folder for folder in folders - remote if os.path.isfile(f"{folder}/_SUCCESS")}
    if len(remote) <= MAX_REMOTE_SOURCES:
        tables |= remote

    versions = {}
    for table in tables:
        try:
            versions[table] = state_of(place, table)["version"]
        except JobError:
            continue
    return versions
