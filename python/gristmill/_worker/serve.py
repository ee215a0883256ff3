"""Runs the tasks that arrive as frames, one after the other."""

from __future__ import annotations

import json
import marshal
import sys
from functools import partial
from typing import Any, Callable

from gristmill._worker import profile, tags
from gristmill._worker.frames import Streams, as_json
from gristmill._worker.task import Task
from gristmill._worker.values import state


def flush() -> None:
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except (AttributeError, OSError, ValueError):
            # The job's code has closed it.
            pass


def handle(task: Task, kind: str, payload: bytes) -> None:
    if kind == "L":
        task.map_lines(payload)
    elif kind == "R":
        task.map_records(payload)
    elif kind in "CKZ":
        task.map_rows(payload, kind)
    elif kind == "Y":
        task.output.write_stream(payload)
    elif kind == "M":
        task.map_pairs(payload)
    elif kind == "J":
        task.probe(tags.loads(payload, 3))
    elif kind == "G":
        task.reduce_groups(tags.loads(payload))
    elif kind == "H":
        task.reduce_pieces(tags.loads(payload))
    elif kind == "B":
        task.reduce_stream(*marshal.loads(payload))
    elif kind == "I":
        task.next_file(**json.loads(payload))
    elif kind == "P":
        task.help(*marshal.loads(payload))
    elif kind == "F":
        task.end()


def serve(streams: Streams, job_of: Callable[[dict[str, Any]], Any]) -> None:
    """`job_of` gives the job file or the plan of a task. Ends with the error of a function, or with `Closed`."""
    own: dict[str, str] = {}
    while True:
        kind, payload = streams.read()
        if kind == "N":
            own = {"plan": payload.decode()}
            continue
        if kind == "E":
            from gristmill._worker import actor

            told = json.loads(payload)
            actor.serve(streams, partial(job_of, told), told)
            continue
        if kind == "T":
            profile.resume()
            told, own = {**json.loads(payload), **own}, {}
            state.task = Task(job_of(told), streams, told)
            continue
        task = state.task
        assert task, "a task comes before its input"
        try:
            handle(task, kind, payload)
        except (Exception, SystemExit):
            # A record that a helper has may fail too, and is earlier.
            task.drain()
            raise
        if kind == "F":
            flush()
            streams.write("D", as_json(state.counts))
            state.counts.clear()
            state.task = None
            profile.pause()
            continue
        task.send_notes()
        if kind in "LRCKZ":
            streams.write("A")
