"""Reads from the source what a function or a class does not tell about its own definition."""

from __future__ import annotations

import ast
import functools
import linecache
import sys
import types
import warnings
from typing import Any, Iterator

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
LOOPS = (ast.For, ast.AsyncFor, ast.While)


def nodes_in(path: str, namespace: dict[str, Any]) -> list[ast.AST]:
    """The definitions and loops of a file or a notebook's cell. Empty if there is no source."""
    linecache.checkcache(path)
    lines = linecache.getlines(path, namespace)
    return parsed("".join(lines))


@functools.lru_cache(maxsize=64)
def parsed(source: str) -> list[ast.AST]:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):
        return []
    return [node for node in ast.walk(tree) if isinstance(node, (*FUNCTIONS, *LOOPS))]


def literal_defaults(function: types.FunctionType) -> set[str]:
    """The parameters whose defaults are written out, as in `verbose=False`, and not computed.

    Definitions are found by name, because the file may have been edited since it was loaded.
    """
    code = function.__code__
    literal = set()
    computed = set()
    for node in nodes_in(code.co_filename, function.__globals__):
        if not isinstance(node, FUNCTIONS) or node.name != code.co_name:
            continue

        for name, default in defaults_in(node.args):
            if any(isinstance(part, ast.Name) for part in ast.walk(default)):
                computed.add(name)
            else:
                literal.add(name)
    return literal - computed


def defaults_in(arguments: ast.arguments) -> Iterator[tuple[str, ast.expr]]:
    positional = [*arguments.posonlyargs, *arguments.args]
    for parameter, default in zip(reversed(positional), reversed(arguments.defaults)):
        yield parameter.arg, default
    for parameter, keyword_default in zip(arguments.kwonlyargs, arguments.kw_defaults):
        if keyword_default:
            yield parameter.arg, keyword_default


def is_defined_in_loop(cls: type) -> bool:
    namespace = getattr(sys.modules.get(cls.__module__), "__dict__", {})
    # A notebook has no file, but a method knows its cell.
    methods = [member for member in vars(cls).values() if isinstance(member, types.FunctionType)]
    paths = {method.__code__.co_filename for method in methods}
    paths.add(namespace.get("__file__") or "")

    for path in paths:
        loops = [node for node in nodes_in(path, namespace) if isinstance(node, LOOPS)]
        for loop in loops:
            classes = [node for node in ast.walk(loop) if isinstance(node, ast.ClassDef)]
            if any(node.name == cls.__name__ for node in classes):
                return True
    return False


def outermost_function(function: types.FunctionType) -> str:
    """The name of the function in which a function is defined, as a wrapper is in its decorator.

    `functools.wraps` replaces the wrapper's own `__qualname__`.
    """
    code = function.__code__
    if sys.version_info >= (3, 11):
        outermost, _, _ = code.co_qualname.partition(".<locals>")
        return outermost.rpartition(".")[2]

    for node in nodes_in(code.co_filename, function.__globals__):
        if isinstance(node, FUNCTIONS):
            if node.lineno <= code.co_firstlineno <= (node.end_lineno or 0):
                return node.name
    return code.co_name
