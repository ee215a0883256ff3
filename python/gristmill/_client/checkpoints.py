"""The folder layout of a checkpoint. An action's folder is chosen by what the action computes, not
by which actions ran before it.

`_tasks/N` holds the finished tasks of one job. Such a folder only narrows the search: the
fingerprints of tasks decide what is reused. `_calls` holds the saved calls of all jobs
(runners/src/python/saved/shelf.rs).
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import itertools
import os
import stat
import time
from collections import Counter
from typing import Iterator, NamedTuple

from gristmill._client.cluster import Cluster

# The file in a task folder that stores its job's `Identity`.
JOB = "job"
# Task folders of the jobs that this process has completed. They are never handed to a different
# job.
completed: set[str] = set()
# A descriptor of `JOB` in each task folder that this process has used last. Their locks keep other
# programs out. There are several, because the job of a stream runs while later jobs start.
locks: dict[str, int] = {}
MAX_LOCKS = 16
# The random bits of a run's number, as in runners/src/python/saved/library.rs.
RANDOM_BITS = 20
# How many times this process has completed each Dataset's job.
completed_jobs: Counter[str] = Counter()


class Identity(NamedTuple):
    # `outline` is a digest that survives edits to functions and inputs. `whole` is a digest of
    # everything that the job computes.
    outline: str
    whole: str


# The identity of a task folder whose file `JOB` cannot be read.
UNKNOWN = Identity(outline="", whole="")


def digest(*values: object) -> str:
    data = ascii(values).encode()
    return hashlib.blake2b(data, digest_size=12).hexdigest()


def new_run() -> int:
    """The number of a job, which is higher than those of earlier jobs."""
    now_ms = time.time_ns() // 1_000_000
    random_bits = int.from_bytes(os.urandom(4), "little") >> (32 - RANDOM_BITS)
    return (now_ms << RANDOM_BITS) | random_bits


def is_shared(folder: str) -> bool:
    """Whether a folder is set up for a group, as in engine/src/file_system/private.rs."""
    mode = os.stat(folder).st_mode
    only_group_writes = mode & (stat.S_IWGRP | stat.S_IWOTH) == stat.S_IWGRP
    if mode & stat.S_ISGID or only_group_writes:
        return True

    try:
        return bool(os.getxattr(folder, "system.posix_acl_default"))
    except OSError:
        return False


def create_private(folder: str) -> None:
    """Creates a folder and its missing parents, closed to other accounts."""
    if os.path.isdir(folder):
        return

    parent = os.path.dirname(folder) or os.curdir
    create_private(parent)
    os.makedirs(folder, 0o770 if is_shared(parent) else 0o700, exist_ok=True)


def reserve(folder: str) -> bool:
    """Reserves a task folder for this program. Returns False if another program has it."""
    path = os.path.join(folder, JOB)
    if folder in locks:
        os.close(locks.pop(folder))

    try:
        create_private(folder)
        file = os.open(path, os.O_WRONLY | os.O_CREAT, 0o666)
    except OSError:
        # The job will report that it cannot write the folder.
        return True

    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        os.close(file)
        return False
    except OSError:
        pass  # The file system has no locks.

    locks[folder] = file
    if len(locks) > MAX_LOCKS:
        os.close(locks.pop(next(iter(locks))))
    return True


class Checkpoint:
    def __init__(
        self, folder: str, cluster: Cluster | None, retries_failed: bool, saves_arguments: bool
    ) -> None:
        self.saves_arguments = saves_arguments
        self.folder = folder
        self.all_calls = os.path.join(folder, "_calls")
        self.retries_failed = retries_failed
        self.cluster = cluster
        # The job of each task folder, by folder number.
        self.jobs: dict[int, Identity] = {}

    def tasks(self, job: Identity) -> str:
        """Picks the task folder for a job.

        Prefers the folder of an identical job. Next is the first folder with the same outline,
        which probably belongs to an earlier edit of this job. Otherwise a new folder is created.
        """
        number = 1
        while os.path.isdir(self.path(number)):
            if number not in self.jobs:
                self.jobs[number] = self.read_identity(number)
            number += 1

        candidates = itertools.chain(self.reusable_folders(job), itertools.count(number))
        number = next(candidate for candidate in candidates if reserve(self.path(candidate)))
        path = self.path(number)
        self.jobs[number] = job

        # Ignore a write error here. The job will report it.
        with contextlib.suppress(OSError), open(os.path.join(path, JOB), "w") as file:
            file.write(" ".join(job))
        return path

    def read_identity(self, number: int) -> Identity:
        try:
            with open(os.path.join(self.path(number), JOB)) as file:
                outline, whole = file.read().split()
        except (OSError, TypeError, ValueError):
            return UNKNOWN
        return Identity(outline, whole)

    def reusable_folders(self, job: Identity) -> Iterator[int]:
        for number, other in self.jobs.items():
            if other == job:
                yield number

        for number, other in self.jobs.items():
            is_similar = other.outline == job.outline or other == UNKNOWN
            if is_similar and self.path(number) not in completed:
                yield number

    def path(self, number: int) -> str:
        return os.path.join(self.folder, "_tasks", str(number))
