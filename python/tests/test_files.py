"""`read_files` and `open_files` give every file that was asked for, as it is stored."""

from __future__ import annotations

import gzip
import os
import random
import time
import zipfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import BinaryIO, Iterator

import gristmill as gm
import pyarrow.parquet as pq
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
    assert gm.open_files(f"{place}/in").map(lambda file: {"path": file.name, "bytes": file.read()}).collect() == files


def test_other_readers_of_the_same_folder_still_skip_markers(place: str) -> None:
    for name in ("_DONE", "b"):
        Path(f"{place}/{name}").write_text(name)
    assert gm.read_text(place).union(gm.read_files(place).map(lambda file: file["bytes"])).collect() == ["b", b"_DONE", b"b"]


@pytest.mark.one_version
def test_a_file_beyond_the_bound_is_refused() -> None:
    with open("film", "wb") as file:
        file.truncate(300 << 20)
    with pytest.raises(gm.JobError, match="film.*256 MiB; open_files"):
        gm.read_files("film").count()
    os.truncate("film", 5 << 30)
    assert gm.open_files("film").map(lambda file: (file.seek(-2, os.SEEK_END), file.read())).collect() == [((5 << 30) - 2, bytes(2))]


def test_an_open_file_behaves_like_one_of_python(place: str) -> None:
    def moves(file: BinaryIO) -> Iterator[object]:
        chance, size = random.Random(1), file.seek(0, os.SEEK_END)
        for _ in range(20):
            yield file.seek(chance.randrange(size + 9)), hash(tuple(file.read(chance.choice([0, 1, 9000, 5 << 20]))[::99]))
            yield file.readline(), file.tell()

    def of_all(files: list[BinaryIO]) -> list[list[object]]:
        with ThreadPoolExecutor() as threads:
            return list(threads.map(list, map(moves, files)))

    # The large file makes tasks large enough for several of the others.
    sizes = {"a": 0, "b": 300_000, "c": 100, "d": 400_000, "e": 40 << 20}
    for name, size in sizes.items():
        Path(place, name).write_bytes(os.urandom(size))
    found = gm.open_files(place).map_batches(of_all).collect()
    for name in sizes:
        with open(f"{place}/{name}", "rb") as file:
            assert found.pop(0) == list(moves(file)), name


def test_a_retry_reads_a_file_from_its_start_and_a_skipped_one_gives_nothing(place: str) -> None:
    tried = set()

    def members(file: BinaryIO) -> Iterator[bytes]:
        assert file.tell() == 0
        with file, zipfile.ZipFile(file) as archive:
            yield from map(archive.read, archive.namelist())
        if file.name not in tried or file.name.endswith("bad"):
            tried.add(file.name)
            raise ValueError

    for name in ("bad", "good"):
        with zipfile.ZipFile(f"{place}/{name}", "w") as archive:
            for n in range(6):
                archive.writestr(str(n), bytes([n]) * (1 << 20))
    found = gm.open_files(place).flat_map(members, retries=1, on_error="skip", stateful=False).map(lambda member: member[0])
    assert found.collect() == list(range(6))
    assert [one["file"] for one in found.skipped] == [f"{place}/bad"]


def test_a_function_yields_the_tables_of_an_open_file() -> None:
    rows = [{"n": n, "noise": os.urandom(1000)} for n in range(1000)]
    gm.from_list(rows, parts=1).write_parquet("in")
    assert gm.open_files("in/part-*").map_batches(lambda files: pq.ParquetFile(*files).iter_batches(300), size=1).collect() == rows


@pytest.mark.slow
def test_a_checkpoint_notices_a_change_within_an_open_file() -> None:
    def middle(file: BinaryIO) -> int:
        os.mkdir(f"call-{time.time_ns()}")
        time.sleep(0.01)
        return file.read()[1 << 20]

    for byte, calls in ((1, 1), (1, 1), (2, 2)):
        Path("in").write_bytes(bytes(1 << 20) + bytes([byte]) + bytes(1 << 20))
        with gm.local(checkpoint="kept"):
            assert gm.open_files("in").map(middle, retries=1).collect() == [byte]
        assert len(list(Path().glob("call-*"))) == calls


def test_an_open_file_stays_in_its_task() -> None:
    Path("in").write_text("a\nb\n")
    files = gm.open_files("in").filter(lambda file: file.name)
    for data in (files, files.map(len, interpreters=1)):
        with pytest.raises(gm.TaskError, match="<open file 'in'> cannot leave its task; read it first"):
            data.collect()
    with pytest.raises(gm.CheckError):
        files.flat_map(list).map(lambda _: time.time_ns()).check()
    with gm.in_process():
        files.map((escaped := []).append).count()
    with pytest.raises(ValueError, match="only in the process of its task"):
        escaped[0].read()
