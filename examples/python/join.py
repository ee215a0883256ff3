"""Joins two logs in JSON Lines by their field `user`. Says of each user how many visits led to how many orders.

gristmill run python join.py --input visits=visits/ --input orders=orders/ -o report
"""

from __future__ import annotations

from typing import Any, Iterator, Sequence

from gristmill import step

inputs = {"visits": "json", "orders": "json"}


def by_user(log: str, event: dict[str, Any]) -> Iterator[tuple[str, float]]:
    yield event["user"], event["amount"] if log == "orders" else 1


def join(user: str, visits: Sequence[int], orders: Sequence[float]) -> dict[str, float]:
    # A full join: users who are in only one log appear too.
    return {"visits": len(visits), "orders": len(orders), "amount": sum(orders)}


steps = [step(map=by_user, reduce=join)]
