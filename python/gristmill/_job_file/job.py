"""Loads a job's file, and finds its functions."""

from __future__ import annotations

import ast
import builtins
import os
import sys
import types
import warnings
from typing import Any, Callable, Iterator

from gristmill._job_file import operators, shadowed_builtins, state, steps
from gristmill._job_file.counter_names import check_counters
from gristmill._operators.base import Operator
from gristmill._operators.chains import Chain, Work
from gristmill._script.failures import UserError
from gristmill._script.subscripts import proof_of
from gristmill._task.shuffle import Grouping
from gristmill._task.task import Description

# A name of six letters reaches this if one letter is wrong.
MIN_RESEMBLANCE = 0.8


class Job:
    """A loaded job file and its functions.

    The functions' older names, such as `mapper`, are accepted too.
    """

    def __init__(self, path: str, file: str, stem: str = "") -> None:
        """`file` is the file name shown in tracebacks, and `stem` is the module name."""
        name = os.path.basename(path)
        self.name = name
        self.file = file
        if not stem:
            stem = name[: -len(".py")] if name.endswith(".py") else name
            stem = stem.replace(".", "_")
        while stem in sys.modules:
            stem += "_"

        with open(path, "rb") as opened:
            source = opened.read()

        self.graph = None
        module = executed(source, path, file, stem)
        self.module = module
        self.batch_format = module.__dict__.get("batch_format", "list")
        if self.batch_format not in ("list", "pyarrow"):
            raise UserError(f"batch_format must be 'list' or 'pyarrow', not {self.batch_format!r}")

        if steps.has_steps(module.__dict__):
            try:
                self.graph = steps.Graph(module.__dict__)
            except TypeError as error:
                raise UserError(error) from None
            check_counters(name, source, self.graph.steps)
        else:
            self.find_functions(module, name)
            check_reduce(name, source, self.reduce)

        shadowed_builtins.reveal(vars(module))
        setup = self.find(module, "setup")
        if setup:
            setup()
        self.watch = state.watch_of(vars(module), self.user_functions())

    def user_functions(self) -> list[object]:
        if self.graph:
            return list(self.graph.steps)
        return [*self.as_written.values(), self.partition, self.shuffle]

    def find_functions(self, module: types.ModuleType, name: str) -> None:
        self.map_batch = self.find(module, "map_batch")
        self.map = self.find(module, "map", "map_function", "mapper")
        self.combine = self.find(module, "combine", "combine_function", "combiner")
        self.reduce = self.find(module, "reduce", "reduce_function", "reducer")
        self.partition = self.find(module, "partition", "partition_function", "partitioner")
        self.shuffle = self.find(module, "shuffle_function")
        if not (self.map or self.map_batch):
            raise UserError(f"{name} has no function map(key, value)")

        self.as_written = {
            "map": self.map_batch or self.map,
            "combine": self.combine,
            "reduce": self.reduce,
        }
        if self.map:
            self.map = with_two(self.map, with_value)
        if self.reduce:
            self.reduce = with_two(self.reduce, lambda reduce, key, values: reduce((key, values)))

    def takes_arrow(self) -> bool:
        """Whether `map_batch` takes pyarrow batches."""
        return bool(self.batch_format == "pyarrow")

    def describe(self) -> dict[str, Any]:
        """The description of the file that is sent to the program."""
        return {
            "graph": self.graph.describe() if self.graph else None,
            "arrow": self.takes_arrow(),
            "reads": dict(self.fields_read()),
        }

    def fields_read(self) -> Iterator[tuple[str, list[str]]]:
        """For each `map` that provably reads only some fields: STEP/SOURCE, and these fields."""
        maps = {}
        if not self.graph and not (self.map_batch or self.shuffle):
            maps["0/0"] = self.map
        for number, step in enumerate(self.graph.steps if self.graph else ()):
            for index, source in enumerate(() if step.map_batch else step.inputs or ()):
                mapper = steps.mapper(step, source)
                maps[f"{number}/{index}"] = mapper and with_two(mapper, with_value)

        for name, function in maps.items():
            fields = proof_of(function, others=self.user_functions(), has_key=True).fields
            if fields is not None:
                yield name, sorted(fields)

    def functions_of(self, description: Description) -> tuple[steps.Functions, str]:
        """Returns the functions of a task, and the key that is passed to `map` with each record of
        an input file.
        """
        if not self.graph or not description.pass_:
            functions = steps.Functions(
                self.map, self.map_batch, self.combine, self.reduce, self.partition, self.shuffle
            )
            return functions, description.name

        functions, key = self.graph.of_pass(description.pass_)
        if functions.map:
            map_ = with_two(functions.map, with_value)
            functions = functions._replace(map=map_)
        return functions, key or description.name

    def work_of(self, description: Description) -> Work:
        functions, key = self.functions_of(description)
        is_shuffled = description.stage == "map" and not description.map_only
        feeds_reduce = is_shuffled and functions.reduce
        takes_records = description.rows and not feeds_reduce
        keeps_tables = description.rows and not is_shuffled
        setting = operators.Setting(self.name, self.file, takes_records, keeps_tables)

        chain: list[Operator]
        if functions.join:
            chain = [
                operators.Combinations(functions.how),
                operators.Reduce(functions.join, setting),
            ]
        elif description.stage == "reduce":
            reduce = functions.reduce or operators.unreduced
            chain = [operators.Reduce(reduce, setting)]
        elif functions.map_batch:
            skips = description.skip > 0
            map_batch = operators.MapBatch(
                functions.map_batch, setting, key, self.takes_arrow(), skips
            )
            chain = [map_batch, operators.Flush()]
        elif not functions.map:
            chain = []
        elif functions.shuffle and is_shuffled:
            setting = setting._replace(takes_records=False)
            map_ = operators.MapAndShuffle(functions.map, setting, functions.shuffle)
            chain = [map_, operators.Flush()]
        else:
            chain = [operators.Map(functions.map, setting)]

        grouping = Grouping(functions.combine, functions.partition, bool(functions.shuffle))
        return Work(Chain(chain, watch=self.watch), grouping, key)

    @staticmethod
    def find(module: types.ModuleType, *names: str) -> Any:
        for name in names:
            found = module.__dict__.get(name)
            # Ignore built-in functions that the file imports, such as functools.reduce.
            if callable(found) and not is_built_in(found):
                return found
        return None


