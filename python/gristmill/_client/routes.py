"""What the program must know of a chain of operators: what its first function takes, and what becomes of its records."""

from __future__ import annotations

from typing import Any, Sequence

from gristmill._worker import operators
from gristmill._worker.batches import Batches, Cast
from gristmill._worker.chains import BEGINNINGS
from gristmill._worker.operators import Each, End

# Rows that are read at a time, unless a function takes rows.
ROWS = 8192


def kind_of(operator: Any) -> Any:
    """The generator or the class of an operator."""
    kind = getattr(operator, "func", operator)
    return operator.args[0] if kind is Each else kind


def takes_tables(operator: Any) -> bool:
    return kind_of(operator) is Cast or (kind_of(operator) is Batches and operator.args[1] != "list")


def end_of(chain: Sequence[Any]) -> End | None:
    return next((argument for one in chain[-1:] for argument in getattr(one, "args", ()) if type(argument) is End), None)


def route_of(chain: Sequence[Any], maps: bool) -> dict[str, Any]:
    """As `Route` in code/src/python/plan/route.rs. `maps`: whether the chain gets the input of a task, and no results of a reducer."""
    end = end_of(chain)
    route: dict[str, Any] = {"end": end.route} if end else {}
    if not (maps and chain and kind_of(chain[0]) in BEGINNINGS):
        return route
    kinds = [kind_of(one) for one in chain[1:]]
    if kinds == [operators.Count, operators.unkeyed]:
        return {"takes": "nothing", "end": "count", "batch_rows": 16 * ROWS}
    if end and len(kinds) == 1:
        return {**route, "takes": "nothing", "batch_rows": ROWS, "keeps_empty": True}
    if kinds and takes_tables(chain[1]):
        size = ROWS if kinds[0] is Cast else chain[1].args[0]
        return {**route, "takes": "tables", "batch_rows": size * max(1, ROWS // size), "keeps_empty": bool(end)}
    return route
