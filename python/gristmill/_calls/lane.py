"""A task's lane in the dispatcher of a function: it submits items there, and asks for their
outcomes. `runners/src/python/calls/lane.rs` is the other side.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import time
from typing import Iterable, Iterator, Literal, NamedTuple, Sequence

from gristmill._calls.messages import Attempt, Message, parse_attempts, parse_messages, submission
from gristmill._task.frames import NUMBER, Topic, Up
from gristmill._task.streams import Bytes, Streams

# Who makes the calls of a lane: see `Site` in runners/src/python/calls/wire.rs.
Site = Literal["helpers", "actors", "caller", "task"]
# No number is used twice, so a late report cannot reach another lane.
NUMBERS = itertools.count(1)


class Answer(NamedTuple):
    """Mirrors `Answer` in runners/src/python/calls/wire.rs, and the `Demand` in it."""

    is_full: bool = False
    step: int = 1
    run_rows: int = 1
    seconds: float = 0.0
    argument_bytes: float = 0.0
    result_bytes: float = 0.0

    finished: int = 0
    helpers: int = 0
    refusals: int = 0
    taken_back: dict[str, int] | None = None
    wait: float = 0.0

    attempts: Sequence[Attempt] = ()
    messages: Sequence[Message] = ()


def split_prefixed(view: memoryview) -> tuple[memoryview, memoryview]:
    """The bytes that follow their length, and the rest."""
    (length,) = NUMBER.unpack_from(view)
    end = NUMBER.size + length
    return view[NUMBER.size : end], view[end:]


class Lane:
    def __init__(
        self, streams: Streams, site: Site, function: int, share: tuple[int, int] | None = None
    ) -> None:
        """The first question opens it."""
        self.streams = streams
        self.number = next(NUMBERS)
        self.address = {"site": site, "function": function, "share": share}
        self.is_open = False

    def ask(
        self,
        items: Iterable[Bytes] = (),
        needed: int = 0,
        reused: int = 0,
        measured: tuple[float, float] | None = None,
    ) -> Answer:
        """Submits `items`, and waits briefly until the next `needed` ones have outcomes.

        Each item has the parts that `submission` returns.
        """
        self.is_open = True
        question = {"lane": self.number, "needed": needed, "reused": reused, "measured": measured}
        head = json.dumps({**self.address, **question}).encode()
        payload = self.streams.ask(Up.ASK, NUMBER.pack(len(head)), head, *items)

        fields, rest = split_prefixed(memoryview(payload))
        attempts, messages = split_prefixed(rest)
        return Answer(
            **json.loads(bytes(fields)),
            attempts=parse_attempts(attempts),
            messages=list(parse_messages(messages)),
        )

    def report(self, messages: bytes) -> None:
        """Tells the dispatcher about the calls that this interpreter makes itself."""
        self.streams.write(Up.REPORTS, NUMBER.pack(self.number), messages)

    def close(self) -> None:
        """Withdraws all items. The next question opens a new lane."""
        if self.is_open:
            # This often follows an error, which must not be hidden if the program has gone.
            with contextlib.suppress(OSError):
                self.report(b"")
        self.number = next(NUMBERS)
        self.is_open = False

    def attempts_for(self, rows: int) -> Iterator[Attempt]:
        """Submits an item that stays in this interpreter, and yields its attempts as they are due.

        Call `end` for each.
        """
        answer = self.ask(submission(rows, is_saved=False, head=b"", data=b""))
        while not answer.finished:
            yield from answer.attempts
            if not answer.attempts:
                time.sleep(answer.wait)
            answer = self.ask()

    def end(self, attempt: Attempt, message: Message) -> None:
        ended = Message(Topic.ENDED)
        self.report(message.packed(attempt.call) + ended.packed(attempt.call))
