"""Joins the operators of a task to a chain.

A batch of Arrow stays one as long as all operators on its way take tables. The first that does not gets its rows. Only such chains
import the modules for batches, because each interpreter has to compile them.
"""

from __future__ import annotations

import functools
from typing import Any, Sequence

from gristmill._worker import operators
from gristmill._worker.operators import Each, End, fused
from gristmill._worker.sharing import Shared
from gristmill._worker.values import state

# The generators that change the number of records.
RESIZING = ("filtered", "flattened", "of_batches", "of_ranges")
# What a chain begins with if it reads records without keys. These operators leave them as they are.
BEGINNINGS = (operators.checked_format, operators.values_of, operators.Sorted)


class Passing(Each):
    """Generators that a table passes as it is. `end` is set if they end the chain."""

    takes_tables = True

    def __init__(self, group: list[Any], end: End | None, out: Any) -> None:
        super().__init__(fused, group, out)
        self.end, self.keeps_rows = end, end.keeps_rows if end else out.keeps_rows
        state.task.keeps_tables |= bool(end)

    def write_table(self, batch: Any, is_borrowed: bool = False) -> None:
        if not self.end:
            self.out.write_table(batch, is_borrowed)
        elif set(batch.schema.names).issuperset([*self.end.columns, *self.end.keys]):
            self.out.write_batch(batch)
        else:
            # Its rows report the missing column.
            self.out.write(self.argument[-1][0](self.end, batch.to_pylist()))


def chained(chain: Sequence[Any], out: Any, is_first: bool) -> Any:
    """The first operator of a chain. Neighbouring generators are one stage, up to one that changes the number of records."""
    groups: list[Any] = []
    for one in chain:
        if getattr(one, "func", None) is not Each:
            groups.append(one)
        elif groups and type(groups[-1]) is list and groups[-1][-1][0].__name__ not in RESIZING:
            groups[-1].append(one.args)
        else:
            groups.append([one.args])
    calls = [n for n, group in enumerate(groups) if type(group) is list and any(callable(argument) for _, argument in group)]
    for n, group in reversed(list(enumerate(groups))):
        if type(group) is not list:
            out = group(out)
            continue
        (last, argument), takes_tables = group[-1], getattr(out, "takes_tables", False)
        end = argument if type(argument) is End else None
        if n in calls:
            if last.__name__ == "of_batches" and takes_tables:
                from gristmill._worker.batches import Unpack, with_tables

                group, out = [*group[:-1], (with_tables, argument)], Unpack(out)
            out = Shared(functools.partial(fused, group), out, is_first and n == calls[0], n + 1 == len(groups))
        elif (end or takes_tables) and all(generator in BEGINNINGS for generator, _ in group[: -1 if end else None]):
            out = Passing(group, end, out)
        else:
            out = Each(fused, group, out)
    return out
