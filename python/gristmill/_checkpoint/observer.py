"""Decides what depends on the files that the functions of a job with a checkpoint use.

A file counts for the job's tasks (`task_files`), and for the call that has used it. If something
may have kept its content, it also counts for the later calls of all functions that can reach the
same code, even in later jobs of this interpreter. A file that a call writes does not count.
"""

from __future__ import annotations

import contextlib
import functools
import importlib.util
import json
import os
import threading
import time
import types
import weakref
from typing import Any, Hashable, Iterable, Iterator, NamedTuple, Sequence

from gristmill._checkpoint import file_states, guards, openers, source_files, task_files
from gristmill._checkpoint.file_states import (
    CONTENT,
    DATABASE,
    NAMES,
    SOURCE,
    STATUS,
    Entry,
    Roots,
)
from gristmill._checkpoint.observing import BLOCK
from gristmill._checkpoint.openers import Opener, User
from gristmill._checkpoint.task_files import WRITTEN
from gristmill._script import context
from gristmill._script.context import Scope
from gristmill._script.modules import is_user_file

# Two ways to write a file that need a look at it first.
MADE = "made"
REMOVED = "removed"
# Maximum entries of kept files that a saved call lists. More become a block, which is saved once.
MAX_LISTED = 32
NO_FILES = ("/dev/", "/proc/", "/sys/")
# The folder of the packages that are shipped with a job.
WHEELS = "/.wheels/"
# Seconds by which the timestamp of a file may lag the clock.
TIMESTAMP_MARGIN = 0.02


class Thread(threading.local):
    # Whether the observer itself is using files.
    is_busy = False


THREAD = Thread()


@contextlib.contextmanager
def unobserved() -> Iterator[None]:
    THREAD.is_busy = True
    try:
        yield
    finally:
        THREAD.is_busy = False


class Given(NamedTuple):
    """A function of the job."""

    call: object
    arguments: object = None
    has_version: bool = False


class Kept(NamedTuple):
    """Files whose content may have outlasted the call that has read them."""

    # The state of each, by its kind and name.
    states: dict[tuple[str, str], str]
    # The code that has opened them. Once that is gone, so is the content.
    codes: list[weakref.ref[types.CodeType]]
    is_top_level: bool


class Watched:
    """A function of the job, with the kept files that count for its next call."""

    def __init__(self, given: Given) -> None:
        self.given = given
        self.states: dict[tuple[str, str], str] = {}
        # The entries that have become part of a block.
        self.in_blocks: set[Entry] = set()

    @functools.cached_property
    def user(self) -> User:
        return User([self.given.call, self.given.arguments])

    def keep(self, entry: Entry) -> None:
        kind, name, state = entry
        if entry not in self.in_blocks:
            self.states[kind, name] = state


# The kept files of this interpreter, by `Opener.owners`.
KEPT: dict[frozenset[Hashable], Kept] = {}


