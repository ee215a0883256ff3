"""Writes the file of a plan (`_worker/plan.py`), and gathers the modules that a cluster needs for
it.
"""

from __future__ import annotations

import functools
import hashlib
import importlib
import io
import marshal
import operator
import os
import pickle
import sys
import types
from typing import IO, Any, Sequence

import cloudpickle

from gristmill._codec import classes
from gristmill._plan import script_classes, unsendable
from gristmill._plan.captures import is_by_name
from gristmill._script import generators, off_path
from gristmill._script.modules import loaded_user_modules
from gristmill._script.references import is_lazy
from gristmill._task import source_lines
from gristmill._worker import names, plan

# A value is pickled to a separate file if it is a collection with this many items, or a string or
# array with this many bytes.
LARGE_ITEMS = 10_000
LARGE_BYTES = 256 << 10
# Maximum number of such files for a plan. Further values stay in the plan's file.
MAX_LARGE = 64
# The type of a function with `lru_cache`, which has no public name.
LruCacheWrapper = type(functools.lru_cache(len))


class Pickler(cloudpickle.Pickler):  # type: ignore[misc, unused-ignore]
    def reducer_override(self, value: Any) -> Any:
        if isinstance(value, type):
            classes.token_of(value)

        if value is os.environ:
            # Pickle a reference: a copy would upload all secrets in the environment to the
            # cluster's store.
            return getattr, (os, "environ")

        if is_lazy(value):
            # `references_of` has resolved all others, so this raises the error of the import.
            return operator.getitem, ([value.resolve()], 0)

        name = generators.name_of(value)
        if name:
            return generators.shared, (name,)

        if isinstance(value, types.CodeType):
            # cloudpickle's own `_code_reduce` drops the name of the file, which tracebacks need.
            return marshal.loads, (marshal.dumps(value),)

        if type(value) is LruCacheWrapper and not is_importable(value):
            # Pickle would store this `lru_cache` function by name, but other interpreters cannot
            # import it. Rebuild it in two steps, first empty and then filled, because it may be
            # recursive.
            settings: Any
            if hasattr(value, "cache_parameters"):
                settings = value.cache_parameters()
            else:
                settings = {"maxsize": value.cache_info().maxsize}
            state = value.__wrapped__
            list_items = dict_items = None
            return names.empty_cache, (settings,), state, list_items, dict_items, names.fill_cache

        if (
            sys.version_info >= (3, 14)
            and isinstance(value, types.FunctionType)
            and value.__annotate__
        ):
            if not is_by_name(value):
                value = with_annotations(value)
        return super().reducer_override(value)


def is_importable(function: Any) -> bool:
    return function.__module__ != "__main__" and "<locals>" not in function.__qualname__


def with_annotations(function: Any) -> Any:
    """Replaces a function's annotations with strings if they cannot be evaluated.

    Since Python 3.14, annotations are evaluated lazily, and so could raise when cloudpickle reads
    them.
    """
    try:
        function.__annotations__  # noqa: B018
    except Exception:
        annotationlib = importlib.import_module("annotationlib")
        function.__annotations__ = annotationlib.get_annotations(
            function, format=annotationlib.Format.STRING
        )
    return function


def pickled(value: Any) -> bytes:
    """Pickles a value. Returns b"" if it cannot be pickled."""
    file = io.BytesIO()
    try:
        Pickler(file).dump(value)
    except Exception:
        return b""
    return file.getvalue()


class FaithfulPickler(Pickler):
    """For plans. The bytes of a plain `Pickler` identify saved calls, and so must not change."""

    def __init__(self, file: IO[bytes]) -> None:
        super().__init__(file)
        self.markers = script_classes.Markers()

    def reducer_override(self, value: Any) -> Any:
        return script_classes.completed(value, super().reducer_override(value), self.markers)


class HasIdentity(Exception):
    """Raised if a value holds objects that compare by identity.

    In a separate pickle they would become copies, which would not equal other references to them.
    """


class LargePickler(FaithfulPickler):
    def reducer_override(self, value: Any) -> Any:
        hash_method: Any = type(value).__hash__
        compares_by_identity = hash_method is object.__hash__
        if compares_by_identity and not callable(value):
            raise HasIdentity
        return super().reducer_override(value)


