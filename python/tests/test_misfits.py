"""An answer that does not fit `returns` is a failed call."""

from __future__ import annotations

import dataclasses
import enum
import os
import time
from typing import Any, Callable, Dict, List, Literal, NamedTuple, Optional, Union

import gristmill as gm
import pyarrow as pa
import pytest
from conftest import choose
from test_calls import noted, notes

ROWS = [{"n": n} for n in range(3)]
SHAPES = ["row", "map", "flat_map", "class", "async", "batch", "arrow batch", "async batch", "saved rows"]


@dataclasses.dataclass
class Answer:
    score: int
    reason: Optional[str]
    model: str = ""


class Review(NamedTuple):
    answers: List[Answer]
    by_name: Dict[str, Answer] = {}


def wrong_while(outage: str) -> Callable[[int], Any]:
    """A function that notes its calls. It gives text for the number 1 while this file exists."""
    note = notes()
    outage = os.path.abspath(outage)

    def score(n: int) -> Any:
        note(n)
        return "n/a" if n == 1 and os.path.exists(outage) else n

    return score


def scored(shape: str, score: Callable[[int], Any], **options: Any) -> gm.Dataset[Any]:
    async def awaited(given: Any) -> Any:
        return [score(row["n"]) for row in given] if type(given) is list else score(given["n"])

    class Scorer:
        def __call__(self, row: Any) -> Any:
            return score(row["n"])

    def scores(rows: list[Any]) -> list[Any]:
        return [score(row["n"]) for row in rows]

    rows = gm.from_list(pa.Table.from_pylist(ROWS) if shape == "arrow batch" else ROWS, parts=1)
    if shape == "map":
        return rows.map(lambda row: {"score": score(row["n"])}, returns={"score": int}, **options)
    if shape == "flat_map":
        return rows.flat_map(lambda row: ({"score": score(n)} for n in [row["n"]]), returns={"score": int}, **options)

    function, more = {
        "row": (lambda row: score(row["n"]), {}),
        "class": (Scorer, {"interpreters": 1}),
        "async": (awaited, {}),
        "batch": (scores, {"format": "list"}),
        "arrow batch": (lambda batch: scores(batch.to_pylist()), {"format": "pyarrow"}),
        "async batch": (awaited, {"format": "list"}),
        "saved rows": (scores, {"format": "list", "save": "rows"}),
    }[shape]
    return rows.with_column("score", function, **{"returns": int, **more, **options})


def scores_of(rows: gm.Dataset[Any]) -> list[Any]:
    return [row["score"] for row in rows.collect()]


@pytest.mark.parametrize("shape", SHAPES)
def test_a_misfit_is_retried_and_then_skipped(shape: str) -> None:
    open("outage", "w").close()
    rows = scored(shape, wrong_while("outage"), retries=1, on_error="skip")
    with gm.in_process():
        assert scores_of(rows) == [0, 2]
        (skipped,) = rows.skipped.collect()
    assert skipped["record"] == {"n": 1}
    assert "does not fit the type int64" in skipped["error"]
    assert noted().count("1") == (6 if "batch" in shape or shape == "saved rows" else 2)


@pytest.mark.slow
@pytest.mark.parametrize("shape", ["row", "async", "batch"])
def test_a_misfit_is_not_saved(shape: str) -> None:
    open("outage", "w").close()
    rows = scored(shape, wrong_while("outage"), version="1")
    with gm.local(checkpoint="kept"):
        with pytest.raises(ValueError, match="does not fit"):
            rows.collect()
        assert sum(saved.calls for saved in gm.saved_calls()) <= 2 * ("batch" not in shape)
        os.remove("outage")
        assert scores_of(rows) == [0, 1, 2]


@pytest.mark.parametrize("shape", ["row", "async", "batch", "saved rows"])
def test_a_saved_answer_that_no_longer_fits_is_asked_for_once_more(shape: str) -> None:
    open("outage", "w").close()
    score = wrong_while("outage")
    with gm.local(checkpoint="kept"):
        assert scores_of(scored(shape, score, version="1", returns=None)) == [0, "n/a", 2]
        os.remove("outage")
        for retries in (0, 1):
            assert scores_of(scored(shape, score, version="1", retries=retries, on_error="null")) == [0, 1, 2]
    assert sorted(noted()) == list("001122" if shape == "batch" else "0112")


def test_a_slow_function_without_options_saves_no_misfit() -> None:
    open("outage", "w").close()
    score = wrong_while("outage")
    rows = scored("row", lambda n: time.sleep(0.005) or score(n))
    with gm.local(checkpoint="kept"):
        with pytest.raises(ValueError, match="does not fit"):
            rows.collect()
        os.remove("outage")
        assert scores_of(rows) == [0, 1, 2]


