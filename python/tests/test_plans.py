"""What a plan may refer to, and which plans a worker refuses."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from gristmill import counter
from gristmill._plan import shipping
from gristmill._worker import names, plan
from operations import ACTIONS, TRANSFORMATIONS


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
                Listing(file, str(Path(path).parent)).load()
        raise InterruptedError

    usual = shipping.write
    monkeypatch.setattr(shipping, "write", write)
    for operation in (*TRANSFORMATIONS.values(), *ACTIONS.values()):
        data = gm.from_list([(1, 2)]).map(lambda pair: counter("a", "b") or pair, retries=1)
        with pytest.raises(InterruptedError):
            operation.on_dataset(data, gm.from_list([])).write_json("out", partition_by="key")
    assert len(found) > 35 and found - set(names.NAMES) == {"counter"}


@pytest.mark.parametrize(
    "version, advice",
    [
        (plan.VERSION - 1, "earlier release.*install the package.*run the script again"),
        (plan.VERSION + 1, "later release.*upgrade the cluster"),
    ],
)
def test_another_release_is_told_what_to_install(version: int, advice: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plan, "VERSION", version)
    with pytest.raises(gm.JobError, match=advice):
        gm.from_list([1]).map(abs).collect()


def test_another_python_is_named_without_blaming_the_plan() -> None:
    with pytest.raises(Exception, match=r"needs Python 3\.1, but this worker has Python 3\.\d+; run your program with"):
        plan.check_header(f"Python 3.1 and plans of version {plan.VERSION}")
