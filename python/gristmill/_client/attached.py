"""Runs the tasks of a job in this interpreter. The program still reads, sorts and writes, so results are the same."""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import sys
from typing import Any, Callable, Iterator, Mapping

from gristmill._client.errors import Calling, TaskError
from gristmill._worker import context, file_fingerprints, generators
from gristmill._worker.frames import Closed, Streams, as_json
from gristmill._worker.job import Job
from gristmill._worker.plan import Plan
from gristmill._worker.serve import serve
from gristmill._worker.values import Wrong, state

Serve = Callable[[socket.socket], None]
NUMBERS = itertools.count(1)


@contextlib.contextmanager
def attached(connection: socket.socket) -> Iterator[tuple[Streams, str]]:
    """The streams of a job that has connected, and its folder with the shipped files."""
    folder = b"".join(iter(lambda: connection.recv(1) or b"\0", b"\0"))
    state.temporary = os.path.join(os.fsdecode(folder), ".tmp")
    state.counts.clear()
    state.notes.clear()
    try:
        with Calling():
            yield Streams(connection.fileno(), connection.fileno()), os.fsdecode(folder)
    except (Closed, ConnectionError) as error:
        # The job has ended, unless the error comes from a connection that a function has opened.
        if not isinstance(error, Closed) and is_open(connection):
            raise
    except Wrong as error:
        failed = TaskError(str(error), 3)
        failed._caused_by = error.caused_by
        raise failed from error.__cause__
    finally:
        state.task = state.at = state.left = None


def is_open(connection: socket.socket) -> bool:
    try:
        connection.send(b"")
    except OSError:
        return False
    return True


def of_plan(plan: Plan) -> Serve:
    def run(connection: socket.socket) -> None:
        # Tasks seed the generators of this interpreter.
        with attached(connection) as (streams, _), generators.restored(plan.seeds):
            streams.write("I", b"{}")
            try:
                serve(streams, lambda _: plan)
            finally:
                while state.actors:
                    state.actors.popitem()[1].close()

    return run


def of_file(path: str, params: Mapping[str, str], variables: Mapping[str, str], has_checkpoint: bool) -> Serve:
    def run(connection: socket.socket) -> None:
        with attached(connection) as (streams, folder), surroundings(folder, os.path.dirname(path), params, variables):
            # The module stays, since the job's output may have its classes.
            job = Job(path, path, f"_gristmill_job_{next(NUMBERS)}")
            defined = job.describe()
            if has_checkpoint:
                defined.update(file_fingerprints.of_file(job, os.path.join(folder, job.name)))
            streams.write("I", as_json(defined))
            serve(streams, lambda _: job)

    return run


@contextlib.contextmanager
def surroundings(folder: str, beside: str, params: Mapping[str, str], variables: Mapping[str, str]) -> Iterator[None]:
    """Gives a job's file what it has in an interpreter of its own. Modules `beside` it come before their shipped copies."""
    before: Any = os.getcwd(), sys.path[:], dict(context.params), {name: os.environ.get(name) for name in variables}
    change(folder, [beside, folder, *sys.path], params, variables)
    try:
        yield
    finally:
        change(*before)


def change(folder: str, path: list[str], params: Mapping[str, str], variables: Mapping[str, str | None]) -> None:
    os.chdir(folder)
    sys.path[:] = path
    context.params.clear()
    context.params.update(params)
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
