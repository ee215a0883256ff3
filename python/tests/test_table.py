"""Each operation, over each kind of records, at three sizes and in three places, gives what plain Python gives.

GRISTMILL_SEED chooses a share of these cells. GRISTMILL_LONG=1 runs all.
"""

from __future__ import annotations

import itertools
import os
import warnings
from typing import Any

import gristmill as gm
import pytest
from conftest import chance_for, choose
from kinds import KINDS, observed, pairs
from operations import ACTIONS, LOSES, OF_ROWS, TRANSFORMATIONS, shown

OPERATIONS = {**TRANSFORMATIONS, **ACTIONS}
# For each place, the number of cells of each size that a run has. Each version of Python gets others.
SHARES = {"local": {3: 8, 300: 22, 30_000: 1}, "in_process": {3: 5, 300: 15, 30_000: 1}, "cluster": {3: 1, 300: 3, 30_000: 1}}


def cells() -> list[tuple[str, int, str, str]]:
    chance, found = chance_for("cells"), []
    for place, size in itertools.product(SHARES, (3, 300, 30_000)):
        both = list(itertools.product(KINDS, OPERATIONS))
        found += [(place, size, *cell) for cell in (both if os.environ.get("GRISTMILL_LONG") else chance.sample(both, SHARES[place][size]))]
    return found


@pytest.mark.each_version
@pytest.mark.parametrize("where, size, kind, name", cells())
def test_a_cell_equals_plain_python(where: str, size: int, kind: str, name: str, request: Any) -> None:
    (left, right), operation = pairs(kind, size), OPERATIONS[name]
    with choose(where, request), warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("default")
        seen = gm.from_list(left, parts=3).map(observed)
        result = operation.on_dataset(seen, gm.from_list(right, parts=2))
        got, wanted = list(map(shown, result)), list(map(shown, operation.on_list(left, right)))
    assert (sorted(got) == sorted(wanted)) if operation.order == LOSES else got == wanted
    assert [(one.category, str(one.message), os.path.basename(one.filename)) for one in caught] == [
        (FutureWarning, "a record was seen", "kinds.py")
    ]
    if name not in ("take", "first", "limit", "reduce", "sum", "mean", "max"):
        assert (seen if name in ACTIONS else result).counters == {"table:records": size}


def test_the_table_has_every_method() -> None:
    methods = {name for name in dir(gm.Dataset) if not name.startswith(("_", "write_", "to_"))}
    assert methods - set(OPERATIONS) - {*OF_ROWS} == {"check", "collect", "describe", "explain", "schema", "show", "skipped"}
