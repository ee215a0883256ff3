"""Runs the tasks that arrive as frames, one after the other."""

from __future__ import annotations

import contextlib
import functools
import importlib
import json
from typing import Callable

from gristmill._script import context, garbage, process
from gristmill._script.failures import Failure
from gristmill._task import profile
from gristmill._task.frames import Down, Up
from gristmill._task.streams import Streams, as_json
from gristmill._task.task import Description
from gristmill._task.tracebacks import described
from gristmill._worker.input import Input, Program

# Frames that are acknowledged with `PROCESSED`. The program counts the acknowledgements to know how
# much input has been processed.
ACKNOWLEDGED = {Down.LINES, Down.RECORDS, Down.ROWS, Down.COLUMNS, Down.BATCH, Down.VIEW}


class Server:
    def __init__(self, streams: Streams, raises: bool) -> None:
        self.streams = streams
        self.raises = raises
        # The running task. It stays set after an error, so that `describe` can use it.
        self.input: Input | None = None
        self.program: Program | None = None
        # Empties the cache of whatever loads the programs.
        self.forget_programs: Callable[[], None] = lambda: None

    def serve(self, program_of: Callable[[str | None], Program]) -> None:
        """Serves tasks until a function raises an error, or the stream ends with `Closed`.

        `program_of` is called with the path of each task's plan, or with None if the task names no
        plan.
        """
        program_of = functools.partial(self.switch_program, program_of)
        overrides: dict[str, str] = {}
        while True:
            kind, payload = self.streams.read()
            if kind is Down.PLAN:
                overrides = {"plan": payload.decode()}
            elif kind is Down.PREPARE:
                path, libraries = json.loads(payload)
                prepare(program_of, path, libraries)
            elif kind is Down.TASK:
                profile.resume()
                fields = json.loads(payload)
                fields.update(overrides)
                overrides = {}
                description = Description(**fields)
                self.run(program_of(description.plan), description, payload)
                profile.pause()
            elif kind is Down.ACTOR:
                from gristmill._worker import actor

                role = actor.Role(**json.loads(payload))
                actor.serve(self.streams, program_of, role)
            else:
                raise ValueError(f"a frame of the kind {kind.name} arrived before its task")

    def switch_program(
        self, program_of: Callable[[str | None], Program], path: str | None
    ) -> Program:
        """Loads a program, and frees the previous one with what it holds, such as a model.

        Functions and their globals refer to each other, so only the collector frees them.
        """
        program = program_of(path)
        is_replaced = self.program is not None and self.program is not program
        self.program = program
        if is_replaced:
            garbage.collect_if_due()
        return program

    def free_program(self) -> None:
        self.program = None
        self.input = None
        self.streams.progress = None
        self.forget_programs()

    def run(self, program: Program, description: Description, payload: bytes) -> None:
        """Runs a task. `payload` is that of its `TASK` frame."""
        streams = self.streams
        input_ = Input(program, streams, description, self.raises)
        self.input = input_
        streams.progress = input_.progress

        if input_.output.is_shuffled:
            profile.shuffling = profile.WRITING
        elif description.stage == "reduce":
            profile.shuffling = profile.READING
        else:
            profile.shuffling = ""

        kind = Down.TASK
        with context.using(input_.task.scope), input_.task.cleanups:
            while kind is not Down.END:
                input_.handle(kind, payload)
                streams.write_notes(program.name)
                if kind in ACKNOWLEDGED:
                    streams.write(Up.PROCESSED, input_.processed_payload())
                kind, payload = streams.read()
            counts = input_.end()
            for check in input_.task.final_checks:
                check()

        streams.write_notes(program.name)
        process.flush_output()
        self.input = None
        streams.progress = None
        profile.shuffling = None

        # The program stops holding input back when a task ends, so no `RESUME` is needed.
        streams.is_held = False
        streams.write(Up.DONE, as_json(counts))

    def describe(self, error: BaseException, name: str) -> Failure:
        """Describes an error, whether or not a task is running.

        `name` is the name of the job file.
        """
        if self.input:
            return self.input.describe(error)
        return described(error, name=name, raises=self.raises)


def prepare(program_of: Callable[[str | None], Program], path: str, libraries: list[str]) -> None:
    """Imports the libraries of a plan while no task runs."""
    # A task that needs them will meet the same error, and report it.
    with contextlib.suppress(Exception, SystemExit):
        # The plan comes first, because it sets `sys.path` and the environment.
        program_of(path)
        for name in libraries:
            importlib.import_module(name)
