"""Gives each record the value that it had when a function returned or yielded it.

A function may change an object that it has handed over, as when it fills one dictionary again and
again. That matters only where a link of the chain holds records while further calls are made. So
such a link gets copies, unless the functions before it provably change no such object.
"""

from __future__ import annotations

from typing import Iterator, Sequence

from gristmill._calls.function import FLAT
from gristmill._codec.detached import Copier
from gristmill._operators.base import Each, Operator
from gristmill._script.effects import Effects, effects_of
from gristmill._task.output import Rows
from gristmill._task.views import View
from gristmill._task.writer import Records, Table, UserFunction, Writer


class Copying(Writer):
    """Writes copies of its records."""

    def __init__(self, out: Writer) -> None:
        self.out = out
        self.copier = Copier()
        self.takes_tables = out.takes_tables
        self.keeps_rows = out.keeps_rows
        self.keeps_tables = out.keeps_tables
        self.keeps_cells = out.keeps_cells
        self.is_shuffled = out.is_shuffled

    def write(self, records: Records) -> None:
        self.out.write(self.copier.copy_all(records))

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        self.out.write_table(batch, is_borrowed)

    def write_view(self, view: View) -> None:
        self.out.write_view(view)

    def end_input_frame(self, length: int) -> None:
        self.out.end_input_frame(length)

    def end_files(self, count: int) -> None:
        self.out.end_files(count)

    def flush(self) -> None:
        self.out.flush()


def with_copies(link: Writer) -> Writer:
    if isinstance(link, Rows):
        # It copies the cells more quickly, as it packs them.
        link.holds_records = False
        return link
    return Copying(link)


def positions_of_copies(operators: Sequence[Operator], out: Writer) -> Iterator[int]:
    """The positions of the links that must get copies. `out` follows the last operator."""
    # Whether several records may have an object in common, and whether it may change between them.
    are_shared = False
    may_change = False
    for position, link in enumerate([*operators, out]):
        if link.holds_records and may_change:
            yield position
            are_shared = False
            may_change = False
        if not isinstance(link, Operator):
            return

        is_flat = has_several_results(link)
        repeats_objects = is_flat and getattr(link, "may_share_results", False)
        options = link.function_with_options
        if options and options.needs_actors:
            # The results come from another interpreter, and so are copies.
            are_shared = repeats_objects
            may_change = False
            continue

        for effects in effects_in(link):
            are_shared |= effects.keeps or (is_flat and effects.is_lazy)
            may_change |= are_shared and effects.changes
        are_shared |= repeats_objects


def has_several_results(operator: Operator) -> bool:
    if operator.function_with_options:
        return operator.function_with_options.method in FLAT
    if isinstance(operator, Each):
        return operator.resizes and not operator.takes_views
    return bool(getattr(operator, "may_share_results", False))


def effects_in(operator: Operator) -> list[Effects]:
    """The effects of each of its functions."""
    options = operator.function_with_options
    if not (options and options.arguments):
        return [effects_of(function) for function in functions_of(operator)]

    # An instance can return one object twice, and can call the arguments of its constructor.
    arguments, keywords = options.arguments
    effects = effects_of((options.call, *arguments, *keywords.values()))
    return [effects._replace(keeps=True)]


def functions_of(operator: Operator) -> Sequence[UserFunction]:
    if not isinstance(operator, Each):
        return ()
    if operator.functions:
        return operator.functions

    # Some operators of job files do not list their function, to keep it from helpers.
    function = getattr(operator, "function", None)
    return (function,) if function else ()
