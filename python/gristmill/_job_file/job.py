"""Loads a job's file, and finds its functions."""

from __future__ import annotations
import __future__

import ast
import builtins
import os
import sys
import traceback
import types
import warnings
from typing import Any, Callable, Iterator

from gristmill._job_file import operators, shadowed_builtins, steps
from gristmill._operators.base import Operator
from gristmill._operators.chains import Chain, Work
from gristmill._program.failures import Wrong
from gristmill._task.shuffle import Grouping
from gristmill._task.task import Description


class Job:
    """A loaded job file and its functions.

    The functions' older names, such as `mapper`, are accepted too.
    """

    def __init__(self, path: str, file: str, stem: str = "") -> None:
        """`file` is the file name shown in tracebacks, and `stem` is the module name."""
        name = self.name = os.path.basename(path)
        self.file = file
        stem = stem or (name[:-3] if name.endswith(".py") else name).replace(".", "_")
        while stem in sys.modules:
            stem += "_"

        with open(path, "rb") as opened:
            source = opened.read()

        self.graph = None
        self.notes = []
        try:
            module = self.module = executed(source, path, file, stem)
        except (AttributeError, NameError, TypeError) as error:
            if not is_of_annotation(error, source, file):
                raise

            # Retry with postponed annotations. Earlier releases loaded all files that way, so
            # existing files may rely on it.
            module = self.module = executed(
                source, path, file, stem, __future__.annotations.compiler_flag
            )
            self.notes.append(
                f"{name} has an annotation that Python rejects ({error}); add `from __future__ import annotations`"
            )

        self.batch_format = module.__dict__.get("batch_format", "list")
        if self.batch_format not in ("list", "pyarrow"):
            raise Wrong(f"batch_format must be 'list' or 'pyarrow', not {self.batch_format!r}")

        if steps.has_steps(module.__dict__):
            try:
                self.graph = steps.Graph(module.__dict__)
            except TypeError as error:
                raise Wrong(error) from None
        else:
            self.find_functions(module, name)
            self.notes += [f"{name} {mistake}" for mistake in reduce_mistakes(source, self.reduce)]

        shadowed_builtins.reveal(vars(module))
        setup = self.find(module, "setup")
        if setup:
            setup()

    def find_functions(self, module: types.ModuleType, name: str) -> None:
        self.map_batch = self.find(module, "map_batch")
        self.map = self.find(module, "map", "map_function", "mapper")
        self.combine = self.find(module, "combine", "combine_function", "combiner")
        self.reduce = self.find(module, "reduce", "reduce_function", "reducer")
        self.partition = self.find(module, "partition", "partition_function", "partitioner")
        self.shuffle = self.find(module, "shuffle_function")
        if not (self.map or self.map_batch):
            raise Wrong(f"{name} has no function map(key, value)")

        self.as_written = {
            "map": self.map_batch or self.map,
            "combine": self.combine,
            "reduce": self.reduce,
        }
        self.map = self.map and with_two(self.map, with_value)
        self.reduce = self.reduce and with_two(
            self.reduce, lambda reduce, key, values: reduce((key, values))
        )

    def takes_arrow(self) -> bool:
        """Whether `map_batch` takes pyarrow batches."""
        return bool(self.batch_format == "pyarrow")

    def describe(self) -> dict[str, Any]:
        """The description of the file that is sent to the program."""
        return {
            "notes": self.notes,
            "graph": self.graph and self.graph.describe(),
            "arrow": self.takes_arrow(),
        }

    def functions_of(self, told: Description) -> tuple[steps.Functions, str]:
        """Returns the functions of a task, and the key that is passed to `map` with each record of
        an input file.
        """
        if not (self.graph and told.pass_):
            return steps.Functions(
                self.map, self.map_batch, self.combine, self.reduce, self.partition, self.shuffle
            ), told.name
        functions, key = self.graph.of_pass(told.pass_)
        return functions._replace(
            map=functions.map and with_two(functions.map, with_value)
        ), key or told.name

    def work_of(self, told: Description) -> Work:
        own, key = self.functions_of(told)
        is_shuffled = told.stage == "map" and not told.map_only
        takes_records = told.rows and not (is_shuffled and own.reduce)
        setting = operators.Setting(
            self.name, self.file, takes_records, told.rows and not is_shuffled
        )
        chain: list[Operator]
        if own.join:
            chain = [operators.Combinations(own.how), operators.Reduce(own.join, setting)]
        elif told.stage == "reduce":
            chain = [operators.Reduce(own.reduce or operators.unreduced, setting)]
        elif own.map_batch:
            chain = [
                operators.MapBatch(own.map_batch, setting, key, self.takes_arrow(), told.skip > 0),
                operators.Flush(),
            ]
        elif own.map and own.shuffle and is_shuffled:
            chain = [
                operators.MapAndShuffle(
                    own.map, setting._replace(takes_records=False), own.shuffle
                ),
                operators.Flush(),
            ]
        else:
            chain = [operators.Map(own.map, setting)] if own.map else []
        return Work(Chain(chain), Grouping(own.combine, own.partition, bool(own.shuffle)), key)

    @staticmethod
    def find(module: types.ModuleType, *names: str) -> Any:
        for name in names:
            found = module.__dict__.get(name)
            # Ignore built-in functions that the file imports, such as functools.reduce.
            if (
                callable(found)
                and not isinstance(found, types.BuiltinFunctionType)
                and found not in BUILTINS
            ):
                return found
        return None


