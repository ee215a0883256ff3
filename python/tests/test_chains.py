"""Random chains of operations over random data give what plain lists give."""

from __future__ import annotations

import os
from typing import Any

import gristmill as gm
import pytest
from conftest import CONNECT
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from operations import ACTIONS, KEEPS, SETS, TRANSFORMATIONS, Pairs, shown

KEYS = st.integers(-3, 6) | st.text("a\0é", max_size=2) | st.none() | st.tuples(st.integers(0, 1), st.binary(max_size=1))
PAIRS = st.lists(st.tuples(KEYS, st.integers(-(2**64), 2**64) | st.integers(-9, 250)), max_size=25)


CHAINS = st.lists(st.tuples(st.sampled_from(sorted(TRANSFORMATIONS)), st.integers(0, 9)), max_size=7)


def check(inputs: list[Pairs], chain: list[tuple[str, int]]) -> None:
    """Each operation reads the result before it, and perhaps an earlier one."""
    results = [(gm.from_list(pairs, parts=3), pairs, True) for pairs in inputs]
    for name, number in chain:
        (dataset, plain, is_ordered), other = results[-1], results[number % len(results)]
        on_dataset, on_list, order, needs_order = TRANSFORMATIONS[name]
        if needs_order and not is_ordered:
            dataset, plain = dataset.sort_by(shown), sorted(plain, key=shown)
        if "join" not in name or len(plain) * len(other[1]) < 20_000:
            is_ordered = order == SETS or (order == KEEPS and is_ordered and (name != "union" or other[2]))
            results.append((on_dataset(dataset, other[0]), on_list(plain, other[1]), is_ordered))
    dataset, plain, is_ordered = results[-1]
    got = dataset.collect()
    assert got == plain if is_ordered else sorted(map(shown, got)) == sorted(map(shown, plain))
    dataset = dataset.cache() if len(plain) % 2 else dataset
    action = list(ACTIONS.values())[len(plain) // 2 % len(ACTIONS)]
    assert action.on_dataset(dataset, None) == action.on_list(got, [])


@pytest.mark.parametrize("choose", [gm.local, lambda: gm.in_process(memory="16MiB")], ids=["local", "in_process"])
@settings(
    max_examples=50 * int(os.environ.get("GRISTMILL_CASES", 1)), derandomize=True, deadline=None, suppress_health_check=list(HealthCheck)
)
@given(st.lists(PAIRS, min_size=2, max_size=2), CHAINS)
def test_random_chains_equal_lists(choose: Any, inputs: list[Pairs], chain: list[tuple[str, int]]) -> None:
    with choose():
        check(inputs, chain)


@pytest.mark.one_version
@settings(
    max_examples=4 * int(os.environ.get("GRISTMILL_CASES", 1)), derandomize=True, deadline=None, suppress_health_check=list(HealthCheck)
)
@given(st.lists(st.tuples(st.sampled_from(sorted(TRANSFORMATIONS)), st.integers(0, 9)), min_size=3, max_size=3))
def test_chains_that_spill_equal_lists(chain: list[tuple[str, int]]) -> None:
    large = [(f"{n * 7919 % 50_021:0300}", n) for n in range(80_000)]
    with gm.local(memory="16MiB"):
        check([large[:0], large], [("sort_by", 0), *chain])


@pytest.mark.parametrize("name", sorted(TRANSFORMATIONS))
def test_each_operation_equals_lists(name: str) -> None:
    """Both inputs have repeated keys, and keys that the other lacks. Random chains seldom end in such a join."""
    check([[(n % 7, n) for n in range(20)], [(n % 5 + 4, -n % 6) for n in range(36)]], [(name, 0)])


def test_a_chain_equals_lists_on_a_cluster(store: Any) -> None:
    inputs = [[(n % 7, n) for n in range(20)], [(n % 5 + 4, -n) for n in range(12)]]
    with eval(CONNECT):
        check(inputs, [("join", 0), ("sum_by_key", 0), ("full_join", 1), ("cache", 0), ("union", 0), ("distinct", 0), ("by text", 0)])
