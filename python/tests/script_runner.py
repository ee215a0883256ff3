"""Runs scripts one after the other in one process, as a notebook runs its cells. That saves starting the program and its interpreters.

Each line of the standard input is a path. After each script's output comes a line with `END` and the exit status.
"""

from __future__ import annotations

import os
import sys
import traceback
import types

END = "\0the script has ended with "


def run(path: str) -> int:
    sys.path[0] = os.path.dirname(path)
    sys.modules.pop("words", None)
    sys.modules["__main__"] = main = types.ModuleType("__main__")
    main.__file__ = path
    try:
        with open(path, encoding="utf-8") as file:
            exec(compile(file.read(), path, "exec"), vars(main))
    except Exception:
        traceback.print_exc()
        return 1
    return 0


def serve() -> None:
    from gristmill._checkpoint import source_files
    from gristmill._client import checkpoints

    # No package is installed during a history, and to look at all of them takes longer than a job.
    source_files.installed = lambda shipped: "the same packages"
    for line in sys.stdin:
        # A new process would hand the folder of an earlier job to its edited successor.
        checkpoints.completed.clear()
        status = run(line.strip())
        print(f"{END}{status}", flush=True)


if __name__ == "__main__":
    serve()
