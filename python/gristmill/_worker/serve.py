"""Runs the tasks that arrive as frames, one after the other."""

from __future__ import annotations

import json
from typing import Callable

from gristmill._program import context, process
from gristmill._program.failures import Failure
from gristmill._task import profile
from gristmill._task.frames import Down, Up
from gristmill._task.streams import Streams, as_json
from gristmill._task.task import Description
from gristmill._task.tracebacks import described
from gristmill._worker.input import Input, Program

# The program counts these frames, to know how much of its input is processed.
COUNTED = {Down.LINES, Down.RECORDS, Down.ROWS, Down.COLUMNS, Down.BATCH, Down.VIEW}


class Server:
    def __init__(self, streams: Streams, raises: bool) -> None:
        self.streams, self.raises = streams, raises
        # The running task. It stays set after an error, so that `describe` can use it.
        self.input: Input | None = None

    def serve(self, program_of: Callable[[str | None], Program]) -> None:
        """`program_of` gets the path of a task's plan, if it names one. Ends with the error of a function, or with `Closed`."""
        own: dict[str, str] = {}
        while True:
            kind, payload = self.streams.read()
            if kind is Down.PLAN:
                own = {"plan": payload.decode()}
            elif kind is Down.TASK:
                profile.resume()
                told, own = Description(**{**json.loads(payload), **own}), {}
                self.run(Input(program_of(told.plan), self.streams, told, self.raises))
                profile.pause()
            elif kind is Down.ACTOR:
                from gristmill._worker import actor

                actor.serve(self.streams, program_of, actor.Role(**json.loads(payload)))
            else:
                raise ValueError(f"a frame of the kind {kind.name} has come before its task")

    def run(self, input_: Input) -> None:
        streams, self.input, kind, payload = self.streams, input_, Down.TASK, b""
        streams.progress = input_.progress
        profile.shuffling = profile.WRITING if input_.output.is_shuffled else profile.READING if input_.told.stage == "reduce" else ""
        with context.using(input_.task.scope), input_.task.cleanups:
            while kind is not Down.END:
                input_.handle(kind, payload)
                streams.write_notes(input_.program.name)
                if kind in COUNTED:
                    streams.write(Up.PROCESSED, input_.needed())
                kind, payload = streams.read()
            counts = input_.end()
        streams.write_notes(input_.program.name)
        process.flush_prints()
        self.input = streams.progress = profile.shuffling = None
        # The program stops holding input back when a task ends, so no `RESUME` is needed.
        streams.is_held = False
        streams.write(Up.DONE, as_json(counts))

    def describe(self, error: BaseException, name: str) -> Failure:
        """`name` is the name of the job file."""
        return self.input.describe(error) if self.input else described(error, None, name, self.raises)
