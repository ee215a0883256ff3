"""Text is read in its encoding, or refused."""

from __future__ import annotations

from pathlib import Path
from typing import Any, Callable, NamedTuple

import gristmill as gm
import pytest


class Case(NamedTuple):
    read: Callable[..., gm.Dataset[Any]]
    text: str
    # The second of these has the accent.
    records: list[Any]


CASES = {
    "lines": Case(gm.read_text, "Oslo\r\nZürich\r\nLima", ["Oslo", "Zürich", "Lima"]),
    "records": Case(
        lambda path, **options: gm.read_text(path, format="delimiter:;", **options), "Oslo;Zürich;Lima", ["Oslo", "Zürich", "Lima"]
    ),
    "json": Case(gm.read_json, '"Oslo"\n"Zürich"\n"Lima"\n', ["Oslo", "Zürich", "Lima"]),
    "csv": Case(gm.read_csv, "city\nOslo\nZürich\nLima\n", [{"city": city} for city in ("Oslo", "Zürich", "Lima")]),
}


@pytest.mark.parametrize("name", CASES)
def test_a_record_that_is_not_utf8_is_bad(name: str) -> None:
    read, text, records = CASES[name]
    Path("in").write_bytes(text.encode("latin-1"))
    with pytest.raises(gm.JobError, match=r"not UTF-8 \(0xFC at its byte \d\).*encoding="):
        read("in").count()
    assert read("in", encoding="latin-1").collect() == records

    with gm.local(skip_bad_records=1):
        dataset = read("in")
        assert dataset.collect() == records[::2]
        assert ["rich" in entry["record"] for entry in dataset.skipped] == [True]


def test_a_late_byte_is_found(place: str) -> None:
    Path(place, "in").write_bytes((b"x" * 999 + b"\n") * 6000 + b"caf\xe9\n")
    with pytest.raises(gm.JobError, match="6000000.*0xE9"):
        gm.read_text(f"{place}/in").count()


def test_a_header_that_is_not_utf8_is_refused() -> None:
    Path("in.csv").write_bytes("Größe,n\n1,2\n".encode("latin-1"))
    with pytest.raises(gm.JobError, match="its header.*0xF6.*encoding="):
        gm.read_csv("in.csv").collect()


@pytest.mark.parametrize("encoding", ["utf-16le", "utf-16be"])
def test_utf16_needs_a_byte_order_mark_or_its_name(encoding: str) -> None:
    Path("in").write_bytes("Осло\nЛима\n".encode(encoding))
    with pytest.raises(gm.JobError, match='encoding="utf-16le"'):
        gm.read_text("in").collect()
    assert gm.read_text("in", encoding=encoding).collect() == ["Осло", "Лима"]


def test_bytes_that_the_named_encoding_lacks_are_refused() -> None:
    Path("in").write_bytes(b"ab\x81\n")
    with pytest.raises(gm.JobError, match="byte 2 is not valid in shift_jis"):
        gm.read_text("in", encoding="shift_jis").collect()
