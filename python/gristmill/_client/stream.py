"""The result of a job that still runs on this machine. The other side is code/src/python/task/delivery.rs."""

from __future__ import annotations

import contextlib
import os
import shutil
from typing import Any, Callable, Iterator, Mapping

from gristmill._client.errors import without_our_frames
from gristmill._client.progress import Progress
from gristmill._client.session import Report, Session, noted, report_in, request_to_run, shared
from gristmill._client.stored import Stored

# Milliseconds between two looks for the next chunk.
PERIOD = 5


class Stream(Stored):
    """Its records can be read once. `close` stops the job."""

    # Called with the job's report at its end. The action sets it.
    complete: Callable[[Stored, Report], None]

    def __init__(self, inputs: object) -> None:
        """Holds the job's `inputs`, because freeing a stored input deletes its files."""
        super().__init__({})
        self.inputs, self.chunks, self.cleanups, self.owner = inputs, shared().path("chunks"), contextlib.ExitStack(), os.getpid()
        # The last message of the job.
        self.message: Mapping[str, Any] = {}

    def start(self, session: Session, arguments: list[str], progress: Progress) -> None:
        """Returns at the first chunk. So an action can still try again after an earlier failure."""
        self.session, self.progress = session, progress
        try:
            os.mkdir(self.chunks)
            self.cleanups.callback(shutil.rmtree, self.chunks, ignore_errors=True)
            self.cleanups.callback(setattr, session, "is_lent", False)
            self.cleanups.callback(lambda: session.cancel() if session.is_alive() else None)
            session.is_lent = True
            session.begin(request_to_run([f"--deliver={self.chunks}", *arguments]))
            self.wait_for(0, 0)
        except BaseException:
            self.close()
            raise
        # The loop may print.
        progress.is_shown = False

    @without_our_frames
    def wait_for(self, task: int, number: int) -> str | None:
        """The path of a chunk. None if the job has completed without it."""
        if self.owner != os.getpid():
            raise RuntimeError("a stream can be read only by the process that has started it")
        path, session = os.path.join(self.chunks, f"{task}-{number}"), self.session
        while session.may_run:
            exists = os.path.exists(path)
            if line := session.receive(None, 0 if exists else PERIOD):
                self.message = session.handle(line, self.progress)
            elif exists:
                break
        if os.path.exists(path):
            return path
        report_in(self.message)
        return None

    def files(self) -> Iterator[str]:
        task = number = 0
        while path := self.wait_for(task, number):
            if size := os.path.getsize(path):
                yield path
            os.unlink(path)
            task, number = (task, number + 1) if size else (task + 1, 0)
        if number or os.listdir(self.chunks):
            raise FileNotFoundError(f"records of a stream are gone from {self.chunks}")
        self.complete(self, {**noted(report_in(self.message), self.progress), "times": self.progress.times})
        # A last step without functions, such as a union, stores its records as usual.
        yield from super().files()

    def close(self) -> None:
        if self.owner == os.getpid():
            self.cleanups.close()
