"""Digests of a job's functions, by which a checkpoint tells whether a kept task is stale.

A function's digest covers its code without line numbers, and all that it refers to: values, other functions, classes,
and the files of the user's modules. What cannot be examined makes it depend on the whole file.
"""

from __future__ import annotations

import ast
import copyreg
import dis
import hashlib
import importlib.util
import os
import sys
import types
from typing import Any, Iterable, Iterator

from gristmill._worker.context import params
from gristmill._worker.modules import is_own, own_modules
from gristmill._worker.values import state

# Names by which code can reach globals without naming them.
REFLECTION = {
    "__dict__",
    "__doc__",
    "__globals__",
    "__import__",
    "__subclasses__",
    "eval",
    "exec",
    "globals",
    "import_module",
    "modules",
    "vars",
}
READERS = {"environ", "getenv"}
# Attributes of classes that do not shape their behaviour.
IGNORED = {"__dict__", "__doc__", "__firstlineno__", "__weakref__", "__slotnames__", "_abc_impl"}
DESCRIPTORS = (types.MemberDescriptorType, types.GetSetDescriptorType, types.WrapperDescriptorType, types.MethodDescriptorType)
# The names of the job's temporary folders, which are in paths such as `__file__`, and differ in each run.
temporary_names: list[str] = []


def all_code(code: types.CodeType) -> Iterator[types.CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, types.CodeType):
            yield from all_code(constant)


def imports(code: types.CodeType) -> Iterator[str]:
    return (op.argval for inner in all_code(code) for op in dis.get_instructions(inner) if op.opname == "IMPORT_NAME" and op.argval)


def is_imported(name: Any) -> bool:
    return name != "__main__" and getattr(sys.modules.get(name), "__spec__", None) is not None


def files_below(path: str) -> list[str]:
    walk = os.walk(path, followlinks=True) if os.path.isdir(path) else [("", [], [path])]
    return sorted(os.path.join(folder, name) for folder, _, names in walk for name in names if not name.endswith(".pyc"))


