"""Where jobs run: on this machine, in this interpreter, or on a cluster."""

from __future__ import annotations

import contextvars
import os
import sys
import threading
from itertools import takewhile
from typing import Iterable, Mapping, NamedTuple, Sequence

from gristmill._client import argument_types
from gristmill._client.checkpoints import Checkpoint
from gristmill._client.cluster import Cluster
from gristmill._client.errors import UsageError
from gristmill._client.paths import Path, check_text, located
from gristmill._client.progress import Progress
from gristmill._client.session import LOCK, Report, Serve, print_notes, request_to_run, session_for
from gristmill._client.stream import Stream
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._script import context, process

VERSION = "python{}.{}".format(*sys.version_info)
MAX_GPUS = 64
NESTED = "a function of a job cannot start another job; collect that Dataset first, or join it"


def flags(**values: object) -> list[str]:
    """Converts keyword arguments to command-line flags.

    None and False are omitted, and a list repeats the flag for each item.
    """
    arguments = []
    for name, value in values.items():
        flag = "--" + name.replace("_", "-")
        items = value if isinstance(value, (list, tuple)) else [value]
        for item in items:
            if item is True:
                arguments.append(flag)
            elif item is not None and item is not False:
                arguments.append(f"{flag}={item}")
    return arguments


class Place:
    """Where jobs run. `local`, `in_process` and `connect` return one.

    A place applies to all later jobs. In a `with` statement, it applies only within the block: to
    that thread or asyncio task, to the threads and pools that work for the main thread's block, and
    to the Datasets created there, whichever thread runs them.

    Examples:
        >>> with gm.local(threads=1):
        ...     gm.from_list([1, 2]).sum()
        3
    """

    def __init__(
        self,
        cluster: Cluster | None,
        flags_: list[str],
        progress: bool,
        is_attached: bool = False,
        checkpoint: Path | None = None,
        retry_failed: bool = True,
        save_arguments: bool = True,
        seed: int | None = None,
        gpus: Sequence[str] | None = None,
    ) -> None:
        self._gpus = gpus
        self._seed = None if seed is None else argument_types.integer("seed", seed)
        self._cluster = cluster
        self._flags = flags_
        self._shows_progress = progress
        self._is_attached = is_attached
        self._was_entered = False
        # Whether the notes of its jobs are dropped.
        self._is_quiet = False
        # Whether its jobs look for state that nobody has declared. `check` shows its effect.
        self._watches_state = True
        # The environment variables that a cluster gives to the functions.
        self._variables: dict[str, str] = {}

        self._checkpoint: Checkpoint | None = None
        if checkpoint:
            if not cluster and "://" in os.fsdecode(checkpoint):
                raise ValueError(
                    "a checkpoint on one machine is a local folder; for a bucket, use gm.connect"
                )
            folder = os.fsdecode(checkpoint) if cluster else absolute(checkpoint)
            self._checkpoint = Checkpoint(folder, cluster, retry_failed, save_arguments)

        # For a cluster. `_detaches`: whether writes return as soon as they are submitted.
        # `_unchecked`: the required worker capabilities, or None once `_checked` has verified the
        # Python version of those workers.
        self._detaches = False
        self._unchecked: list[str] | None = None
        # The user's name for its jobs on a cluster.
        self._name: str | None = None

    def __enter__(self) -> Place:
        # Creating the place selected it globally, since it could not know that a `with` statement
        # would follow. Undo that.
        if not self._was_entered and self in PLACES:
            PLACES.remove(self)

        within = WITHIN.get()
        if not self._was_entered:
            within = tuple(place for place in within if place is not self)
        WITHIN.set((*within, self))
        self._was_entered = True
        block = Block(self, WITHIN.get(), threading.current_thread(), set(threading.enumerate()))
        OPEN.append(block)
        return self

    def __exit__(self, *_: object) -> None:
        blocks = [block for block in OPEN if block.place is self]
        in_this_thread = [block for block in blocks if block.thread is threading.current_thread()]
        if in_this_thread:
            OPEN.remove(in_this_thread[-1])
        elif blocks:
            OPEN.remove(blocks[-1])

        within = WITHIN.get()
        depths = [depth for depth, place in enumerate(within) if place is self]
        if depths:
            WITHIN.set(within[: depths[-1]])

    def _gpu_ids(self) -> list[str]:
        return visible_gpus() if self._gpus is None else list(self._gpus)

    def _checked(self) -> Cluster | None:
        """Returns the cluster after checking its workers' Python version.

        Pickled functions run only in the version that pickled them.
        """
        if self._cluster and self._unchecked is not None:
            self._cluster.check_python(VERSION, self._unchecked)
            self._unchecked = None
        return self._cluster

    def _run(
        self,
        arguments: Sequence[str],
        serve: Serve | None = None,
        state: object = None,
        is_serial: bool = False,
        stream: Stream | None = None,
    ) -> Report:
        """Runs a job from the arguments of `run python` or `submit python`. Resident interpreters
        are reused while `state` is unchanged.

        With a `stream`, it only starts the job, and the report is empty.
        """
        place_flags = self._flags
        if is_serial:
            place_flags = [flag for flag in self._flags if not flag.startswith("--threads=")]
            place_flags.append("--threads=1")

        arguments = [*place_flags, "--raises", *arguments]
        check_text(arguments)
        shows_progress = self._shows_progress and not serve
        with LOCK, Progress(shows_progress, self._is_quiet) as progress:
            report: Report = {}
            if self._cluster and stream:
                request = self._cluster.request_to_stream(arguments, stream.chunks)
                session = self._cluster.spare()
                stream.start(session, request, progress, self._cluster.checked)
            elif self._cluster:
                report = self._cluster.run(arguments, progress)
            else:
                session = session_for(arguments)
                if state:
                    session.prepare((state, self._flags))
                if stream:
                    request = request_to_run([f"--deliver={stream.chunks}", *arguments])
                    stream.start(session, request, progress, print_notes)
                else:
                    report = session.run(arguments, progress, serve)
        return {**report, **progress.measurements()}


