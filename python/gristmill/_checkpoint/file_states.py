"""The state of a file that a function has used, and the name under which a checkpoint stores it.

Checkpoints hold kinds, names and states, so their forms must stay the same across releases.
"""

from __future__ import annotations

import glob
import os
import stat
import sys
from typing import Tuple

from gristmill._checkpoint import named_files, source_files
from gristmill._script import process
from gristmill._script.modules import is_user_file

# The kinds of use. A file was read, or imported.
CONTENT = "content"
SOURCE = "source"
# Only its status was asked for. Native libraries often do so before they open a file unseen.
STATUS = "status"
# SQLite has opened it. To open and close it here would release SQLite's locks.
DATABASE = "database"
# A folder was listed, or a pattern was matched.
NAMES = "names"
MATCHES = "matches"
KINDS = (CONTENT, SOURCE, STATUS, DATABASE, NAMES, MATCHES)

# A kind, a name and a state.
Entry = Tuple[str, str, str]

# A larger file counts by its size and its modification time.
MAX_HASHED_BYTES = 64 << 20
# The hexadecimal digits that are stored of a digest.
STORED_DIGITS = 16
# Separates the label of a root from the rest of a name. No normalised path contains it.
AFTER_ROOT = "//"


class Roots:
    """The folders that may differ between runs, because a project was moved or was shipped."""

    def __init__(self) -> None:
        self.current = os.getcwd()
        search_path = [os.path.abspath(entry) for entry in sys.path]
        user_folders = [folder for folder in search_path if is_user_file(folder + os.sep)]
        numbered = enumerate(dict.fromkeys(user_folders))
        # An archive on the search path is a file like any other.
        self.folders = {str(n): folder for n, folder in numbered if not os.path.isfile(folder)}
        self.folders["."] = self.current
        if process.shipped_folder:
            self.folders["shipped"] = process.shipped_folder

    def name_of(self, path: str, is_relative: bool) -> str:
        """`path` is absolute. `is_relative` says whether the function gave a relative one."""
        if is_relative:
            return os.path.relpath(path, self.current)

        name = path
        for label, folder in self.folders.items():
            if (path + os.sep).startswith(folder + os.sep):
                shorter = label + AFTER_ROOT + path[len(folder) + 1 :]
                if name == path or len(shorter) < len(name):
                    name = shorter
        return name

    def path_of(self, name: str) -> str:
        label, separator, rest = name.partition(AFTER_ROOT)
        if not separator:
            return os.path.join(self.current, name)
        return os.path.join(self.folders.get(label, os.devnull), rest)

    def is_current(self, entry: Entry) -> bool:
        kind, name, state = entry
        return kind in KINDS and state_of(kind, self.path_of(name)) == state


def shown(name: str) -> str:
    return name.rpartition(AFTER_ROOT)[2] or os.curdir


def state_of(kind: str, path: str) -> str:
    try:
        if kind == NAMES:
            return digest_of_names(os.listdir(path))
        if kind == MATCHES:
            return digest_of_matches(path)
        if kind == DATABASE:
            return state_of_database(path)
        return state_of_file(kind, path)
    except (OSError, ValueError) as error:
        return type(error).__name__


def state_of_file(kind: str, path: str) -> str:
    status = os.stat(path)
    if not stat.S_ISREG(status.st_mode):
        return stat.filemode(status.st_mode)[0]
    if (kind == STATUS or status.st_size > MAX_HASHED_BYTES) and not is_shipped(path):
        return f"{status.st_size} {status.st_mtime_ns}"
    if kind == SOURCE:
        return source_files.source_of(path).digest[:STORED_DIGITS]
    return named_files.digest_of_content(named_files.Status.of(path, status))[:STORED_DIGITS]


def is_shipped(path: str) -> bool:
    """Whether a file is a job's own copy, whose modification time is only that of the copying."""
    folder = process.shipped_folder
    return bool(folder) and os.path.realpath(path).startswith(folder + os.sep)


def state_of_database(path: str) -> str:
    """Includes the journals, which hold recent writes. A reader creates only empty ones."""
    journals = [path + ending for ending in ("-journal", "-wal")]
    files = [path, *(file for file in journals if os.path.exists(file) and os.path.getsize(file))]
    return " ".join(state_of_file(STATUS, file) for file in files)


def digest_of_matches(pattern: str) -> str:
    """Leaves out the folder before the first wildcard, which is part of the name."""
    folder = os.path.dirname(pattern)
    while not os.path.isdir(folder):
        folder = os.path.dirname(folder)

    rest = os.path.relpath(pattern, folder)
    matches = glob.glob(os.path.join(glob.escape(folder), rest), recursive=True)
    return digest_of_names([os.path.relpath(match, folder) for match in matches])


def digest_of_names(names: list[str]) -> str:
    listed = sorted(name for name in names if "__pycache__" not in name)
    return source_files.digest(ascii(listed).encode())[:STORED_DIGITS]
