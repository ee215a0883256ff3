"""Models of pydantic, as the answers of a function."""

from __future__ import annotations

import csv
import enum
import json
from pathlib import Path
from typing import Any, List, Literal, Optional

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

pydantic = pytest.importorskip("pydantic")
ANSWER = {"label": "rye", "mood": "good", "spans": [{"start": 1, "note": None}], "best": {"start": 2, "note": "x"}}


def answer_class(library: Any) -> Any:
    mood = enum.Enum("mood", {"GOOD": "good"})
    span = library.create_model("Span", start=(int, ...), note=(Optional[str], None))
    return library.create_model("Answer", label=(Literal["rye", "oats"], ...), mood=(mood, ...), spans=(List[span], ...), best=(span, ...))  # type: ignore[valid-type]


def only_part(folder: str) -> str:
    (part,) = Path(folder).glob("part-*")
    return part.read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "version", "options"),
    [("record", 1, {}), ("record", 2, {}), ("batch", 2, {}), pytest.param("cell", 2, {"concurrency": 2}, marks=pytest.mark.slow)],
)
def test_a_model_is_written_as_its_fields(kind: str, version: int, options: dict[str, Any]) -> None:
    answer = answer_class(pydantic if version == 2 else pytest.importorskip("pydantic.v1"))
    fields = ANSWER
    rows = gm.from_list([{"id": 1}])
    if kind == "record":
        answers = rows.map(lambda _: answer(**fields), **options)
    elif kind == "cell":
        answers = rows.with_column("answer", lambda _: answer(**fields), **options)
    else:
        answers = rows.with_column("answer", lambda _: [answer(**fields)], format="pyarrow", **options)

    expected = ANSWER if kind == "record" else {"id": 1, "answer": ANSWER}
    answers.write_json("json")
    answers.write_parquet("parquet")
    answers.write_csv("csv")
    assert json.loads(only_part("json")) == expected
    assert pq.read_table("parquet").to_pylist() == answers.to_arrow().to_pylist() == [expected]
    assert list(answers.to_pandas().columns) == list(expected)

    (cells,) = csv.DictReader(only_part("csv").splitlines())
    last = list(expected)[-1]
    assert list(cells) == list(expected) and json.loads(cells[last]) == expected[last]


@pytest.mark.slow
def test_a_model_declares_what_a_function_returns() -> None:
    answer = answer_class(pydantic)
    fields = ANSWER
    span = pa.struct({"start": pa.int64(), "note": pa.string()})
    schema = pa.schema({"label": pa.string(), "mood": pa.string(), "spans": pa.list_(span), "best": span})

    rows = gm.from_list([{"id": 0}, {"id": 1}])
    table = rows.map(lambda _: answer(**fields), returns=answer).to_arrow()
    assert table.schema == schema and table.to_pylist() == [ANSWER] * 2

    cells = rows.with_column("answer", lambda row: 1 / row["id"] and answer(**fields), returns=answer, on_error="null").to_arrow()["answer"]
    assert cells.type == pa.struct(schema) and cells.to_pylist() == [None, ANSWER]


def test_root_models_and_urls_are_their_values_and_text_stays_as_it_was() -> None:
    page = pydantic.create_model("Page", url=(pydantic.HttpUrl, ...), tags=(pydantic.RootModel[List[str]], ...))
    pages = gm.from_list(["https://example.org/..."]).map(lambda url: page(url=url, tags=["a"]))
    assert pages.to_arrow().to_pylist() == [{"url": "https://example.org/...", "tags": ["a"]}]
    assert pages.map(lambda found: {"tags": found.tags}).to_arrow().to_pylist() == [{"tags": ["a"]}]

    pages.write_text("text")
    assert only_part("text").startswith("url=")