BUILTINS = {one for one in vars(builtins).values() if isinstance(one, type)}


def executed(source: bytes, path: str, file: str, stem: str, flags: int = 0) -> types.ModuleType:
    code = compile(source, file, "exec", flags, dont_inherit=True)
    # Register the module, because pickled values refer to their classes by its name.
    module = sys.modules[stem] = types.ModuleType(stem)
    vars(module).update(__file__=path, step=steps.step, until=steps.until)
    exec(code, vars(module))
    return module


def is_of_annotation(error: Exception, source: bytes, file: str) -> bool:
    """Whether an error comes from a line of the file that has an annotation."""
    lines = [
        line
        for frame, line in traceback.walk_tb(error.__traceback__)
        if frame.f_code.co_filename == file
    ]
    annotations = (
        getattr(node, name, None)
        for node in ast.walk(ast.parse(source))
        for name in ("annotation", "returns")
    )
    return any(
        node.lineno <= line <= node.end_lineno
        for node in annotations
        if node
        for line in lines[-1:]
    )


def reduce_mistakes(source: bytes, reduce: object) -> Iterator[str]:
    """Yields notes about mistakes with `reduce` that silently change a job's output: a missing
    return, or a misspelt name.
    """
    with warnings.catch_warnings():
        # Suppress syntax warnings. Compiling the file has already printed them.
        warnings.simplefilter("ignore")
        statements = ast.parse(source).body

    for function in statements:
        if not isinstance(function, ast.FunctionDef):
            continue

        if function.name == "reduce" and not any(map(gives_value, ast.walk(function))):
            yield "has no return or yield in reduce, so the job writes nothing"
        elif (
            not reduce
            and abs(len(function.name) - 6) < 2
            and len(set(function.name.lower()) ^ set("reduce")) < 2
        ):
            yield f"has {function.name} but no function reduce, so the output of map is written as it is"


def gives_value(node: ast.AST) -> bool:
    return isinstance(node, (ast.Yield, ast.YieldFrom)) or (
        isinstance(node, ast.Return) and node.value is not None
    )


def with_two(
    function: Callable[..., Any], other: Callable[[Any, Any, Any], Any]
) -> Callable[..., Any]:
    """Adapts a function to take (key, value).

    A one-argument function, as in older files, is called as `other(function, key, value)`.
    """
    try:
        parameters = steps.signature_of(function).parameters.values()
    except (TypeError, ValueError):
        return function

    positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    takes_any = any(p.kind == p.VAR_POSITIONAL for p in parameters)
    needed = sum(p.default is p.empty for p in positional)
    if positional and needed <= 1 and not takes_any and (needed or len(positional) == 1):
        return lambda key, value: other(function, key, value)
    return function


def with_value(map_: Callable[[Any], Any], key: Any, value: Any) -> Any:
    return map_(value)
