"""Lets other interpreters import the user's modules that `sys.path` does not lead to.

pytest loads test modules that way with `--import-mode=importlib`, and so do plug-in systems.
"""

from __future__ import annotations

import functools
import importlib.util
import os
import sys
from importlib.machinery import ModuleSpec
from typing import Any, Mapping, Sequence

from gristmill._script.modules import loaded_user_modules, namespace_of


@functools.lru_cache(maxsize=4096)
def is_on_path(name: str, file: str, search_path: tuple[str, ...]) -> bool:
    relative = name.replace(".", os.sep)
    if os.path.basename(file).startswith("__init__."):
        file = os.path.dirname(file)

    folder, base_name = os.path.split(file)
    stem = os.path.join(folder, base_name.partition(".")[0])
    candidates = (os.path.join(entry, relative) for entry in search_path)
    return os.path.realpath(stem) in map(os.path.realpath, candidates)


def file_of(name: str) -> str | None:
    """The source file of a loaded module, if `sys.path` does not lead to it."""
    file = namespace_of(sys.modules.get(name)).get("__file__")
    if not isinstance(file, str) or not file.endswith(".py"):
        return None
    search_path = tuple(map(os.path.abspath, sys.path))
    return None if is_on_path(name, file, search_path) else file


def modules() -> dict[str, str]:
    """The file of each such module of the user, by its name."""
    files = {name: file_of(name) for name, _ in loaded_user_modules()}
    return {name: file for name, file in files.items() if file}


class Finder:
    """Finds these modules by their files, and makes up the packages that they lack.

    It comes last, so an editable install keeps its own finder.
    """

    def __init__(self) -> None:
        self.files: Mapping[str, str] = {}

    def find_spec(self, name: str, path: Sequence[str] | None, _: Any = None) -> ModuleSpec | None:
        if name in self.files:
            return importlib.util.spec_from_file_location(name, self.files[name])

        if any(other.startswith(f"{name}.") for other in self.files):
            return ModuleSpec(name, loader=None, is_package=True)
        return None


FINDER = Finder()


def adopt(files: Mapping[str, str]) -> bool:
    """Makes the result of a caller's `modules` importable. Returns whether a module has moved."""
    has_moved = any(files.get(name, file) != file for name, file in FINDER.files.items())
    FINDER.files = files
    if files and FINDER not in sys.meta_path:
        sys.meta_path.append(FINDER)
    return has_moved
