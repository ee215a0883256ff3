"""`read_files` gives every file that was asked for, as it is stored."""

from __future__ import annotations

import gzip
import os
import random
from pathlib import Path

import gristmill as gm
import pytest

FILES = {
    "_MG_2.JPG": b"\xff\xd8\xff",
    "_raw/empty.gz": b"",
    "a.gz": gzip.compress(b"packed"),
    "b/empty": b"",
    "b/large.txt": b"\xef\xbb\xbf" + random.Random(1).getrandbits(8 << 21).to_bytes(1 << 21, "little"),
    "b/mark.txt": b"\xef\xbb\xbf",
    "b/utf16.txt": "text\r\n".encode("utf-16"),
    "c.parquet": b"PAR1 is cut",
}


def test_each_file_has_exactly_its_bytes(place: str) -> None:
    for name, content in {**FILES, ".DS_Store": b"hidden"}.items():
        os.makedirs(os.path.dirname(f"{place}/in/{name}"), exist_ok=True)
        Path(f"{place}/in/{name}").write_bytes(content)
    files = [{"path": f"{place}/in/{name}", "bytes": content} for name, content in FILES.items()]
    assert gm.read_files(f"{place}/in").collect() == files
    assert gm.read_files([f"{place}/in/*.JPG", f"{place}/in/**/*.gz"]).write_parquet(f"{place}/out").output.collect() == files[:3]
    assert gm.read_files(f"{place}/in/b/empty").collect() == [files[3]]


def test_other_readers_of_the_same_folder_still_skip_underscores(place: str) -> None:
    for name in ("_a", "b"):
        Path(f"{place}/{name}").write_text(name)
    assert gm.read_text(place).union(gm.read_files(place).map(lambda file: file["bytes"])).collect() == ["b", b"_a", b"b"]


@pytest.mark.one_version
def test_a_file_beyond_the_bound_is_refused() -> None:
    with open("film", "wb") as file:
        file.truncate(300 << 20)
    with pytest.raises(gm.JobError, match="film.*256 MiB"):
        gm.read_files("film").count()
