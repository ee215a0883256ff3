"""Within `in_process`, coverage and `pytest --pdb` see the functions of a job."""

from decimal import Decimal

import gristmill as gm
import pytest
from shop import revenue


def test_cities_are_summed_whatever_their_spelling() -> None:
    rows = [
        {"city": "oslo ", "price": "1.10"},
        {"city": "Oslo", "price": "2.25"},
        {"city": "Lima", "price": "0.50"},
    ]
    with gm.in_process():
        assert dict(revenue(gm.from_list(rows), Decimal(1))) == {"Oslo": Decimal("3.35")}


def test_a_price_must_be_a_number() -> None:
    with gm.in_process(), pytest.raises(ArithmeticError):
        revenue(gm.from_list([{"city": "Oslo", "price": "free"}]), Decimal(1)).collect()
