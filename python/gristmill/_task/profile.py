"""A sampling profiler for the main thread of an interpreter."""

from __future__ import annotations

import functools
import json
import os
import sys
import threading
import time
from types import CodeType, FrameType
from typing import Any, Iterable, Sequence

from gristmill._script import user_warnings
from gristmill._script.modules import is_user_file

# Seconds between samples.
PERIOD = 0.02
# Maximum source lines that a task reports. Time in other lines is attributed only to their
# functions.
MAX_LINES = 50
# Labels for time in the package's own modules.
READING = "reading"
SHUFFLE = "shuffle"
WRITING = "writing"
STARTING = "starting"
OTHER = "operators and built-in functions"
PASSING = "passing records to other interpreters"
WORK = {
    **dict.fromkeys(("_worker.plan", "_worker.released"), STARTING),
    **dict.fromkeys(
        ("receive", "_worker.serve", "_worker.input", "_codec.columns", "_task.views"), READING
    ),
    **dict.fromkeys(("send", "_task.output", "_task.shuffle", "_task.streams"), WRITING),
}
PASSING_MODULES = tuple(
    f"_calls.{name}" for name in ("actors", "copies", "journal", "outcomes", "window")
)
# Time in these modules is attributed to their caller.
CODECS = (
    "arrow",
    "cells",
    "classes",
    "keys",
    "libraries",
    "results",
    "series",
    "tables",
    "tags",
    "types",
    "values",
)
HELPERS = ("_script.", "_task.pairs", *(f"_codec.{name}" for name in CODECS))
# Which of READING and WRITING is reported as shuffle time for the current task, or "" for neither.
# None between tasks.
shuffling: str | None = None

# Seconds by function and line.
times: dict[tuple[str, str], float] = {}
LOCK = threading.Lock()
RUNS = threading.Event()
resume = RUNS.set
pause = RUNS.clear


def add(function: str, line: str, seconds: float) -> None:
    with LOCK:
        times[function, line] = times.get((function, line), 0.0) + seconds


def merge(timings: Iterable[tuple[str, str, float]]) -> None:
    for function, line, seconds in timings:
        add(function, line, seconds)


def take() -> list[tuple[str, str, float]]:
    with LOCK:
        taken = [(*place, seconds) for place, seconds in times.items()]
        times.clear()
    return taken


def report(task: str) -> None:
    """Queues a task's timings, to be sent to the program that started the job."""
    timings = sorted(take(), key=lambda timing: -timing[2])
    if not timings:
        return

    for n, (name, line, seconds) in enumerate(timings):
        add(name, line if n < MAX_LINES else "", seconds)

    text = f"{task} spent most of its time in {timings[0][0]}"
    data = json.dumps({"task": task, "times": take()})
    user_warnings.unsent.append(f"{text}\n{data}".encode("utf-8", "backslashreplace"))


@functools.lru_cache(maxsize=None)
def is_user_code(file: str) -> bool:
    return not file.startswith("<frozen") and is_user_file(os.path.join(os.sep, file))


def place_of(stack: Sequence[tuple[FrameType, int]]) -> str:
    """The innermost line of user code in a stack, which is ordered outermost first."""
    for frame, line in reversed(stack):
        file = frame.f_code.co_filename
        if is_user_code(file):
            return f"{os.path.basename(file)}, line {line}"
    return ""


def name_of(function: Any) -> str:
    function = getattr(function, "func", function)
    code = getattr(function, "__code__", None) or getattr(type(function).__call__, "__code__", None)
    return name_of_code(code) if code else getattr(function, "__name__", OTHER)


def name_of_code(code: CodeType) -> str:
    name = getattr(code, "co_qualname", code.co_name).rpartition("<locals>.")[2]
    return f"{name} ({os.path.basename(code.co_filename)}, line {code.co_firstlineno})"


def module_of(frame: FrameType) -> str:
    """The name of a frame's module within this package, or "" if it is not ours."""
    package, _, module = str(frame.f_globals.get("__name__")).partition(".")
    return module if package == "gristmill" else ""


def found_in(frame: FrameType | None) -> tuple[str, str] | None:
    """Attributes a stack sample to a function and line.

    None while waiting for other interpreters, which report that time themselves.
    """
    inner: list[tuple[FrameType, int]] = []
    while frame and (not module_of(frame) or module_of(frame).startswith(HELPERS)):
        inner.insert(0, (frame, frame.f_lineno))
        frame = frame.f_back

    if not frame:
        return None

    module = module_of(frame)
    caller = frame

    # Read `f_back` only once. The sampled thread runs on, and a generator's frame loses its caller
    # when it yields.
    while (outer := caller.f_back) and caller.f_globals is frame.f_globals:
        caller = outer

    if module in PASSING_MODULES or (
        module == "_task.streams" and module_of(caller).startswith("_calls.")
    ):
        return None if frame.f_code.co_name in ("ask", "receive") else (PASSING, "")

    work = WORK.get(frame.f_code.co_name) or WORK.get(module, OTHER)
    if inner and work != STARTING and not module_of(inner[0][0]):
        code = inner[0][0].f_code
        if is_user_code(code.co_filename) or "function" in frame.f_code.co_varnames:
            return name_of_code(code), place_of(inner)

    if shuffling is None and work == READING:
        return None
    if work == shuffling:
        return SHUFFLE, ""
    return work, ""


def begin() -> None:
    main = threading.get_ident()

    def sample() -> None:
        while RUNS.wait():
            before = time.perf_counter()
            time.sleep(PERIOD)
            if not RUNS.is_set():
                continue

            place = found_in(sys._current_frames().get(main))
            if place:
                add(*place, time.perf_counter() - before)

    threading.Thread(target=sample, daemon=True).start()
