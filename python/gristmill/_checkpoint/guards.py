"""Recognises a look at a file that only decides whether a call fails or waits.

An example is `if os.path.exists("paused"): raise ...`. A call that gets past such a guard has the
same result whatever the file's state was.
"""

from __future__ import annotations

import ast
import functools
import linecache
import types
import warnings
from typing import NamedTuple, Sequence

# The names of functions that end a process.
EXITS = {"exit", "_exit", "abort"}


class Lines(NamedTuple):
    # The lines of the guards' conditions, and those at which an exception may be caught.
    guards: frozenset[int]
    caught: frozenset[int]


def is_guard(frames: Sequence[types.FrameType]) -> bool:
    """`frames` are the user's, the innermost first. False if their source is unknown."""
    if not frames:
        return False

    for frame in frames:
        lines = lines_of(frame.f_code, frame.f_code.co_filename)
        if lines is None or frame.f_lineno in lines.caught:
            return False
        if frame is frames[0] and frame.f_lineno not in lines.guards:
            return False
    return True


@functools.lru_cache(maxsize=1024)
def lines_of(_: types.CodeType, path: str) -> Lines | None:
    """The code is only a cache key, so that an edited file is read again."""
    linecache.checkcache(path)
    source = "".join(linecache.getlines(path))
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            tree = ast.parse(source)
    except (SyntaxError, ValueError, RecursionError):
        return None

    guards: set[int] = set()
    caught: set[int] = set()
    for node in ast.walk(tree):
        if isinstance(node, (ast.If, ast.While)) and only_stops(node):
            guards.update(span_of(node.test))
        elif may_catch(node):
            for statement in getattr(node, "body", ()):
                caught.update(span_of(statement))
    return Lines(frozenset(guards), frozenset(caught)) if source else None


def span_of(node: ast.expr | ast.stmt) -> range:
    return range(node.lineno, (node.end_lineno or node.lineno) + 1)


def may_catch(node: ast.AST) -> bool:
    if isinstance(node, ast.With):
        return any(name_called(item.context_expr) == "suppress" for item in node.items)
    return bool(getattr(node, "handlers", None))


def only_stops(node: ast.If | ast.While) -> bool:
    """Whether a statement has no other way to go on than as if its condition were false."""
    inner = [part for statement in (node.test, *node.body) for part in ast.walk(statement)]
    ways_out = (ast.Return, ast.Break, ast.Continue, ast.Yield, ast.YieldFrom, ast.NamedExpr)
    if node.orelse or any(isinstance(part, ways_out) for part in inner):
        return False

    if isinstance(node, ast.While):
        return all(name_called(statement) == "sleep" for statement in node.body)
    return isinstance(node.body[-1], ast.Raise) or name_called(node.body[-1]) in EXITS


def name_called(node: ast.AST) -> str:
    """The name of the function that a statement or an expression calls, or ""."""
    while isinstance(node, (ast.Expr, ast.Await)):
        node = node.value
    if not isinstance(node, ast.Call):
        return ""
    return getattr(node.func, "attr", "") or getattr(node.func, "id", "")
