"""Sums neither wrap nor join their values. Python's integers and `math.fsum` give the right sums."""

from __future__ import annotations

import math
from collections import deque
from decimal import Decimal
from typing import Any

import gristmill as gm
import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from conftest import chance_for

GREATEST = {
    "bool": True,
    "int8": 127,
    "uint8": 255,
    "int16": 2**15 - 1,
    "uint32": 2**32 - 1,
    "int64": 2**63 - 1,
    "uint64": 2**64 - 1,
    "float16": 65504.0,
    "float32": 2.0**127,
}


@pytest.mark.parametrize("dtype", GREATEST)
def test_numpy_does_not_wrap(dtype: str) -> None:
    greatest = GREATEST[dtype]
    array = np.array([greatest, 1], dtype)
    wanted = [5 * greatest, 5]
    arrays = gm.from_list([array] * 5, parts=chance_for(dtype).choice([1, 2, 5]))
    assert arrays.sum().tolist() == wanted
    assert arrays.mean().tolist() == [float(greatest), 1.0]

    ((_, (total, scalar, items)),) = arrays.map(lambda array: ("a", (array, array[0], list(array)))).sum_by_key()
    assert [total.tolist(), scalar, items] == [wanted, wanted[0], wanted]

    for rows in (gm.from_list([{"x": array[0]}] * 5), gm.from_list(pa.table({"x": array[:1].repeat(5)}))):
        assert rows.agg(sum=("x", "sum"), mean=("x", "mean")) == {"sum": wanted[0], "mean": float(greatest)}


def test_negative_sums_do_not_wrap() -> None:
    assert gm.from_list([np.array([-(2**63), 1])] * 3).sum().tolist() == [-3 * 2**63, 3]


def test_pandas_does_not_wrap() -> None:
    frame = pd.DataFrame({"a": np.array([200], "uint8"), "b": pd.array([100], "Int8"), "c": [True]})
    assert gm.from_list([0] * 3).map(lambda _: frame).sum().to_dict("list") == {"a": [600], "b": [300], "c": [3]}
    assert gm.from_list([0] * 3).map(lambda _: frame["b"]).sum().tolist() == [300]


def test_counters_do_not_wrap() -> None:
    data = gm.from_list(range(3), parts=1)
    data.foreach(lambda _: gm.counter("pixels", "sum", np.uint8(200)))
    assert data.counters == {"pixels:sum": 600}


@pytest.mark.parametrize("parts", [1, 7])
def test_lists_are_added_exactly(parts: int) -> None:
    chance = chance_for("lists")
    lists = [[chance.random() * 10 ** chance.randint(0, 12), chance.getrandbits(70)] for _ in range(200)]
    floats, integers = zip(*lists)
    assert gm.from_list(lists, parts=parts).sum() == [math.fsum(floats), sum(integers)]


@pytest.mark.parametrize(
    "values, total",
    [
        ([[1], [2]], [3]),
        ([(1,), (2,)], (3,)),
        ([[], []], []),
        ([deque([1]), deque([2])], [3]),
        ([[1, 2]], [1, 2]),
        ([(1, 2), [3, 4]], [4, 6]),
        ([[[1, 2], [3]], [[1, 2], [True]]], [[2, 4], [4]]),
        ([([1, 2], 1), ([3, 4], 1)], ([4, 6], 2)),
        ([[Decimal("0.1")], [1]], [Decimal("1.1")]),
    ],
)
def test_a_sum_has_the_shape_of_its_values(values: list[Any], total: Any) -> None:
    for parts in (1, 2):
        assert gm.from_list([("a", value) for value in values], parts=parts).sum_by_key().collect() == [("a", total)]


def test_a_mean_is_taken_item_by_item() -> None:
    assert gm.from_list([[1, (2, 0)], [2, (4, 1)]]).mean() == [1.5, (3.0, 0.5)]


@pytest.mark.parametrize(
    "values, message",
    [
        (["rye", "oats"], "cannot add text such as 'rye'.*reduce_by_key"),
        ([b"rye"], "cannot add text"),
        ([["rye"], ["oats"]], "cannot add text"),
        ([np.array(["rye"])], "cannot add an array of text"),
        ([pd.Series(["rye"])], "cannot add an array of text"),
        ([[1], [1, 2]], r"differ in their lengths: \[1, 2\].*reduce_by_key"),
        ([[], [1]], "differ in their lengths"),
        ([[1], 1], "cannot add 1 to a"),
    ],
)
def test_a_sum_joins_nothing(values: list[Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        gm.from_list([("a", value) for value in values], parts=1).sum_by_key().collect()