@pytest.mark.parametrize("format_", [None, "list", "pyarrow"])
@pytest.mark.parametrize(
    ("returns", "good", "bad"),
    [
        (Answer, {"score": None}, {"reason": "none"}),
        (Review, {"answers": [{"score": 1}]}, {"answers": [{"score": 1}, {"model": "m"}]}),
        (Review, {"answers": []}, {"answers": [], "by_name": {"ann": {"reason": "none"}}}),
    ],
)
def test_a_required_field_does_not_become_none(format_: str | None, returns: type, good: Any, bad: Any) -> None:
    def answered(*answers: Any) -> gm.Dataset[Any]:
        rows = gm.from_list(pa.table({"n": range(len(answers))}), parts=1)
        return rows.with_column("answer", lambda given: list(answers) if format_ else answers[given["n"]], format=format_, returns=returns)

    with gm.in_process():
        assert b"required" not in answered(good).to_arrow().schema.serialize().to_pybytes()
        with pytest.raises(ValueError, match="lacks the field 'score', which returns requires"):
            answered(good, bad).collect()


def test_a_model_requires_its_columns_but_a_dictionary_of_types_does_not() -> None:
    pydantic = pytest.importorskip("pydantic", minversion="2")
    model = pydantic.create_model("Model", score=(int, ...), reason=(str, ""))
    rows = gm.from_list([{"score": 1}, {"reason": "none"}], parts=1)
    with gm.in_process():
        assert scores_of(rows.map(dict, returns={"score": int, "reason": str})) == [1, None]
        assert scores_of(rows.map(dict, returns=model, on_error="skip")) == [1]
        with pytest.raises(ValueError, match="no column 'score', which returns requires"):
            rows.map_batches(lambda _: pa.table({"reason": ["none"]}), returns=model).collect()


class Mood(enum.Enum):
    GLAD = "glad"


def constrained(name: str) -> tuple[Any, Any, Any]:
    """An annotation, a value that fits it, and one that only has its type."""
    plain = {
        "literal": (Optional[Literal["yes", "no"]], "no", "maybe"),
        "enum": (List[Mood], [Mood.GLAD, "glad"], ["glad", "sad"]),
        "fields": ({"votes": Dict[str, Literal[1, 2]]}, {"votes": {"ann": 2}}, {"votes": {"ann": 3}}),
        "choices": (Union[Literal[0], Literal[1]], "1", 2),
    }
    if name in plain:
        return plain[name]

    pydantic = pytest.importorskip("pydantic", minversion="2")

    class Rating(pydantic.BaseModel):
        stars: int = pydantic.Field(le=5)
        reason: str = ""

        @pydantic.field_validator("reason")
        @classmethod
        def is_polite(cls, reason: str) -> str:
            assert "!" not in reason
            return reason

    return {
        "constraint": (Rating, {"stars": 5}, {"stars": 6}),
        "validator": (List[Rating], [Rating(stars=1)], [{"stars": 1, "reason": "bad!"}]),
        "annotated": (pydantic.conint(gt=0), 1, 0),
    }[name]


@pytest.mark.parametrize("format_", [None, "pyarrow"])
@pytest.mark.parametrize("name", ["literal", "enum", "fields", "choices", "constraint", "validator", "annotated"])
def test_a_value_that_its_annotation_excludes_is_a_failed_call(name: str, format_: str | None) -> None:
    returns, good, bad = constrained(name)
    answers = [good, bad, None]

    def answer(given: Any) -> Any:
        return [answers[n] for n in given["n"].to_pylist()] if format_ else answers[given["n"]]

    rows = gm.from_list(pa.Table.from_pylist(ROWS), parts=1)
    with gm.in_process():
        assert [row["n"] for row in rows.with_column("answer", answer, format=format_, returns=returns, on_error="skip")] == [0, 2]
        with pytest.raises(ValueError, match="returns does not allow"):
            rows.with_column("answer", answer, format=format_, returns=returns).collect()


@pytest.mark.parametrize("where", ["local", pytest.param("cluster", marks=pytest.mark.slow)])
def test_a_model_checks_the_rows_of_a_table_in_another_interpreter(where: str, request: pytest.FixtureRequest) -> None:
    model, _, _ = constrained("constraint")
    rows = gm.from_list(pa.table({"stars": [5, 6]}), parts=1)
    with choose(where, request):
        checked = rows.map_batches(lambda batch: batch, format="pyarrow", returns=List[model], on_error="skip", interpreters=1)
        assert checked.collect() == [{"stars": 5, "reason": None}]


class Label(NamedTuple):
    number: int
    text: str


def test_a_named_tuple_within_a_model_fits_after_it_has_passed_through_a_table() -> None:
    pydantic = pytest.importorskip("pydantic", minversion="2")
    model = pydantic.create_model("Model", label=(Label, ...))
    with gm.in_process():
        rows = gm.from_list([0]).map_batches(lambda _: {"x": [model(label=Label(1, "rye"))]}, returns={"x": model})
        assert rows.to_arrow().to_pylist() == [{"x": {"label": {"number": 1, "text": "rye"}}}]
