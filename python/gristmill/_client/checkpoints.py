"""The folder layout of a checkpoint. An action's folder is chosen by what the action computes, not
by which actions ran before it.

`_tasks/N` holds the finished tasks of one job. `_calls/NAME` holds the saved calls of all jobs
whose main function has that name. A folder only narrows the search: the fingerprints of tasks and
calls decide what is reused.

Earlier releases gave functions wider rows, and so saved calls under other keys. Their folders in
`_calls` have other names, by which a job knows that it must keep those keys.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections import Counter
from typing import NamedTuple

from gristmill._client.cluster import Cluster
from gristmill._client.errors import JobError

# The file in a task folder that stores its job's `Identity`.
JOB = "job"
# Task folders of the jobs that this process has completed. They are never handed to a different
# job.
completed: set[str] = set()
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


class Checkpoint:
    def __init__(self, folder: str, cluster: Cluster | None) -> None:
        self.folder = folder
        self.cluster = cluster
        self.next_number = 1
        # The job of each task folder, by folder number.
        self.jobs: dict[int, Identity] = {}

    def next_numbered(self) -> str | None:
        """The next job's folder in the old numbered layout (plan version 5), or None if it does not
        exist. The job then resumes there.
        """
        folder = self.numbered_folder()
        self.next_number += 1
        return folder if self.exists(folder) else None

    def numbered_folder(self) -> str:
        return os.path.join(self.folder, str(self.next_number))

    def exists(self, folder: str) -> bool:
        if not self.cluster:
            return os.path.isdir(folder)
        with contextlib.suppress(JobError):
            return bool(self.cluster.ask({"sizes": folder}))
        return False

    def calls(self, function: str, is_earlier: bool) -> str:
        """With `is_earlier`, the folder that earlier releases used."""
        name = digest(function)
        if not is_earlier:
            name += "-2"
        return os.path.join(self.folder, "_calls", name)

    def has_earlier_calls(self, function: str) -> bool:
        """Whether an earlier release may have saved calls of the next job."""
        if self.exists(self.numbered_folder()):
            return True
        return self.exists(self.calls(function, is_earlier=True))

    def tasks(self, job: Identity) -> str:
        """Picks the task folder for a job.

        Prefers the folder of an identical job. Next is the first folder with the same outline,
        which probably belongs to an earlier edit of this job. Otherwise a new folder is created.
        """
        number = len(self.jobs) + 1
        while os.path.isdir(self.path(number)):
            self.jobs[number] = self.read_identity(number)
            number = len(self.jobs) + 1

        number = self.reusable_folder(job) or number
        path = self.path(number)
        self.jobs[number] = job

        # Ignore a write error here. The job will report it.
        with contextlib.suppress(OSError):
            os.makedirs(path, exist_ok=True)
            with open(os.path.join(path, JOB), "w") as file:
                file.write(" ".join(job))
        return path

    def read_identity(self, number: int) -> Identity:
        try:
            with open(os.path.join(self.path(number), JOB)) as file:
                outline, whole = file.read().split()
        except (OSError, TypeError, ValueError):
            return UNKNOWN
        return Identity(outline, whole)

    def reusable_folder(self, job: Identity) -> int | None:
        for number, other in self.jobs.items():
            if other == job:
                return number

        for number, other in self.jobs.items():
            is_similar = other.outline == job.outline or other == UNKNOWN
            if is_similar and self.path(number) not in completed:
                return number
        return None

    def path(self, number: int) -> str:
        return os.path.join(self.folder, "_tasks", str(number))
