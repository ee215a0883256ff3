"""Writes several outputs, and does their common work once.

Each output has a commit of its own. Most can simply be written again after a failure. A new folder
or an append cannot, so it gets a *mark* with the id of its run. The set is complete once each
append, or else the last folder, has that mark with `DONE`. A run that fails takes its appends
back. The next run replaces what else an incomplete one has left.
"""

from __future__ import annotations

import contextlib
import copy
import os
import sys
from dataclasses import dataclass
from typing import Any, Iterator, NamedTuple

from gristmill._client import tables
from gristmill._client.advice import WORDS
from gristmill._client.checkpoints import Checkpoint, digest
from gristmill._client.errors import InputNotFoundError, JobError, OutputExistsError
from gristmill._client.paths import located
from gristmill._client.places import flags
from gristmill._client.session import LOCK, shared
from gristmill._client.stored import Stored
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._codec.classes import Collected
from gristmill._dataset.dataset import Dataset
from gristmill._dataset.sources import from_list
from gristmill._dataset.write import DEFERRED, Write
from gristmill._dataset.write_options import MODES, check_overwrite
from gristmill._plan import sharing
from gristmill._plan.actions import skips_bad_records
from gristmill._plan.nodes import files_of, sources_of

DONE = "-done"
UNDONE = "-undone"
MAX_WRITES = 64


@contextlib.contextmanager
def together() -> Iterator[None]:
    """Runs the writers of a `with` block when that ends. A function that several of their Datasets
    have in common is called once for each row.

    After a failure, each output is whole or untouched. Run the script again to complete the set.

    Examples:
        >>> rows = gm.from_list([3, 8, 5]).map(lambda n: {"n": n, "is_large": n > 4})
        >>> with gm.together():
        ...     large = rows.filter(lambda row: row["is_large"]).write_json("large")
        ...     counts = rows.group_by("is_large").agg(n="count").write_csv("counts")
        >>> large.rows, counts.rows
        (2, 2)
    """
    if DEFERRED.get() is not None:
        yield
        return

    writes: list[Write] = []
    token = DEFERRED.set(writes)
    try:
        yield
    finally:
        DEFERRED.reset(token)
    write_all(writes)


@without_our_frames
def write_all(writes: list[Write]) -> None:
    check(writes)
    outputs = marked_outputs(writes)
    replace_incomplete_run(outputs)
    with sharing_work(writes):
        for write in writes:
            if not (is_new_folder(write) or is_plain_append(write)):
                write.result = write.run()
        write_marked(outputs)


def is_new_folder(write: Write) -> bool:
    return not any(write.options.get(name) for name in (*MODES, "mirror"))


def is_plain_append(write: Write) -> bool:
    return bool(write.options.get("append")) and not write.action.only_new


def check(writes: list[Write]) -> None:
    if len(writes) > MAX_WRITES:
        raise ValueError(f"together takes at most {MAX_WRITES} writers; use partition_by")
    if any(write.action.place._detaches for write in writes):
        raise ValueError("together must wait for its jobs; connect without detach")

    for write in writes:
        place = write.action.place
        paths = [write.output]
        for files in files_of(write.node):
            paths += [
                path if place._cluster else located(path, files.folder) for path in files.paths
            ]

        for other in writes:
            folder = tables.name_of(other.action.place, other.output) + "/"
            is_used = any(f"{tables.name_of(place, path)}/".startswith(folder) for path in paths)
            if other is not write and is_used:
                raise ValueError(
                    f"two writers of a `together` block use {other.folder}, which one of them "
                    "changes; write one after the block"
                )


@contextlib.contextmanager
def sharing_work(writes: list[Write]) -> Iterator[None]:
    """Stores the common results. If a job must read its inputs itself, the writers share their
    calls through a checkpoint instead.
    """
    lasts = [write.node for write in writes]
    common = sharing.shared_by(lasts)
    if len(writes) > 1 and (
        any(map(lists_inputs, writes)) or sharing.would_lose_facts(lasts, common)
    ):
        is_lasting = any(write.action.place._checkpoint for write in writes)
        for write, last in zip(writes, sharing.with_saved_calls(lasts, is_lasting)):
            write.node = last
        with temporary_checkpoints(writes):
            yield
        return

    for write in writes:
        write.action.shared = common
        if write.options.get("overwrite"):
            check_overwrite(write.action.place, write.node, write.folder, common.nodes)
    try:
        yield
    finally:
        common.stored.clear()


def lists_inputs(write: Write) -> bool:
    """Whether its output records the files that it has read, or their bad records."""
    return bool(write.action.only_new) or skips_bad_records(write.action.place)


@contextlib.contextmanager
def temporary_checkpoints(writes: list[Write]) -> Iterator[None]:
    # It deletes its folders when it is freed.
    owner = Stored(Collected())
    for write in writes:
        place = write.action.place
        if place._checkpoint:
            continue

        cluster = place._cluster
        if cluster not in owner.folders:
            with LOCK:
                owner.folders[cluster] = (cluster or shared()).path("calls")
        write.action.place = copy.copy(place)
        write.action.place._checkpoint = Checkpoint(
            owner.folders[cluster], cluster, retries_failed=False, saves_arguments=False
        )
    yield


class Earlier(NamedTuple):
    """The latest run that has written to an output."""

    run: str
    # The version of its first commit.
    version: int
    is_done: bool
    is_undone: bool


