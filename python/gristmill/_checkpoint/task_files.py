"""The log of the files that a job's functions have used, by which its saved tasks become stale.

Interpreters append a line of JSON when a function first uses a file, and so before its task is
saved. The next run checks all lines. If a file has changed, it starts a new log, whose first line
gives all tasks new fingerprints.
"""

from __future__ import annotations

import contextlib
import json
import os
from typing import Callable

from gristmill._checkpoint import file_states, source_files
from gristmill._checkpoint.file_states import Entry, Roots

# The log's name, as in runners/src/python/interpreter/opened.rs.
NAME = ".opened"
# The kind of a line that says that a function has written a file. Its reads of that file in the
# same interpreter and job then do not count.
WRITTEN = "written"
ANY_FUNCTION = "*"
# Stands for a line that may have named any file. Having no kind, it is never current.
DAMAGED = ("", "of a damaged line", "")
# Maximum lines that an interpreter remembers, so as not to repeat them.
MAX_REMEMBERED = 100_000
# Maximum changed files that the first line names.
MAX_NAMED = 100
# A log is rewritten if it has this many lines more than twice those that matter.
MAX_SPARE_LINES = 1000


class Log:
    def __init__(self, path: str) -> None:
        self.path = path
        # Takes the lines in place of the file, once a job file is loaded.
        self.send: Callable[[bytes], None] | None = None
        self.writer = os.urandom(4).hex()
        self.lines: set[tuple[str, Entry]] = set()

    def add(self, function: str, entry: Entry) -> None:
        if (function, entry) in self.lines:
            return
        if len(self.lines) >= MAX_REMEMBERED:
            self.lines.clear()
        self.lines.add((function, entry))

        line = line_of(self.writer, function, entry)
        if self.send:
            return self.send(line)
        with open(self.path, "ab", buffering=0) as file:
            file.write(line)


def line_of(writer: str, function: str, entry: Entry) -> bytes:
    # The newline comes first, to end a line that a crash has torn.
    return b"\n" + json.dumps([writer, function, *entry]).encode()


def add_to_tasks(path: str, tasks: dict[str, dict[str, str]], roots: Roots) -> None:
    """Checks the log, and makes the results of `fingerprints.of_functions` depend on it."""
    changes = check(path, roots)
    if not changes:
        return

    tasks["dependencies"].update(changes)
    for name, fingerprint in tasks["fingerprints"].items():
        parts = fingerprint, sorted(changes.items())
        tasks["fingerprints"][name] = source_files.digest(ascii(parts).encode())


def check(path: str, roots: Roots) -> dict[str, str]:
    """Returns a random mark for the last change of each file that has ever changed."""
    try:
        changes, entries, line_count = read(path)
    except OSError:
        return {}

    changed = [entry[1] for entry in entries if not roots.is_current(entry)]
    if not changed:
        if line_count > 2 * len(entries) + MAX_SPARE_LINES:
            rewrite(path, changes, entries)
        return changes

    for name in changed[:MAX_NAMED]:
        label = f"the file {file_states.shown(name)}".encode("utf-8", "replace").decode()
        changes.pop(label, None)
        changes[label] = os.urandom(8).hex()
    changes = dict(list(changes.items())[-MAX_NAMED:])
    rewrite(path, changes, [])
    return changes


def rewrite(path: str, changes: dict[str, str], entries: list[Entry]) -> None:
    lines = b"".join(line_of("", "", entry) for entry in entries)
    # Write before truncating. An empty log would give tasks their first fingerprints again.
    with open(path, "r+b") as file:
        file.write(json.dumps(changes).encode() + lines)
        file.truncate()


def read(path: str) -> tuple[dict[str, str], list[Entry], int]:
    """The changes, the entries that count, and the number of lines."""
    changes: dict[str, str] = {}
    used: list[tuple[str, str, Entry]] = []
    written = set()
    with open(path, "rb") as file:
        with contextlib.suppress(ValueError, TypeError):
            changes = dict(json.loads(file.readline().strip() or b"{}"))

        for line in file:
            try:
                writer, function, kind, name, state = map(str, json.loads(line))
            except (ValueError, TypeError):
                used.append(("", "", DAMAGED))
                continue

            if kind == WRITTEN:
                written.add((writer, function, name))
            else:
                used.append((writer, function, (kind, name, state)))

    entries = set()
    opened = {name for _, _, (kind, name, _) in used if kind != file_states.STATUS}
    for writer, function, (kind, name, state) in used:
        is_written = not written.isdisjoint(
            [(writer, function, name), (writer, ANY_FUNCTION, name)]
        )
        is_superseded = kind == file_states.STATUS and name in opened
        if not (is_written or is_superseded):
            entries.add((kind, name, state))
    return changes, sorted(entries), len(used) + len(written)
