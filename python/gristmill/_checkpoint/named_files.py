"""Hashes the files and folders that a function names in `depends_on`.

Only their content counts, so they may be touched or moved. A process reads a file again only if its
status has changed.
"""

from __future__ import annotations

import errno
import functools
import os
import stat
import time
from typing import Iterable, Iterator, NamedTuple

from gristmill._checkpoint import source_files

# Maximum files below one path, and maximum files whose digests are remembered.
MAX_FILES = 100_000
# A file that changed more recently could change again without getting a later timestamp.
SETTLED_SECONDS = 2.0
# The digest of the statuses that each path had in the last action that named it, and the number of
# changes that later actions have found.
last_statuses: dict[str, str] = {}
change_count = 0


class Status(NamedTuple):
    path: str
    inode: int
    size: int
    modified_ns: int
    changed_ns: int

    @classmethod
    def of(cls, path: str, status: os.stat_result) -> Status:
        return cls(path, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns)


def status_of(path: str) -> Status:
    try:
        status = os.stat(path)
    except FileNotFoundError:
        reason = (
            "depends_on names a file that is missing; "
            "it is read on this machine, even if the job runs on a cluster"
        )
        raise FileNotFoundError(errno.ENOENT, reason, path) from None

    if not stat.S_ISREG(status.st_mode):
        raise ValueError(f"depends_on takes regular files and folders, and {path} is neither")
    return Status.of(path, status)


def statuses_below(path: str) -> Iterator[Status]:
    files = source_files.files_below(os.path.abspath(path), max_files=MAX_FILES)
    if len(files) > MAX_FILES:
        raise ValueError(
            f"depends_on takes at most {MAX_FILES} files in a folder, and {path} has more; "
            "name a file that changes with them, such as their index"
        )
    return map(status_of, files)


def check(paths: Iterable[str]) -> None:
    """Raises an error if a path is missing. Counts the paths that changed since the last action."""
    global change_count
    for path in map(os.path.abspath, paths):
        statuses = ascii(list(statuses_below(path)))
        digest = source_files.digest(statuses.encode())
        if last_statuses.get(path, digest) != digest:
            change_count += 1
        last_statuses[path] = digest


def digests_of(paths: Iterable[str]) -> list[str]:
    """The digest of each path, in an order that does not depend on how they are written."""
    absolute_paths = set(map(os.path.abspath, paths))
    return [digest_of(path) for path in sorted(absolute_paths)]


def digest_of(path: str) -> str:
    contents = []
    for status in statuses_below(path):
        contents.append((os.path.relpath(status.path, path), digest_of_content(status)))
    return source_files.digest(ascii(contents).encode())


def digest_of_content(status: Status) -> str:
    age = time.time() - status.changed_ns / 1e9
    if age > SETTLED_SECONDS:
        return remembered_digest(status)
    return source_files.digest_of_file(status.path)


@functools.lru_cache(maxsize=MAX_FILES)
def remembered_digest(status: Status) -> str:
    return source_files.digest_of_file(status.path)
