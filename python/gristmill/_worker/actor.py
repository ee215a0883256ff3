"""Runs this interpreter as an actor, until its function is closed.

The other side is runners/src/python/calls/actors.rs.
"""

from __future__ import annotations

import contextlib
import functools
import os
from typing import Callable, Iterator, NamedTuple

from gristmill._calls import tables
from gristmill._calls.actor import KEPT, actor_of
from gristmill._calls.outcomes import Reply, piece_of
from gristmill._calls.service import Service
from gristmill._checkpoint import observing
from gristmill._script import context, process
from gristmill._task import profile
from gristmill._task.frames import TICKET, Down, Up
from gristmill._task.streams import Streams, as_json
from gristmill._task.tracebacks import described
from gristmill._worker.input import Program
from gristmill._worker.plan import Plan

# The rates, pause and failures of the last instance. On a worker, an instance is closed whenever a
# task ends, and the next one must keep to the same limits.
last_service: Service | None = None


class Role(NamedTuple):
    """The payload of an `ACTOR` frame."""

    plan: str | None
    function: int
    # Its index among the function's actors on this machine, and the maximum number of those actors.
    number: int
    actors: int
    # Its share of the job's threads, and whether to set `OMP_NUM_THREADS` to that share.
    threads: int
    sets_threads: bool
    # Whether this interpreter has just closed an instance of the same function.
    continues: bool = False


@contextlib.contextmanager
def keeping_classes() -> Iterator[None]:
    """Restores the class attributes of kept actors after a plan is loaded.

    When cloudpickle loads a class that it already knows, it overwrites the class's attributes and
    its methods' globals. That would undo any changes that a kept instance has made to them.
    """
    saved = []
    for actor in KEPT.values():
        for cls in type(actor.call).__mro__:
            attributes = dict(vars(cls))
            saved.append((cls, attributes))

    yield

    for cls, attributes in saved:
        current = vars(cls)
        changed = [name for name, value in attributes.items() if current.get(name) is not value]
        for name in changed:
            setattr(cls, name, attributes[name])


def serve(streams: Streams, program_of: Callable[[str | None], Program], role: Role) -> None:
    # The instance is freed on return. That closes its files, so it must come before `DONE`.
    plan = serve_pieces(streams, program_of, role)
    process.flush_output()
    streams.write_notes(plan.name)
    streams.write(Up.DONE)


def serve_pieces(streams: Streams, program_of: Callable[[str | None], Program], role: Role) -> Plan:
    global last_service

    def send(ticket: int, replies: Iterator[tuple[Reply, bool]]) -> None:
        # Report every error. An error that was lost in the event loop would leave the piece's task
        # waiting forever.
        try:
            for reply, is_last in replies:
                process.flush_prints()
                streams.write_notes(plan.name)
                header = TICKET.pack(ticket) + bytes([is_last])
                streams.write(Up.OUTCOMES, header, reply.packed())
        except Exception as error:
            streams.write(Up.FAILED, as_json(described(error)))

    if role.sets_threads:
        os.environ["OMP_NUM_THREADS"] = str(role.threads)

    context.current_interpreter = context.Interpreter(role.number, role.actors, role.threads)
    profile.resume()
    with keeping_classes():
        plan = program_of(role.plan)

    assert isinstance(plan, Plan), "only Datasets have actors"
    if observing.observer:
        # The classes of kept actors have their earlier methods again.
        observing.observer.watch(plan.functions())

    actor_config = plan.actor_config
    actor = actor_of(
        actor_config.functions[role.function],
        actor_config.seeds,
        role.number,
        role.actors,
        actor_config.instances.get(role.function),
        last_service if role.continues else None,
    )
    last_service = actor.service
    actor.watch = actor_config.watched.of_actor(role.function, actor.call)

    heartbeat_payload = b""
    streams.progress = lambda: (actor.finished_calls + actor.service.waits, heartbeat_payload)
    streams.write(Up.BUILT)
    if actor.concurrent:
        profile.pause()

    while True:
        kind, payload = streams.read()
        if kind is not Down.PIECE:
            break

        (ticket,) = TICKET.unpack_from(payload)
        piece = memoryview(payload)[TICKET.size :]
        if piece:
            actor.begin(
                piece_of(piece),
                functools.partial(tables.save, streams, ticket),
                functools.partial(send, ticket),
            )
        else:
            # An empty piece is a helper's probe. Replying tells it that the function has been
            # built.
            is_last = True
            replies = [(Reply.empty(), is_last)]
            send(ticket, iter(replies))

    if kind is not Down.END:
        raise ValueError(f"an actor cannot take a frame of the kind {kind.name}")

    actor.release()
    profile.pause()
    streams.progress = None
    return plan
