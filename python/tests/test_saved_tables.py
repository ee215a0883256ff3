"""Random tables, saved as people and tools save them, lose no row, no column and no character.

Python's csv and json modules write the files, and csv reads our copy. DuckDB says which values typed cells have.
"""

from __future__ import annotations

import csv
import gzip
import io
import json
import os
import random
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

import gristmill as gm
import pytest
from conftest import chance_for

ROUNDS = 40 if os.environ.get("GRISTMILL_THOROUGH") else 8
NAMES = ["id", "name", "Größe", "note, long", "=total", "@type", "a;b", 'say "x"']
PIECES = ["rye", "Zürich", "€", " ", ",", ";", "|", "\t", '"', "\n", "#", "=", "-", "+", "@", "5", "\\"]
TITLES = [[], [], ["Harvest of 2026", ""], ["# made by hand"], ["Harvest", "North mill", ""]]
TIME_FORMATS = [
    "%Y-%m-%d",
    "%Y/%m/%d",
    "%m/%d/%Y",
    "%d/%m/%Y",
    "%d.%m.%Y",
    "%Y-%m-%d %H:%M:%S.%f",
    "%m/%d/%Y %I:%M:%S %p",
    "%d-%m-%Y %H:%M:%S",
    "%H:%M:%S",
]


class Saving(NamedTuple):
    separator: str
    line_end: str
    quoting: Any
    encoding: str
    titles: list[str]
    is_compressed: bool

    def text_of(self, rows: list[list[str]]) -> str:
        text = io.StringIO()
        csv.writer(text, delimiter=self.separator, lineterminator=self.line_end, quoting=self.quoting).writerows(rows)
        return text.getvalue()

    def save(self, path: str, text: str) -> None:
        content = text.encode(self.encoding)
        Path(path).write_bytes(gzip.compress(content) if self.is_compressed else content)

    def named_encoding(self) -> str | None:
        return self.encoding if self.encoding in ("cp1252", "utf-16be") else None


def random_saving(chance: random.Random) -> Saving:
    return Saving(
        separator=chance.choice(",,;\t"),
        line_end=chance.choice(["\n", "\r\n"]),
        quoting=chance.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
        encoding=chance.choice(["utf-8", "utf-8-sig", "utf-16", "utf-16be", "cp1252"]),
        titles=chance.choice(TITLES),
        is_compressed=chance.random() < 0.3,
    )


def random_table(chance: random.Random) -> list[list[str]]:
    """A header, which may repeat names, and rows that begin with a number."""
    header = ["n", "kind", "place", *chance.choices(NAMES, k=chance.randrange(3))]
    rows = []
    for number in range(chance.randrange(2, 30)):
        texts = ["".join(chance.choices(PIECES, k=chance.randrange(5))) for _ in header[1:]]
        rows.append([str(number - 5), *texts])
    return [header, *rows]


def is_formula(cell: str) -> bool:
    text = cell.lstrip(" ")
    return text.startswith(("=", "@", "\t", "\n")) or (text.startswith(("+", "-")) and bool(text[1:].strip("0123456789,")))


@pytest.mark.parametrize("round_", range(ROUNDS))
def test_csv_keeps_every_cell(round_: int) -> None:
    chance = chance_for(round_)
    saving = random_saving(chance)
    header, *rows = random_table(chance)

    # A second file repeats the header, or is a piece that `split` has cut off.
    os.mkdir("in")
    cut = chance.randrange(1, len(rows))
    titles = "".join(title + saving.line_end for title in saving.titles)
    has_header = chance.random() < 0.5
    saving.save("in/a", titles + saving.text_of([header, *rows[:cut]]))
    saving.save("in/b", saving.text_of([header, *rows[cut:]] if has_header else rows[cut:]))

    table = gm.read_csv("in", encoding=saving.named_encoding(), separator=None if has_header else saving.separator)
    try:
        read = table.collect()
    except gm.JobError as error:
        # Only a piece without a header may be unclear.
        assert not has_header and "in/b" in str(error) and "header=" in str(error)
        return
    assert [list(row.values()) for row in read] == rows
    assert [name.rsplit("_", 1)[0] for name in read[0]] == header

    table.write_csv("copy", parts=1)
    assert gm.read_csv("copy").collect() == read
    with open("copy/part-00000.csv", newline="", encoding="utf-8") as file:
        copied = list(csv.reader(file))
    assert copied == [[f"'{cell}" if is_formula(cell) else cell for cell in row] for row in [list(read[0]), *rows]]


@pytest.mark.parametrize("round_", range(ROUNDS // 4))
def test_json_keeps_every_field(round_: int) -> None:
    chance = chance_for(round_)
    saving = random_saving(chance)
    header, *rows = random_table(chance)
    records = [dict(zip(header, row)) for row in rows]

    lines = "".join(json.dumps(record, ensure_ascii=False) + saving.line_end for record in records)
    saving.save("in.json", chance.choice([lines, json.dumps(records, ensure_ascii=False, indent=2)]))
    table = gm.read_json("in.json", list(records[0]), encoding=saving.named_encoding())
    assert table.write_json("copy").output.collect() == records


@pytest.mark.parametrize("time_format", TIME_FORMATS)
def test_inferred_times_are_those_of_duckdb(time_format: str) -> None:
    duckdb = pytest.importorskip("duckdb", reason="needs DuckDB")
    chance = chance_for(time_format)
    # The last day of a year shows the order of the fields.
    moments = [datetime(2025, 12, 31) - timedelta(seconds=chance.randrange(10**9)) for _ in range(20)]
    moments.insert(chance.randrange(20), datetime(2025, 12, 31))
    rows = [[moment.strftime(time_format), f"{chance.uniform(-9, 9):.2f}"] for moment in moments]
    Path("in.csv").write_text(random_saving(chance).text_of([["at", "change"], *rows]))

    read = gm.read_csv("in.csv", types="infer").collect()
    assert [tuple(row.values()) for row in read] == duckdb.sql("from read_csv('in.csv', header = true)").fetchall()
