"""Checks the arguments of `agg`, and turns them into the operation of a plan."""

from __future__ import annotations

import difflib
from decimal import Decimal
from typing import Any, Mapping, Sequence, Tuple, Union

from gristmill._plan.nodes import Aggregate, Total
from gristmill._plan.totals import COUNTS, FUNCTIONS

# "count", or a column with the name of a function.
Wanted = Union[str, Tuple[str, str]]

# What other libraries call our functions.
SYNONYMS = {
    "size": "count",
    "len": "count",
    "nunique": "count_distinct",
    "n_unique": "count_distinct",
    "avg": "mean",
    "stddev": "std",
    "collect_list": "list",
}
# The columns of `describe`, after the name of the described column and its counts.
STATISTICS = ("mean", "std", "min", "max")


def aggregate_of(keys: list[str], wanted: Mapping[str, Wanted]) -> Aggregate:
    if not wanted:
        raise TypeError('agg needs at least one total, as in agg(n="count", tip=("tip", "mean"))')
    for name in keys:
        if name in wanted:
            raise ValueError(f"{name!r} is a key of the groups; give that total another name")

    totals = [total_of(name, total) for name, total in wanted.items()]
    return Aggregate(keys, totals)


def total_of(name: str, wanted: Any) -> Total:
    if wanted == "count":
        return Total(name, "count", column=None)

    is_pair = isinstance(wanted, (tuple, list)) and len(wanted) == 2
    if not is_pair or not all(isinstance(item, str) for item in wanted):
        raise TypeError(
            f'{name} must be "count", or a column and the name of a function such as '
            f'("tip", "mean"), not {wanted!r}; map_groups calls functions of your own'
        )

    column, function = wanted
    if function not in FUNCTIONS:
        raise ValueError(f"unknown function {function!r}; {advice_for(function)}")
    return Total(name, function, column)


def advice_for(function: str) -> str:
    similar = difflib.get_close_matches(function, FUNCTIONS, n=1, cutoff=0.85)
    if function in SYNONYMS:
        return f"did you mean {SYNONYMS[function]!r}?"
    if similar:
        return f"did you mean {similar[0]!r}?"
    return f"the functions are {', '.join(FUNCTIONS)}, and map_groups computes any other"


def without_rows(aggregate: Aggregate) -> dict[str, Any]:
    """The totals of a Dataset that is empty."""
    return {total.name: 0 if total.function in COUNTS else None for total in aggregate.totals}


def statistics_of(names: Sequence[str]) -> Aggregate:
    """The totals that `described` needs."""
    totals = [Total("rows", "count", column=None)]
    for n, name in enumerate(names):
        for function in ("count", *STATISTICS):
            totals.append(Total(f"{function} {n}", function, name, is_lenient=True))
    return Aggregate([], totals)


def described(names: Sequence[str], totals: Mapping[str, Any]) -> list[dict[str, Any]]:
    rows = []
    for n, name in enumerate(names):
        count = totals[f"count {n}"]
        statistics = {function: totals[f"{function} {n}"] for function in STATISTICS}
        rows.append({"column": name, "count": count, "nulls": totals["rows"] - count, **statistics})

    for function in ("min", "max"):
        give_one_type(rows, function)
    return rows


def give_one_type(rows: list[dict[str, Any]], name: str) -> None:
    """Turns the cells of a column into text if no table could hold them together."""
    with_cells = [row for row in rows if row[name] is not None]
    kinds = {kind_of(row[name]) for row in with_cells}
    if len(kinds) < 2 or kinds in ({int, float}, {int, Decimal}):
        return

    for row in with_cells:
        row[name] = str(row[name])


def kind_of(cell: Any) -> object:
    """A value that is equal for two cells if one column can surely hold both."""
    if isinstance(cell, (list, tuple, dict)):
        return id(cell)
    has_zone = getattr(cell, "tzinfo", None) is not None
    return (type(cell), has_zone) if has_zone else type(cell)
