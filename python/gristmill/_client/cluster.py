"""Talks to a cluster through a `gristmill` subprocess that holds one connection
(`src/cli/commands/cluster/session`).
"""

from __future__ import annotations

import os
import re
import weakref
from typing import Any, Mapping, Sequence

from gristmill._client.errors import ClusterError, JobError, failure
from gristmill._client.progress import Progress
from gristmill._client.session import LOCK, Report, Session, current_folder

# How many parts a stream may compute ahead of its reader: `PARTS_AHEAD_PER_SLOT` per worker slot,
# but at least `MIN_PARTS_AHEAD`.
PARTS_AHEAD_PER_SLOT = 2
MIN_PARTS_AHEAD = 16


def connection_variables(variables: Mapping[str, str]) -> dict[str, str]:
    """The environment variables that can affect which cluster and user a connection gets."""
    return {
        name: value
        for name, value in variables.items()
        if name.startswith("GRISTMILL_") or name in ("HOME", "XDG_CONFIG_HOME")
    }


class Cluster:
    def __init__(self, flags: tuple[str, ...]) -> None:
        """`flags` are the command-line flags that select the cluster."""
        self.flags = flags
        self.variables = dict(os.environ)

        # Notes about shipped files that were already printed. Every job would otherwise repeat
        # them.
        self.printed_notes: set[str] = set()
        # References that keep the inputs of detached jobs from being deleted.
        self.kept: list[object] = []

        # Extra sessions. Each serves one stream at a time.
        self.spares: list[Session] = []
        self.level: int | None = None

        # The cluster's address and the user's name, which all sessions must share.
        self.identity: list[str] | None = None
        self.begin()

    def connected(self) -> tuple[Session, str]:
        """Opens a session, and returns it with its folder in the store.

        The subprocess removes the folder even if this interpreter is killed.
        """
        session = Session(self.variables)
        try:
            silent = Progress(is_wanted=False)
            folder: str = session.ask({"cluster": {"connect": self.flags}}, silent)
            identity = session.ask({"cluster": "identity"}, silent)
            self.check_identity(identity)
        except BaseException:
            session.close()
            raise

        finalizer = weakref.finalize(self, session.close)
        finalizer.atexit = False
        return session, folder

    def check_identity(self, identity: list[str]) -> None:
        if self.identity is None:
            self.identity = identity
        if identity != self.identity:
            address, user = self.identity
            raise ClusterError(
                f"the login or the context has changed since you connected to {address} as {user}; "
                "call connect again"
            )

    def can_stream(self) -> bool:
        """Whether a stream can get a session.

        After another login, only the main session still acts as this connection's user.
        """
        try:
            self.spare()
        except JobError:
            return False
        return True

    def spare(self) -> Session:
        """Returns an idle extra session for a stream, so that the main session stays free for
        actions inside the loop over the stream.
        """
        self.spares = [session for session in self.spares if session.is_alive()]
        if all(session.has_stream for session in self.spares):
            spare, _ = self.connected()
            self.spares.append(spare)
        return next(session for session in self.spares if not session.has_stream)

    def begin(self) -> None:
        self.session, self.folder = self.connected()
        self.folder_count = 0
        # Folders that are no longer needed.
        self.garbage: list[str] = []

    def is_current(self) -> bool:
        """Whether a new connection with the same flags would reach this cluster, as the same user.

        If so, adopts the new login.
        """
        if connection_variables(os.environ) != connection_variables(self.variables):
            return False
        if not self.session.is_alive():
            return False

        has_reconnected = self.ask("reconnect")
        if not has_reconnected:
            return False

        # The extra sessions have the earlier login. An open stream keeps its session, but no later
        # stream gets it.
        for session in self.spares:
            if not session.has_stream:
                session.close()

        self.spares = []
        return True

    def ask(self, request: object, progress: Progress | None = None) -> Any:
        with LOCK:
            self.revive()
            return self.session.ask({"cluster": request}, progress or Progress(is_wanted=False))

    def revive(self) -> None:
        """Opens a new session if the old one is unusable: this is a forked child, or the subprocess
        was killed.
        """
        if not self.session.is_alive():
            self.begin()

    def path(self, purpose: str) -> str:
        """Returns a new folder path in the store, and removes the folders in `garbage`."""
        self.revive()
        garbage = self.garbage
        self.garbage = []
        if garbage:
            self.ask({"remove": garbage})
        self.folder_count += 1
        return f"{self.folder}/{purpose}-{self.folder_count}"

    def keep(self, stored: Sequence[object]) -> None:
        """Lets these stored Datasets outlive this process, until the cluster expires them."""
        if stored:
            self.kept += stored
            self.ask("keep")

    def put(self, local: str) -> str:
        folder = self.path("list")
        parts = [
            os.path.join(local, name) for name in os.listdir(local) if name.startswith("part-")
        ]
        self.ask({"put": [folder, parts]})
        return folder

    def sizes(self, folder: str) -> dict[str, int]:
        """The size of each file in a folder, by its name."""
        sizes = self.ask({"sizes": folder})
        return {name: size for name, size in sizes.items() if "/" not in name}

    def get(self, folder: str, names: Sequence[str], local: str) -> str:
        self.ask({"get": [folder, names, local]})
        return local

    def slots(self) -> int:
        listing = self.ask("workers")
        return sum(worker["slots"] for worker in listing["workers"])

    def has_level(self, min_level: int) -> bool | None:
        """Whether the cluster has at least this feature level.

        None if the user lacks the permission to query it.
        """
        if self.level is None or self.level < min_level:
            self.level = self.ask("level")
        return None if self.level is None else self.level >= min_level

    def check_python(self, wanted: str, requires: Sequence[str]) -> None:
        """Raises if no eligible worker has the `wanted` Python version.

        Only workers in pods report their versions. Other workers are assumed to have the right
        version.
        """
        listing = self.ask("workers")
        needed = set(requires)

        versions = []
        for worker in listing["workers"]:
            words = worker["capabilities"]
            if "python" in worker["apps"] and needed <= set(words):
                versions.append({word for word in words if re.fullmatch(r"python3\.\d+", word)})

        empty_pools = [pool for pool in listing["pools"] if not pool["ready"]]
        may_grow = any(needed <= set(pool["capabilities"]) for pool in empty_pools)
        if may_grow or not versions:
            return

        all_lack_it = all(reported and wanted not in reported for reported in versions)
        if all_lack_it:
            all_versions: set[str] = set().union(*versions)
            worker_versions = ", ".join(sorted(all_versions))
            raise ClusterError(
                f"this program runs in {wanted}, but the workers have {worker_versions}; "
                "use that version, or give them this one"
            )

    def run(self, arguments: list[str], progress: Progress) -> Report:
        """Runs a job from the arguments of `submit python`, and returns its report.

        A detached job's report has only the job id.
        """
        request = {"submit": [current_folder(), ["python", *arguments]]}
        report = self.ask(request, progress)
        return self.checked(report, progress)

    def request_to_stream(self, arguments: list[str], chunks: str) -> object:
        """Builds the session request that submits a job and delivers its records to the folder
        `chunks`.
        """
        folder = current_folder()
        ahead = max(PARTS_AHEAD_PER_SLOT * self.slots(), MIN_PARTS_AHEAD)
        return {"cluster": {"stream": [folder, ["python", *arguments], ahead, chunks]}}

    def checked(self, report: Report, progress: Progress) -> Report:
        """Prints the notes of a job that this process submitted, and raises its error if it
        failed.
        """
        for note in report["shipping"]:
            if note not in self.printed_notes:
                progress.note(note)
        if not progress.is_quiet:
            self.printed_notes.update(report["shipping"])
        return completed(report, progress)

    def follow(self, job: str, progress: Progress) -> Report:
        report = self.ask({"follow": job}, progress)
        return completed(report, progress)


def completed(report: Report, progress: Progress) -> Report:
    for step in report.get("steps", ()):
        if step["note"]:
            progress.note(step["note"])

    error = report.get("error")
    if not error:
        return dict(report)

    what, next_step = error["worded"]
    message = [{"text": f"job {report['job']} has not completed: "}, *what]
    if next_step:
        message += [{"text": "; "}, *next_step]

    exception = error["exception"] if error["kind"] == "task_failed" else None
    raise failure({**error, "worded": message, "exception": exception})
