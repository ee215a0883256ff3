"""The entry point of an interpreter that a job has started. Its argument is the job file or the
plan of a Dataset.

Environment variables:
- GRISTMILL_PARAMS: the parameters, as JSON.
- GRISTMILL_DEBUG: the descriptor of a socket for the frames, which leaves the terminal to the job's
  code.
- GRISTMILL_FINGERPRINTS: report the fingerprints of the functions.
- GRISTMILL_RAISES: report exceptions and warnings as data.
- GRISTMILL_AGAIN: print the output as text.
- GRISTMILL_CHECK: the variation for a run of `gristmill check`, as JSON.
"""

from __future__ import annotations

import gc
import json
import os
import sys
from typing import Callable

from gristmill._script import process, user_warnings
from gristmill._script.context import params
from gristmill._script.failures import UserError
from gristmill._task import profile
from gristmill._task.frames import Up
from gristmill._task.streams import Closed, Streams, as_json, standard_streams
from gristmill._worker.input import Program
from gristmill._worker.serve import Server


def load_job_file(path: str) -> tuple[Program, dict[str, object]]:
    """Loads a job file, and returns it with its description for the program."""
    from gristmill._job_file.job import Job

    job = Job(path, os.path.basename(path))
    defined = job.describe()
    if os.environ.get("GRISTMILL_FINGERPRINTS"):
        from gristmill._job_file import fingerprints

        defined.update(fingerprints.of_file(job, path))

    if os.environ.get("GRISTMILL_CHECK"):
        from gristmill._job_file import check

        defined["functions"] = list(check.functions(job))
        check.vary(job, json.loads(os.environ["GRISTMILL_CHECK"]))
    return job, defined


def run(path: str, server: Server) -> None:
    program_of: Callable[[str | None], Program]
    defined: dict[str, object] = {}
    if path.endswith(".plan"):
        from gristmill._worker.plan import load

        profile.begin()
        program_of = lambda plan_path: load(plan_path or path)  # noqa: E731
    else:
        job, defined = load_job_file(path)
        program_of = lambda _: job  # noqa: E731

    # A batch has many small objects without cycles, so collect garbage rarely.
    gc.freeze()
    gc.set_threshold(100_000, 20, 100)

    # Allocate and free one large block. This raises glibc's mmap threshold (mallopt(3),
    # M_MMAP_THRESHOLD), so that it reuses smaller blocks instead of unmapping them. Otherwise each
    # image or batch would need fresh pages.
    bytes(16 << 20)
    server.streams.start_heartbeats()
    server.streams.write(Up.LOADED, as_json(defined))
    if server.raises:
        user_warnings.forward()
    server.serve(program_of)


def debug(error: BaseException) -> None:
    """Shows an exception of the job's code in the debugger."""
    import bdb
    import pdb
    import traceback

    if isinstance(error, Exception) and not isinstance(error, bdb.BdbQuit):
        print(*traceback.format_exception_only(type(error), error), end="", file=sys.stderr)
        pdb.post_mortem(error.__traceback__)


def without_terminal(*_: object, **__: object) -> None:
    raise UserError("breakpoint() needs --debug, or gristmill.in_process()")


def main(path: str) -> None:
    socket = os.environ.pop("GRISTMILL_DEBUG", "")
    process.is_supervised = not socket
    if not socket and "PYTHONBREAKPOINT" not in os.environ:
        sys.breakpointhook = without_terminal

    descriptors = (int(socket), int(socket)) if socket else standard_streams()
    streams_class = Streams
    if os.environ.get("GRISTMILL_AGAIN"):
        from gristmill._worker.again import TextStreams

        streams_class = TextStreams

    streams = streams_class(*descriptors)
    server = Server(streams, bool(os.environ.get("GRISTMILL_RAISES")))
    params.update(json.loads(os.environ.get("GRISTMILL_PARAMS", "{}")))
    sys.path.insert(0, os.path.dirname(path))
    site = os.path.join(os.path.dirname(path), ".wheels")
    if os.path.isdir(site):
        sys.path.insert(1, site)

    pid = os.getpid()
    try:
        run(path, server)
    except Closed:
        os._exit(0)
    except BaseException as error:
        process.flush_prints()
        if os.getpid() != pid:
            # This is a child process of the job's code: exit as Python normally does.
            code = error.code if isinstance(error, SystemExit) else 1
            if code is None:
                code = 0
            os._exit(code if isinstance(code, int) else 1)

        if socket:
            debug(error)

        streams.write_warnings()
        streams.write(Up.FAILED, as_json(server.describe(error, os.path.basename(path))))
        os._exit(1)
