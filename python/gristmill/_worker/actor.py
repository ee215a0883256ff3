"""Runs this interpreter as an actor, until its function is closed. The other side is code/src/python/calls/actors.rs."""

from __future__ import annotations

import functools
import os
from typing import Callable, Iterator, NamedTuple

from gristmill._calls import journal
from gristmill._calls.actor import Actor
from gristmill._calls.outcomes import Reply, piece_of
from gristmill._program import context, generators, process
from gristmill._task import profile
from gristmill._task.frames import TICKET, Down, Up
from gristmill._task.streams import Streams, as_json
from gristmill._task.tracebacks import described
from gristmill._worker.input import Program
from gristmill._worker.plan import Plan


class Role(NamedTuple):
    """The payload of a frame `ACTOR`."""

    plan: str | None
    function: int
    # Its number among the actors of that function on this machine, and how many of these there may be.
    number: int
    actors: int
    # Its share of the job's threads, and whether numerical libraries are to have that many.
    threads: int
    sets_threads: bool


def serve(streams: Streams, program_of: Callable[[str | None], Program], role: Role) -> None:
    def send(ticket: int, replies: Iterator[tuple[Reply, bool]]) -> None:
        # No error may stay in the event loop, or the piece's task would wait for ever.
        try:
            for reply, is_last in replies:
                process.flush_prints()
                generators.check()
                streams.write_notes(plan.name)
                streams.write(Up.OUTCOMES, TICKET.pack(ticket), bytes([is_last]), reply.packed())
        except Exception as error:
            streams.write(Up.FAILED, as_json(described(error)))

    if role.sets_threads:
        os.environ["OMP_NUM_THREADS"] = str(role.threads)
    context.own = context.Interpreter(role.number, role.actors, role.threads)
    profile.resume()
    plan = program_of(role.plan)
    assert isinstance(plan, Plan), "only Datasets have actors"
    actor = Actor(plan.staff.functions[role.function], plan.staff.seeds, role.number, role.actors)
    streams.progress = lambda: (actor.ended, b"")
    streams.write(Up.BUILT)
    if actor.concurrent:
        profile.pause()
    while (frame := streams.read())[0] is Down.PIECE:
        (ticket,), piece = TICKET.unpack_from(frame[1]), piece_of(memoryview(frame[1])[TICKET.size :])
        actor.begin(piece, functools.partial(journal.save, streams, ticket), functools.partial(send, ticket))
    if frame[0] is not Down.END:
        raise ValueError(f"an actor cannot take a frame of the kind {frame[0].name}")
    actor.close()
    process.flush_prints()
    streams.write_notes(plan.name)
    streams.write(Up.DONE)
