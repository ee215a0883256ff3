"""Finds whose code has opened a file, and whether the content may outlast the call.

A call that gets its prompt from a cache opens no file. So a file counts for all later calls, unless
the stack and the function's code show that nothing can have kept it.
"""

from __future__ import annotations

import functools
import os
import sys
import types
from typing import Any, Hashable

from gristmill._script import effects, generators, reach
from gristmill._script.bytecode import all_code, names_in
from gristmill._script.modules import is_installed
from gristmill._script.references import (
    Kind,
    Reference,
    Visitor,
    is_user_class,
    is_user_function,
)

# Libraries that hand a file's content to their caller, or only call a function, and keep nothing.
READERS = set(
    """asyncio backoff bz2 codecs concurrent contextlib genericpath glob gzip lzma numpy
    os pandas pathlib PIL polars posixpath pyarrow pypdf shutil tarfile tenacity threading wave
    zipfile""".split()
)
IMPORTERS = {"_frozen_importlib_external", "importlib", "runpy", "zipimport"}
# These search the folders of `sys.path`, or list folders to match a pattern.
SEARCHERS = IMPORTERS | {"glob", "importlib_metadata", "pkg_resources", "pkgutil"}
# These use files for tracebacks, logs and scratch space, which no result depends on.
BYSTANDERS = {"inspect", "linecache", "logging", "tempfile", "traceback", "warnings"}
CONSTRUCTORS = {"__init__", "__new__", "__post_init__"}
# Names with which code keeps a value, and methods with which it puts one into a collection.
CACHE_MAKERS = {"cache", "cached", "lru_cache"}
KEEPERS = CACHE_MAKERS | {"setattr", "globals", "vars", "__dict__"}
INSERTERS = {"add", "append", "appendleft", "extend", "insert", "put", "setdefault", "update"}
# Maximum values that are searched for one function. Beyond them, it may have opened any file.
MAX_VALUES = 100_000
LruCacheWrapper = type(functools.lru_cache(len))


class Opener:
    """The frames between an operation on a file and this package's call of a function."""

    def __init__(self, innermost: types.FrameType | None) -> None:
        self.frames: list[types.FrameType] = []
        frame = innermost
        while frame:
            if package_of(frame) != "gristmill":
                self.frames.append(frame)
            elif module_of(frame) != generators.__name__:
                # That module only wraps imports.
                break
            frame = frame.f_back

        # Whether the thread was started by a function or a library.
        self.is_other_thread = frame is None
        self.user_frames: list[types.FrameType] = []
        self.library_frames: list[types.FrameType] = []
        # The packages that the user's innermost frame has called.
        self.called: list[str] = []
        for frame in self.frames:
            if is_user_frame(frame):
                self.user_frames.append(frame)
            else:
                self.library_frames.append(frame)
                if not self.user_frames:
                    self.called.append(package_of(frame))

    @property
    def is_bystander(self) -> bool:
        if not BYSTANDERS.isdisjoint(self.called):
            return True
        # `rmtree` opens folders by names that are relative to a descriptor.
        return "shutil" in self.called and "rmtree" in self.frames[0].f_code.co_name

    @property
    def is_library(self) -> bool:
        """Whether a library may have chosen the file."""
        return not READERS.issuperset(self.called)

    @property
    def is_import(self) -> bool:
        return not IMPORTERS.isdisjoint(self.called[:1])

    @property
    def is_search(self) -> bool:
        # Since Python 3.9, the patterns of `pathlib` have events of their own.
        names = {frame.f_code.co_name for frame in self.frames[: len(self.called)]}
        is_matching = sys.version_info >= (3, 9) and not names.isdisjoint(("glob", "rglob"))
        return is_matching or not SEARCHERS.isdisjoint(self.called)

    @property
    def is_top_level(self) -> bool:
        """Whether only the top-level statements of modules are involved."""
        return all(frame.f_code.co_name == "<module>" for frame in self.user_frames)

    @property
    def name(self) -> str:
        """Names the function that this package has called, in all interpreters alike."""
        code = self.frames[-1].f_code
        return f"{code.co_name}:{code.co_firstlineno}"

    def codes(self) -> list[types.CodeType]:
        return [frame.f_code for frame in self.user_frames or self.frames[-1:]]

    def owners(self) -> set[Hashable]:
        """The code and the modules through which another function could get the content."""
        modules = {module_of(frame).partition(".")[0] for frame in self.user_frames}
        return {*map(id, self.codes()), *modules}

    def library_objects(self) -> set[int]:
        """The ids of the objects that may cache the file, and of their classes."""
        found: set[int] = set()
        for frame in self.library_frames:
            if package_of(frame) not in READERS and frame.f_code.co_varnames[:1] == ("self",):
                instance = frame.f_locals.get("self")
                found.update((id(instance), id(type(instance))))
        return found

    def may_keep(self, users: list[User]) -> bool:
        """Whether the content may outlast the call of one of these functions."""
        if self.frames[-1].f_code.co_name in CONSTRUCTORS:
            return True
        if not READERS.issuperset(map(package_of, self.library_frames)):
            return True

        codes = set(map(id, self.codes()))
        return any(user.may_keep or codes & user.cached or codes - user.owners for user in users)


