"""Which plans a worker refuses."""

from __future__ import annotations

import gristmill as gm
import pytest
from gristmill._worker import plan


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
