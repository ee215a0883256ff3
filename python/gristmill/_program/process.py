"""What this interpreter knows of the way in which it was started."""

from __future__ import annotations

import os
import sys

# Whether the program has started it below a supervisor. Otherwise it has a terminal, or is the user's own.
is_supervised = False
# The folder for values that do not fit in memory.
temporary = os.path.abspath(os.environ.get("TMPDIR", "."))


def flush_prints() -> None:
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            # The job's code has closed it.
            pass
