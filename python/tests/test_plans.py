"""A plan is a stored format: clusters run those of earlier packages, and checkpoints keep their calls."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from gristmill import counter
from gristmill._calls.function import Function
from gristmill._operators import each
from gristmill._plan import saving, shipping
from gristmill._worker import names, plan, released
from operations import ACTIONS, TRANSFORMATIONS

# Released plans have these names. Add to them, and never remove one.
RELEASED = """Aggregate AsFolders AsLines AsRows Batches ByColumns Call Cast Combine Count Filter First FlatMap Fold Function Head Interpreter
Item Join Keyed KeyedValues Limit Map MapBatches MapValues Paired Params Ranges Read Reduce Replay Sample Skipped SortKeyed Sorted Store
Summary Unkeyed Unpack Values WithCount WithOne WithPath best_values by_first class_of empty_cache fill_cache first first_of_group frozen
greatest group largest least one reduce_group reduced same shared sum_group with_best with_value
Close Complete Drop Examples Groups JoinRows Marked Open Release Rename Select Side Unseen WithColumn WithKeys
MapGroups OpenFiles Scan Shard Write
Column Conform DeclaredBatches DeclaredCells DeclaredRows Fill
Summands Totals""".split()


def test_no_name_of_a_plan_is_lost() -> None:
    assert set(RELEASED) <= set(names.NAMES)


@pytest.mark.one_version
def test_plans_have_only_such_names(monkeypatch: pytest.MonkeyPatch) -> None:
    found: set[str] = set()

    class Listing(plan.Unpickler):
        def find_class(self, module: str, name: str) -> Any:
            found.update([name] if module.startswith("gristmill") else [])
            return super().find_class(module, name)

    def write(path: str, *arguments: Any) -> list[str]:
        usual(path, *arguments)
        with open(path, "rb") as file:
            for _ in range(3):
                Listing(file, str(Path(path).parent), names.NAMES).load()
        raise InterruptedError

    usual = shipping.write
    monkeypatch.setattr(shipping, "write", write)
    for operation in (*TRANSFORMATIONS.values(), *ACTIONS.values()):
        data = gm.from_list([(1, 2)]).map(lambda pair: counter("a", "b") or pair, retries=1)
        with pytest.raises(InterruptedError):
            operation.on_dataset(data, gm.from_list([])).write_json("out", partition_by="key")
    assert len(found) > 35 and found - set(names.NAMES) == {"counter"}


@pytest.mark.parametrize("version, advice", [(4, "too old.*install the package"), (plan.VERSION + 1, "newer.*upgrade the cluster")])
def test_another_release_is_told_what_to_install(version: int, advice: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "VERSION", version)
    with pytest.raises(gm.TaskError, match=advice):
        gm.from_list([1]).map(abs).collect()


def test_another_python_is_named_without_blaming_the_plan() -> None:
    with pytest.raises(Exception, match=r"needs Python 3\.1, but this worker has Python 3\.\d+; run your program with"):
        plan.version_in(f"Python 3.1 and plans of version {plan.VERSION}")


def test_a_function_with_options_of_version_5_keeps_them() -> None:
    called = released.Called(abs, each.Map, "list", None, False, 8, True, 1, 2, 9.0, True)
    (function,) = released.converted(([], {}, None, None, [called], {}, 4))["functions"]
    options = dict(concurrency=8, is_bounded=True, interpreters=1, retries=2, timeout=9.0, skips=True)
    assert function == Function("map", abs, needs_actors=True, **options)


def test_a_local_job_of_a_released_package_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    """Released packages send only the first three fields of `Process`."""
    caller = plan.Caller
    monkeypatch.setattr(plan, "Caller", lambda process, *fields: caller(process[:3], *fields))
    assert gm.from_list([-1]).map(abs).collect() == [1]


def price(_: object) -> None:
    pass


@pytest.mark.each_version
def test_the_key_of_a_function_with_a_version_never_changes() -> None:
    assert saving.versioned_key(Function("map", price, version="1"), {}) == "99fe03bf614156a64d658f349a7c9900"
