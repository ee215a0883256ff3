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
from itertools import compress, repeat
from typing import Any, Iterator

# Not `io.BufferedIOBase` itself, which is abstract, and so would hash the class of each object.
BUFFERED = (io.TextIOWrapper, io.BufferedIOBase.__mro__[1])
GENERATIONS = 3

# The file objects that were found, and the descriptors that were open at that time.
found: list[weakref.ref[io.IOBase]] = []
searched_for: dict[int, int] = {}
# The file objects, while the collector runs.
spared: list[io.IOBase | None] = []


def flush() -> None:
    for file in find():
        # Another thread may have closed it meanwhile.
        with contextlib.suppress(ValueError):
            file.flush()


def find() -> list[io.IOBase]:
    """The objects that buffer writes to a regular file. Call it before `gc.freeze` hides any."""
    global found, searched_for
    descriptors = descriptors_for_writing()
    known: list[Any] = [reference() for reference in found]
    files = {id(file): file for file in known if descriptor_of(file) in descriptors}

    # A file that was closed may have been opened again under the same descriptor.
    was_closed = len(files) < len(known)
    new = {n for n, inode in descriptors.items() if was_closed or searched_for.get(n) != inode}
    wanted = new.difference(map(descriptor_of, files.values()))

    # A new file is mostly among the few young objects, and its wrappers are younger still.
    for generation in range(GENERATIONS):
        if not wanted:
            break
        for file in buffers_in(generation):
            descriptor = descriptor_of(file)
            if descriptor in descriptors:
                files[id(file)] = file
                wanted.discard(descriptor)

    found = list(map(weakref.ref, files.values()))
    searched_for = descriptors
    if found and spare_files not in gc.callbacks:
        gc.callbacks.append(spare_files)
    return list(files.values())


def buffers_in(generation: int) -> Iterator[io.IOBase]:
    objects = gc.get_objects(generation)
    classes = map(type, objects)
    return compress(objects, map(issubclass, classes, repeat(BUFFERED)))


def spare_files(phase: str, _: object) -> None:
    """Keeps the files alive during a collection, which finalises its garbage in any order.

    Afterwards each is closed after its owner, and before the file that it wraps.
    """
    spared[:] = [reference() for reference in found] if phase == "start" else []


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
    """None if the file is closed, was freed, or lies elsewhere."""
    try:
        return file.fileno()
    except Exception:
        return None
