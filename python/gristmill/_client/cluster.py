"""A cluster, as the program's commands reach it."""

from __future__ import annotations

import collections
import json
import os
import subprocess
import time
import uuid
from typing import Any, Mapping

from gristmill._client.errors import JobError, failure
from gristmill._client.progress import Progress
from gristmill._client.session import Session, program

# The folder below the user's prefix that has a folder for each program with stored datasets.
SESSIONS = "gristmill-sessions/"
# Such a folder is removed by a later program once it has had no new file for this many seconds.
EXPIRY = 7 * 24 * 3600
# Lines of a job's log that are searched for its exception.
LOG_LINES = 10_000


class Cluster:
    def __init__(self, flags: tuple[str, ...]) -> None:
        """`flags` name the cluster."""
        self.flags = flags
        sessions = json.loads(self.command("whoami", "-o", "json"))["prefix"] + SESSIONS
        self.folder, self.folders = sessions + uuid.uuid4().hex, 0
        # Folders that are no longer needed.
        self.garbage = self.expired(sessions)
        # The session's process removes the folder, also if this interpreter is killed.
        self.janitor = Session()
        self.at_exit()

    def command(self, *arguments: str, variables: Mapping[str, str] | None = None) -> str:
        """Runs a command of the program, and returns what it prints."""
        words = [program(), *self.aimed(*arguments)]
        done = subprocess.run(
            words, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", env={**os.environ, **(variables or {})}
        )
        if done.returncode:
            raise failure(last_message(done.stderr), done.returncode)
        return done.stdout

    def aimed(self, *arguments: str) -> list[str]:
        end = arguments.index("--") if "--" in arguments else len(arguments)
        return [*arguments[:end], *self.flags, *arguments[end:]]

    def at_exit(self, *job: str) -> None:
        cancels = [self.aimed("job", "cancel", one) for one in job]
        self.janitor.send({"at_exit": [*cancels, self.aimed("data", "rm", "-r", self.folder)]})

    def expired(self, sessions: str) -> list[str]:
        try:
            files = json.loads(self.command("data", "ls", sessions, "-o", "json"))
        except JobError:
            # The folder does not exist yet, so there is nothing to remove.
            return []
        newest: dict[str, int] = collections.defaultdict(int)
        for file in files:
            folder = sessions + file["name"][len(sessions) :].partition("/")[0]
            newest[folder] = max(newest[folder], file["modified_ms"])
        return [folder for folder, modified in newest.items() if modified < (time.time() - EXPIRY) * 1000]

    def path(self, purpose: str) -> str:
        """A new folder in the store. Removes those that are no longer needed."""
        garbage, self.garbage = self.garbage, []
        try:
            if garbage:
                self.command("data", "rm", "-r", "--", *garbage)
        except JobError:
            # They go with the session's folder, or expire.
            pass
        self.folders += 1
        return f"{self.folder}/{purpose}-{self.folders}"

    def put(self, local: str) -> str:
        folder = self.path("list")
        parts = [os.path.join(local, name) for name in sorted(os.listdir(local)) if name.startswith("part-")]
        self.command("data", "put", "--", *parts, folder + "/")
        return folder

    def get(self, folder: str, local: str) -> str:
        self.command("data", "get", "--", folder + "/", local)
        return local

    def run(self, arguments: list[str], progress: Progress, variables: Mapping[str, str]) -> dict[str, Any]:
        """Runs a job from the arguments of `submit python`, and returns its report."""
        job = json.loads(self.command("submit", "python", "--detach", "--json", *arguments, variables=variables))["job"]
        self.at_exit(job)
        words = [program(), *self.aimed("job", "watch", job)]
        line = ""
        with subprocess.Popen(words, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, errors="replace", start_new_session=True) as watch:
            try:
                for line in watch.stderr or ():
                    progress.update(last_message(line))
            except BaseException:
                watch.kill()
                self.cancel(job)
                raise
        self.at_exit()
        if watch.returncode:
            self.cancel(job)
            log = self.command("job", "logs", job, "-o", "json").split("\n")[-LOG_LINES:-1] if watch.returncode == 3 else []
            raise failure(last_message(line), watch.returncode, (json.loads(entry)["line"] for entry in log))
        return dict(json.loads(self.command("job", "show", job, "-o", "json")))

    def cancel(self, job: str) -> None:
        try:
            self.command("job", "cancel", job)
        except JobError:
            # The job has ended already, or the cluster cannot be reached.
            pass


def last_message(text: str) -> str:
    """The last line that the program has printed, without its name."""
    return text.rstrip().rpartition("\n")[2].partition(": ")[2]
