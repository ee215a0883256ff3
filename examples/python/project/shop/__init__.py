"""A package with a Dataset and its tests. `python -m pytest` in the folder above runs them."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal

import gristmill as gm


@dataclass(frozen=True)
class Order:
    city: str
    price: Decimal


def parse(row: dict[str, str]) -> Order:
    return Order(row["city"].strip().title(), Decimal(row["price"]))


def revenue(rows: gm.Dataset[dict[str, str]], least: Decimal) -> gm.Dataset[tuple[str, Decimal]]:
    """The sum of each city's orders from the price `least` on."""
    return (
        rows.map(parse)
        .filter(lambda order: order.price >= least)
        .map(lambda order: (order.city, order.price))
        .sum_by_key()
    )