class Observer:
    def __init__(self, log: str | None) -> None:
        """`log` is the path of the job's `task_files.Log`, if its tasks are saved."""
        self.log = task_files.Log(log) if log else None
        self.roots = Roots()
        self.library_folders = openers.library_folders()
        self.started = time.time() - TIMESTAMP_MARGIN
        self.lock = threading.RLock()

        # The job's functions by `id`. None while the job is being loaded.
        self.functions: dict[int, Watched] | None = None
        # The name and the entries of each block that is not saved yet.
        self.new_blocks: list[tuple[str, str]] = []
        # Whether a saved entry is current.
        self.checked: dict[Entry, bool] = {}
        self.has_noted_change = False

    def watch(self, functions: Iterable[Given]) -> None:
        """Ends the loading. A job file has no saved calls, and gives no functions."""
        self.functions = {}
        for given in functions:
            if not given.has_version or id(given.call) not in self.functions:
                self.functions[id(given.call)] = Watched(given)

        for owners, kept in list(KEPT.items()):
            users = self.users_of(owners)
            is_of_job_file = not self.functions and not kept.is_top_level
            for (kind, name), state in kept.states.items():
                entry = (kind, name, state)
                for function in users:
                    function.keep(entry)
                if is_of_job_file or any(not function.given.has_version for function in users):
                    self.add_to_log("", entry)

    def users_of(self, owners: set[Hashable] | frozenset[Hashable]) -> list[Watched]:
        functions = (self.functions or {}).values()
        return [function for function in functions if function.user.reaches(owners)]

    def caches(self) -> list[Any]:
        """The wrappers of `lru_cache` that the functions without a version reach."""
        functions = (self.functions or {}).values()
        users = [function.user for function in functions if not function.given.has_version]
        return [cache for user in users for cache in user.caches]

    def add_to_log(self, function: str, entry: Entry) -> None:
        if self.log:
            self.log.add(function, entry)

    # Seeing files.

    def see(self, kind: str, given_path: str, frame: types.FrameType | None) -> None:
        path = os.path.abspath(given_path)
        if path.startswith(NO_FILES) or WHEELS in path:
            return
        # The results for most paths are needed only once, so bypass the cache.
        if not is_user_file.__wrapped__(path + os.sep):
            return

        opener = Opener(frame)
        is_read = kind in file_states.KINDS
        if not opener.frames or (is_read and opener.is_bystander):
            return
        if kind in (NAMES, STATUS) and opener.is_search:
            return
        if kind == STATUS and not opener.is_library and guards.is_guard(opener.user_frames):
            return
        if opener.is_library and self.is_of_library(path):
            return

        if opener.is_import and path.endswith((".py", ".pyc")):
            # Fingerprints cover the modules that a job imports when it is loaded.
            if kind != CONTENT or self.functions is None:
                return
            kind = SOURCE
            with contextlib.suppress(ValueError):
                path = importlib.util.source_from_cache(path)

        name = self.roots.name_of(path, is_relative=not os.path.isabs(given_path))
        with self.lock:
            if is_read:
                self.add_read(opener, kind, path, name)
            elif self.is_own(kind, path):
                self.add_written(opener.name, path, name)

    def is_of_library(self, path: str) -> bool:
        current = os.path.join(self.roots.current, "")
        folders = [folder for folder in self.library_folders if not current.startswith(folder)]
        return path.startswith(tuple(folders))

    def is_own(self, kind: str, path: str) -> bool:
        """Whether the job is what makes a file, even if it has another program write that."""
        if kind == MADE:
            return not os.path.lexists(path)
        if kind == REMOVED:
            return os.path.lexists(path) and os.lstat(path).st_mtime >= self.started
        # `NamedTemporaryFile` names its folder.
        return not os.path.isdir(path)

    def add_read(self, opener: Opener, kind: str, path: str, name: str) -> None:
        scope = context.CALL.get()
        if not scope and not opener.is_other_thread:
            scope = context.running
        if scope and is_written_in(scope, path):
            return

        owners = opener.owners()
        if kind == SOURCE:
            owners.update(os.path.splitext(path)[0].split(os.sep)[-2:])
        objects = opener.library_objects()
        users = self.users_of(owners | objects)
        if not users and opener.is_other_thread:
            users = list((self.functions or {}).values())
        if not users and not opener.user_frames and not opener.is_other_thread:
            return

        is_kept = not scope or opener.may_keep([function.user for function in users])
        is_needed = not users or any(not function.given.has_version for function in users)
        if not is_kept and not is_needed:
            return

        entry = (kind, name, file_states.state_of(kind, path))
        if is_needed and self.functions is not None:
            self.add_to_log(opener.name, entry)

        is_job_file = self.functions == {}
        if is_job_file:
            return
        if scope and not is_kept:
            opened_in(scope)[kind, name] = entry[2]
            return

        for function in users:
            owners |= objects & function.user.owners
            function.keep(entry)
        codes = list(map(weakref.ref, opener.codes() if opener.user_frames else ()))
        kept = KEPT.setdefault(frozenset(owners), Kept({}, [], opener.is_top_level))
        # New code may have the ids of code that is gone.
        kept.codes[:] = codes
        kept.states[kind, name] = entry[2]

    def add_written(self, function: str, path: str, name: str) -> None:
        """A function does not depend on a file that it writes, such as a log or a cache."""
        self.forget(function, name)
        scope = context.CALL.get() or context.running
        if scope:
            remove_from(opened_in(scope), name)
            opened_in(scope)[WRITTEN, path] = ""

    def forget(self, function: str, name: str) -> None:
        self.add_to_log(function, (WRITTEN, name, ""))
        for kept in KEPT.values():
            remove_from(kept.states, name)
        for watched in (self.functions or {}).values():
            remove_from(watched.states, name)

    # Telling what a call depends on.

    def files_of_call(self, calls: Sequence[object], scope: Scope) -> tuple[Entry, ...]:
        """The entries of the call of these functions that has just ended in `scope`."""
        functions = [self.functions.get(id(call)) for call in calls] if self.functions else []
        keepers = [function for function in functions if function and function.states]
        if not (keepers or scope.opened):
            return ()

        with self.lock, unobserved():
            own_states = scope.opened or {}
            states = {key: state for key, state in own_states.items() if key[0] != WRITTEN}
            self.drop_changed(states, (STATUS, DATABASE))

            for function in keepers:
                self.drop_changed(function.states, (DATABASE,))
                if len(function.states) > MAX_LISTED:
                    self.make_block(function)
                states.update(function.states)
        return entries_in(states)

    def drop_changed(self, states: dict[tuple[str, str], str], kinds: tuple[str, ...]) -> None:
        """Drops the files that a native library has written."""
        for kind, name, state in entries_in(states):
            if kind in kinds and not self.roots.is_current((kind, name, state)):
                remove_from(states, name)
                self.forget(task_files.ANY_FUNCTION, name)

    def make_block(self, function: Watched) -> None:
        entries = entries_in(function.states)
        text = json.dumps(entries)
        name = source_files.digest(text.encode())
        self.new_blocks.append((name, text))
        function.in_blocks.update((*key, state) for key, state in function.states.items())
        function.states = {(BLOCK, name): ""}

    def take_blocks(self) -> list[tuple[str, str]]:
        with self.lock:
            blocks = self.new_blocks
            self.new_blocks = []
        return blocks

    def reuses(self, entry: Entry) -> bool:
        """Whether the entry of a saved call is current. If so, the job's tasks depend on it."""
        with self.lock, unobserved():
            is_current = self.roots.is_current(entry)
            if is_current:
                self.add_to_log("", entry)
        return is_current


