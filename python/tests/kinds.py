"""The kinds of records of test_table.py: each documented type of keys, beside a type of values. Workers import this module."""

from __future__ import annotations

import enum
import uuid
import warnings
from dataclasses import dataclass, field
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, Callable, NamedTuple

import gristmill as gm


class Grain(enum.Enum):
    RYE, OATS, BARLEY, WHEAT, SPELT = "r", "o", "b", "w", "s"


Level = enum.IntEnum("Level", {f"L{n}": 50 - n for n in range(40)}, module=__name__)
Colour = enum.Enum("Colour", {f"C{n}": f"colour {n}" for n in range(40)}, module=__name__, type=str)


class Cell(NamedTuple):
    row: int
    name: str


@dataclass(frozen=True, order=True)
class Address:
    street: str
    number: int


@dataclass
class Order:
    address: Address
    items: list = field(default_factory=list)


class Code(str):
    def __repr__(self) -> str:
        return f"Code({str(self)})"


START = datetime(2026, 3, 1)
# For each kind, the key and the value with a number.
KINDS: dict[str, tuple[Callable[[int], Any], Callable[[int], Any]]] = {
    "integers": (lambda n: (n - 9) * 7 ** (n % 40), lambda n: n - 2**63 * (n % 3)),
    "text": (lambda n: ["", "\0", "é", "😀", "\udcff"][n % 5] + "x" * (n % 3) + str(n), lambda n: f"{n}\n" * (n % 4)),
    "bytes": (lambda n: bytes([n % 256, 0xF5, n // 256 % 256]), lambda n: bytes([0xF6, n % 256]) * (n % 3)),
    "floats and None": (lambda n: [None, True, float("inf")][n] if n < 3 else n / 4 - 99.1, lambda n: [None, n / 7, False][n % 3]),
    "tuples": (lambda n: (n % 5, (None, str(n)))[: 1 + n % 7], lambda n: {"id": n, "tags": [{"n": n % 3}, (n,)]}),
    "dates": (lambda n: date(1960, 1, 1) + timedelta(n), lambda n: Decimal(n) / 8),
    "times": (lambda n: time(n % 24, n // 24 % 60, n // 1440 % 60), lambda n: {n, str(n), None}),
    "timestamps": (lambda n: START + timedelta(milliseconds=500 * n), lambda n: uuid.UUID(int=n)),
    "zones": (lambda n: (START + timedelta(days=n)).replace(tzinfo=timezone(timedelta(hours=n % 9))), lambda n: bytearray([n % 256])),
    "durations": (lambda n: timedelta(seconds=n - 5), lambda n: [[n], [], [frozenset({n})]]),
    "decimals": (lambda n: Decimal(n - 7) / 10, lambda n: START + timedelta(n)),
    "UUIDs": (lambda n: uuid.UUID(int=n * 7919**9 % 2**128), lambda n: Cell(n, "a")),
    "enums": (lambda n: list(Grain)[n % 5], lambda n: Order(Address("Mill Road", n), [n])),
    "enums of plain types": (lambda n: list([Level, Colour][n % 2])[n // 2 % 40], lambda n: list(Level)[n % 40]),
    "named tuples": (lambda n: Cell(n % 3, str(n)), lambda n: {Grain.RYE: n, (n, 1): None}),
    "frozensets": (lambda n: frozenset({n, str(n % 4), (None,)}), lambda n: frozenset({n})),
    "dataclasses": (lambda n: Address(f"Street {n % 7}", n), lambda n: Address("", n)),
    "subclasses": (lambda n: Code(n), lambda n: Code(n)),
}


def pairs(kind: str, size: int) -> tuple[list, list]:
    """Pairs with repeated keys and records, and the other side of a join: each has keys that the other lacks."""
    (key, value), keys = KINDS[kind], max(2, size // 3)
    left = [(key(n * 7919 % keys), value(n % (2 * keys))) for n in range(size)]
    right = list({key(n): value(n) for n in range(keys // 2, keys + 2)}.items())
    return left, right + right[:2]


def observed(pair: Any) -> Any:
    gm.counter("table", "records")
    warnings.warn("a record was seen", FutureWarning, stacklevel=1)
    return pair
