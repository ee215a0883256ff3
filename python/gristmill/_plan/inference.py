"""Infers the types of CSV columns from all their cells, by a job that calls no user function.

The rules are in runners/src/python/codec/inference.rs. The types of local files are remembered
until a file changes, so that only the first action on a Dataset pays for the job.
"""

from __future__ import annotations

import glob
import os
import time
import weakref
from typing import Callable, Iterable, Iterator, NamedTuple

from gristmill._client.paths import located
from gristmill._client.stored import Stored
from gristmill._operators import each, ends
from gristmill._operators.base import Operator
from gristmill._plan.graph import Files, Flow

# A file's times may not change if it is written again this soon. FAT has the coarsest times.
TIME_RESOLUTION_NS = 2 * 10**9

# Stands for the type of a column whose dates can be read in more than one order.
UNCLEAR_DATES = "unclear"
# The types that keep a column's cells as text.
TEXT_TYPES = ("str", "code")

# Runs a flow into an operator, and stops after some records if their number is given.
Run = Callable[[Flow, Operator, "int | None"], Stored]


class Version(NamedTuple):
    """Changes when a file is written or replaced."""

    path: str
    inode: int
    size: int
    changed_ns: int


class Remembered(NamedTuple):
    versions: list[Version]
    types: dict[str, str]


remembered: weakref.WeakKeyDictionary[Files, Remembered] = weakref.WeakKeyDictionary()


def needs_inference(files: Files) -> bool:
    spellings = [*files.settings.get("types", {}).values(), files.settings.get("other_type")]
    return any(spelling and spelling["kind"] == "infer" for spelling in spellings)


def reader_of(files: Files) -> Operator:
    """The first operator for a source of CSV."""
    is_parquet = False
    reader = each.Read(is_parquet)
    reader.gives_tables = files.is_table()
    return reader


def types_of(files: Files, run: Run, is_local: bool) -> dict[str, str]:
    """The type of each inferred column that is not text."""
    versions = versions_of(files) if is_local else None
    known = remembered.get(files)
    if known and known.versions == versions:
        return known.types

    result = run(Flow(files, (reader_of(files),)), ends.Store("types"), None)
    types = preferred_types(result.values())
    if versions:
        remembered[files] = Remembered(versions, types)
    return types


def preferred_types(tasks: Iterable[list[tuple[str, list[str]]]]) -> dict[str, str]:
    """Each task lists the types that each column allows, the preferred one first."""
    allowed: dict[str, list[str]] = {}
    for task in tasks:
        for name, types in task:
            earlier = allowed.get(name, types)
            allowed[name] = [type_ for type_ in earlier if type_ in types]

    preferred = {name: preferred_type(types) for name, types in sorted(allowed.items()) if types}
    return {name: type_ for name, type_ in preferred.items() if type_ not in TEXT_TYPES}


def preferred_type(types: list[str]) -> str:
    orders = [type_ for type_ in types if type_ in ("datetime", "monthdatetime", "daydatetime")]
    return UNCLEAR_DATES if len(orders) > 1 else types[0]


def refuse_unclear_dates(types: dict[str, str]) -> None:
    for name, type_ in types.items():
        if type_ == UNCLEAR_DATES:
            raise ValueError(
                f"the dates of column {name!r} do not show whether the day, the month or the year "
                f"comes first; name their format, as in types={{{name!r}: (date, '%d/%m/%Y'), "
                "...: 'infer'}, or keep them as str"
            )


def versions_of(files: Files) -> list[Version] | None:
    """The versions of a source's files, or None if a change might go unnoticed."""
    now_ns = time.time_ns()
    versions = []
    for given in files.paths:
        paths = sorted(local_files(located(given, files.folder)))
        if not paths:
            return None

        for path in paths:
            try:
                status = os.stat(path)
            except OSError:
                return None
            if status.st_ctime_ns > now_ns - TIME_RESOLUTION_NS:
                return None
            versions.append(Version(path, status.st_ino, status.st_size, status.st_ctime_ns))
    return versions


def local_files(path: str) -> Iterator[str]:
    """Yields the files at or below a path.

    Yields nothing for a bucket, or for a glob that Python and the program may expand differently.
    """
    if os.path.exists(path):
        matches = [path]
    elif "://" in path or any(character in path for character in "[{\\"):
        matches = []
    else:
        matches = glob.glob(path, recursive=True)

    for match in matches:
        if not os.path.isdir(match):
            yield match
        for folder, _, names in os.walk(match, followlinks=True):
            yield from (os.path.join(folder, name) for name in names)