def remove_from(states: dict[tuple[str, str], str], name: str) -> None:
    for kind in file_states.KINDS:
        states.pop((kind, name), None)


def opened_in(scope: Scope) -> dict[tuple[str, str], str]:
    if scope.opened is None:
        scope.opened = {}
    return scope.opened


def is_written_in(scope: Scope, path: str) -> bool:
    """Whether the call has written a file, or has made a folder above it."""
    while scope.opened and path != os.path.dirname(path):
        if (WRITTEN, path) in scope.opened:
            return True
        path = os.path.dirname(path)
    return False


def entries_in(states: dict[tuple[str, str], str]) -> tuple[Entry, ...]:
    """Leaves out the status of a file that was also opened, so that it may be touched."""
    opened = {name for kind, name in states if kind != STATUS}
    return tuple(
        (kind, name, state)
        for (kind, name), state in states.items()
        if kind != STATUS or name not in opened
    )


def forget_changed() -> bool:
    """Forgets the kept files that have changed. If it returns True, their holders must go too."""
    if not KEPT:
        return False

    roots = Roots()
    has_changed = False
    for owners, kept in list(KEPT.items()):
        if kept.codes and not any(code() for code in kept.codes):
            del KEPT[owners]
            continue

        for entry in entries_in(kept.states):
            if not roots.is_current(entry):
                has_changed = True
                remove_from(kept.states, entry[1])
    return has_changed
