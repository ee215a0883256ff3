"""The program of an interpreter that a job has started. Its argument is the job's file, or the plan of a Dataset.

Variables: GRISTMILL_PARAMS has the parameters as JSON. GRISTMILL_DEBUG is the descriptor of a socket for the frames, which
leaves the terminal to the code. GRISTMILL_FINGERPRINTS asks for those of the functions, GRISTMILL_RAISES for exceptions and
warnings as data, and GRISTMILL_AGAIN for output as text. GRISTMILL_CHECK has the variation of a check's run, as JSON.
"""

from __future__ import annotations

import gc
import json
import os
import sys
from typing import Any

from gristmill._worker import profile, user_warnings
from gristmill._worker.context import params
from gristmill._worker.frames import Again, Closed, Streams, as_json, standard_streams
from gristmill._worker.job import Job
from gristmill._worker.serve import flush, serve
from gristmill._worker.tracebacks import told
from gristmill._worker.values import Wrong, state


def run(path: str, streams: Streams) -> None:
    job_of: Any
    if path.endswith(".plan"):
        from gristmill._worker.plan import load

        profile.begin()
        job_of, defined = lambda task: load(task["plan"] or path), {}
    else:
        job = Job(path, os.path.basename(path))
        job_of, defined = lambda _: job, job.describe()
        if os.environ.get("GRISTMILL_FINGERPRINTS"):
            from gristmill._worker.file_fingerprints import of_file

            defined.update(of_file(job, path))
        if os.environ.get("GRISTMILL_CHECK"):
            from gristmill._worker import check

            defined["functions"] = list(check.functions(job))
            check.vary(job, json.loads(os.environ["GRISTMILL_CHECK"]))
    # A batch has many small objects without cycles, so collect garbage rarely.
    gc.freeze()
    gc.set_threshold(100_000, 20, 100)
    # Once glibc has freed a mapped block, it keeps smaller ones for reuse (mallopt(3), M_MMAP_THRESHOLD). Otherwise each image or
    # batch would get fresh pages.
    bytes(16 << 20)
    streams.live()
    streams.write("I", as_json(defined))
    if os.environ.get("GRISTMILL_RAISES"):
        user_warnings.forward()
    serve(streams, job_of)


def debug(error: BaseException) -> None:
    """Shows an exception of the job's code in the debugger."""
    import bdb
    import pdb
    import traceback

    if isinstance(error, Exception) and not isinstance(error, bdb.BdbQuit):
        print(*traceback.format_exception_only(type(error), error), end="", file=sys.stderr)
        pdb.post_mortem(error.__traceback__)


def without_terminal(*_: object, **__: object) -> None:
    raise Wrong("breakpoint() needs --debug, or gristmill.in_process()")


def main(path: str) -> None:
    socket = os.environ.pop("GRISTMILL_DEBUG", "")
    state.is_supervised = not socket
    if not socket and "PYTHONBREAKPOINT" not in os.environ:
        sys.breakpointhook = without_terminal
    descriptors = (int(socket), int(socket)) if socket else standard_streams()
    streams = (Again if os.environ.get("GRISTMILL_AGAIN") else Streams)(*descriptors)
    params.update(json.loads(os.environ.get("GRISTMILL_PARAMS", "{}")))
    sys.path.insert(0, os.path.dirname(path))
    site = os.path.join(os.path.dirname(path), ".wheels")
    if os.path.isdir(site):
        sys.path.insert(1, site)
    pid, raises = os.getpid(), bool(os.environ.get("GRISTMILL_RAISES"))
    try:
        run(path, streams)
    except Closed:
        os._exit(0)
    except BaseException as error:
        flush()
        if os.getpid() != pid:
            # This is a child process of the job's code: exit as Python normally does.
            code = error.code if isinstance(error, SystemExit) else 1
            os._exit(code if isinstance(code, int) else 0 if code is None else 1)
        if socket:
            debug(error)
        streams.write_warnings()
        streams.write("X", as_json(told(error, os.path.basename(path), raises)))
        os._exit(1)