def module_of(frame: types.FrameType) -> str:
    return str(frame.f_globals.get("__name__"))


def package_of(frame: types.FrameType) -> str:
    return module_of(frame).partition(".")[0]


def is_user_frame(frame: types.FrameType) -> bool:
    is_frozen = frame.f_code.co_filename.startswith("<frozen ")
    return not is_frozen and not is_installed(module_of(frame))


class User(Visitor[bool]):
    """All that one function can reach, as far as that may open or keep files."""

    max_values = MAX_VALUES

    def __init__(self, roots: list[object]) -> None:
        super().__init__()
        # The ids of its code and of its objects, and the modules that it imports when it runs.
        self.owners: set[Hashable] = set()
        # The ids of the code that a library has wrapped, and the wrappers of `lru_cache`.
        self.cached: set[int] = set()
        self.caches: list[Any] = []

        self.rebinds = False
        self.inserts = False
        self.has_collection = False
        for root in roots:
            self.add_root(root, True)
        self.walk()
        self.owners.update(self.seen)

    @property
    def may_keep(self) -> bool:
        return self.rebinds or (self.inserts and self.has_collection) or not self.is_complete

    def reaches(self, owners: set[Hashable] | frozenset[Hashable]) -> bool:
        return not self.is_complete or not self.owners.isdisjoint(owners)

    def follow(self, reference: Reference, context: bool) -> bool | None:
        kind, name, value, owner = reference
        if kind is Kind.IMPORT:
            self.owners.add(name.partition(".")[0])
        elif kind is Kind.HELD and type(value) is types.FunctionType:
            self.cached.add(id(value.__code__))
        elif kind is Kind.ATTRIBUTE and issubclass(type(owner), type):
            if effects.is_bookkeeping(name, value):
                return None
        return True

    def enter(self, value: Any, context: bool) -> bool:
        cls = type(value)
        if cls is types.FunctionType:
            self.enter_function(value)
        elif cls is LruCacheWrapper:
            self.caches.append(value)
        elif issubclass(cls, type):
            # Its constructor may make collections.
            self.has_collection |= is_user_class(value) and has_constructor(value)
        elif hasattr(cls, "__setitem__") or any(hasattr(cls, name) for name in INSERTERS):
            self.has_collection = True
        return True

    def enter_function(self, function: types.FunctionType) -> None:
        code = function.__code__
        self.owners.update(map(id, all_code(code)))
        if not is_user_function(function):
            return

        names = names_in(code)
        if code.co_name in CONSTRUCTORS:
            self.rebinds |= bool(names & CACHE_MAKERS)
            return

        self.rebinds |= bool(reach.effects_of(code).rebound or names & KEEPERS)
        self.inserts |= bool(names & INSERTERS) or effects.summary_of(code).effects.changes


def has_constructor(cls: type) -> bool:
    return not CONSTRUCTORS.isdisjoint(vars(cls))


def library_folders() -> tuple[str, ...]:
    """How the paths begin at which libraries have their data, settings, credentials and caches."""
    prefixes = {"/usr", "/usr/local", sys.prefix, sys.base_prefix}
    names = ("bin", "etc", "lib", "lib64", "share", "ssl")
    folders = [os.path.join(prefix, name) for prefix in prefixes for name in names]
    folders += ["/etc", "/lib", "/run", "/var/run", "/private/etc", "/System", "/Library"]
    folders += filter(None, map(os.environ.get, ("XDG_CACHE_HOME", "XDG_CONFIG_HOME")))

    hidden_at_home = os.path.join(os.path.expanduser("~"), ".")
    return (hidden_at_home, *(os.path.join(folder, "") for folder in folders))
