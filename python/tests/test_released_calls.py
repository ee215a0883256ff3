"""Calls that an earlier release saved are reused. released/paid.py describes the sample."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

RELEASED = Path(__file__).with_name("released")
TOKEN = re.compile(r"#\w+")


def run_script() -> tuple[dict[str, list[Any]], list[str]]:
    """The results by job, and the calls that were made."""
    # Saved calls are read only by tasks that run again.
    shutil.rmtree("kept/_tasks", ignore_errors=True)
    Path("calls").write_text("")
    printed = subprocess.check_output([sys.executable, "paid.py"])
    return json.loads(printed), sorted(Path("calls").read_text().splitlines())


def add_rows() -> None:
    """Adds a prompt that is there already, a new prompt, and a new row in each format."""
    prompts = json.loads(Path("prompts.json").read_text())
    Path("prompts.json").write_text(json.dumps([*prompts, "rye", "millet"]))

    row = {"text": "millet", "n": 8, "note": "new"}
    Path("json/c.json").write_text(json.dumps(row))
    pq.write_table(pa.Table.from_pylist([row]), "parquet/c.parquet")


def tokens_in(records: list[Any]) -> list[str]:
    return sorted(TOKEN.findall(json.dumps(records)))


def comparable(results: dict[str, list[Any]]) -> dict[str, tuple[str, list[str]]]:
    """Each job's records without their tokens, and the tokens in sorted order, because equal records may swap their answers."""
    return {name: (TOKEN.sub("", json.dumps(records)), tokens_in(records)) for name, records in results.items()}


@pytest.mark.slow
def test_calls_of_an_earlier_release_are_reused_and_added_to() -> None:
    with tarfile.open(RELEASED / "calls.tar.gz") as sample:
        sample.extractall()
    shutil.copy(RELEASED / "paid.py", ".")
    released = json.loads(Path("results.json").read_text())

    results, calls = run_script()
    assert calls == []
    assert comparable(results) == comparable(released)

    add_rows()
    grown, calls = run_script()
    assert calls == [
        "describe [('n', 8), ('note', 'new'), ('text', 'millet')]",
        "embed millet",
        "embed rye",
        "filter 8",
        "label millet",
        "sample millet",
        "sample rye",
        "small millet",
        "words millet",
    ]
    for name, records in grown.items():
        tokens = tokens_in(records)
        assert len(set(tokens)) == len(tokens), name
        assert set(tokens_in(released[name])) <= set(tokens), name

    again, calls = run_script()
    assert calls == []
    assert comparable(again) == comparable(grown)
