"""The folders within a checkpoint. An action finds its own by what it computes, whichever others the program has run before.

`_tasks/N` has the finished tasks of one job, and `_calls/NAME` the saved calls of all jobs whose main function has that name. A
folder only says where to look: the fingerprints of tasks and calls decide what is used.
"""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import os
from collections import Counter
from typing import NamedTuple

from gristmill._client.cluster import Cluster
from gristmill._client.errors import JobError

# The file in which a folder of tasks names its job.
JOB = "job"
# The folders of tasks whose jobs this program has completed. Another job does not take them.
completed: set[str] = set()
# How often it has completed the job of each Dataset.
completed_jobs: Counter[str] = Counter()


class Identity(NamedTuple):
    # A digest that stays when functions or inputs are edited, and one of all that the job computes.
    outline: str
    whole: str


def digest(*values: object) -> str:
    return hashlib.blake2b(ascii(values).encode(), digest_size=12).hexdigest()


class Checkpoint:
    def __init__(self, folder: str, cluster: Cluster | None) -> None:
        self.folder, self.cluster, self.numbers = folder, cluster, itertools.count(1)
        # The job of each folder of tasks, by its number.
        self.jobs: dict[int, Identity] = {}

    def next_numbered(self) -> str | None:
        """The folder in which a package with plans of version 5 has kept the next job, if there is one. The job goes on in it."""
        folder = os.path.join(self.folder, str(next(self.numbers)))
        if not self.cluster:
            return folder if os.path.isdir(folder) else None
        with contextlib.suppress(JobError):
            return folder if self.cluster.ask({"sizes": folder}) else None
        return None

    def calls(self, function: str) -> str:
        return os.path.join(self.folder, "_calls", digest(function))

    def tasks(self, job: Identity) -> str:
        """The folder of the same job, or else the first of a job that this one may be an edit of, or else a new one."""
        while os.path.isdir(path := self.path(number := len(self.jobs) + 1)):
            self.jobs[number] = Identity("", "")
            with contextlib.suppress(OSError, TypeError, ValueError), open(os.path.join(path, JOB)) as file:
                self.jobs[number] = Identity(*file.read().split())
        same = (n for n, other in self.jobs.items() if other == job)
        similar = (n for n, other in self.jobs.items() if other.outline in (job.outline, "") and self.path(n) not in completed)
        path = self.path(number := next(itertools.chain(same, similar), number))
        self.jobs[number] = job
        # If the folder cannot be written, the job says so.
        with contextlib.suppress(OSError):
            os.makedirs(path, exist_ok=True)
            with open(os.path.join(path, JOB), "w") as file:
                file.write(" ".join(job))
        return path

    def path(self, number: int) -> str:
        return os.path.join(self.folder, "_tasks", str(number))
