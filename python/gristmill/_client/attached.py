"""Runs the tasks of a job in this interpreter.

The program still reads, sorts and writes, so results are the same.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import sys
from typing import Iterator, Mapping

from gristmill._calls import watch
from gristmill._checkpoint import task_files
from gristmill._client.errors import TaskError, failure, raise_as_job_error
from gristmill._client.session import Serve
from gristmill._client.user_tracebacks import mark_as_job_failure
from gristmill._job_file import fingerprints
from gristmill._job_file.job import Job
from gristmill._script import context, generators, process, user_warnings
from gristmill._script.failures import Forwarded, Restart, UserError
from gristmill._task.frames import Up
from gristmill._task.streams import Closed, Streams, as_json
from gristmill._worker.plan import Plan
from gristmill._worker.serve import Server

NUMBERS = itertools.count(1)


@contextlib.contextmanager
def attached(connection: socket.socket) -> Iterator[tuple[Server, str]]:
    """Yields the server for a job that has connected, and the job's folder of shipped files."""
    folder = receive_path(connection)
    process.temporary_folder = os.path.join(folder, ".tmp")
    streams = Streams(connection.fileno(), connection.fileno())
    server = Server(streams, raises=True)
    context.TOP_LEVEL_SCOPE.take()
    user_warnings.notes.clear()
    watch.LENIENT.clear()
    try:
        yield server, folder
    except Closed:
        pass
    except Restart as restart:
        # Report the failure. The program then reconnects, and restarts the task.
        description = server.describe(restart, name="")
        server.streams.write(Up.FAILED, as_json(description))
    except Forwarded as error:
        forwarded = failure(
            {
                "worded": [{"text": error.failure["what"]}],
                "kind": "task",
                "code": 3,
                "exception": error.failure["exception"],
            }
        )
        raise forwarded from forwarded.__cause__
    except UserError as error:
        failed = TaskError(str(error), code=3)
        failed._caused_by = error.caused_by
        failed._details = error.details
        raise failed from error.__cause__
    except BaseException as error:
        # Ignore a ConnectionError if our socket is closed: the job has just ended. If it is still
        # open, the error came from a connection of the user's function.
        if isinstance(error, ConnectionError) and not is_open(connection):
            return
        input_ = server.input
        record = None
        file = None
        if input_:
            mark_as_job_failure(error)
            record = input_.position.current
            if input_.description.reads_file:
                file = input_.task.scope.file
        raise_as_job_error(error, record, file)
        raise


def receive_path(connection: socket.socket) -> str:
    """Reads a path that ends with a NUL byte, or with the stream."""
    path = b""
    while True:
        byte = connection.recv(1)
        if byte in (b"", b"\0"):
            return os.fsdecode(path)
        path += byte


def is_open(connection: socket.socket) -> bool:
    try:
        connection.send(b"")
    except OSError:
        return False
    return True


def of_plan(plan: Plan) -> Serve:
    def run(connection: socket.socket) -> None:
        # Tasks seed this interpreter's global random generators, so restore their state afterwards.
        with attached(connection) as (server, _), generators.restored(plan.actor_config.seeds):
            server.streams.write(Up.LOADED, b"{}")
            try:
                server.serve(lambda _: plan)
            finally:
                while plan.actor_config.local_actors:
                    _, actor = plan.actor_config.local_actors.popitem()
                    actor.release()

    return run


def of_file(
    path: str, params: Mapping[str, str], variables: Mapping[str, str], has_checkpoint: bool
) -> Serve:
    def run(connection: socket.socket) -> None:
        job_folder = os.path.dirname(path)
        with attached(connection) as (server, folder), contextlib.ExitStack() as cleanups:
            with job_environment(folder, job_folder, params, variables):
                if has_checkpoint:
                    from gristmill._calls import file_events

                    file_events.begin(os.path.join(folder, task_files.NAME))
                    cleanups.callback(file_events.end)

                # The module stays loaded, because the job's output may contain instances of its
                # classes.
                job = Job(path, path, f"_gristmill_job_{next(NUMBERS)}")
                description = job.describe()
                if has_checkpoint:
                    shipped_path = os.path.join(folder, job.name)
                    description.update(fingerprints.of_file(job, shipped_path))
                    description["opened"] = file_events.end_loading(server.streams)

                server.streams.write(Up.LOADED, as_json(description))
                server.serve(lambda _: job)

    return run


@contextlib.contextmanager
def job_environment(
    folder: str, job_folder: str, params: Mapping[str, str], variables: Mapping[str, str]
) -> Iterator[None]:
    """Temporarily sets the working directory, `sys.path`, parameters and environment for a job
    file.

    Modules in `job_folder`, the job file's own folder, take precedence over their shipped copies.
    """
    old_folder = os.getcwd()
    old_path = sys.path[:]
    old_params = dict(context.params)
    old_variables = {name: os.environ.get(name) for name in variables}

    set_environment(folder, [job_folder, folder, *sys.path], params, variables)
    try:
        yield
    finally:
        set_environment(old_folder, old_path, old_params, old_variables)


def set_environment(
    folder: str, path: list[str], params: Mapping[str, str], variables: Mapping[str, str | None]
) -> None:
    os.chdir(folder)
    sys.path[:] = path
    context.params.clear()
    context.params.update(params)
    for name, value in variables.items():
        if value is None:
            os.environ.pop(name, None)
        else:
            os.environ[name] = value
