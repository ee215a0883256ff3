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

import atexit
import contextlib
import gc
import json
import os
import sys
from typing import Callable

from gristmill._checkpoint import observing
from gristmill._script import garbage, generators, process, user_warnings
from gristmill._script.context import params
from gristmill._script.failures import UserError
from gristmill._script.modules import loaded_user_modules
from gristmill._task import profile
from gristmill._task.frames import Up
from gristmill._task.streams import Closed, Streams, as_json, standard_streams
from gristmill._worker.input import Program
from gristmill._worker.serve import Server

# The thresholds of the garbage collector's three generations.
GC_THRESHOLDS = (100_000, 20, 100)
LARGE_BLOCK_BYTES = 16 << 20


def load_job_file(path: str, streams: Streams) -> tuple[Program, dict[str, object]]:
    """Loads a job file, and returns it with its description for the program."""
    from gristmill._job_file.job import Job

    # With a checkpoint, the program provides `task_files.NAME`.
    if os.path.exists(".opened"):
        from gristmill._calls import file_events

        file_events.begin(os.path.abspath(".opened"))

    with generators.ignoring_seeds():
        job = Job(path, os.path.basename(path))
    definition = job.describe()
    if os.environ.get("GRISTMILL_FINGERPRINTS"):
        from gristmill._job_file import fingerprints

        definition.update(fingerprints.of_file(job, path))
    if observing.observer:
        definition["opened"] = file_events.end_loading(streams)

    if os.environ.get("GRISTMILL_CHECK"):
        from gristmill._job_file import check

        definition["functions"] = list(check.functions(job))
        variation = json.loads(os.environ["GRISTMILL_CHECK"])
        check.vary(job, variation)
    return job, definition


def run(path: str, server: Server) -> None:
    program_of: Callable[[str | None], Program]
    definition: dict[str, object] = {}
    generators.ignore_seeds_of_imports()
    if path.endswith(".plan"):
        from gristmill._worker.plan import load

        profile.begin()
        atexit.register(load.cache_clear)
        program_of = lambda plan_path: load(plan_path or path)  # noqa: E731
    else:
        job, definition = load_job_file(path, server.streams)
        program_of = lambda _: job  # noqa: E731

    # A batch has many small objects without cycles, so collect garbage rarely.
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)

    # Allocate and free one large block. This raises glibc's mmap threshold (mallopt(3),
    # M_MMAP_THRESHOLD), so that it reuses smaller blocks instead of unmapping them. Otherwise each
    # image or batch would need fresh pages.
    bytes(LARGE_BLOCK_BYTES)

    server.streams.start_heartbeats()
    server.streams.write(Up.LOADED, as_json(definition))
    if server.raises:
        user_warnings.forward()
    server.serve(program_of)


def debug(error: BaseException) -> None:
    """Shows an exception of the job's code in the debugger."""
    import bdb
    import pdb
    import traceback

    if isinstance(error, Exception) and not isinstance(error, bdb.BdbQuit):
        lines = traceback.format_exception_only(type(error), error)
        print(*lines, end="", file=sys.stderr)
        pdb.post_mortem(error.__traceback__)


def reject_breakpoint(*_: object, **__: object) -> None:
    raise UserError("breakpoint() needs --debug, or gristmill.in_process()")


def open_streams(debug_socket: str) -> Streams:
    if debug_socket:
        input_ = output = int(debug_socket)
    else:
        input_, output = standard_streams()

    if os.environ.get("GRISTMILL_AGAIN"):
        from gristmill._worker.again import TextStreams

        return TextStreams(input_, output)
    return Streams(input_, output)


def exit_code_of(error: BaseException) -> int:
    if not isinstance(error, SystemExit):
        return 1
    if error.code is None:
        return 0
    return error.code if isinstance(error.code, int) else 1


def free_user_code(server: Server) -> None:
    """Frees the functions, instances and modules of the user, while libraries are still whole."""
    server.free_program()
    for name, _ in loaded_user_modules():
        del sys.modules[name]
    garbage.collect_if_due()
    # Python's own exit would search the libraries' objects for garbage several times.
    gc.freeze()


def main(path: str) -> None:
    debug_socket = os.environ.pop("GRISTMILL_DEBUG", "")
    process.is_supervised = not debug_socket
    if process.is_supervised and "PYTHONBREAKPOINT" not in os.environ:
        sys.breakpointhook = reject_breakpoint

    streams = open_streams(debug_socket)
    raises = bool(os.environ.get("GRISTMILL_RAISES"))
    server = Server(streams, raises)
    params_json = os.environ.get("GRISTMILL_PARAMS", "{}")
    params.update(json.loads(params_json))

    process.shipped_folder = os.path.dirname(os.path.realpath(path))
    job_folder = os.path.dirname(path)
    sys.path.insert(0, job_folder)
    wheels_folder = os.path.join(job_folder, ".wheels")
    if os.path.isdir(wheels_folder):
        sys.path.insert(1, wheels_folder)

    pid = os.getpid()
    # Handlers run in reverse order, so those of the user's code come first.
    atexit.register(free_user_code, server)
    try:
        run(path, server)
    except Closed:
        return
    except BaseException as error:
        process.flush_prints()
        if os.getpid() != pid:
            # This is a child process of the job's code: exit as Python normally does.
            os._exit(exit_code_of(error))

        if debug_socket:
            debug(error)

        with contextlib.suppress(OSError):
            process.flush_output()
        streams.write_warnings()
        failure = server.describe(error, os.path.basename(path))
        streams.write(Up.FAILED, as_json(failure))
        os._exit(1)
