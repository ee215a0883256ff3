"""Runs this interpreter as an actor, until its function is closed.

The other side is runners/src/python/calls/actor.rs.
"""

from __future__ import annotations

import contextlib
import functools
import os
from time import perf_counter
from typing import Callable, Iterator, NamedTuple

from gristmill._calls.actor import KEPT, actor_of
from gristmill._calls.ahead import ReadingAhead, Received, read_frame
from gristmill._calls.callee import Callee
from gristmill._checkpoint import observing
from gristmill._script import context, process
from gristmill._task import profile
from gristmill._task.frames import NO_LANE, Down, Up
from gristmill._task.streams import Streams, as_json
from gristmill._task.tracebacks import described
from gristmill._worker.input import Program
from gristmill._worker.plan import Plan, program_variables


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
    # The value of `CUDA_VISIBLE_DEVICES`, for a function with `num_gpus`.
    gpus: str | None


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
    plan = serve_calls(streams, program_of, role)
    process.flush_output()
    streams.write_notes(plan.name)
    streams.write(Up.DONE)


def serve_calls(streams: Streams, program_of: Callable[[str | None], Program], role: Role) -> Plan:
    def send(messages: bytes) -> None:
        process.flush_prints()
        streams.write_notes(plan.name)
        streams.write(Up.REPORTS, NO_LANE, messages)

    def fail(error: Exception) -> None:
        streams.write(Up.FAILED, as_json(described(error)))

    if role.sets_threads:
        os.environ["OMP_NUM_THREADS"] = str(role.threads)
    if role.gpus:
        os.environ["CUDA_VISIBLE_DEVICES"] = role.gpus
        program_variables.add("CUDA_VISIBLE_DEVICES")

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
        actor_config.instances.get(role.function),
    )
    actor.watch = actor_config.watched.of_actor(role.function, actor.call)

    callee = Callee(actor, streams, send)
    heartbeat_payload = b""
    streams.progress = lambda: (callee.finished_attempts, heartbeat_payload)
    streams.write(Up.BUILT)
    if actor.concurrent:
        profile.pause()

    function = actor.function
    receive: Callable[[], Received] = functools.partial(read_frame, streams)
    if function.is_batched and not actor.concurrent:
        receive = ReadingAhead(streams, function).receive

    idle_since = None
    while True:
        kind, attempts, prepared = receive()
        if kind is not Down.CALLS:
            break
        if actor.concurrent:
            callee.call_concurrently(attempts, fail)
            continue

        # Waiting for a rate is not for want of rows.
        if idle_since and not function.is_paced:
            callee.idle_seconds = perf_counter() - idle_since
        for _ in callee.call_in_turn(attempts, prepared):
            pass
        del attempts, prepared
        idle_since = perf_counter()

    if kind is not Down.END:
        raise ValueError(f"an actor cannot take a frame of the kind {kind.name}")

    actor.release()
    profile.pause()
    streams.progress = None
    return plan
