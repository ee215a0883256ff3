"""Fingerprints a job's functions, so that a checkpoint can detect stale tasks.

A walk follows a function's code, ignoring line numbers, to everything that it references. When in
doubt, it adds dependencies:
- Library code outside `TRANSPARENT` makes the walk *opaque*. The function then also depends on the
  environment, all installed packages, all source files that it could import, and the data and
  classes of the job's main module.
- A name in `REFLECTION`, or an object that cannot be inspected, additionally makes the function
  depend on all functions of the main module.
"""

from __future__ import annotations

import copyreg
import dis
import enum
import functools
import hashlib
import importlib.machinery
import importlib.util
import os
import sys
import types
from itertools import islice
from typing import Any, Callable, Iterable, Mapping, NamedTuple, Sequence

from gristmill._checkpoint import library_state, source_files
from gristmill._script import generators, off_path, settings
from gristmill._script.bytecode import cells_of, is_imported, names_in, operands
from gristmill._script.context import params
from gristmill._script.modules import is_installed, is_user_file

# Modules that add no dependencies. Their functions depend only on their arguments, on `settings`,
# on the clock, which checkpoints never track, and on files, which `observer` sees.
TRANSPARENT = set(
    """abc array base64 binascii bisect builtins bz2 calendar cmath codecs collections contextlib
    copy copyreg csv dataclasses datetime decimal difflib enum fractions functools future__
    gristmill gzip hashlib heapq hmac html io ipaddress itertools json lzma math numbers operator
    random re reprlib statistics string struct textwrap thread time types typing unicodedata
    urllib.parse uuid warnings zlib""".split()
)
# Names that let code access globals or modules dynamically, which a walk cannot follow.
REFLECTION = set(
    """__builtins__ __dict__ __doc__ __globals__ __import__ __main__ __subclasses__ _getframe
    currentframe eval exec f_globals get_type_hints getmembers globals import_module modules
    vars""".split()
)
# Class attributes that do not affect behaviour.
IGNORED = {"__dict__", "__doc__", "__firstlineno__", "__weakref__", "__slotnames__", "_abc_impl"}
DESCRIPTORS = (
    types.MemberDescriptorType,
    types.GetSetDescriptorType,
    types.WrapperDescriptorType,
    types.MethodDescriptorType,
)
# `Py_TPFLAGS_HEAPTYPE`: the class was created at run time.
HEAP_TYPE = 1 << 9
SCALARS = (float, bool, complex, type(None), type(...))
# Maximum strings per walk that are searched for names of globals and folders.
MAX_STRINGS = 100_000
# The characters of each string that are searched.
MAX_STRING_LENGTH = 10_000
# The hexadecimal digits that are stored of each dependency's digest.
STORED_DIGITS = 4
# The key of the walk over the values that all functions depend on.
COMMON = ""


class Main(NamedTuple):
    """Describes the main module: the job's file, or the script of a Dataset."""

    path: str | None
    # The globals that the job's functions can reach. If None, all globals that any of the functions
    # references are used.
    namespace: dict[str, Any] | None
    # Names of the job's temporary folders. They appear in paths such as `__file__`, and differ
    # between runs.
    temporary: Sequence[str] = ()
    # Fallback serialiser for an object whose `__reduce_ex__` fails.
    pickled: Callable[[Any], bytes] = lambda _: b""
    # Gives the digest of the installed packages.
    installed: Callable[[], str] = lambda: source_files.installed(shipped=None)


def installed_once(shipped: str | None) -> Callable[[], str]:
    """A value for `Main.installed` that looks at the packages only once.

    `shipped` is the folder of a job's shipped files.
    """
    return functools.lru_cache(maxsize=1)(lambda: source_files.installed(shipped))


def is_function(value: Any) -> bool:
    """Whether a value is a function or a module.

    Modules are included because they only give access to other objects.
    """
    unwrapped = getattr(value, "__wrapped__", value)
    return isinstance(unwrapped, (types.FunctionType, types.ModuleType))


def is_data(name: str, value: Any) -> bool:
    """Whether a global of the main module is neither a function nor the list of steps."""
    return not is_function(value) and name != "steps"


def is_our_code(value: Any) -> bool:
    if not isinstance(value, (type, types.FunctionType)):
        return False
    return str(value.__module__).startswith("gristmill._")


