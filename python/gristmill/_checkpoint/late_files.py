"""Finds files that a function loads when it runs, and that `sys.path` does not lead to.

These are modules in folders that the function adds to `sys.path`, code that it loads by its path,
and data files of the user's packages. The search combines the function's strings into paths.
"""

from __future__ import annotations

import dis
import functools
import os
import types
from typing import AbstractSet, Iterable, Iterator

from gristmill._checkpoint import source_files
from gristmill._script.bytecode import all_code
from gristmill._script.modules import is_user_file

# Names of functions that run code from a path.
LOADERS = {"spec_from_file_location", "SourceFileLoader", "run_path", "exec"}
ARCHIVES = (".zip", ".whl", ".egg")
# The endings of data files that usually hold settings and templates.
DATA = tuple(
    ".cfg .csv .html .ini .j2 .jinja .jinja2 .json .md .prompt .sql .toml .tsv .txt .xml .yaml "
    ".yml".split()
)
# Names and strings that show that code writes files. It might change its own data files.
WRITERS = {"write", "writelines", "write_text", "write_bytes", "dump", "to_csv", "FileHandler"}
WRITING_MODES = {"a", "w", "x", "ab", "wb", "xb", "at", "wt", "a+", "w+", "r+"}
# Maximum strings that are tried as parts of paths, and maximum characters of each.
MAX_PARTS = 500
MAX_PART_LENGTH = 1000
# Maximum strings in one path, parents of a starting folder, and folders in all.
MAX_DEPTH = 3
MAX_PARENTS = 2
MAX_FOLDERS = 200


@functools.lru_cache(maxsize=4096)
def uses_search_path(code: types.CodeType) -> bool:
    """Whether code has `sys.path` or `addsitedir`."""
    for inner in all_code(code):
        if "addsitedir" in inner.co_names:
            return True
        if "path" not in inner.co_names:
            continue

        operands = [op.argval for op in dis.get_instructions(inner) if op.opname != "EXTENDED_ARG"]
        for owner, attribute in zip(operands, operands[1:]):
            # One instruction may handle two variables.
            names = owner if type(owner) is tuple else (owner,)
            if attribute == "path" and "sys" in names:
                return True
    return False


class Search:
    """The folders that a function may mean."""

    def __init__(self, source_paths: Iterable[str], strings: Iterable[str]) -> None:
        """Resolves `strings` against the current folder, and the parents of `source_paths`."""
        parts = [text for text in strings if is_part_of_path(text)]
        self.parts = sorted(parts, key=lambda text: (len(text), text))[:MAX_PARTS]

        self.starts = {os.getcwd()}
        for path in source_paths:
            for _ in range(MAX_PARENTS + 1):
                path = os.path.dirname(os.path.abspath(path))
                self.starts.add(path)

        # The folders that the strings lead to.
        self.named: list[str] = []
        level = sorted(self.starts)
        for _ in range(MAX_DEPTH):
            folders = [path for path in self.paths_in(level) if os.path.isdir(path)]
            level = [folder for folder in dict.fromkeys(folders) if folder not in self.named]
            level = level[: MAX_FOLDERS - len(self.named)]
            self.named += level
        self.folders = sorted({*self.starts, *self.named})

    def paths_in(self, folders: Iterable[str]) -> Iterator[str]:
        for folder in folders:
            for part in self.parts:
                yield os.path.normpath(os.path.join(folder, part))

    def files_of_module(self, name: str) -> Iterator[str]:
        for folder in self.folders:
            module = os.path.join(folder, f"{name}.py")
            package = os.path.join(folder, name)
            if os.path.isfile(module):
                yield module
            # A folder without code only shares the module's name, as /sys does.
            if has_code(package):
                files = source_files.files_below(package, lambda folder: not has_code(folder))
                yield from (file for file in files if file.endswith(source_files.CODE))

    def named_files(self, endings: tuple[str, ...]) -> Iterator[str]:
        for path in self.paths_in(self.folders):
            if path.endswith(endings) and os.path.isfile(path):
                yield path

    def modules_in_named_folders(self) -> Iterator[str]:
        for folder in self.named:
            for entry in source_files.entries_of(folder):
                if entry.name.endswith(".py") and is_user_file(entry.path):
                    yield entry.path


def has_code(folder: str) -> bool:
    entries = source_files.entries_of(folder)
    return any(entry.name.endswith((".py", ".so")) for entry in entries)


def is_part_of_path(text: str) -> bool:
    return 0 < len(text) <= MAX_PART_LENGTH and text.isprintable() and text != os.sep


def data_read(files: Iterable[str], names: AbstractSet[str], strings: set[str]) -> list[str]:
    """The data files of packages that code with these names and strings reads."""
    if not (WRITERS.isdisjoint(names) and WRITING_MODES.isdisjoint(strings)):
        return []

    file_names = {os.path.basename(text) for text in strings}
    return [file for file in files if os.path.basename(file) in file_names]