@dataclass
class Marked:
    """An output that must not be written twice."""

    write: Write
    # How its marks begin. The id of a run follows.
    prefix: str
    # Its state before this run, if it exists.
    state: dict[str, Any] | None

    def earlier(self) -> Earlier | None:
        commits = commits_with(self.prefix, self.state)
        if not commits:
            return None

        mark = commits[-1]["mark"]
        first = next(commit for commit in commits if run_of(commit["mark"]) == run_of(mark))
        return Earlier(run_of(mark), first["version"], mark.endswith(DONE), mark.endswith(UNDONE))


def commits_with(prefix: str, state: dict[str, Any] | None) -> list[dict[str, Any]]:
    """The marked commits of a table. An output that no job has added to counts as its only one."""
    commits = (state["commits"] or [state]) if state else []
    return [commit for commit in commits if commit.get("mark", "").startswith(prefix + "-")]


def run_of(mark: str) -> str:
    return mark.split("-")[1]


def marked_outputs(writes: list[Write]) -> list[Marked]:
    """New folders, and then appends.

    A folder is replaced only by the same set of outputs, because the others show that it is done.
    Appended rows are replaced only by the same script with the same sources.
    """
    folders = list(filter(is_new_folder, writes))
    appends = list(filter(is_plain_append, writes))
    set_name = digest(sorted(map(name_of, folders + appends)))
    outputs = [Marked(write, set_name, state_of(write)) for write in folders]
    return outputs + [Marked(write, digest_of_sources(write), state_of(write)) for write in appends]


def digest_of_sources(write: Write) -> str:
    script = os.path.basename(getattr(sys.modules["__main__"], "__file__", ""))
    place = write.action.place
    names = set()
    for source in sources_of(write.node):
        if isinstance(source, str):
            names.add(source)
            continue
        for path in source.paths:
            names.add(
                tables.name_of(place, path if place._cluster else located(path, source.folder))
            )
    return digest(script, sorted(names))


def replace_incomplete_run(outputs: list[Marked]) -> None:
    """Lets each write replace what an incomplete run has left in its output."""
    open_runs = set()
    done_runs: set[str] = set()
    for output in outputs:
        earlier = output.earlier()
        if earlier and not earlier.is_done and is_plain_append(output.write):
            open_runs.add(earlier.run)

        marks = [commit["mark"] for commit in commits_with(output.prefix, output.state)]
        marks += [commit.get("mark", "") for commit in (output.state or {}).get("commits", ())]
        done_runs.update(run_of(mark) for mark in marks if mark.endswith(DONE))

    for output in outputs:
        write = output.write
        earlier = output.earlier()
        if not output.state:
            continue

        if is_plain_append(write):
            if earlier and earlier.run in open_runs and not earlier.is_undone:
                since = output.state["version"]
                write.flags += flags(undo_version=earlier.version, since_version=since)
            continue

        is_incomplete = earlier and (earlier.run in open_runs or earlier.run not in done_runs)
        if not is_incomplete or output.state["version"]:
            raise OutputExistsError(f"{write.folder} exists; {WORDS['choose_how_to_write']}")
        write.flags += flags(overwrite=True)


def write_marked(outputs: list[Marked]) -> None:
    run = os.urandom(8).hex()
    try:
        for output in outputs:
            mark = f"{output.prefix}-{run}"
            if output is outputs[-1]:
                mark += DONE
            output.write.result = output.write.run(*flags(set_mark=mark))
    except Exception:
        # The repair may change the sources, and the next run would then not know these rows.
        with contextlib.suppress(JobError):
            for output in filter(lambda output: is_plain_append(output.write), outputs):
                take_back(output, run)
        raise

    for output in outputs[:-1]:
        if is_plain_append(output.write):
            add_mark(output.write, f"{output.prefix}-{run}{DONE}")
            check_not_replaced(output, run)


def take_back(output: Marked, run: str) -> None:
    state = state_of(output.write)
    own = Marked(output.write, output.prefix, state).earlier()
    if state and own and own.run == run:
        undoing = flags(undo_version=own.version, since_version=state["version"])
        add_mark(output.write, f"{output.prefix}-{run}{UNDONE}", *undoing)


def check_not_replaced(output: Marked, run: str) -> None:
    """A second run at the same time takes this one for incomplete."""
    commits = commits_with(output.prefix, state_of(output.write))
    own = [index for index, commit in enumerate(commits) if run_of(commit["mark"]) == run]
    if own and any(commit["action"] == "redo" for commit in commits[own[0] + 1 : own[-1]]):
        raise JobError(
            f"another run of this script has replaced the rows that this one has added to "
            f"{output.write.folder}; run only one at a time"
        )


def name_of(write: Write) -> str:
    return tables.name_of(write.action.place, write.output)


def state_of(write: Write) -> dict[str, Any] | None:
    try:
        return tables.state_of(write.action.place, write.output)
    except InputNotFoundError:
        return None


def add_mark(write: Write, mark: str, *more_flags: str) -> None:
    """Commits no rows."""
    nothing: Dataset[Any] = from_list([])
    action = nothing._action()
    action.place = copy.copy(write.action.place)
    action.place._checkpoint = None
    output = flags(output=write.output, output_format=write.format, append=True, set_mark=mark)
    nothing._run(action, write.sink, output=[*output, *more_flags])