def is_made_up(docstring: str, name: str) -> bool:
    is_signature = docstring.startswith(f"{name}(") and docstring.endswith(")")
    return is_signature or docstring == "An enumeration."


def top_level_name(module_name: str) -> str:
    return module_name.partition(".")[0]


def spec_of(top_level_module: str) -> importlib.machinery.ModuleSpec | None:
    if top_level_module == "__main__":
        return None
    try:
        return importlib.util.find_spec(top_level_module)
    except (ImportError, ValueError):
        return None


class Walk:
    """Finds the dependencies of values.

    Each dependency, called a part, has a user-facing name and a digest. Checkpoints of earlier
    releases hold these digests, so more precise rules are in subclasses.
    """

    ignored_attributes = IGNORED

    def __init__(self, main: Main) -> None:
        self.main = main
        self.parts: dict[str, str] = {}
        self.waiting: dict[str, Any] = {}

        # The globals of the main module that were reached.
        self.globals: dict[str, Any] = {}
        # Seen so far: the names in the code, its strings, and the top-level names of the modules
        # reached.
        self.names: set[str] = set()
        self.strings: set[str] = set()
        self.modules: set[str] = set()

        # The subset of `modules` that the user wrote.
        self.user_modules: set[str] = set()
        self.is_opaque = False
        self.reflects = False

        # The user's source files that were reached.
        self.source_paths: set[str] = set()
        # The docstrings that no part covers, by the name of their class or function.
        self.docstrings: dict[str, list[object]] = {}

        # Whether the walk found functions or classes that a later step may call: a record can hold
        # a function, or be an instance of a class.
        self.has_definitions = False
        self.hash = hashlib.blake2b(digest_size=16)

        # The sequence number of each visited object, by `id`. `seen` numbers objects within the
        # current part, and `objects` across all parts. `objects` also holds references, so that
        # Python does not reuse the ids.
        self.seen: dict[int, int] = {}
        self.objects: dict[int, tuple[int, object]] = {}

        # The numbers from `objects` in visiting order. They show whether two variables refer to the
        # same object.
        self.order: list[int] | None = []

    def depend(self, name: str, value: Any) -> None:
        if name not in self.parts:
            self.waiting[name] = value

    def run(self) -> None:
        """Hashes all waiting parts and, transitively, their dependencies."""
        while self.waiting:
            for name in sorted(self.waiting):
                self.hash = hashlib.blake2b(digest_size=16)
                self.seen = {}
                self.parts[name] = ""
                value = self.waiting.pop(name)
                try:
                    self.add(value)
                except RecursionError:
                    self.write("unknown", os.urandom(16))
                self.parts[name] = self.hash.hexdigest()
            self.add_attributes()

    def add_attributes(self) -> None:
        """Adds the variables of the user's modules that the code may read."""
        computes_names = "getattr" in self.names or "attrgetter" in self.names
        reads_any = self.reflects or computes_names
        for name, module in list(sys.modules.items()):
            if module is None or top_level_name(name) not in self.user_modules:
                continue
            for attribute in list(vars(module)):
                if reads_any or attribute in self.names:
                    self.add_global(vars(module), attribute)

    def add_global(self, namespace: dict[str, Any], name: str) -> None:
        value = namespace[name]
        is_dunder = name.startswith("__") and name.endswith("__")
        if is_dunder and not isinstance(value, (str, types.FunctionType)):
            return

        if callable(value) and not is_installed(getattr(value, "__module__", None)):
            self.has_definitions = True

        if is_imported(namespace):
            name = f"{namespace['__name__']}.{name}"
        else:
            # Functions created by `exec` have their own globals, so one name may have several
            # values. Give each value a unique name.
            while name in self.globals and self.globals[name] is not value:
                name += "'"
            self.globals[name] = value
        self.depend(name, value)

    def widen(self, namespace: Mapping[str, Any]) -> None:
        """If the walk is opaque or found reflection, adds everything that the values might depend
        on.
        """
        if not self.is_opaque and not self.reflects:
            return

        # Repeat until a round finds no more parts.
        part_count = -1
        while part_count < len(self.parts):
            part_count = len(self.parts)
            text = " ".join(self.strings)
            words = set(source_files.WORD.findall(text))
            if len(self.strings) >= MAX_STRINGS:
                self.reflects = True

            for name, value in namespace.items():
                if not name.startswith("__") and self.may_look_up(name, value, words):
                    self.add_global({name: value}, name)

            if self.reflects and self.main.path:
                digest = source_files.source_of(self.main.path).digest
                self.depend(f"the file {os.path.basename(self.main.path)}", digest)

            for name, value in source_files.variables(words).items():
                self.depend(f"the variable {name}", value)

            self.depend("the parameters", dict(params))
            self.depend("the installed packages", self.main.installed())
            self.add_importable_files(words)
            self.run()

    def docstrings_read(self) -> dict[str, list[object]]:
        """The docstrings that a library or reflection may turn into a prompt or a schema."""
        may_read = self.is_opaque or self.reflects or "__doc__" in self.strings
        return self.docstrings if may_read else {}

    def may_look_up(self, name: str, value: Any, words: set[str]) -> bool:
        """Whether a library or reflection may read this global of the main module."""
        return self.reflects or name in words or is_data(name, value)

    def may_import(self, name: str, source: source_files.Source, words: set[str]) -> bool:
        """Whether a library or reflection may import this file."""
        return True

    def is_main(self, path: str) -> bool:
        if not self.main.path:
            return False
        return os.path.realpath(path) == os.path.realpath(self.main.path)

    def add_importable_files(self, words: set[str], only_classes: bool = False) -> None:
        """Adds the user's files that a dynamic import could load, or those that define classes."""
        importable = source_files.importable(words)
        files = list(islice(importable, source_files.MAX_FILES + 1))
        if len(files) > source_files.MAX_FILES:
            name = f"more than {source_files.MAX_FILES} source files, which are not examined"
            self.depend(name, os.urandom(16))
            return

        for name, path in files:
            source = source_files.source_of(path)
            if self.is_main(path) or not self.may_import(name, source, words):
                continue
            if only_classes and not source.has_classes:
                continue
            self.depend(f"the file {name}", source.digest)

            # A module that is named in a string may be imported dynamically, and may read data
            # files on import.
            top_entry, _, _ = name.partition(os.sep)
            stem, _, _ = top_entry.rpartition(".py")
            module_name = stem or top_entry
            if self.reflects and module_name in words:
                self.add_module(module_name)

    def write(self, kind: str, data: bytes = b"") -> None:
        self.hash.update(f"{kind} {len(data)} ".encode())
        self.hash.update(data)

    def add(self, *values: Any) -> None:
        for value in values:
            kind = type(value)
            if kind is bytes:
                self.write("bytes", value)
            elif kind is str:
                if len(self.strings) < MAX_STRINGS:
                    self.strings.add(value[:MAX_STRING_LENGTH])
                for name in self.main.temporary:
                    value = value.replace(name, "")
                self.write("str", value.encode("utf-8", "surrogatepass"))
            elif kind is int:
                self.write(hex(value))
            elif kind in SCALARS:
                self.write(repr(value))
            elif kind is tuple:
                self.write(f"tuple {len(value)}")
                self.add(*value)
            elif kind is set or kind is frozenset:
                digests = sorted(map(self.digest_of_item, value))
                self.write(kind.__name__, b"".join(digests))
            elif id(value) in self.seen:
                self.write(f"object {self.seen[id(value)]}")
            else:
                self.seen[id(value)] = len(self.seen)
                if self.order is not None:
                    if id(value) not in self.objects:
                        self.objects[id(value)] = (len(self.objects), value)
                    number, _ = self.objects[id(value)]
                    self.order.append(number)
                self.add_object(value)

    def digest_of_item(self, item: Any) -> bytes:
        """Hashes a set item separately, so that its digest does not depend on iteration order."""
        outer_hash = self.hash
        outer_seen = self.seen
        outer_order = self.order

        self.hash = hashlib.blake2b(digest_size=16)
        self.order = None
        if type(item) not in (str, bytes, int):
            self.seen = dict(self.seen)
        try:
            self.add(item)
            return self.hash.digest()
        finally:
            self.hash = outer_hash
            self.seen = outer_seen
            self.order = outer_order

    def add_object(self, value: Any) -> None:
        if type(value) is list:
            self.add("list", tuple(value))
        elif type(value) in (dict, types.MappingProxyType):
            self.add("dict", library_state.items_of(value))
        elif is_our_code(value):
            self.add_our_code(value)
        elif isinstance(value, types.FunctionType):
            self.add_function(value)
        elif isinstance(value, types.CodeType):
            self.add_code(value)
        elif isinstance(value, types.ModuleType):
            self.add(value.__name__)
            self.add_module(value.__name__)
        elif isinstance(value, type):
            self.add_class(value)
        elif isinstance(value, (types.MethodType, staticmethod, classmethod)):
            self.add(type(value).__name__, value.__func__, getattr(value, "__self__", None))
        elif isinstance(value, property):
            self.add(value.fget, value.fset, value.fdel)
        elif isinstance(value, functools.cached_property):
            self.add(value.func)
        elif isinstance(value, DESCRIPTORS):
            self.add(value.__qualname__)
        elif value is os.environ or generators.name_of(value):
            # The job's interpreters have their own environment and global random generators, so the
            # state here is irrelevant. Hash only the type.
            self.add(type(value))
        else:
            self.add_instance(value)

    def add_code(self, code: types.CodeType) -> None:
        names = code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
        counts = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount
        self.write(repr((names, *counts, code.co_flags)))
        if "__firstlineno__" not in code.co_names:
            exception_table = getattr(code, "co_exceptiontable", b"")
            self.add(code.co_code, code.co_consts, exception_table)
            return

        # Since Python 3.13, a class body stores its line number. Leave it out of the hash.
        ops = [op for op in dis.get_instructions(code) if op.opname != "EXTENDED_ARG"]
        # The last instruction has no successor, so it is paired with itself.
        following = ops[1:] + ops[-1:]
        hashed = [
            (op.opname, op.argval)
            for op, next_op in zip(ops, following)
            if next_op.argval != "__firstlineno__"
        ]
        self.add(*hashed)

    def add_class(self, cls: type) -> None:
        self.add(cls.__qualname__, str(cls.__module__))
        module = sys.modules.get(cls.__module__)
        is_static = not cls.__flags__ & HEAP_TYPE
        is_in_module = is_static or getattr(module, cls.__name__, None) is cls
        if is_in_module and is_installed(cls.__module__):
            self.add_module(cls.__module__)
            return

        self.has_definitions = True
        attributes = [
            (name, value)
            for name, value in vars(cls).items()
            if name not in self.ignored_attributes
        ]
        namespace = getattr(module, "__dict__", {})
        if not is_imported(namespace):
            self.add_docstring(cls)
        else:
            self.add_module(cls.__module__)
            # Skip dunder attributes other than functions. Libraries generate them, and they may
            # contain memory addresses, which differ between runs.
            attributes = [
                (name, value)
                for name, value in attributes
                if not name.startswith("__") or is_function(value)
            ]
        self.add(type(cls), cls.__bases__, tuple(attributes))

    def add_docstring(self, owner: type | types.FunctionType) -> None:
        docstring = vars(owner).get("__doc__") if isinstance(owner, type) else owner.__doc__
        # Dataclasses and named tuples make one up from their fields, with the `repr` of defaults.
        is_written = type(docstring) is str and not is_made_up(docstring, owner.__name__)
        self.docstrings.setdefault(owner.__qualname__, []).append(docstring if is_written else None)

    def add_instance(self, value: Any) -> None:
        if library_state.is_plain_set(value):
            self.add(type(value), frozenset(value), getattr(value, "__dict__", None))
            return

        try:
            reduce = copyreg.dispatch_table.get(type(value))
            parts: Any = reduce(value) if reduce else value.__reduce_ex__(4)
        except Exception:
            self.add_uninspectable(value)
            return

        if isinstance(parts, str):
            # `__reduce__` returned the name of a module global, such as a cached function.
            self.add(parts, type(value), getattr(value, "__wrapped__", None))
            module = getattr(value, "__module__", None)
            if is_installed(module):
                self.add_module(module or "builtins")
        else:
            # `__reduce__` returned a constructor, its arguments and the state, and then iterators
            # over the items of a list and of a dictionary.
            construction = parts[:3]
            contents = [tuple(items or ()) for items in parts[3:5]]
            self.add(*construction, *contents)

        if isinstance(value, enum.Enum) or not is_installed(type(value).__module__):
            # Also hash `__dict__`, because the pickled state may omit attributes.
            self.add(type(value), getattr(value, "__dict__", None))

    def add_uninspectable(self, value: Any) -> None:
        self.reflects = True
        self.add(type(value).__qualname__, self.main.pickled(value))

    def add_our_code(self, value: type | types.FunctionType) -> None:
        """Hashes our own code by name only, so that saved calls survive an upgrade.

        Its closure is hashed in full, because it may hold a function of the user.
        """
        self.add("gristmill", value.__qualname__)
        if isinstance(value, types.FunctionType):
            for _, cell in cells_of(value):
                self.add(cell.cell_contents)

    def add_function(self, function: types.FunctionType) -> None:
        namespace = function.__globals__
        code = function.__code__

        # Since Python 3.14, annotations are evaluated lazily and may raise, so hash the function
        # that computes them.
        if sys.version_info >= (3, 14):
            annotations = getattr(function, "__annotate__", None)
        else:
            annotations = function.__annotations__

        cells = tuple(
            cell.cell_contents for name, cell in cells_of(function) if name != "__classdict__"
        )
        self.add(
            function.__name__,
            code,
            cells,
            function.__defaults__,
            function.__kwdefaults__,
            vars(function),
        )
        if is_imported(namespace):
            self.add_module(namespace["__name__"])
            if is_installed(namespace["__name__"]):
                return
        else:
            self.add(annotations)
            if function.__doc__ and function.__doc__ not in code.co_consts:
                self.add_docstring(function)

        self.add_names(names_in(code))
        if self.has_reflection(code):
            self.reflects = True
        for name in self.globals_read(function):
            self.add_global(namespace, name)

        for name in operands(code, "IMPORT_NAME"):
            # The name is empty in `from . import module`.
            if name:
                self.add_module(name)

    def has_reflection(self, code: types.CodeType) -> bool:
        return not REFLECTION.isdisjoint(names_in(code))

    def globals_read(self, function: types.FunctionType) -> list[str]:
        """The globals that have any name that the code uses, even as an attribute."""
        return sorted(names_in(function.__code__).intersection(function.__globals__))

    def add_names(self, names: set[str] | frozenset[str]) -> None:
        self.names |= names
        if "argv" in names:
            self.depend("the arguments of the program", sys.argv[1:])
        if "params" in names:
            self.depend("the parameters", dict(params))

    def add_module(self, name: str) -> None:
        """Adds a module as a dependency.

        For a user module, this adds all files of its package, and everything that they import.
        """
        top = top_level_name(name)
        own_file = off_path.file_of(name) if name != top and not is_installed(name) else None
        if own_file and name not in self.modules:
            self.modules.add(name)
            self.add_source(f"{name}.py", own_file, is_loaded=True)

        if top in self.modules:
            return

        is_transparent = name in TRANSPARENT or top.lstrip("_") in TRANSPARENT
        if is_transparent:
            is_shadowed = top in sys.modules and not is_installed(top)
            if not is_shadowed:
                return

        self.modules.add(top)
        spec = spec_of(top)
        if not spec:
            paths = ["missing"]
        elif spec.submodule_search_locations:
            paths = list(spec.submodule_search_locations)
        else:
            paths = [spec.origin or "built-in"]

        # The walk becomes opaque for a library, a module in an archive, or a missing module, which
        # might be installed later.
        is_user_code = all(is_user_file(path + os.sep) and os.path.exists(path) for path in paths)
        if not is_user_code:
            self.is_opaque = True
        if not spec and top in sys.modules:
            self.reflects = True

        for path in paths:
            if not is_user_file(path + os.sep):
                continue

            self.user_modules.add(top)
            for file in source_files.files_below(path, source_files.is_generated):
                if file.endswith(source_files.CODE):
                    relative = os.path.relpath(file, os.path.dirname(path))
                    self.add_source(relative, file, is_loaded=top in sys.modules)

    def add_source(self, name: str, path: str, is_loaded: bool) -> None:
        source = source_files.source_of(path)
        self.source_paths.add(path)
        self.depend(f"the file {name}", source.digest)
        has_reflection = not REFLECTION.isdisjoint(source.names)
        if has_reflection or not path.endswith(".py"):
            self.is_opaque = True
        self.strings |= source.words

        if is_loaded:
            self.add_names(source.names & {"argv", "params"})
        else:
            self.add_names(source.names)
            self.has_definitions = True
            if has_reflection:
                self.reflects = True

        for imported in sorted(source.imports):
            self.add_module(imported)


