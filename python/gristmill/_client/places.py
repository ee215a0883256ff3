"""Where jobs run: on this machine, in this interpreter, or on a cluster."""

from __future__ import annotations

import itertools
import os
import shutil
import sys
from typing import Any, Mapping, Sequence

from gristmill._client import attached
from gristmill._client.cluster import Cluster
from gristmill._client.graph import UNKEYED, Cache, Files, Flow, Operator
from gristmill._client.planner import Planner, flows_of
from gristmill._client.progress import Progress
from gristmill._client.session import LOCK, Session, discard, shared
from gristmill._client.stored import Stored, meeting_classes
from gristmill._worker.plan import Plan
from gristmill._worker.values import state

Report = Mapping[str, Any]


def flags(**values: object) -> list[str]:
    """Flags of the command line from arguments. None and False give none, and a list gives one for each item."""
    lists = {name.replace("_", "-"): value if isinstance(value, (list, tuple)) else [value] for name, value in values.items()}
    given = ((name, value) for name, items in lists.items() for value in items if value is not None and value is not False)
    return [f"--{name}" if value is True else f"--{name}={value}" for name, value in given]


class Place:
    """Where jobs run from its creation on. As a context manager, it restores the place before it at its end."""

    def __init__(
        self, cluster: Cluster | None, flags_: list[str], progress: bool, is_attached: bool = False, checkpoint: Any = None
    ) -> None:
        self._cluster, self._flags, self._shows_progress, self._is_attached = cluster, flags_, progress, is_attached
        self._checkpoint = checkpoint and os.path.abspath(checkpoint)
        self._actions = itertools.count(1)

    def __enter__(self) -> Place:
        return self

    def __exit__(self, *_: object) -> None:
        del PLACES[PLACES.index(self) if self in PLACES else len(PLACES) :]

    def _store(self, flow: Flow, *sink: Operator, take: int | None = None) -> Stored:
        """Runs a flow, and stores its records as the values of pairs."""
        refuse_nesting()
        stored = Stored({})
        with LOCK:
            folder = (self._cluster or shared()).path("result")
            self._run_flow(flow, (*sink, UNKEYED), ["--pairs", f"--output={folder}"], stored.classes, take)
        stored.folders[self._cluster] = folder
        return stored

    def _fill_caches(self, last: Flow) -> None:
        """Stores the caches that a flow reads. There is no recursion, since a loop may have made thousands of them."""
        stack: list[Any] = [Cache(last)]
        while stack:
            content = stack[-1].content
            nodes = [flow.node for flow in flows_of(content)] if isinstance(content, Flow) else []
            missing = [node for node in nodes if isinstance(node, Cache) and isinstance(node.content, Flow)]
            if missing:
                stack.append(missing[0])
                continue
            cache = stack.pop()
            if stack:
                # Its parents are freed with their files, unless the user still has them.
                cache.content = self._store(content)

    def _run_flow(
        self, flow: Flow, sink: tuple[Operator, ...], output: list[str], needed: dict[str, type], take: int | None = None
    ) -> Report:
        """Runs a flow into an output. Adds the classes that its records may have to `needed`."""
        refuse_nesting()
        with LOCK, meeting_classes() as met:
            self._fill_caches(flow)
            planner, session = Planner(flow, sink), shared()
            arguments = [planner.flag(take, self._checkpoint and os.urandom(16)), *output]
            for name, source in planner.inputs.items():
                paths = source.paths if isinstance(source, Files) else [source.on(self._cluster) + "/"]
                arguments += [f"--input={name}={path}" for path in paths]
                met.update(getattr(source, "classes", {}))
            path = session.path("job") + ".plan"
            try:
                return self._run_plan(path, Plan(planner.steps), met, arguments)
            finally:
                needed.update(met)
                discard(path)

    def _run_plan(self, path: str, plan: Plan, needed: dict[str, type], arguments: list[str]) -> Report:
        if self._is_attached:
            open(path, "wb").close()
            return self._run([*arguments, path], attached.of_plan(plan))
        # An interpreter of a job may import this module, and lacks cloudpickle.
        from gristmill._client import shipping

        large = shipping.write(path, plan.steps, needed, is_local=not self._cluster)
        if not self._cluster:
            # The caller has run the same code without a sandbox already.
            return self._run([*flags(sandbox="off", attempts=1, timeout=0, resident=True), *arguments, path])
        modules = shared().path("modules")
        shipping.link_modules(modules)
        try:
            return self._run([*flags(file=large), *arguments, path], variables={"PYTHONPATH": modules})
        finally:
            shutil.rmtree(modules)

    def _run(self, arguments: Sequence[str], serve: attached.Serve | None = None, variables: Mapping[str, str] | None = None) -> Report:
        """Runs a job from the arguments of `run python` or `submit python`."""
        checkpoint = self._checkpoint and os.path.join(self._checkpoint, str(next(self._actions)))
        arguments = [*self._flags, *flags(raises=True, checkpoint=checkpoint), *arguments]
        with LOCK, Progress(self._shows_progress and not serve) as progress:
            if self._cluster:
                return self._cluster.run(arguments, progress, variables or {})
            if not any("://" in argument for argument in arguments):
                return shared().run(arguments, progress, serve)
            # The credentials of buckets are variables, which may have changed since the shared session began.
            session = Session()
            try:
                return session.run(arguments, progress, serve)
            finally:
                session.close()


