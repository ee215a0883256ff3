"""Models of pydantic that travel between interpreters, and through saved calls."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from test_calls import noted, notes

pydantic = pytest.importorskip("pydantic")
LIBRARY = """
from typing import Generic, TypeVar
import pydantic

T = TypeVar("T")

class Page(pydantic.BaseModel, Generic[T]):
    first: T
"""


@pytest.mark.each_version
def test_a_generic_model_may_get_its_parameter_in_a_function(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("pages.py").write_text(LIBRARY)
    monkeypatch.syspath_prepend(Path.cwd())
    from pages import Page

    grain = pydantic.create_model("Grain", kilos=(int, ...))
    (page,) = gm.from_list([3]).map(lambda kilos: Page[grain](first={"kilos": kilos}), interpreters=1).collect()
    assert (type(page), page.first) == (Page[grain], grain(kilos=3))


@pytest.mark.parametrize("method", ["map", "with_column", "map_values"])
def test_a_function_that_gets_a_saved_model_is_not_called_again(method: str) -> None:
    # Their set has another order in a copy.
    fields = {f"field_{number}": number for number in range(18)}
    answer = pydantic.create_model("Answer", **{name: (int, ...) for name in fields})
    note = notes()

    def ask(_: Any) -> Any:
        return answer(**fields)

    def follow_up(record: Any) -> int:
        note(str(len(str(record))))
        return 1

    for _ in range(2):
        with gm.local(checkpoint="paid"):
            records = gm.from_list([("id", 1) if method == "map_values" else {"id": 1}])
            arguments = ["answer", ask] if method == "with_column" else [ask]
            answers = getattr(records, method)(*arguments, version="1")
            assert answers.map(follow_up, version="1").collect() == [1]
        # Only the calls stay.
        shutil.rmtree("paid/_tasks", ignore_errors=True)
    assert len(noted()) == 1
