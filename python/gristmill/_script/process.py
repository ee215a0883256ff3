"""Process-wide settings that depend on how this interpreter was started."""

from __future__ import annotations

import os
import sys

from gristmill._script import open_files

# Whether the program started this interpreter under a supervisor. Otherwise it has a terminal, or
# is the user's own interpreter.
is_supervised = False
# The folder for values that do not fit in memory. An interpreter sets it when it starts.
temporary_folder = os.path.abspath(os.environ.get("TMPDIR", "."))
# The folder that really holds the job's shipped files, to which links lead. Empty outside a job.
shipped_folder = ""


def flush_prints() -> None:
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            # The job's code has closed or replaced the stream.
            pass


def flush_output() -> None:
    """Call it before work is reported as done: the interpreter may be killed afterwards."""
    flush_prints()
    if is_supervised:
        open_files.flush()
