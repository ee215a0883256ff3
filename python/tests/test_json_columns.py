"""`read_json` refuses a column that no record has."""

from __future__ import annotations

import gzip
from pathlib import Path

import gristmill as gm
import pytest


def test_a_misspelt_column_is_refused(place: str) -> None:
    Path(place, "in.jsonl").write_text('{"user": "ann", "amount": 5}\n')
    Path(place, ".notes.jsonl").write_text('{"user": "", "ammount": 0}\n')
    with pytest.raises(KeyError, match="'ammount' not found; the columns are 'user', 'amount'"):
        gm.read_json(place, ["user", "ammount"]).write_parquet(f"{place}/out")


def test_one_late_record_is_enough() -> None:
    Path("in.jsonl").write_text('{"n": 1}\n' * 20_000 + '{"late": null}\n')
    assert gm.read_json("in.jsonl", ["late", "n"]).first() == {"late": None, "n": 1}


def test_the_files_of_earlier_nights_count() -> None:
    def append(columns: list[str]) -> None:
        gm.read_json("*.jsonl.gz", columns).write_json("table", append=True, only_new=True)

    Path("1.jsonl.gz").write_bytes(gzip.compress(b'{"n": 1, "error": "late"}\n'))
    with pytest.raises(KeyError, match="'eror' not found"):
        append(["n", "eror"])
    append(["n", "error"])
    Path("2.jsonl.gz").write_bytes(gzip.compress(b'{"n": 2}\n'))
    append(["n", "error"])
    assert gm.read_json("table").collect() == [{"n": 1, "error": "late"}, {"n": 2, "error": None}]