def refuse_nesting() -> None:
    if state.is_supervised and not state.task:
        raise RuntimeError("a job file cannot start jobs; start a script that uses Datasets with python")
    # The job of another thread has the lock.
    with LOCK:
        if state.task:
            raise RuntimeError("a function of a job cannot start another job; collect that Dataset first, or join it")


# The places that were chosen, as a stack. Jobs run at the last one.
PLACES: list[Place] = []
CLUSTERS: dict[tuple[str, ...], Cluster] = {}


def current() -> Place:
    return PLACES[-1] if PLACES else Place(None, flags(python=sys.executable), True, os.environ.get("GRISTMILL_IN_PROCESS") == "1")


def chosen(place: Place) -> Place:
    PLACES.append(place)
    return place


def local(
    *,
    threads: int | None = None,
    memory: int | str | None = None,
    temp_dir: str | os.PathLike[str] | None = None,
    checkpoint: str | os.PathLike[str] | None = None,
    skip_bad_records: int | None = None,
    progress: bool = True,
) -> Place:
    """Run jobs on this machine, which is the default. The arguments are the flags of `gristmill run`."""
    own = flags(python=sys.executable, threads=threads, memory=memory, temp_dir=temp_dir, skip_bad_records=skip_bad_records)
    return chosen(Place(None, own, progress, os.environ.get("GRISTMILL_IN_PROCESS") == "1", checkpoint))


def in_process(*, memory: int | str | None = None, skip_bad_records: int | None = None) -> Place:
    """Call the functions of jobs in this interpreter, for tests, coverage and debuggers. Results are the same."""
    return chosen(Place(None, flags(python=sys.executable, memory=memory, skip_bad_records=skip_bad_records), False, True))


def connect(
    context: str | None = None,
    *,
    at: str | None = None,
    python: str | None = None,
    priority: int | None = None,
    require: Sequence[str] = (),
    skip_bad_records: int | None = None,
    progress: bool = True,
) -> Place:
    """Run jobs on the cluster of a context of the command line, or `at` an address. Paths then name files in its store.

    Workers get the packages of this virtual environment, unless `python` names an interpreter of their own.
    """
    address = tuple(flags(context=context, at=at))
    with LOCK:
        if address not in CLUSTERS or not CLUSTERS[address].janitor.is_alive():
            CLUSTERS[address] = Cluster(address)
    python = python or (sys.executable if sys.prefix != sys.base_prefix else "python{}.{}".format(*sys.version_info))
    own = flags(python=python, priority=priority, require=list(require), skip_bad_records=skip_bad_records)
    return chosen(Place(CLUSTERS[address], own, progress))
