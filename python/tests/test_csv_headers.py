"""No row or column of CSV is lost to a guess about its header."""

from __future__ import annotations

import gzip
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest

ANN = [{"name": "ann", "age": "34"}]


@pytest.mark.parametrize(
    ("text", "rows"),
    [
        ("Staff\nname,age\nann,34\n", ANN),
        ("Staff, north\n\nname;age;city\nann;34;Oslo\n", [{**ANN[0], "city": "Oslo"}]),
        ("Staff;\n;\nname;city\nann;Oslo\n", [{"name": "ann", "city": "Oslo"}]),
        ("# made by hand, today\nname,age\nann,34\n", ANN),
        ("name|age\nann|34\n", ANN),
        ("name,age\nann,34,,\n", ANN),
        ("land,2025,2026\nPeru,5,6\n", [{"land": "Peru", "2025": "5", "2026": "6"}]),
        ("id,id,id_1,,\n1,2,3,4,5\n", [{"id": "1", "id_2": "2", "id_1": "3", "": "4", "column5": "5"}]),
    ],
)
def test_a_plain_header_is_found(text: str, rows: list[dict[str, str]]) -> None:
    Path("in.csv").write_text(text)
    assert gm.read_csv("in.csv").collect() == rows


@pytest.mark.parametrize(
    ("text", "way_out", "rows"),
    [
        ("tags\nred;green\nblue;pink\n", "header=1", [{"tags": "red;green"}, {"tags": "blue;pink"}]),
        ("id,,\n1,ann,Oslo\n", "header=1", [{"id": "1", "": "ann", "column3": "Oslo"}]),
        ("Staff\nname,city\nann,Oslo\n", "header=2", [{"name": "ann", "city": "Oslo"}]),
        ("1,5\n2,7\n", "header=none", [["1", "5"], ["2", "7"]]),
    ],
)
def test_an_unclear_header_is_refused_until_it_is_named(text: str, way_out: str, rows: list[Any]) -> None:
    Path("in.csv").write_text(text)
    with pytest.raises(gm.JobError, match='in.csv.*its first row.*options="header='):
        gm.read_csv("in.csv").write_json("out")
    assert not Path("out").exists()
    assert gm.read_csv("in.csv", options=way_out).collect() == rows


def test_the_pieces_of_a_split_file_share_its_header(place: str) -> None:
    Path(place, "xaa.gz").write_bytes(gzip.compress(b"user,amount\nann,5\n"))
    Path(place, "xab").write_text("bo,2\ncy,7\n")
    Path(place, "xac").write_text("amount,user\n9,dee\n")
    rows = gm.read_csv(place, types={"amount": int}).map(lambda row: (row["user"], row["amount"]))
    assert rows.collect() == [("ann", 5), ("bo", 2), ("cy", 7), ("dee", 9)]


def test_a_piece_that_may_have_a_header_of_its_own_is_refused(place: str) -> None:
    Path(place, "xaa").write_text("name,city\nann,Oslo\n")
    Path(place, "xab").write_text("bo,Lima\ncy,Rome\n")
    with pytest.raises(gm.JobError, match="xab.*'bo,Lima', has no name of the header of .*xaa"):
        gm.read_csv(place).count()


def test_a_row_with_too_many_cells_is_a_bad_record() -> None:
    Path("in.csv").write_text("name,age\nSmith, John,51\nann,34\n")
    with pytest.raises(gm.JobError, match="it has 3 cells, but the header has 2"):
        gm.read_csv("in.csv").count()
    with gm.local(skip_bad_records=1):
        assert gm.read_csv("in.csv").collect() == ANN


def test_an_output_with_numbers_as_names_is_read_back() -> None:
    assert gm.from_list([{"1": "2"}]).write_csv("out").output.collect() == [{"1": "2"}]
