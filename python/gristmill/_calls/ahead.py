"""Reads and converts an actor's next batch while the function works on the last one.

A model releases the interpreter's lock while it waits for its GPU, so a thread suffices.
"""

from __future__ import annotations

import queue
import threading
from typing import NamedTuple

from gristmill._calls.callee import Prepared, prepare
from gristmill._calls.function import Function
from gristmill._calls.messages import Attempt, parse_attempts
from gristmill._task.frames import Down
from gristmill._task.streams import Streams


class Received(NamedTuple):
    kind: Down
    attempts: list[Attempt]
    # The argument of the first attempt, if it is ready.
    prepared: Prepared | None = None


def read_frame(streams: Streams) -> Received:
    kind, payload = streams.read()
    return Received(kind, parse_attempts(payload) if kind is Down.CALLS else [])


class ReadingAhead:
    """The dispatcher sends at most one call ahead, which bounds the queue."""

    def __init__(self, streams: Streams, function: Function) -> None:
        self.streams = streams
        self.function = function
        self.frames: queue.SimpleQueue[Received | BaseException] = queue.SimpleQueue()
        threading.Thread(target=self.read_calls, daemon=True).start()

    def read_calls(self) -> None:
        """Ends after the first frame without calls, because later ones are for the main thread."""
        try:
            while self.read_call():
                pass
        except BaseException as error:
            self.frames.put(error)

    def read_call(self) -> bool:
        kind, attempts, _ = read_frame(self.streams)
        is_ahead = bool(attempts) and attempts[0].is_ahead
        prepared = prepare(attempts[0], self.function) if is_ahead else None
        self.frames.put(Received(kind, attempts, prepared))
        return kind is Down.CALLS

    def receive(self) -> Received:
        received = self.frames.get()
        if isinstance(received, BaseException):
            raise received
        return received
