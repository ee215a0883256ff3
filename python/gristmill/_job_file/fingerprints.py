"""Fingerprints a job file's functions.

Each fingerprint also covers the side effects of loading the file.
"""

from __future__ import annotations

import ast
import os
import sys
import types
from typing import Any, Iterable, Iterator

from gristmill._checkpoint import source_files
from gristmill._checkpoint.fingerprints import Function, Main, of_functions
from gristmill._job_file.job import Job
from gristmill._script import process
from gristmill._script.modules import loaded_user_modules


def names_in(trees: Iterable[ast.AST]) -> set[str]:
    names: set[str] = set()
    for tree in trees:
        names.update(node.id for node in ast.walk(tree) if isinstance(node, ast.Name))
    return names


def has_effects(statement: ast.stmt, used: set[str], user_names: set[str]) -> bool:
    """Whether a top-level statement may do more than define names, as `random.seed(1)` does.

    `used` has the names that the file reads. `user_names` has the names of the user's functions,
    classes and modules.
    """
    if isinstance(statement, (ast.Assign, ast.AnnAssign)):
        targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
        if any(
            isinstance(node, (ast.Attribute, ast.Subscript))
            for target in targets
            for node in ast.walk(target)
        ):
            return True

        called = names_in(node.func for node in ast.walk(statement) if isinstance(node, ast.Call))
        target_names = names_in(targets)
        if not called or "steps" in target_names:
            return False
        return bool(called & user_names) or not target_names & used

    if isinstance(statement, ast.If):
        is_main = ast.parse("__name__ == '__main__'", mode="eval").body
        return bool(statement.orelse) or ast.dump(statement.test) != ast.dump(is_main)

    if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
        return False
    return not isinstance(statement, (ast.FunctionDef, ast.ClassDef, ast.Import, ast.ImportFrom))


def module_of(value: Any) -> str | None:
    """The name of a module, or of the module that defines a function or a class."""
    if isinstance(value, types.ModuleType):
        return value.__name__
    return getattr(value, "__module__", None)


def effects_of(job: Job, path: str) -> types.FunctionType:
    """Compiles the file's top-level statements that have side effects into a function, so that they
    can be fingerprinted.
    """
    with open(path, "rb") as file:
        tree = ast.parse(file.read())
        namespace = vars(job.module)

    used = {
        node.id
        for node in ast.walk(tree)
        if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Load)
    }
    modules = {job.module.__name__, *dict(loaded_user_modules())}
    user_names = {name for name, value in namespace.items() if module_of(value) in modules}
    tree.body = [statement for statement in tree.body if has_effects(statement, used, user_names)]
    return types.FunctionType(compile(tree, path, "exec", dont_inherit=True), namespace)


def functions_of(job: Job) -> Iterator[tuple[str, Function]]:
    """Yields the job's functions by key: STEP/SOURCE for the map of a source, and STEP/reduce for
    the rest of the step.
    """
    if not job.graph:
        map_code = job.map, job.map_batch, job.combine, job.partition, job.shuffle, bool(job.reduce)
        yield "0/0", Function("the map function", map_code)
        yield "0/reduce", Function("the reduce function", job.reduce, ["0/0"])
        return

    results: dict[str, list[str]] = {}
    for n, step in enumerate(job.graph.steps):
        maps = [f"{n}/{number}" for number in range(len(step.inputs or ()))]
        # In a repeated step, later rounds read the output of the step's own functions.
        rounds = step.repeat and (step.map, step.reduce, step.join)
        for key, name in zip(maps, step.inputs or ()):
            map_ = step.map.get(name) if isinstance(step.map, dict) else step.map
            code = (
                map_,
                step.map_batch,
                step.combine,
                bool(step.reduce),
                name,
                job.graph.is_named,
                rounds,
            )
            sources = results.get(name, ())
            yield key, Function(f"the map of {name} in step {step.name}", code, sources)

        results[str(step.name)] = [f"{n}/reduce"]
        rest = step.reduce, step.join, step.how, step.repeat and step.repeat.condition
        yield f"{n}/reduce", Function(f"the reduce of step {step.name}", rest, maps)


def of_file(job: Job, path: str) -> dict[str, dict[str, str]]:
    """Calls `of_functions` for a job file.

    `path` is the file's copy in the folder of shipped files.
    """
    folder = os.path.dirname(path)
    namespace = vars(job.module)
    shipped = [
        file
        for file in source_files.files_below(folder)
        if file != path and "/.harness/" not in file and os.path.isfile(file)
    ]

    # All functions depend on all imported user modules, because importing one module may modify
    # others.
    imported = []
    if process.is_supervised:
        for name, file in sorted(loaded_user_modules()):
            if sys.modules[name] is not job.module:
                imported.append(file)

    common = {
        "the top-level statements": (
            effects_of(job, path),
            namespace.get("setup"),
            job.batch_format,
        ),
        "the shipped files": [
            (os.path.relpath(file, folder), source_files.source_of(file).digest) for file in shipped
        ],
        "the imported modules": [source_files.source_of(file).digest for file in imported],
    }
    temporary = os.path.basename(os.path.dirname(folder)), os.path.basename(os.getcwd())
    return of_functions(dict(functions_of(job)), common, Main(path, namespace, folder, temporary))