BUILTINS = {value for value in vars(builtins).values() if isinstance(value, type)}


def is_built_in(function: object) -> bool:
    return isinstance(function, types.BuiltinFunctionType) or function in BUILTINS


def executed(source: bytes, path: str, file: str, stem: str) -> types.ModuleType:
    code = compile(source, file, "exec", dont_inherit=True)
    # Register the module, because pickled values refer to their classes by its name.
    module = types.ModuleType(stem)
    sys.modules[stem] = module
    vars(module).update(__file__=path, step=steps.step, until=steps.until)
    exec(code, vars(module))
    return module


def check_reduce(file_name: str, source: bytes, reduce: object) -> None:
    """Refuses the mistakes with `reduce` that would silently change a job's output: a missing
    return, or a misspelt name.
    """
    with warnings.catch_warnings():
        # Suppress syntax warnings. Compiling the file has already printed them.
        warnings.simplefilter("ignore")
        tree = ast.parse(source)

    used_names = {node.id for node in ast.walk(tree) if isinstance(node, ast.Name)}
    for function in tree.body:
        if not isinstance(function, ast.FunctionDef) or function.decorator_list:
            continue

        if function.name == "reduce" and not has_result(function):
            raise UserError(
                f"{file_name} has no return or yield in reduce, so the job would write nothing; "
                "if you mean that, end it with `return None`"
            )
        if not reduce and function.name not in used_names and resembles_reduce(function.name):
            raise UserError(
                f"{file_name} has {function.name} but no function reduce, and nothing calls it; "
                "rename it to reduce, or remove it"
            )


def resembles_reduce(name: str) -> bool:
    # Few files get this far, and the import would slow the start of every interpreter.
    from difflib import SequenceMatcher

    return SequenceMatcher(None, name.lower(), "reduce").ratio() >= MIN_RESEMBLANCE


def has_result(function: ast.FunctionDef) -> bool:
    is_stub = isinstance(function.body[-1], (ast.Pass, ast.Raise))
    return is_stub or any(gives_value(node) for node in ast.walk(function))


def gives_value(node: ast.AST) -> bool:
    if isinstance(node, ast.Return):
        return node.value is not None
    return isinstance(node, (ast.Yield, ast.YieldFrom))


def with_two(
    function: Callable[..., Any], adapter: Callable[[Any, Any, Any], Any]
) -> Callable[..., Any]:
    """Adapts a function to take (key, value).

    A one-argument function, as in older files, is called as `adapter(function, key, value)`.
    """
    try:
        parameters = steps.signature_of(function).parameters.values()
    except (TypeError, ValueError):
        return function

    positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    required = [p for p in positional if p.default is p.empty]
    takes_one = len(required) == 1 or len(positional) == 1
    is_variadic = any(p.kind == p.VAR_POSITIONAL for p in parameters)
    if takes_one and not is_variadic:
        return lambda key, value: adapter(function, key, value)
    return function


def with_value(map_: Callable[[Any], Any], key: Any, value: Any) -> Any:
    return map_(value)
