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
# Most notes of a job that are printed. Each task may name another input.
MAX_NOTES = 10
# As `NOTE` in cluster/src/node/mod.rs.
NOTE = "job note: "


class Cluster:
    def __init__(self, flags: tuple[str, ...]) -> None:
        """`flags` name the cluster."""
        self.flags = flags
        # The notes about what is shipped. Each job has the same.
        self.told: set[str] = set()
        self.sessions = json.loads(self.command("whoami", "-o", "json"))["prefix"] + SESSIONS
        self.begin()
        self.garbage += self.expired(self.sessions)

    def begin(self) -> None:
        self.folder, self.folders = self.sessions + uuid.uuid4().hex, 0
        # Folders that are no longer needed.
        self.garbage: list[str] = []
        # The session's process removes the folder, also if this interpreter is killed.
        self.janitor = Session()
        self.at_exit()

    def revive(self) -> None:
        """Begins another folder in a forked child, or if the janitor was killed."""
        if self.janitor.owner != os.getpid() or self.janitor.process.poll() is not None:
            self.begin()

    def command(self, *arguments: str, variables: Mapping[str, str] | None = None) -> str:
        """Runs a command of the program, and returns what it prints."""
        words = [program(), *self.aimed(*arguments)]
        environment = {**os.environ, **(variables or {}), "GRISTMILL_JSON_ERRORS": "1"}
        done = subprocess.run(words, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", env=environment)
        if done.returncode:
            last = done.stderr.rstrip().rpartition("\n")[2]
            raise (
                failure(json.loads(last))
                if last.startswith("{")
                else JobError(f"{program()} has ended with status {done.returncode}: {last}")
            )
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
        self.revive()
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

    def sizes(self, folder: str) -> dict[str, int]:
        """The size of each file in a folder, by its name."""
        return {
            file["name"][len(folder) + 1 :]: file["bytes"] for file in json.loads(self.command("data", "ls", folder + "/", "-o", "json"))
        }

    def get(self, folder: str, local: str) -> str:
        self.command("data", "get", "--", folder + "/", local)
        return local

    def run(self, arguments: list[str], progress: Progress, variables: Mapping[str, str]) -> dict[str, Any]:
        """Runs a job from the arguments of `submit python`, and returns its report."""
        self.revive()
        submitted = json.loads(self.command("submit", "python", "--detach", "--json", *arguments, variables=variables))
        job = submitted["job"]
        self.at_exit(job)
        words = [program(), *self.aimed("job", "watch", job)]
        with subprocess.Popen(words, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, errors="replace", start_new_session=True) as watch:
            try:
                for line in watch.stderr or ():
                    progress.update(line.rstrip().partition(": ")[2])
            except BaseException:
                watch.kill()
                self.cancel(job)
                raise
        self.at_exit()
        if watch.returncode:
            self.cancel(job)
        report: dict[str, Any] = json.loads(self.command("job", "show", job, "-o", "json"))
        notes, last = self.read_logs(job, progress)
        shipped = [note for note in submitted.get("notes", ()) if note not in self.told]
        self.told.update(shipped)
        for note in [*shipped, *notes, *filter(None, (step["note"] for step in report["steps"]))]:
            progress.note(note)
        if report["state"] == "completed":
            return report
        error = report["error"] or {"reason": "cancelled", "message": "it could not be followed", "next_step": ""}
        message = "; ".join(filter(None, (f"job {job} has not completed: {error['message']}", error["next_step"])))
        exception = last.get("data") if error["reason"] == "task_failed" else None
        raise failure(
            {"error": message, "code": watch.returncode, "kind": error["reason"], "exception": exception, "where": last.get("line")}
        )

    def read_logs(self, job: str, progress: Progress) -> tuple[list[str], dict[str, Any]]:
        """Issues the warnings of an ended job. Returns its notes, and the last failure of the task that has failed most often."""
        notes: dict[str, None] = {}
        warnings: dict[str, None] = {}
        failures: collections.Counter[str] = collections.Counter()
        most = 0
        last: dict[str, Any] = {}
        words = [program(), *self.aimed("job", "logs", job, "-o", "json")]
        # Logs may have gigabytes.
        with subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE) as logs:
            for entry in map(json.loads, logs.stdout or ()):
                if entry["kind"] == "failure":
                    failures[entry["task"]] += 1
                    if failures[entry["task"]] > most:
                        most, last = failures[entry["task"]], entry
                elif entry["kind"] == "note" and entry["data"]:
                    warnings[entry["data"]] = None
                elif entry["kind"] == "note" and len(notes) <= MAX_NOTES:
                    notes[entry["line"][len(NOTE) :]] = None
        for warning in warnings:
            progress.issue(warning)
        more = [f"the job's logs have more notes; see gristmill job logs {job}"] if len(notes) > MAX_NOTES else []
        return [*list(notes)[:MAX_NOTES], *more], last

    def cancel(self, job: str) -> None:
        try:
            self.command("job", "cancel", job)
        except JobError:
            # The job has ended already, or the cluster cannot be reached.
            pass