class Fingerprint:
    def __init__(self, whole: bytes) -> None:
        """`whole` stands for what cannot be examined."""
        self.hash, self.whole = hashlib.blake2b(digest_size=16), whole
        # The number of each object so far, by its identity. The object is kept, so that no other gets its identity.
        self.seen: dict[int, tuple[int, object]] = {}
        self.modules: set[str] = set()
        # The texts so far that name a variable of the environment, or a way to read one.
        self.variables: set[str] = set()

    def result(self) -> str:
        if self.variables & READERS:
            self.add(tuple(map(os.environ.get, sorted(self.variables))))
        return self.hash.hexdigest()

    def text(self, kind: str, data: bytes = b"") -> None:
        self.hash.update(f"{kind} {len(data)} ".encode())
        self.hash.update(data)

    def add(self, *values: Any) -> None:
        for value in values:
            kind = type(value)
            if kind is bytes:
                self.text("bytes", value)
            elif kind is str:
                if value in READERS or (value.isidentifier() and value in os.environ):
                    self.variables.add(value)
                for name in temporary_names:
                    value = value.replace(name, "")
                self.text("str", value.encode("utf-8", "surrogatepass"))
            elif kind in (int, float, bool, complex, type(None), type(...)):
                self.text(hex(value) if kind is int else repr(value))
            elif kind is tuple:
                self.text(f"tuple {len(value)}")
                self.add(*value)
            elif kind in (set, frozenset):
                self.add(kind.__name__, tuple(sorted(digest(self.whole, item) for item in value)))
            elif id(value) in self.seen:
                self.text(f"object {self.seen[id(value)][0]}")
            else:
                self.seen[id(value)] = len(self.seen), value
                self.add_object(value)

    def add_object(self, value: Any) -> None:
        if type(value) is list:
            self.add("list", tuple(value))
        elif type(value) in (dict, types.MappingProxyType):
            self.add("dict", tuple(value.items()))
        elif isinstance(value, types.FunctionType):
            self.add_function(value)
        elif isinstance(value, types.CodeType):
            names = value.co_names, value.co_varnames, value.co_freevars, value.co_cellvars
            counts = value.co_argcount, value.co_posonlyargcount, value.co_kwonlyargcount, value.co_flags
            self.add(value.co_code, value.co_consts, names, counts, getattr(value, "co_exceptiontable", b""))
        elif isinstance(value, types.ModuleType):
            self.add_module(value.__name__)
        elif isinstance(value, type) and is_imported(value.__module__) and "<locals>" not in value.__qualname__:
            self.add(value.__qualname__)
            self.add_module(value.__module__)
        elif isinstance(value, type):
            self.add(
                value.__qualname__, type(value), value.__bases__, tuple(item for item in vars(value).items() if item[0] not in IGNORED)
            )
        elif isinstance(value, (staticmethod, classmethod)):
            self.add(type(value), value.__func__)
        elif isinstance(value, property):
            self.add(value.fget, value.fset)
        elif isinstance(value, DESCRIPTORS):
            self.add(value.__qualname__)
        else:
            self.add_instance(value)

    def add_instance(self, value: Any) -> None:
        try:
            reduce = copyreg.dispatch_table.get(type(value))
            parts: Any = reduce(value) if reduce else value.__reduce_ex__(4)
        except Exception:
            return self.text("unknown", self.whole)
        if isinstance(parts, str):
            # A global of some module, such as a function with a cache.
            self.add(parts, type(value), getattr(value, "__wrapped__", None))
            return self.add_module(getattr(value, "__module__", None) or "builtins")
        self.add(*parts[:3], *(tuple(items or ()) for items in parts[3:5]))

    def add_function(self, function: types.FunctionType) -> None:
        cells = []
        for cell in function.__closure__ or ():
            try:
                cells.append(cell.cell_contents)
            except ValueError:
                cells.append(None)
        self.add(function.__name__, function.__annotations__)
        self.add(function.__code__, tuple(cells), function.__defaults__, function.__kwdefaults__, vars(function))
        module = function.__globals__.get("__name__", "")
        if is_imported(module):
            return self.add_module(module)
        self.add_globals(function.__code__, function.__globals__)

    def add_globals(self, code: types.CodeType, namespace: dict[str, Any]) -> None:
        names = sorted({name for inner in all_code(code) for name in inner.co_names})
        self.add(*((name, namespace[name]) for name in names if name in namespace and name not in REFLECTION))
        if REFLECTION.intersection(names):
            self.text("unknown", self.whole)
        if "params" in names:
            self.add(dict(params))
        for name in imports(code):
            self.add_module(name)

    def add_module(self, name: str) -> None:
        """An installed package counts by the time of its installation, and one of the user by its files and its imports."""
        self.add(name)
        top = name.partition(".")[0]
        if top in self.modules or top == "gristmill":
            return
        self.modules.add(top)
        try:
            spec = None if top == "__main__" else importlib.util.find_spec(top)
        except (ImportError, ValueError):
            spec = None
        if not spec:
            return self.text("unknown", self.whole if top in sys.modules else b"")
        # In Python 3.8, `builtins` and `sys` have no origin.
        for path in list(spec.submodule_search_locations or [spec.origin or "built-in"]):
            if not is_own(path + os.sep):
                self.add(os.path.exists(path) and os.stat(spec.origin or path).st_mtime_ns)
                continue
            self.add(dict(params))
            for file in files_below(path):
                if file.endswith((".py", ".so")):
                    self.add_source(file)

    def add_source(self, path: str) -> None:
        with open(path, "rb") as file:
            source = file.read()
        try:
            code = compile(source, path, "exec")
        except (SyntaxError, ValueError):
            return self.add(source)
        self.add(code)
        for name in imports(code):
            self.add_module(name)