class TaskWalk(Walk):
    ignored_attributes = IGNORED | library_state.DERIVED

    def widen(self, namespace: Mapping[str, Any]) -> None:
        super().widen(namespace)
        for name, docstrings in self.docstrings_read().items():
            if any(docstrings):
                self.depend(f"the docstring of {name}", sorted(map(str, docstrings)))
        self.run()


class Function(NamedTuple):
    """The code that one kind of task runs."""

    # The user-facing name.
    name: str
    code: Any
    # The upstream functions from which this function receives records.
    sources: Sequence[str] = ()
    # Whether its input records may be instances of classes that the job's code never mentions.
    is_opaque: bool = False
    # Whether it is one function with options. The saved calls of later plain functions are found by
    # its fingerprint, so the rules of `TaskWalk` do not apply.
    has_options: bool = False


def of_values(*values: object, pickled: Callable[[Any], bytes] = lambda _: b"") -> str:
    """Hashes values and everything that they reference, ignoring what library code might read.

    For `pickled`, see `Main.pickled`.
    """
    walk = Walk(Main(path=None, namespace={}, pickled=pickled))
    walk.depend("", values)
    walk.run()
    parts = sorted(walk.parts.items())
    return source_files.digest(ascii(parts).encode())


def surroundings() -> dict[str, Any]:
    """The state of the process on which any function may depend."""
    zone = [os.environ.get(name) for name in ("TZ", "LANG", "LC_ALL", "LC_CTYPE")]
    return {
        "the version of Python": sys.version,
        "the time zone and language": zone,
        **settings.changed(),
    }


