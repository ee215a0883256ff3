"""The loop that calls a function on the rows of a selection.

For each row it builds the argument, makes the call and keeps the value. It reads the clock for
several rows together, and finds the row of a failure afterwards.
"""

from __future__ import annotations

import functools
from itertools import islice
from time import perf_counter
from typing import Any, Callable, Iterable, Iterator

from gristmill._calls.awaiting import awaited
from gristmill._calls.helpers import STRETCH_SECONDS
from gristmill._codec.detached import detached
from gristmill._operators.base import Operator
from gristmill._script.values import IMMUTABLE
from gristmill._task.selections import Selection
from gristmill._task.writer import UserFunction

# The calls between two looks at the clock. Their values are held, however large they are.
CALLS_PER_CHECK = 32
# Maximum columns of a selection, and the number of their widths whose loops are cached.
MAX_COLUMNS = 64
LOOP = """
def call_all(rows, function, settle, values, immutable, {names}):
    for {cells} in rows:
        value = function({{{items}}})
        values.append(value if type(value) in immutable else settle(value))
"""
# Turns a value that is mutable or awaitable into the one to keep, before the next call.
Settle = Callable[[Any], Any]


@functools.lru_cache(maxsize=MAX_COLUMNS)
def compile_loop(width: int) -> Callable[..., None]:
    names = [f"name{n}" for n in range(width)]
    cells = [f"cell{n}" for n in range(width)]
    items = ", ".join(f"{name}: {cell}" for name, cell in zip(names, cells))
    source = LOOP.format(names=", ".join(names), cells=", ".join(cells) or "_", items=items)

    # Tracebacks and profiles must take the loop for a part of this module.
    namespace: dict[str, Any] = {"__name__": __name__}
    exec(compile(source, __file__, "exec"), namespace)
    return namespace["call_all"]  # type: ignore[no-any-return]


def call_on_rows(
    operator: Operator, selections: Iterable[Selection], function: UserFunction, settle: Settle
) -> Iterator[tuple[Selection, list[Any]]]:
    """Yields the selections with their values, in parts that have taken a few milliseconds.

    Before it retries, skips or fails a row, it yields the earlier ones, on which a later function
    may fail.
    """
    assert operator.cursor, "only the operators of a view get selections"
    for selection in selections:
        first_column, *other_columns = selection.cells.values() or [selection.numbers]
        remaining = iter(first_column)
        rows = zip(remaining, *other_columns) if other_columns else remaining

        start = 0
        while start < len(selection):
            operator.cursor.show_progress(remaining)
            values: list[Any] = []
            try:
                call_until_due(function, settle, rows, list(selection.cells), values)
            except BaseException as error:
                failed = start + len(values)
                yield selection.between(start, failed), values

                # The error's message reads this variable.
                record = selection.row(failed)
                operator.cursor.move_to(selection.numbers[failed])
                for value in operator.recover(error, record):
                    yield selection.between(failed, failed + 1), [settle_if_needed(value, settle)]
                start = failed + 1
            else:
                yield selection.between(start, start + len(values)), values
                start += len(values)


def settle_if_needed(value: Any, settle: Settle) -> Any:
    return value if type(value) in IMMUTABLE else settle(value)


def call_until_due(
    function: UserFunction, settle: Settle, rows: Iterator[Any], names: list[str], values: list[Any]
) -> None:
    """Appends to `values` until the rows end, or `STRETCH_SECONDS` have passed."""
    call_all = compile_loop(len(names))
    arguments = (function, settle, values, IMMUTABLE, *names)
    due = perf_counter() + STRETCH_SECONDS
    while True:
        count_before = len(values)
        call_all(islice(rows, CALLS_PER_CHECK), *arguments)
        if len(values) == count_before or perf_counter() > due:
            return


def filter_rows(
    operator: Operator, selections: Iterable[Selection], function: UserFunction
) -> Iterator[Selection]:
    for selection, values in call_on_rows(operator, selections, function, is_true):
        yield selection.where(values)


def is_true(value: Any) -> bool:
    return bool(value) and bool(awaited(value))


def add_column(
    operator: Operator, selections: Iterable[Selection], function: UserFunction, name: str
) -> Iterator[Selection]:
    assert operator.cursor
    settle = copy_of_result if operator.cursor.may_change else awaited
    for selection, values in call_on_rows(operator, selections, function, settle):
        yield selection.with_column(name, values)


def copy_of_result(value: Any) -> Any:
    return detached(awaited(value))
