"""Looks for the names of fields in the first lines of a local file of JSON.

This only spares the job that would look for them. A name that is not found here is never refused
for that reason.
"""

from __future__ import annotations

import json
import os

from gristmill._client.paths import located
from gristmill._plan.graph import Files
from gristmill._plan.inference import local_files

# Maximum bytes that are read.
START_BYTES = 64 << 10


def names_at_start(files: Files) -> set[str]:
    """Some of the names that the records of a source have."""
    names: set[str] = set()
    given = located(files.paths[0], files.folder)
    path = next((path for path in local_files(given) if is_surely_read(path, given)), None)
    if path is None or files.settings.get("encoding"):
        return names

    try:
        with open(path, "rb") as file:
            lines = file.read(START_BYTES).splitlines()
        for line in lines:
            record = json.loads(line)
            if isinstance(record, dict):
                names.update(record)
    except (OSError, ValueError, RecursionError):
        # The last line is cut, or the file is compressed or has another layout.
        pass
    return names


def is_surely_read(path: str, given: str) -> bool:
    """Whether this is a regular file that the program does not skip as hidden."""
    shared = os.path.commonpath([os.path.abspath(path), os.path.abspath(given)])
    names_below = os.path.abspath(path)[len(shared) :].split(os.sep)
    return os.path.isfile(path) and not any(name.startswith(("_", ".")) for name in names_below)
