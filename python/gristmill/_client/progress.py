"""Shows a job's progress and the figures of its functions in a terminal or notebook, and handles
the warnings, logs and timings from its interpreters.
"""

from __future__ import annotations

import json
import shutil
import sys
import time
from typing import Any, Mapping, Sequence

from gristmill._client import display
from gristmill._script import logs, user_warnings

# Seconds before progress is first shown, so that short jobs show none.
DELAY = 0.5
ERASE_LINE = "\r\x1b[K"
ERASE_LINE_ABOVE = "\x1b[A\x1b[K"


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
        # The lines currently shown, and their display handle in a notebook.
        self.lines: list[str] = []
        self.display: Any = None
        # The latest lines about the job's functions.
        self.figures: list[str] = []
        # Timings for the profile, as (function, line, seconds).
        self.times: list[tuple[str, str, float]] = []

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *_: object) -> None:
        self.show([])

    def measurements(self) -> dict[str, Any]:
        """What a profile needs besides the job's report."""
        return {"times": self.times, "figures": self.figures}

    def receive(self, message: Mapping[str, Any]) -> None:
        """Shows a message of the session. Figures stay after the last one if calls have failed."""
        self.figures = message.get("figures", [])
        if "progress" in message:
            self.update(message["progress"], message.get("answers", []))
            return

        self.show([])
        if self.is_shown and message.get("has_failed_calls"):
            for line in self.figures:
                self.note(line)

    def update(self, line: str, answers: Sequence[str] = ()) -> None:
        if self.is_shown and time.monotonic() - self.begun > DELAY:
            self.show([line, *self.figures, *answers])

    def note(self, text: str) -> None:
        """Prints a note from the program, or a line that a user function has printed."""
        if self.is_quiet:
            return

        self.show([])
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

        self.show([])
        if type(message) is dict:
            logs.issue(message)
        else:
            user_warnings.issue(data)

    def show(self, lines: list[str]) -> None:
        if lines == self.lines:
            return

        if not is_notebook():
            self.lines = self.draw(lines)
            return

        self.lines = lines
        formats = {"text/plain": "\n".join(lines)}
        if self.display:
            self.display.update(formats, raw=True)
        else:
            ipython_display = sys.modules["IPython.display"].display
            self.display = ipython_display(formats, raw=True, display_id=True)

    def draw(self, lines: list[str]) -> list[str]:
        """Replaces the lines in the terminal. Returns those that fit."""
        # A line that has wrapped, or has left the screen, could not be erased.
        columns, rows = shutil.get_terminal_size()
        lines = lines[: max(rows - 1, 1)]
        fitted = [clipped(line, columns - 1) for line in lines]

        erased = ERASE_LINE + ERASE_LINE_ABOVE * (len(self.lines) - 1)
        print(erased + "\n".join(fitted), end="", file=sys.stderr, flush=True)
        return lines


def clipped(line: str, columns: int) -> str:
    line = line[:columns]
    while display.width(line) > columns:
        line = line[:-1]
    return line