def refuse_nesting() -> None:
    if context.CALL.get():
        raise RuntimeError(NESTED)

    if process.is_supervised and not context.running:
        raise RuntimeError(
            "a job file cannot start jobs; start a script that uses Datasets with python"
        )

    # Wait for the lock, which any other thread's job holds while it runs. After that, `running` can
    # only refer to this thread's own job.
    with LOCK:
        if context.running:
            raise RuntimeError(NESTED)


class Block(NamedTuple):
    """A `with` statement that has not ended."""

    place: Place
    # The places of the blocks that enclose it, and its own.
    within: tuple[Place, ...]
    thread: threading.Thread
    # The threads that were alive when the block was entered.
    earlier: set[threading.Thread]


OPEN: list[Block] = []
# The modules whose threads take work from other threads.
POOLS = ("concurrent.futures.thread", "multiprocessing.pool")
# Places selected globally, and places selected within the `with` statements of this thread or
# asyncio task. The last one wins.
PLACES: list[Place] = []
WITHIN: contextvars.ContextVar[tuple[Place, ...]] = contextvars.ContextVar("places", default=())
# The latest connection for each address. Later places reuse it, with its caches and warm
# interpreters.
CLUSTERS: dict[tuple[str, ...], Cluster] = {}


def current(created_within: Iterable[Sequence[Place]] = ()) -> Place:
    """Returns the place for an action in this thread.

    `created_within` has, for each flow of the Dataset, the places that were active when it was
    created (see `within`), newest first.
    """
    thread = threading.current_thread()
    blocks = list(OPEN)
    places: Sequence[Place] = WITHIN.get()
    if blocks and not places:
        for candidates in created_within:
            if any(block.place in candidates for block in blocks):
                places = candidates
                break

    if blocks and not places:
        places = inherited_by(thread, blocks)

    places = places or PLACES[-1:]
    if places:
        return places[-1]

    is_attached = os.environ.get("GRISTMILL_IN_PROCESS") == "1"
    place_flags = flags(python=sys.executable)
    return Place(cluster=None, flags_=place_flags, progress=True, is_attached=is_attached)


def inherited_by(thread: threading.Thread, blocks: list[Block]) -> Sequence[Place]:
    """The place of a thread that works for the `with` statement of another thread, if it does.

    Python does not record who has started a thread.
    """
    innermost = blocks[-1]
    is_only_one = all(block.place in innermost.within for block in blocks)

    # Such a thread belongs to a library such as DuckDB.
    is_native = isinstance(thread, threading._DummyThread)
    has_one_owner = len({block.thread for block in blocks}) == 1
    if is_native and has_one_owner:
        return [innermost.place]

    is_newer = any(thread not in block.earlier for block in blocks)
    is_of_pool = getattr(getattr(thread, "_target", None), "__module__", None) in POOLS
    is_of_main = innermost.thread is threading.main_thread()
    if is_only_one and is_of_main and (is_newer or is_of_pool):
        return [innermost.place]

    if is_newer:
        raise UsageError(
            "this thread began during the `with` statement of another thread or asyncio task, and "
            "may or may not work for it; write `with place:` in this thread too",
            code=2,
        )
    return []


