"""Reads the result of a job while the job is still running. The records arrive as chunk files in a
local folder.

The other side is runners/src/python/task/delivery.rs, or for a cluster
src/cli/commands/cluster/session/reader.rs.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from typing import Any, Callable, Iterator, Mapping

from gristmill._client.progress import Progress
from gristmill._client.session import Report, Session, report_in, shared
from gristmill._client.stored import Stored
from gristmill._codec.classes import Collected

# Milliseconds between polls for the next chunk.
POLL_INTERVAL = 5


def cancel_if_alive(session: Session) -> None:
    if session.is_alive():
        session.cancel()


class Stream(Stored):
    """The result of a running job. Its records can be read only once. `close` stops the job."""

    # A callback that receives the job's report when the job ends. The action sets it.
    complete: Callable[[Stored, Report], None]

    def __init__(self, inputs: object) -> None:
        """Holds the job's `inputs`, because freeing a stored input deletes its files."""
        super().__init__(Collected())
        self.inputs = inputs
        self.chunks = shared().path("chunks")
        self.cleanups = contextlib.ExitStack()
        self.owner = os.getpid()
        # The last message of the job, and its report once it has completed.
        self.message: Mapping[str, Any] = {}
        self.report: Report = {}

    def start(
        self,
        session: Session,
        request: object,
        progress: Progress,
        checked: Callable[[Report, Progress], Report],
    ) -> None:
        """Starts the job and waits for its first chunk, so that the action can still retry after an
        early failure.

        `checked` prints the notes in the job's report, and raises its error.
        """
        self.session = session
        self.progress = progress
        self.checked = checked
        try:
            os.mkdir(self.chunks)
            self.cleanups.callback(shutil.rmtree, self.chunks, ignore_errors=True)
            self.cleanups.callback(setattr, session, "has_stream", False)
            self.cleanups.callback(cancel_if_alive, session)
            session.has_stream = True
            session.begin(request)
            self.wait_for(task=0, number=0)
        except BaseException:
            self.close()
            raise

        # Hide the progress line, because the user's loop may print.
        progress.is_shown = False

    def wait_for(self, task: int, number: int) -> str | None:
        """Waits for a chunk, and returns its path.

        Returns None if the job has completed without writing it.
        """
        if self.owner != os.getpid():
            raise RuntimeError("a stream can be read only by the process that started it")

        path = os.path.join(self.chunks, f"{task}-{number}")
        session = self.session
        while session.may_be_running:
            exists = os.path.exists(path)
            timeout = 0 if exists else POLL_INTERVAL
            line = session.receive(milliseconds=timeout)
            if line:
                self.message = session.handle(line, self.progress)
            elif exists:
                break

        if os.path.exists(path):
            return path

        if not self.report:
            self.report = self.checked(report_in(self.message), self.progress)
        return None

    def files(self) -> Iterator[str]:
        task = 0
        number = 0
        delivered = 0
        while path := self.wait_for(task, number):
            # An empty chunk ends its task.
            size = os.path.getsize(path)
            if size:
                delivered += 1
                yield path
            os.unlink(path)

            if size:
                number += 1
            else:
                task += 1
                number = 0

        is_within_task = number > 0
        if is_within_task or os.listdir(self.chunks):
            raise FileNotFoundError(f"records of a stream are gone from {self.chunks}")

        self.complete(self, {**self.report, **self.progress.measurements()})
        # Read any records that were stored instead of streamed. On this machine, that happens if
        # the last step has no functions, as with a union. It also happens on a cluster whose
        # release lacks streams, and so ignores `read_ahead`.
        is_stored_locally = None in self.folders
        is_only_stored = bool(self.folders) and not delivered
        if is_stored_locally or is_only_stored:
            yield from super().files()

    def close(self) -> None:
        if self.owner == os.getpid():
            self.cleanups.close()
