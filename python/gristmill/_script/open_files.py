"""Keeps what functions have written to the files that they leave open.

Such a file lives in an interpreter, where the user's script can neither flush nor close it.
"""

from __future__ import annotations

import contextlib
import gc
import io
import os
import stat
import weakref
from typing import Any

BUFFERED = (io.TextIOWrapper, io.BufferedIOBase)

# The result of the last search for file objects, and the descriptors that were open at that time.
found: list[weakref.ref[io.IOBase]] = []
searched_for: dict[int, int] = {}


def flush() -> None:
    for file in file_objects():
        file.flush()


def file_objects() -> list[io.IOBase]:
    """The objects that buffer writes to a regular file."""
    global found, searched_for
    descriptors = descriptors_for_writing()
    if not descriptors:
        return []

    # A search reads the whole heap, so it is repeated only if a file was opened or closed.
    known: list[Any] = [reference() for reference in found]
    if descriptors == searched_for and all(descriptor_of(file) in descriptors for file in known):
        return known

    # The collector lists no frozen object.
    gc.unfreeze()
    everything = gc.get_objects()
    classes = {cls for cls in set(map(type, everything)) if issubclass(cls, BUFFERED)}
    candidates = [value for value in everything if type(value) in classes]
    files = [file for file in candidates if descriptor_of(file) in descriptors]

    found = list(map(weakref.ref, files))
    searched_for = descriptors
    return files


def descriptors_for_writing() -> dict[int, int]:
    """The inode of each regular file that this process has opened for writing, by descriptor."""
    inodes = {}
    with os.scandir("/proc/self/fd") as entries:
        for entry in entries:
            # Another thread may have closed it.
            with contextlib.suppress(FileNotFoundError):
                # The link's own mode shows how the file was opened.
                if entry.is_file() and entry.stat(follow_symlinks=False).st_mode & stat.S_IWUSR:
                    inodes[int(entry.name)] = entry.stat().st_ino
    return inodes


def descriptor_of(file: io.IOBase) -> int | None:
    """None if the file is closed, was freed, or lies in memory."""
    try:
        return file.fileno()
    except (AttributeError, OSError, ValueError):
        return None
