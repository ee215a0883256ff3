"""Runs the functions of a job. Reads tasks and their input from one stream, and writes their output to another.

The modules beside it have names that no module of a job is likely to have.
"""

from __future__ import annotations

import gc
import json
import marshal
import os
import sys
import types
from collections import defaultdict
from typing import Any, Callable

import gristmill_steps
from gristmill_errors import told
from gristmill_frames import Again, Streams, as_json
from gristmill_job import Job
from gristmill_task import Task

# Highest value of a counter: it has 64 bits.
MAX_COUNT = 2**63 - 1


def define_module(counts: dict[str, int], current_task: Callable[[], Any]) -> None:
    """Defines the module `gristmill` for the job's code."""
    module = types.ModuleType("gristmill", "Counters, status and steps of a job.")

    def counter(group: object, name: object, amount: int = 1) -> None:
        """Add to a counter. The sum counts only if the task succeeds."""
        name = f"{group}:{name}".encode("utf-8", "backslashreplace").decode()
        counts[name] = max(-MAX_COUNT, min(MAX_COUNT, counts[name] + int(amount)))

    def status(text: object) -> None:
        """Report the progress of the task, as text."""
        sys.stderr.write("reporter:status:" + str(text).replace("\n", " ") + "\n")
        sys.stderr.flush()

    def input_file() -> str:
        """The name of the file whose records are being mapped."""
        return str(current_task().name)

    vars(module).update(counter=counter, status=status, input_file=input_file)
    vars(module).update(step=gristmill_steps.step, until=gristmill_steps.until)
    sys.modules["gristmill"] = module


def flush() -> None:
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            # The job's code has closed it.
            pass


def main(path: str) -> None:
    streams = Again() if os.environ.get("GRISTMILL_AGAIN") else Streams()
    counts: dict[str, int] = defaultdict(int)
    define_module(counts, lambda: task)
    sys.path.insert(0, os.path.dirname(path))
    site = os.path.join(os.path.dirname(path), ".wheels")
    if os.path.isdir(site):
        sys.path.insert(1, site)
    task: Task | None = None
    pid = os.getpid()
    try:
        job = Job(path)
        # A batch has many small objects without cycles, so collect garbage rarely.
        gc.freeze()
        gc.set_threshold(100_000, 20, 100)
        streams.live(lambda: task and task.progress())
        streams.write("I", as_json({"notes": job.notes, "graph": job.graph and job.graph.describe(), "arrow": job.takes_arrow()}))
        while True:
            kind, payload = streams.read()
            if kind == "T":
                task = Task(job, streams, json.loads(payload), counts)
                continue
            assert task, "a task comes before its input"
            if kind == "L":
                task.map_lines(payload)
            elif kind == "R":
                task.map_records(payload)
            elif kind in "CZ":
                task.map_rows(payload, is_arrow=kind == "Z")
            elif kind == "M":
                task.map_pairs(payload)
            elif kind == "J":
                task.probe(marshal.loads(payload))
            elif kind == "G":
                task.reduce_groups(marshal.loads(payload))
            elif kind == "H":
                task.reduce_pieces(marshal.loads(payload))
            elif kind == "B":
                task.reduce_stream(*marshal.loads(payload))
            elif kind == "F":
                task.end()
                flush()
                streams.write("D", as_json(counts))
                counts.clear()
                task = None
                continue
            task.send_notes()
            if kind in "LRCZ":
                streams.write("A")
    except BaseException as error:
        flush()
        if os.getpid() != pid:
            # This is a child process of the job's code: exit as Python normally does.
            code = error.code if isinstance(error, SystemExit) else 1
            os._exit(code if isinstance(code, int) else 0 if code is None else 1)
        streams.write("X", as_json(told(error, os.path.basename(path), task)))
        os._exit(1)


if __name__ == "__main__":
    main(sys.argv[1])
