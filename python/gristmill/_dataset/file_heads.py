"""Guesses the columns of local files from their first bytes or their footers, without a job.

This is only for display. It reads a bounded amount, and gives up on any unusual file. Plans get
their columns from `_plan/probing.py`.
"""

from __future__ import annotations

import csv
import glob
import gzip
import io
import json
import os
from itertools import islice, takewhile
from typing import Any, Iterator, NamedTuple

from gristmill._client.paths import located
from gristmill._client.value_types import MAX_RECORDS, Sample
from gristmill._plan.graph import Files

# Maximum files that are opened, and maximum files and folders that are listed to find them.
MAX_FILES = 16
MAX_ENTRIES = 200
# Maximum bytes that are read from the start of a file, and maximum size of a footer.
HEAD_BYTES = 64 << 10
MAX_FOOTER_BYTES = 1 << 20
GZIP_SIGNATURE = b"\x1f\x8b"
# A file of Parquet ends with the size of its footer in four bytes, and then with these.
PARQUET_SIGNATURE = b"PAR1"
SEPARATORS = ",;\t"


class LocalFile(NamedTuple):
    path: str
    # The columns that its folders add, as `year=2026` does.
    partitions: list[str]


def first_files(files: Files) -> tuple[list[LocalFile], bool]:
    """Some regular files of a source, and whether those are all of its files."""
    entries = list(islice(entries_of(files), MAX_ENTRIES))
    regular = sorted(entry for entry in entries if os.path.isfile(entry.path))
    folders = [entry for entry in entries if os.path.isdir(entry.path)]
    has_other_kinds = len(regular) + len(folders) < len(entries)
    is_all = len(entries) < MAX_ENTRIES and len(regular) <= MAX_FILES and not has_other_kinds
    return regular[:MAX_FILES], is_all


def entries_of(files: Files) -> Iterator[LocalFile]:
    """Yields the files and folders of a source. A path that it cannot expand stays as it is."""
    for given in files.paths:
        path = located(given, files.folder)
        folder, name = os.path.split(path)
        # A pattern in a folder's name may have to search a large tree.
        is_simple_glob = os.path.isdir(folder or ".") and any(mark in name for mark in "*?")
        if not is_simple_glob or "**" in name:
            yield from entries_below(path, partitions_at_end(path))
            continue

        for match in glob.iglob(path):
            if not is_hidden(os.path.basename(match)):
                yield from entries_below(match, partitions_at_end(match))


def entries_below(path: str, partitions: list[str]) -> Iterator[LocalFile]:
    yield LocalFile(path, partitions)
    if not os.path.isdir(path):
        return

    with os.scandir(path) as entries:
        for entry in entries:
            if is_hidden(entry.name):
                continue
            column, equals_sign, _ = entry.name.partition("=")
            added = [column] if equals_sign and entry.is_dir() else []
            yield from entries_below(entry.path, partitions + added)


def is_hidden(name: str) -> bool:
    """Whether the program may skip this name. It reads some of those that begin with `_`."""
    return name.startswith(("_", ".")) and "=" not in name


def partitions_at_end(path: str) -> list[str]:
    folder = path if os.path.isdir(path) else os.path.dirname(path)
    names = os.path.normpath(folder).split(os.sep)
    last_names = list(takewhile(lambda name: "=" in name, reversed(names)))
    return [name.partition("=")[0] for name in reversed(last_names)]


def head_of(path: str) -> tuple[str, bool]:
    """The first whole lines of a file, and whether they are all of it."""
    with open(path, "rb") as file:
        head = file.read(HEAD_BYTES)
    if head.startswith(GZIP_SIGNATURE):
        with gzip.open(path) as unpacked:
            head = unpacked.read(HEAD_BYTES)

    is_whole = len(head) < HEAD_BYTES
    if not is_whole:
        head, _, _ = head.rpartition(b"\n")
    return head.decode("utf-8-sig"), is_whole


def csv_header(path: str, format_: str) -> list[str]:
    """Raises ValueError if the program might find another header. `format_` is as in "csv:;"."""
    head, is_whole = head_of(path)
    if is_whole and not head:
        return []

    first_line, _, _ = head.partition("\n")
    format_ = format_.replace(",header=1", "") if format_.endswith(",header=1") else format_
    _, _, separator = format_.partition(":")
    separator = separator.replace("\\t", "\t")
    if not separator:
        found = [mark for mark in SEPARATORS if mark in first_line]
        separator = "".join(found) or ","

    has_options = format_.startswith("csv,") or len(separator) > 1
    if has_options or first_line.startswith(("#", "sep=")):
        raise ValueError("the file has an unusual dialect")

    rows = csv.reader(io.StringIO(head), delimiter=separator, skipinitialspace=True)
    names = [name.strip() for name in next(rows)]
    may_be_title = len(names) == 1 and any(mark in head for mark in SEPARATORS + "|")
    may_be_changed = any(name.startswith("'") or name[:1].isdigit() for name in names)
    if may_be_title or may_be_changed or not all(names) or len(set(names)) < len(names):
        raise ValueError("the first row may not be the header")
    return names


def add_json_lines(path: str, sample: Sample) -> None:
    """Raises ValueError unless the file begins with an object on each line."""
    head, is_whole = head_of(path)
    lines = filter(str.strip, head.split("\n"))
    for line in islice(lines, MAX_RECORDS + 1):
        record = json.loads(line)
        if not isinstance(record, dict):
            raise ValueError("the line is no object")
        sample.add(record)

    if not is_whole:
        sample.is_complete = False


def parquet_schema(path: str) -> Any:
    """Raises ValueError if the footer is missing or large, and ImportError without pyarrow."""
    with open(path, "rb") as file:
        file.seek(-8, os.SEEK_END)
        footer_bytes = int.from_bytes(file.read(4), "little")
        if file.read() != PARQUET_SIGNATURE or footer_bytes > MAX_FOOTER_BYTES:
            raise ValueError("the footer is missing or large")

        import pyarrow.parquet

        return pyarrow.parquet.read_schema(file)