def within() -> tuple[Place, ...]:
    return WITHIN.get()


def select(place: Place) -> Place:
    if WITHIN.get():
        WITHIN.set((*WITHIN.get(), place))
    else:
        PLACES.append(place)
    return place


def visible_gpus() -> list[str]:
    ids = os.environ.get("CUDA_VISIBLE_DEVICES", "").replace(",", " ").split()
    # CUDA ignores all from the first invalid id on. People write -1 to hide all GPUs.
    return list(takewhile(lambda name: not name.startswith("-"), ids))


def gpu_ids(gpus: int | Sequence[int | str]) -> list[str]:
    """A number counts within `CUDA_VISIBLE_DEVICES`, if that is set."""
    if isinstance(gpus, str):
        raise argument_types.wrong_type("gpus", "a number, or a list of ids", gpus)
    if isinstance(gpus, Iterable):
        return list(map(str, gpus))

    count = argument_types.integer("gpus", gpus)
    is_restricted = "CUDA_VISIBLE_DEVICES" in os.environ
    ids = visible_gpus() if is_restricted else list(map(str, range(MAX_GPUS)))
    if not 0 <= count <= len(ids):
        reason = ", as CUDA_VISIBLE_DEVICES has no more" if is_restricted else ""
        raise ValueError(f"gpus must be from 0 to {len(ids)}{reason}, not {count}")
    return ids[:count]


def absolute(path: Path) -> str:
    local_path = located(argument_types.path_string(path))
    return os.path.abspath(local_path)


@without_our_frames
def local(
    *,
    threads: int | None = None,
    gpus: int | Sequence[int | str] | None = None,
    memory: int | str | None = None,
    temp_dir: Path | None = None,
    checkpoint: Path | None = None,
    retry_failed: bool = True,
    save_arguments: bool = True,
    seed: int | None = None,
    skip_bad_records: int | None = None,
    progress: bool = True,
) -> Place:
    """Runs jobs on this machine, which is the default.

    Args:
        threads: The number of tasks and interpreters at a time. By default one for each CPU.
        gpus: The GPUs for functions with `num_gpus`: their number, or a list of their ids. By
            default those of `CUDA_VISIBLE_DEVICES`.
        memory: The limit for the data that the engine holds, such as "2GiB". More is spilled to
            disk. By default half of all memory.
        temp_dir: The folder for spilled data. By default `TMPDIR`.
        checkpoint: A folder that keeps finished work, so that the next run repeats only what is
            missing or has changed.
        retry_failed: Whether the calls that have failed in an earlier run with this checkpoint are
            tried again. With False, a saved task or batch keeps its skipped records and nulls.
        save_arguments: Whether the checkpoint keeps what each call has read, for `read_calls`, and
            whether a running job shows its latest answers.
        seed: Makes the numbers that functions draw from `random` and `numpy.random` the same in
            every action and run, wherever the job runs.
        skip_bad_records: How many records a job may skip: those that cannot be read, and those of
            `on_error="skip"`.
        progress: Whether a terminal or Jupyter shows the progress.

    Examples:
        >>> with gm.local(threads=2, memory="1GiB", checkpoint="kept"):
        ...     words = gm.read_text("examples/books").flat_map(str.split)
        ...     words.filter(lambda word: word == "miller").count()
        12
    """
    place_flags = flags(
        python=sys.executable,
        threads=threads,
        memory=memory,
        temp_dir=absolute(temp_dir) if temp_dir else temp_dir,
        skip_bad_records=skip_bad_records,
    )
    is_attached = os.environ.get("GRISTMILL_IN_PROCESS") == "1"
    place = Place(
        cluster=None,
        flags_=place_flags,
        progress=progress,
        is_attached=is_attached,
        checkpoint=checkpoint,
        retry_failed=retry_failed,
        save_arguments=save_arguments,
        seed=seed,
        gpus=None if gpus is None else gpu_ids(gpus),
    )
    return select(place)


