"""The source lines for tracebacks of code whose file an interpreter cannot read.

They stay out of `linecache`, because checkpoints identify code by the sources that it holds.
"""

from __future__ import annotations

import dis
import linecache
import traceback
from types import CodeType
from typing import Dict

# Lines by the name of their file, and by their number.
Lines = Dict[str, Dict[int, str]]
# Maximum characters of a line. A longer one is left out.
MAX_LENGTH = 500

# The lines that have come with the current plan.
of_plan: Lines = {}


def collect(code: CodeType, lines: Lines) -> None:
    """Adds the lines of a function, and of the functions within it.

    The rest of its file is left out, because a script may hold passwords.
    """
    for _, number in dis.findlinestarts(code):
        line = linecache.getline(code.co_filename, number or 0).strip()
        if number and 0 < len(line) <= MAX_LENGTH:
            lines.setdefault(code.co_filename, {})[number] = line

    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            collect(constant, lines)


def with_line(frame: traceback.FrameSummary) -> traceback.FrameSummary:
    line = of_plan.get(frame.filename, {}).get(frame.lineno or 0)
    if not line:
        return frame
    return traceback.FrameSummary(frame.filename, frame.lineno, frame.name, line=line)
