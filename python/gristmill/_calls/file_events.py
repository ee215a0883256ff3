"""Passes what Python does with files to the `Observer` of the running job.

An audit hook sees what is opened, listed and written. `os.stat`, behind `os.path.exists` and its
kin, has no audit event, so it is wrapped while a job runs. Native code is seen by neither, but
Polars passes each path through `os.path.expanduser`, which is wrapped too.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import os
import sys
import types
import urllib.parse
from typing import Any, Callable, Iterable, Iterator, Optional, Tuple

from gristmill._checkpoint import observer, observing
from gristmill._checkpoint.file_states import CONTENT, DATABASE, MATCHES, NAMES, STATUS
from gristmill._checkpoint.observer import MADE, REMOVED, THREAD, Given, Observer
from gristmill._checkpoint.openers import package_of
from gristmill._checkpoint.task_files import WRITTEN
from gristmill._task.frames import Up
from gristmill._task.streams import Streams

# The kind of use and the path, or None if an event concerns no file.
Use = Optional[Tuple[str, Any]]
WRITING_FLAGS = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_APPEND
STAT = os.stat
EXPAND_USER = os.path.expanduser
# In the calling program: the misses that each `lru_cache` had when its last job ended, by `id`.
MISSES: dict[int, int] = {}


def use_of_open(path: Any, _: object, flags: int) -> Use:
    return (WRITTEN if flags & WRITING_FLAGS else CONTENT), path


def use_of_database(database: Any) -> Use:
    path = os.fsdecode(database)
    if path.startswith("file:"):
        path = urllib.parse.unquote(urllib.parse.urlsplit(path).path)
    return None if path in ("", ":memory:") else (DATABASE, path)


def use_of_pattern(pattern: Any, _: bool, folder: Any = None, *__: object) -> Use:
    return MATCHES, os.path.join(os.fsdecode(folder or ""), os.fsdecode(pattern))


# The arguments of the events are listed in Python's manual, in the "Audit events table".
USES: dict[str, Callable[..., Use]] = {
    "open": use_of_open,
    # Only an extension module has a file here.
    "import": lambda _, path, *__: (CONTENT, path),
    "ctypes.dlopen": lambda name: (CONTENT, name) if os.sep in os.fsdecode(name) else None,
    "sqlite3.connect": use_of_database,
    "os.listdir": lambda path: (NAMES, path or os.curdir),
    "os.scandir": lambda path: (NAMES, path or os.curdir),
    "glob.glob/2" if sys.version_info >= (3, 10) else "glob.glob": use_of_pattern,
    "pathlib.Path.glob": lambda folder, pattern: (MATCHES, os.path.join(folder, pattern)),
    "pathlib.Path.rglob": lambda folder, pattern: (MATCHES, os.path.join(folder, "**", pattern)),
    # A path is relative to a descriptor, unless that is -1.
    "os.rename": lambda _, target, __, folder: (WRITTEN, target) if folder == -1 else None,
    "os.mkdir": lambda path, _, folder: (MADE, path) if folder == -1 else None,
    "os.remove": lambda path, folder: (REMOVED, path) if folder == -1 else None,
}


def hook(event: str, arguments: tuple[Any, ...]) -> None:
    if event in USES and observing.observer and not THREAD.is_busy:
        report(USES[event], arguments, sys._getframe().f_back)


class ObservedStat:
    """Like `os.stat`, and unlike a function, it does not become a method in a class."""

    def __init__(self) -> None:
        functools.update_wrapper(self, STAT)

    def __call__(self, path: Any, **options: Any) -> os.stat_result:
        if observing.observer and not THREAD.is_busy and options.get("dir_fd") is None:
            report(lambda: (STATUS, path), (), sys._getframe().f_back)
        return STAT(path, **options)


OBSERVED_STAT = ObservedStat()


@functools.wraps(EXPAND_USER)
def observed_expand_user(path: Any) -> Any:
    expanded = EXPAND_USER(path)
    caller = sys._getframe().f_back
    if observing.observer and not THREAD.is_busy and is_reader_of_polars(caller):
        with observer.unobserved():
            uses = uses_of_source(os.fsdecode(expanded))
        for use in uses:
            report(lambda *found: found, use, caller)
    return expanded


def is_reader_of_polars(frame: types.FrameType | None) -> bool:
    while frame and package_of(frame) == "polars":
        if frame.f_code.co_name.startswith(("read_", "scan_")):
            return True
        frame = frame.f_back
    return False


def uses_of_source(source: str) -> list[tuple[str, str]]:
    """`source` is a file, a folder, a pattern or a URL."""
    if "://" in source:
        return []
    if os.path.isdir(source):
        source = os.path.join(source, "**")
    elif os.path.exists(source) or not glob.has_magic(source):
        return [(CONTENT, source)]
    return [(MATCHES, source), *((CONTENT, path) for path in glob.glob(source, recursive=True))]


def replace_stat(old: object, new: object) -> None:
    # Up to Python 3.10, `pathlib` has its own reference.
    for owner in (os, getattr(sys.modules.get("pathlib"), "_NormalAccessor", None)):
        if getattr(owner, "stat", None) is old:
            setattr(owner, "stat", new)  # noqa: B010


def report(
    use_of: Callable[..., Use], arguments: tuple[Any, ...], frame: types.FrameType | None
) -> None:
    try:
        use = use_of(*arguments)
        if not use:
            return
        kind, path = use
        path = os.fsdecode(path)
    except (TypeError, ValueError):
        # It is a descriptor, or the operation is about to raise this error itself.
        return

    current = observing.observer
    if current and path:
        with observer.unobserved():
            current.see(kind, path, frame)


@functools.lru_cache(maxsize=1)
def add_hook() -> None:
    """Python cannot remove a hook again."""
    sys.addaudithook(hook)
    for functions in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks):
        if STAT in functions:
            functions.add(OBSERVED_STAT)


def begin(log: str | None) -> Observer:
    """Observes until `end`, or until the next `begin`. For `log`, see `Observer`."""
    end()
    add_hook()
    started = Observer(log)
    replace_stat(STAT, OBSERVED_STAT)
    if os.path.expanduser is EXPAND_USER:
        os.path.expanduser = observed_expand_user
    observing.observer = started
    return started


def end() -> None:
    observing.observer = None
    replace_stat(OBSERVED_STAT, STAT)
    if os.path.expanduser is observed_expand_user:
        os.path.expanduser = EXPAND_USER


def end_loading(streams: Streams) -> str:
    """For a job file: returns the log so far, and sends further lines to the program."""
    started = observing.observer
    assert started and started.log, "`begin` comes first"
    started.watch(())

    def send(line: bytes) -> None:
        # The frames of a forked child would interleave with its parent's.
        if streams.owner == os.getpid():
            streams.write(Up.NOTE, b"\0", line)

    started.log.send = send
    with open(started.log.path, errors="replace") as file:
        return file.read()


def outdate_instances() -> None:
    """Has the next job build its classes anew, even those with `keep`."""
    from gristmill._calls.actor import KEPT

    for actor in KEPT.values():
        actor.instance = "outdated"


@contextlib.contextmanager
def in_calling_program(log: str | None, functions: Iterable[Given]) -> Iterator[None]:
    """Observes a job of `in_process`.

    Empties the caches that the program has filled unobserved, or from a file that has changed.
    """
    has_changed = observer.forget_changed()
    if has_changed:
        outdate_instances()

    started = begin(log)
    try:
        started.watch(functions)
        caches = started.caches()
        for cache in caches:
            if has_changed or cache.cache_info().misses != MISSES.get(id(cache), 0):
                cache.cache_clear()

        yield
        MISSES.update((id(cache), cache.cache_info().misses) for cache in caches)
    finally:
        end()