@without_our_frames
def in_process(
    *, memory: int | str | None = None, seed: int | None = None, skip_bad_records: int | None = None
) -> Place:
    """Calls the functions of jobs in this interpreter, for tests, coverage and debuggers. Results
    are the same.

    Args:
        memory: As for `local`.
        seed: As for `local`.
        skip_bad_records: As for `local`.

    Examples:
        >>> seen = []
        >>> with gm.in_process():
        ...     gm.from_list([1, 2]).map(seen.append).count()
        2
        >>> seen
        [1, 2]
    """
    place_flags = flags(python=sys.executable, memory=memory, skip_bad_records=skip_bad_records)
    place = Place(cluster=None, flags_=place_flags, progress=False, is_attached=True, seed=seed)
    return select(place)


def capabilities(require: str | Sequence[str], pool: str | None) -> list[str]:
    if isinstance(require, str):
        words = [require]
    else:
        words = list(argument_types.iterator("require", "a word or a list of words", require))
    if pool:
        words.append(f"pool:{pool}")
    return words


@without_our_frames
def connect(
    context: str | None = None,
    *,
    at: str | None = None,
    tls_ca: Path | None = None,
    name: str | None = None,
    python: str | None = None,
    priority: int | None = None,
    require: str | Sequence[str] = (),
    pool: str | None = None,
    memory: int | str | None = None,
    env: Mapping[str, str] | None = None,
    secrets: str | Sequence[str] = (),
    detach: bool = False,
    network: bool = False,
    checkpoint: Path | None = None,
    retry_failed: bool = True,
    save_arguments: bool = True,
    seed: int | None = None,
    skip_bad_records: int | None = None,
    progress: bool = True,
) -> Place:
    """Runs jobs on a cluster. Paths then name files in its store, or in its attached buckets.

    Each call reads the contexts, logins and tokens anew. The place that it returns keeps that
    cluster and user.

    Args:
        context: The name that `gristmill context add` has given to the cluster. By default the
            current one. Jobs use your login there.
        at: The address of a master, instead of a context. Jobs use your login there, or a token in
            `GRISTMILL_TOKEN`.
        tls_ca: The certificate of the authority that has signed that master's.
        name: What lists and pages call the jobs. By default your script and the action, as in
            "nightly.py: write_parquet".
        python: An interpreter of the workers, such as "python3.12". By default they get the
            packages of your virtual environment.
        priority: From -100 to 100. Among your own jobs, the highest runs first.
        require: Capabilities that the workers must have, such as "gpu".
        pool: The pool of workers that runs the jobs.
        memory: The memory of each task's functions, up to what the workers allow.
        env: Environment variables. They are stored with the job, where users who may read it see
            them. Of your own, only `TZ` is sent.
        secrets: Names of secrets that an administrator has provided. Functions find each in
            `os.environ`, and logs show `***`.
        detach: Whether a write returns once it is submitted. `result_of` finds it again.
        network: Whether functions may use the network, on workers that allow it.
        checkpoint: A folder of the store that keeps the results of calls, for classes and functions
            with options.
        retry_failed: As for `local`.
        save_arguments: As for `local`.
        seed: As for `local`.
        skip_bad_records: As for `local`.
        progress: As for `local`.

    Examples:
        >>> with gm.connect("production", python="python3"):
        ...     gm.from_list(range(1, 101)).sum()
        5050
    """
    if tls_ca:
        tls_ca = absolute(tls_ca)
    address = tuple(flags(context=context, at=at, tls_ca=tls_ca))
    with LOCK:
        is_reusable = address in CLUSTERS and CLUSTERS[address].is_current()
        if not is_reusable:
            CLUSTERS[address] = Cluster(address)

    words = capabilities(require, pool)
    env = argument_types.dictionary("env", env)
    is_in_venv = sys.prefix != sys.base_prefix
    default_python = sys.executable if is_in_venv else VERSION
    place_flags = flags(
        python=python or default_python,
        env=[f"{name}={value}" for name, value in env.items()],
        secret=[secrets] if isinstance(secrets, str) else list(secrets),
        priority=priority,
        require=words,
        task_memory=memory,
        network=network,
        skip_bad_records=skip_bad_records,
    )
    place = Place(
        CLUSTERS[address],
        place_flags,
        progress,
        checkpoint=checkpoint,
        retry_failed=retry_failed,
        save_arguments=save_arguments,
        seed=seed,
    )
    place._name = None if name is None else str(name)
    place._detaches = detach
    place._variables = env
    is_python_path = python and "/" in python
    place._unchecked = None if is_python_path else words
    return select(place)
