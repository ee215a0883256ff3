"""No edit of a script or its inputs repeats a saved call, and none gives a stale result.

GRISTMILL_HISTORIES is the number of local histories, and GRISTMILL_SEED chooses them. Half as many run on a cluster. To repeat one,
run histories.py with its seed.
"""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from pathlib import Path

import pytest
from conftest import SEED
from histories import History, Ledger, Runner, Violation

HISTORIES = int(os.environ.get("GRISTMILL_HISTORIES", 2))


@pytest.mark.one_version
@pytest.mark.slow
@pytest.mark.all_cases
@pytest.mark.parametrize("number", range(HISTORIES))
def test_a_history_pays_only_for_new_arguments(number: int) -> None:
    with contextlib.closing(Runner()) as runner:
        History(str(SEED + number), is_on_cluster=False, runner=runner).check()


@pytest.mark.one_version
@pytest.mark.slow
@pytest.mark.all_cases
@pytest.mark.parametrize("number", range(HISTORIES // 2))
def test_a_history_on_a_cluster_pays_only_for_new_arguments(number: int, store: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(store)
    with contextlib.closing(Runner()) as runner:
        History(str(SEED + HISTORIES + number), is_on_cluster=True, runner=runner).check()


@pytest.mark.parametrize(
    ("calls", "is_allowed"),
    [("ad", True), ("adb", True), ("adc", True), ("adbc", False), ("aad", False), ("add", False)],
)
def test_the_model_allows_only_calls_that_are_new_or_were_in_flight(calls: str, is_allowed: bool) -> None:
    ledger = Ledger()
    ledger.record(Counter("a"), calls=Counter("a"), used=Counter("a"), most_in_flight=0)
    ledger.record(Counter("abc"), calls=Counter("bc"), used=Counter(), most_in_flight=1)

    arguments = Counter("aabcd")
    if is_allowed:
        ledger.record(arguments, Counter(calls), used=arguments, most_in_flight=0)
        assert ledger.saved == arguments
    else:
        with pytest.raises(Violation, match="repeated calls"):
            ledger.record(arguments, Counter(calls), used=arguments, most_in_flight=0)
