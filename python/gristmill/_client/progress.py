"""Shows a job's progress on one line of a terminal or notebook, and handles the warnings, logs and
timings from its interpreters.
"""

from __future__ import annotations

import json
import shutil
import sys
import time
from typing import Any

from gristmill._script import logs, user_warnings

# Seconds before progress is first shown, so that short jobs show none.
DELAY = 0.5
ERASE_LINE = "\r\x1b[K"


def is_notebook() -> bool:
    ipython = sys.modules.get("IPython")
    if not ipython:
        return False
    return hasattr(ipython.get_ipython(), "kernel")


def is_terminal() -> bool:
    return bool(sys.stderr and sys.stderr.isatty())


class Progress:
    def __init__(self, is_wanted: bool, is_quiet: bool = False) -> None:
        """With `is_quiet`, notes are dropped."""
        self.is_wanted = is_wanted
        self.is_quiet = is_quiet
        self.is_shown = is_wanted and (is_notebook() or is_terminal())
        self.begun = time.monotonic()
        # The line currently shown, and its display handle in a notebook.
        self.line = ""
        self.display: Any = None
        # Timings for the profile, as (function, line, seconds).
        self.times: list[tuple[str, str, float]] = []

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *_: object) -> None:
        self.show("")

    def update(self, line: str) -> None:
        if self.is_shown and time.monotonic() - self.begun > DELAY:
            self.show(line)

    def note(self, text: str) -> None:
        """Prints a note from the program, or a line that a user function has printed."""
        if self.is_quiet:
            return

        self.show("")
        print(f"gristmill: {text}", file=sys.stderr)

    def issue(self, data: str) -> None:
        """Handles one JSON message: a warning, a `logging` record, a task's timings, or the link to
        a job's page.
        """
        message = json.loads(data)
        if "times" in message and type(message) is dict:
            self.times += message["times"]
            return

        if "page" in message and type(message) is dict:
            if self.is_wanted:
                self.note(f"job {message['job']}: {message['page']}")
            return

        self.show("")
        if type(message) is dict:
            logs.issue(message)
        else:
            user_warnings.issue(data)

    def show(self, line: str) -> None:
        if line == self.line:
            return

        self.line = line
        if not is_notebook():
            # Truncate to the terminal's width, because a wrapped line could not be erased.
            width = shutil.get_terminal_size().columns - 1
            print(ERASE_LINE + line[:width], end="", file=sys.stderr, flush=True)
        elif self.display:
            self.display.update({"text/plain": line}, raw=True)
        else:
            display = sys.modules["IPython.display"].display
            self.display = display({"text/plain": line}, raw=True, display_id=True)
