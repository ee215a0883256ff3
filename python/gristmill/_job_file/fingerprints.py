"""Fingerprints a job file's functions.

Each fingerprint also covers the side effects of loading the file.
"""

from __future__ import annotations

import ast
import os
import sys
import types
from typing import Any, Iterable, Iterator

from gristmill._checkpoint import observing, source_files, task_files
from gristmill._checkpoint.fingerprints import Function, Main, installed_once, of_functions
from gristmill._job_file.job import Job
from gristmill._job_file.steps import mapper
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
        return assignment_has_effects(statement, used, user_names)

    if isinstance(statement, ast.If):
        return not is_main_guard(statement)

    if isinstance(statement, ast.Expr) and isinstance(statement.value, ast.Constant):
        return False
    return not isinstance(statement, (ast.FunctionDef, ast.ClassDef, ast.Import, ast.ImportFrom))


def assignment_has_effects(
    statement: ast.Assign | ast.AnnAssign, used: set[str], user_names: set[str]
) -> bool:
    targets = statement.targets if isinstance(statement, ast.Assign) else [statement.target]
    if any(mutates_object(target) for target in targets):
        return True

    calls = [node for node in ast.walk(statement) if isinstance(node, ast.Call)]
    called = names_in(call.func for call in calls)
    target_names = names_in(targets)
    if not called or "steps" in target_names:
        return False

    calls_user_code = not called.isdisjoint(user_names)
    is_result_unused = target_names.isdisjoint(used)
    return calls_user_code or is_result_unused


def mutates_object(target: ast.expr) -> bool:
    return any(isinstance(node, (ast.Attribute, ast.Subscript)) for node in ast.walk(target))


def is_main_guard(statement: ast.If) -> bool:
    """Whether a statement is `if __name__ == "__main__"`, without an `else`."""
    if statement.orelse:
        return False

    main_test = ast.parse("__name__ == '__main__'", mode="eval").body
    return ast.dump(statement.test) == ast.dump(main_test)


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
    modules = {name for name, _ in loaded_user_modules()}
    modules.add(job.module.__name__)
    user_names = {name for name, value in namespace.items() if module_of(value) in modules}
    tree.body = [statement for statement in tree.body if has_effects(statement, used, user_names)]
    code = compile(tree, path, "exec", dont_inherit=True)
    return types.FunctionType(code, namespace)


def functions_of(job: Job) -> Iterator[tuple[str, Function]]:
    """Yields the job's functions by key: STEP/SOURCE for the map of a source, and STEP/reduce for
    the rest of the step.
    """
    if not job.graph:
        map_code = job.map, job.map_batch, job.combine, job.partition, job.shuffle, bool(job.reduce)
        yield "0/0", Function("the map function", map_code)
        yield "0/reduce", Function("the reduce function", job.reduce, sources=["0/0"])
        return

    reduce_keys: dict[str, list[str]] = {}
    for n, step in enumerate(job.graph.steps):
        inputs = step.inputs or []
        map_keys = [f"{n}/{number}" for number in range(len(inputs))]
        repeated_code = None
        condition = None
        if step.repeat:
            # In a repeated step, later rounds read the output of the step's own functions.
            repeated_code = (step.map, step.reduce, step.join)
            condition = step.repeat.condition

        for key, name in zip(map_keys, inputs):
            code = (
                mapper(step, name),
                step.map_batch,
                step.combine,
                bool(step.reduce),
                name,
                job.graph.is_named,
                repeated_code,
            )
            sources = reduce_keys.get(name, ())
            yield key, Function(f"the map of {name} in step {step.name}", code, sources)

        reduce_keys[str(step.name)] = [f"{n}/reduce"]
        reduce_code = (step.reduce, step.join, step.how, condition)
        yield f"{n}/reduce", Function(f"the reduce of step {step.name}", reduce_code, map_keys)


def of_file(job: Job, path: str) -> dict[str, dict[str, str]]:
    """Calls `of_functions` for a job file.

    `path` is the file's copy in the folder of shipped files.
    """
    folder = os.path.dirname(path)
    namespace = vars(job.module)
    shipped = []
    for file in source_files.files_below(folder):
        if file == path or "/.harness/" in file or os.path.basename(file) == task_files.NAME:
            continue
        if os.path.isfile(file):
            shipped.append(file)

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

    parent = os.path.dirname(folder)
    temporary_names = (os.path.basename(parent), os.path.basename(os.getcwd()))
    main = Main(path, namespace, temporary=temporary_names, installed=installed_once(folder))
    tasks = of_functions(dict(functions_of(job)), common, main)
    if observing.observer and observing.observer.log:
        task_files.add_to_tasks(observing.observer.log.path, tasks, observing.observer.roots)
    return tasks