class PlanPickler(FaithfulPickler):
    """Pickles large values to separate files, so that a worker that already has one does not fetch
    it again.
    """

    def __init__(self, file: IO[bytes], folder: str, sends_lines: bool) -> None:
        super().__init__(file)
        self.folder = folder
        # The file name and value of each large value, by `id`. A value with an empty name stays in
        # the plan.
        self.large: dict[int, tuple[str, object]] = {}
        self.sends_lines = sends_lines
        # The source lines of the functions that are pickled by value.
        self.lines: source_lines.Lines = {}

    def reducer_override(self, value: Any) -> Any:
        if self.sends_lines and isinstance(value, types.CodeType):
            source_lines.collect(value, self.lines)
        return super().reducer_override(value)

    def persistent_id(self, value: Any) -> str | None:
        if id(value) not in self.large:
            if not is_large(value) or len(self.large) == MAX_LARGE:
                return None
            name = self.write_large(value)
            self.large[id(value)] = name, value

        name, _ = self.large[id(value)]
        return name or None

    def write_large(self, value: Any) -> str:
        """Pickles a value to its own file. Returns the name, or "" if it must stay in the plan."""
        file = io.BytesIO()
        try:
            LargePickler(file).dump(value)
        except HasIdentity:
            return ""

        # Number the files, so that equal but distinct objects stay distinct.
        digest = hashlib.sha1(file.getbuffer()).hexdigest()
        prefix = f"value-{digest}"
        number = sum(other.startswith(prefix) for other, _ in self.large.values())
        name = f"{prefix}-{number}"

        path = os.path.join(self.folder, name)
        if not os.path.exists(path):
            unfinished_path = os.path.join(self.folder, "unfinished")
            with open(unfinished_path, "wb") as out:
                out.write(file.getbuffer())
            os.rename(unfinished_path, path)
        return name


def is_large(value: Any) -> bool:
    if isinstance(value, (dict, list, set, frozenset, tuple)):
        return len(value) >= LARGE_ITEMS
    if isinstance(value, (str, bytes)):
        return len(value) >= LARGE_BYTES
    return type(value).__module__ == "numpy" and getattr(value, "nbytes", 0) >= LARGE_BYTES


def write(
    path: str,
    caller: plan.Caller,
    fields: dict[str, Any],
    needed: dict[str, type],
    functions: Sequence[object] = (),
) -> list[str]:
    """Writes a plan, and adds its classes to `needed`. An error names what `functions` refer to.

    Returns the paths of its large values, and deletes those of earlier plans.
    """
    folder = os.path.dirname(path)
    with open(path, "wb") as file:
        pickle.dump((plan.header(), plan.VERSION), file)
        pickle.dump(tuple(caller), file)
        # Local interpreters read the caller's files themselves.
        pickler = PlanPickler(file, folder, sends_lines=caller.process is None)
        try:
            # Pickling `fields` adds entries to `needed` and to the lines. `Copy` reads them only
            # after that.
            pickler.dump((fields, Copy(needed), Copy(pickler.lines)))
        except (TypeError, pickle.PicklingError) as error:
            text = unsendable.explained(error, functions, fields["functions"], pickled)
            raise TypeError(text) from error

    files = {name for name, _ in pickler.large.values() if name}
    for name in os.listdir(folder):
        if name.startswith("value-") and name not in files:
            os.unlink(os.path.join(folder, name))
    return [os.path.join(folder, name) for name in sorted(files)]


class Copy:
    """Pickles a dictionary with the content that it has when the pickler reaches it."""

    def __init__(self, items: dict[Any, Any]) -> None:
        self.items = items

    def __reduce__(self) -> tuple[Any, ...]:
        return dict, (list(self.items.items()),)


def link_modules(folder: str) -> None:
    """Creates a folder with links to cloudpickle and to each imported user module or package."""
    os.mkdir(folder)
    top_names = {name.partition(".")[0] for name, _ in loaded_user_modules()}
    top_names.add("cloudpickle")
    for name in top_names:
        module = sys.modules.get(name)
        if not module:
            continue

        package_folders = list(getattr(module, "__path__", ()))
        package_folder = package_folders[0] if package_folders else None
        path = package_folder or getattr(module, "__file__", None)
        if not path:
            continue

        link = os.path.join(folder, os.path.basename(path))
        if not os.path.lexists(link):
            os.symlink(path, link)

    for name, path in sorted(off_path.modules().items()):
        link_by_name(folder, name, path)


def link_by_name(folder: str, name: str, path: str) -> None:
    """Links a module whose name is not that of its file, unless a linked package may have it."""
    for part in name.split("."):
        folder = os.path.join(folder, part)
        if os.path.islink(folder) or os.path.lexists(f"{folder}.py"):
            return

    os.makedirs(os.path.dirname(folder), exist_ok=True)
    if os.path.basename(path) == "__init__.py":
        os.symlink(os.path.dirname(path), folder)
    else:
        os.symlink(path, f"{folder}.py")