def of_functions(
    functions: Mapping[str, Function], common: Mapping[str, Any], main: Main
) -> dict[str, dict[str, str]]:
    """Computes the fields `fingerprints` and `dependencies` of `Defined` in reports.rs.

    All functions depend on the `common` values.
    """
    common = {**surroundings(), **common}
    walks: dict[str, Walk] = {
        key: Walk(main) if function.has_options else TaskWalk(main)
        for key, function in functions.items()
    }
    walks[COMMON] = TaskWalk(main)
    reached_globals: dict[str, Any] = {}
    for key, walk in walks.items():
        if key == COMMON:
            for name, value in common.items():
                walk.depend(name, value)
        else:
            function = functions[key]
            walk.is_opaque = function.is_opaque
            walk.depend(function.name, function.code)
        walk.run()
        reached_globals.update(walk.globals)

    namespace = reached_globals if main.namespace is None else main.namespace
    digests: dict[str, str] = {}

    # For each function, digests of the code that its output records may carry to later functions,
    # such as the methods of their classes.
    carried: dict[str, set[str]] = {}
    for key, walk in walks.items():
        walk.widen(namespace)
        earlier: set[str] = set()
        if key != COMMON:
            for source in functions[key].sources:
                earlier |= carried[source]

        content = sorted(walk.parts.items()), walk.order, sorted(earlier)
        digests[key] = source_files.digest(ascii(content).encode())
        may_emit_code = walk.has_definitions or walk.is_opaque or walk.reflects
        if may_emit_code:
            carried[key] = {digests[key]}
        else:
            carried[key] = earlier

    fingerprints = {}
    for key in functions:
        combined = digests[COMMON] + digests[key]
        fingerprints[key] = source_files.digest(combined.encode())

    dependencies = dependencies_of(walk for walk in walks.values() if isinstance(walk, TaskWalk))
    return {"fingerprints": fingerprints, "dependencies": dependencies}


def dependencies_of(walks: Iterable[Walk]) -> dict[str, str]:
    # These digests are stored on disk and may be hashes of secrets. Truncate them, so that they
    # reveal little about a secret.
    digests = {}
    for walk in walks:
        for name, digest in walk.parts.items():
            digests[name] = digest[:STORED_DIGITS]

    return {
        name.encode("utf-8", "backslashreplace").decode(): digest
        for name, digest in digests.items()
    }
