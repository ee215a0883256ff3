"""Finds the folders with journals in a checkpoint. A journal has the calls of one task.

Format 4 has a folder `N` for the Nth job of a script. Format 5 has a folder `_calls/NAME` for the
jobs whose main function has one name.
"""

from __future__ import annotations

import glob
import os
import posixpath
import re
import tempfile
from typing import Any, Iterable, NamedTuple, Protocol, Sequence
from weakref import WeakKeyDictionary

# A name may consist of digits too, but is longer.
NUMBER = "[0-9]{1,9}"
NAME = "[0-9a-f]{24}"
# A journal on a cluster, as STEP-WORK-SOURCE/TASK/ATTEMPT.
STORED_JOURNAL = "[0-9]+-[a-z]+-[0-9]+/[^/]+/[^/]+"


class Store(Protocol):
    def ask(self, request: object) -> Any: ...

    def get(self, folder: str, names: Sequence[str], local: str) -> str: ...


class Checkpoint(Protocol):
    folder: str
    all_calls: str

    @property
    def cluster(self) -> Store | None: ...


class Folders(NamedTuple):
    """Local paths, or on a cluster the names of subfolders of `_calls`."""

    of_format_4: list[str]
    of_format_5: list[str]


# Listing a store is slow, so it is done once for each checkpoint.
listed: WeakKeyDictionary[Checkpoint, Folders] = WeakKeyDictionary()


def find(checkpoint: Checkpoint) -> Folders:
    if not checkpoint.cluster:
        return find_locally(checkpoint)

    if checkpoint not in listed:
        listed[checkpoint] = find_in_store(checkpoint, checkpoint.cluster)
    return listed[checkpoint]


def find_locally(checkpoint: Checkpoint) -> Folders:
    jobs = subfolders(checkpoint.folder, NUMBER)
    of_jobs = [os.path.join(job, "_calls") for job in jobs]
    return Folders(list(filter(os.path.isdir, of_jobs)), subfolders(checkpoint.all_calls, NAME))


def subfolders(folder: str, pattern: str) -> list[str]:
    paths = sorted(glob.glob(os.path.join(glob.escape(folder), "*")))
    return [path for path in paths if re.fullmatch(pattern, os.path.basename(path))]


def find_in_store(checkpoint: Checkpoint, store: Store) -> Folders:
    names = set(store.ask({"sizes": checkpoint.folder.rstrip("/")}))
    jobs = first_groups(f"({NUMBER})/{STORED_JOURNAL}", names)
    for job in jobs:
        copy_job(checkpoint, store, job, names)

    copies = first_groups(f"_calls/({NUMBER})/{STORED_JOURNAL}", names)
    return Folders(sorted({*jobs, *copies}), first_groups(f"_calls/({NAME})/.+", names))


def first_groups(pattern: str, names: Iterable[str]) -> list[str]:
    matches = map(re.compile(pattern).fullmatch, names)
    return sorted({match[1] for match in matches if match})


def copy_job(checkpoint: Checkpoint, store: Store, job: str, names: set[str]) -> None:
    """Copies a job's folder of format 4 into `_calls`, because workers see nothing beside that."""
    journals = first_groups(f"({job}/{STORED_JOURNAL})", names)
    missing = [name for name in journals if f"_calls/{name}" not in names]
    if not missing:
        return

    # A job of format 6 that has resumed here has left its packs. Copy them first, because the
    # journals mark the copy as complete.
    for pack in first_groups(f"({job}/packs/[^/]+)", names):
        copy_file(checkpoint, store, pack, "packs")
    for journal in missing:
        copy_file(checkpoint, store, journal, posixpath.dirname(journal))


def copy_file(checkpoint: Checkpoint, store: Store, name: str, subfolder: str) -> None:
    folder, file = posixpath.split(posixpath.join(checkpoint.folder, name))
    target = posixpath.join(checkpoint.all_calls, subfolder)
    with tempfile.TemporaryDirectory() as local:
        store.get(folder, [file], local)
        store.ask({"put": [target, [os.path.join(local, file)]]})
