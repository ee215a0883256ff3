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
LABELS = (READING, SHUFFLE, WRITING, STARTING, OTHER, PASSING)
# The label for each function name or module. A function's entry overrides its module's.
WORK = {
    "_worker.plan": STARTING,
    "receive": READING,
    "_worker.serve": READING,
    "_worker.input": READING,
    "_codec.columns": READING,
    "_task.views": READING,
    "send": WRITING,
    "_task.output": WRITING,
    "_task.shuffle": WRITING,
    "_task.streams": WRITING,
}
PASSING_MODULES = tuple(
    f"_calls.{name}"
    for name in ("actors", "ahead", "callee", "copies", "lane", "messages", "outcomes", "window")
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
HELPERS = ("_script.", "_task.pairs", "_calls.waits", *(f"_codec.{name}" for name in CODECS))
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
        taken = [(function, line, seconds) for (function, line), seconds in times.items()]
        times.clear()
    return taken


def by_function() -> dict[str, dict[str, float]]:
    """The seconds so far, by function and line."""
    functions: dict[str, dict[str, float]] = {}
    with LOCK:
        for (function, line), seconds in times.items():
            functions.setdefault(function, {})[line] = seconds
    return functions


def seconds_of(timing: tuple[str, str, float]) -> float:
    _, _, seconds = timing
    return seconds


def report(task: str) -> None:
    """Queues a task's timings, to be sent to the program that started the job."""
    timings = take()
    if not timings:
        return

    timings.sort(key=seconds_of, reverse=True)
    for name, line, seconds in timings[:MAX_LINES]:
        add(name, line, seconds)
    for name, _, seconds in timings[MAX_LINES:]:
        add(name, line="", seconds=seconds)

    slowest_function, _, _ = timings[0]
    text = f"{task} spent most of its time in {slowest_function}"
    data = json.dumps({"task": task, "times": take()})
    user_warnings.unsent.append(f"{text}\n{data}".encode("utf-8", "backslashreplace"))


@functools.lru_cache(maxsize=None)
def is_user_code(file: str) -> bool:
    if file.startswith("<frozen"):
        return False
    absolute_path = os.path.join(os.sep, file)
    return is_user_file(absolute_path)


def place_of(stack: Sequence[tuple[FrameType, int]]) -> str:
    """The innermost line of user code in a stack, which is ordered outermost first."""
    for frame, line in reversed(stack):
        file = frame.f_code.co_filename
        if is_user_code(file):
            return f"{os.path.basename(file)}, line {line}"
    return ""


def name_of(function: Any) -> str:
    # Look inside a `functools.partial`.
    function = getattr(function, "func", function)
    code = getattr(function, "__code__", None)
    if not code:
        call_method = type(function).__call__
        code = getattr(call_method, "__code__", None)

    if code:
        return name_of_code(code)
    return getattr(function, "__name__", OTHER)


def name_of_code(code: CodeType) -> str:
    qualified_name = getattr(code, "co_qualname", code.co_name)
    _, _, name = qualified_name.rpartition("<locals>.")
    return f"{name} ({os.path.basename(code.co_filename)}, line {code.co_firstlineno})"


def module_of(frame: FrameType) -> str:
    """The name of a frame's module within this package, or "" if it is not ours."""
    full_name = str(frame.f_globals.get("__name__"))
    package, _, module = full_name.partition(".")
    return module if package == "gristmill" else ""


def counts_for_caller(frame: FrameType) -> bool:
    """Whether a frame is outside this package, or in one of its `HELPERS`."""
    module = module_of(frame)
    return not module or module.startswith(HELPERS)


def caller_outside_module(frame: FrameType) -> FrameType:
    """The nearest caller in another module, or else the outermost frame."""
    caller = frame
    while caller.f_globals is frame.f_globals:
        # Read `f_back` only once. The sampled thread runs on, and a generator's frame loses its
        # caller when it yields.
        outer = caller.f_back
        if not outer:
            break
        caller = outer
    return caller


def is_passing_records(frame: FrameType) -> bool:
    module = module_of(frame)
    if module != "_task.streams":
        return module in PASSING_MODULES

    caller = caller_outside_module(frame)
    return module_of(caller).startswith("_calls.")


def is_user_function(callee: FrameType, caller: FrameType) -> bool:
    if module_of(callee):
        return False

    # The user may also pass a library's function. Operators keep it in the variable `function`.
    calls_user_function = "function" in caller.f_code.co_varnames
    return is_user_code(callee.f_code.co_filename) or calls_user_function


def found_in(frame: FrameType | None) -> tuple[str, str] | None:
    """Attributes a stack sample to a function and line.

    None while waiting for other interpreters, which report that time themselves.
    """
    inner: list[tuple[FrameType, int]] = []
    while frame and counts_for_caller(frame):
        inner.insert(0, (frame, frame.f_lineno))
        frame = frame.f_back

    if not frame:
        return None

    function_name = frame.f_code.co_name
    if is_passing_records(frame):
        is_waiting = function_name in ("ask", "attempts_for", "receive")
        return None if is_waiting else (PASSING, "")

    module_work = WORK.get(module_of(frame), OTHER)
    work = WORK.get(function_name, module_work)
    if inner and work != STARTING:
        callee, _ = inner[0]
        if is_user_function(callee, frame):
            return name_of_code(callee.f_code), place_of(inner)

    if shuffling is None and work == READING:
        return None
    if work == shuffling:
        return SHUFFLE, ""
    return work, ""


def begin() -> None:
    main_thread = threading.get_ident()

    def sample() -> None:
        while RUNS.wait():
            started = time.perf_counter()
            time.sleep(PERIOD)
            if not RUNS.is_set():
                continue

            place = found_in(sys._current_frames().get(main_thread))
            if place:
                function, line = place
                add(function, line, time.perf_counter() - started)

    threading.Thread(target=sample, daemon=True).start()
