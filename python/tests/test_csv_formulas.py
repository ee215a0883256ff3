"""Text that is written to CSV is no formula for a spreadsheet, and is read back unchanged."""

from __future__ import annotations

import csv
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest

FORMULAS = ["=1+2", "+A1", "-1+2", "@SUM(1,2)", " =1", "\t=1", "＝1", "'=1", "''=SUM(1,2)"]
HARMLESS = ["-5", "+1.5e3", "-1,5", "-", "'tis", "'-5", "'a, b'", "a=b"]


def cells_of(folder: str) -> list[str]:
    with open(f"{folder}/part-00000.csv", newline="", encoding="utf-8") as file:
        return [cell for row in csv.reader(file) for cell in row]


def test_formulas_get_an_apostrophe_which_the_reader_removes(place: str) -> None:
    rows = [{"=name": text} for text in FORMULAS + HARMLESS]
    gm.from_list(rows, parts=1).write_csv(f"{place}/first", parts=1)
    gm.read_csv(f"{place}/first").write_csv(f"{place}/copy", parts=1)

    expected = [f"'{text}" for text in ["=name", *FORMULAS]] + HARMLESS
    assert cells_of(f"{place}/first") == cells_of(f"{place}/copy") == expected
    assert gm.read_csv(f"{place}/copy").collect() == rows


def test_numbers_stay_numbers_and_base64_is_text() -> None:
    gm.from_list([(-5, -0.5, b"\xfb")]).write_csv("out", ["a", "b", "c"], parts=1)
    assert cells_of("out")[3:] == ["-5", "-0.5", "'+w=="]


def test_the_apostrophe_can_be_left_out() -> None:
    gm.from_list([{"sum": "=1+2"}]).write_csv("out", parts=1, escape_formulas=False)
    assert cells_of("out") == ["sum", "=1+2"]


@pytest.mark.parametrize(
    ("text", "dialect"),
    [
        ("'=1", {"lineterminator": "\n"}),
        ("'=SUM(1,2)", {"lineterminator": "\r\n"}),
        ("'=SUM(1,2)", {"lineterminator": "\n", "quoting": csv.QUOTE_ALL}),
    ],
)
def test_the_apostrophes_of_other_tools_stay(text: str, dialect: dict[str, Any]) -> None:
    with open("in.csv", "w", newline="") as file:
        csv.writer(file, **dialect).writerows([["a", "b"], [text, "x"]])
    assert gm.read_csv("in.csv").collect() == [{"a": text, "b": "x"}]


def test_a_table_keeps_a_column_whose_name_is_a_formula() -> None:
    for number in ("1", "2"):
        gm.from_list([{"@id": number}]).write_csv("table", append=True)
    assert gm.read_csv("table").collect() == [{"@id": "1"}, {"@id": "2"}]
    assert {path.read_text().splitlines()[0] for path in Path("table").glob("*.csv")} == {'"\'@id"'}