def digest(whole: bytes, *values: Any) -> str:
    """The digest of values. `whole` stands for what cannot be examined."""
    fingerprint = Fingerprint(whole)
    try:
        fingerprint.add(sys.version, *values)
    except RecursionError:
        fingerprint.text("unknown", whole)
    return fingerprint.result()


def names_in(trees: Iterable[ast.AST]) -> set[str]:
    return {node.id for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Name)}


def has_effects(statement: ast.stmt, used: set[str], own: set[str]) -> bool:
    """Whether a statement of a file may do more than define names, as `random.seed(1)` does.

    `used` has the names that the file reads, and `own` those of the user's functions, classes and modules.
    """
    if isinstance(statement, (ast.Assign, ast.AnnAssign)):
        targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
        if any(isinstance(node, (ast.Attribute, ast.Subscript)) for target in targets for node in ast.walk(target)):
            return True
        called = names_in(node.func for node in ast.walk(statement) if isinstance(node, ast.Call))
        return bool(called) and "steps" not in names_in(targets) and bool(called & own or not names_in(targets) & used)
    if isinstance(statement, ast.If):
        return bool(statement.orelse) or ast.dump(statement.test) != ast.dump(ast.parse("__name__ == '__main__'", mode="eval").body)
    is_text = isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant)
    return not is_text and not isinstance(statement, (ast.FunctionDef, ast.ClassDef, ast.Import, ast.ImportFrom))


def module_of(value: Any) -> str | None:
    """The name of a module, or of the module that defines a function or a class."""
    return value.__name__ if isinstance(value, types.ModuleType) else getattr(value, "__module__", None)


def of_file(job: Any, path: str) -> dict[str, str]:
    """The digests of a job file's functions: "STEP/SOURCE" for the map of a source, and "STEP/reduce"."""
    with open(path, "rb") as opened:
        source = opened.read()
    temporary_names[:] = os.path.basename(os.path.dirname(os.path.dirname(path))), os.path.basename(os.getcwd())
    whole, namespace = digest(b"", source, dict(params)).encode(), vars(job.module)
    effects = ast.parse(source)
    used = {node.id for node in ast.walk(effects) if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)}
    modules = {job.module.__name__, *dict(own_modules())}
    own = {name for name, value in namespace.items() if module_of(value) in modules}
    effects.body = [statement for statement in effects.body if has_effects(statement, used, own)]
    common = Fingerprint(whole)
    common.add(digest(whole, types.FunctionType(compile(effects, path, "exec"), namespace), namespace.get("setup"), job.batch_format))
    # The file may have changed the variables of the user's modules.
    for name, _ in sorted(own_modules()) if state.is_supervised else ():
        variables = vars(sys.modules[name]).items()
        common.add(digest(whole, [item for item in variables if not item[0].startswith("__") and not callable(item[1])]))
    for file in files_below(os.path.dirname(path)):
        if file != path and os.path.isfile(file):
            common.add(os.path.relpath(file, os.path.dirname(path)))
            with open(file, "rb") as opened:
                while block := opened.read(1 << 20):
                    common.add(block)
    functions: dict[str, Any] = {}
    if not job.graph:
        functions = {"0/0": (job.map, job.map_batch, job.combine, job.partition, job.shuffle, bool(job.reduce)), "0/reduce": job.reduce}
    for n, step in enumerate(job.graph.steps if job.graph else ()):
        functions[f"{n}/reduce"] = step.reduce, step.join, step.how, step.repeat and step.repeat.condition
        for number, name in enumerate(step.inputs):
            map_ = step.map.get(name) if isinstance(step.map, dict) else step.map
            functions[f"{n}/{number}"] = map_, step.map_batch, step.combine, bool(step.reduce), name, job.graph.is_named
    return {name: digest(whole, common.hash.digest(), called) for name, called in functions.items()}
