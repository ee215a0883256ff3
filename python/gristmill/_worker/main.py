"""The entry point of an interpreter that a job has started. Its argument is the job file or the
plan of a Dataset.

Environment variables:
- GRISTMILL_PARAMS: the parameters, as JSON.
- GRISTMILL_TEMPLATE: serve as a `template`.
- GRISTMILL_IMPORTS: for a template, the path of a plan and the libraries to import, as JSON.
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
import signal
import sys
from typing import Callable, NoReturn

from gristmill._checkpoint import observing
from gristmill._script import generators, open_files, process, user_warnings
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
        server.forget_programs = load.cache_clear
        program_of = lambda plan_path: load(plan_path or path)  # noqa: E731
    else:
        job, definition = load_job_file(path, server.streams)
        program_of = lambda _: job  # noqa: E731

    # A batch has many small objects without cycles, so collect garbage rarely.
    open_files.find()
    gc.freeze()
    gc.set_threshold(*GC_THRESHOLDS)

    # Allocate and free one large block. This raises glibc's mmap threshold (mallopt(3),
    # M_MMAP_THRESHOLD), so that it reuses smaller blocks instead of unmapping them. Otherwise each
    # image or batch would need fresh pages.
    bytes(LARGE_BLOCK_BYTES)

    # The heartbeats' thread sends this signal, which the user's shell may have set to be ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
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


def free_program(server: Server) -> None:
    """Frees the user's functions and instances, which closes their files."""
    open_files.find()
    server.free_program()
    gc.collect()


def exit_in_order(server: Server) -> NoReturn:
    """Exits as Python does, but waits for no thread, and leaves libraries as they are."""
    free_program(server)
    atexit._run_exitfuncs()
    for name, _ in loaded_user_modules():
        del sys.modules[name]
    gc.collect()
    process.flush_output()
    os._exit(0)


def main(path: str) -> None:
    if "GRISTMILL_TEMPLATE" in os.environ:
        from gristmill._worker import template

        template.serve()

    process.temporary_folder = os.path.abspath(os.environ.get("TMPDIR", "."))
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
    failure = None
    try:
        run(path, server)
    except Closed:
        pass
    except BaseException as error:
        process.flush_prints()
        if os.getpid() != pid:
            # This is a child process of the job's code: exit as Python normally does.
            os._exit(exit_code_of(error))

        if debug_socket:
            debug(error)
        failure = server.describe(error, os.path.basename(path))

    if failure is None:
        exit_in_order(server)

    # The program kills this interpreter once it has the failure.
    with contextlib.suppress(Exception):
        free_program(server)
        process.flush_output()
    streams.write_warnings()
    streams.write(Up.FAILED, as_json(failure))
    os._exit(1)
