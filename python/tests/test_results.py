"""Each way to get the result of a cluster's job gives all of it: `job result`, the page's Download, and HTTP."""

from __future__ import annotations

import csv
import gzip
import io
import json
import tarfile
import urllib.request
from http.client import HTTPResponse
from pathlib import Path
from typing import Iterator
from urllib.error import HTTPError

import gristmill as gm
import pyarrow.dataset as ds
import pytest
from conftest import PYTHON, command, node, succeeds, wait_until
from gristmill._client.places import CLUSTERS

pytestmark = pytest.mark.one_version
# The folders' names are too long for a plain header of tar.
ROWS = [{"n": n, "day": "long " * 20 + str(n % 3)} for n in range(12)]


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with node(tmp_path_factory.mktemp("results"), "--no-login", "--store=files") as (_, address):
        wait_until(lambda: command("workers", "--at", address, "--output=name").stdout)
        yield address
        CLUSTERS.pop((f"--at={address}",)).session.close()


@pytest.fixture
def address(server: str) -> Iterator[str]:
    with gm.connect(at=server, python=PYTHON):
        yield server


def get(address: str, path: str) -> HTTPResponse:
    return urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}{path}")


@pytest.mark.parametrize("format_", ["parquet", "csv", "json"])
def test_all_files_of_all_partitions_arrive(address: str, format_: str) -> None:
    write = getattr(gm.from_list(ROWS, parts=1), f"write_{format_}")
    job = write(format_, partition_by="day", max_file_rows=3).job

    lines = succeeds("job", "result", job, "--at", address).splitlines()
    rows = csv.DictReader(lines) if format_ == "csv" else map(json.loads, lines)
    assert sorted(int(row["n"]) for row in rows) == list(range(12))

    with tarfile.open(fileobj=io.BytesIO(get(address, f"/ui/jobs/{job}/result").read())) as archive:
        for member in archive:
            Path(member.name).parent.mkdir(parents=True, exist_ok=True)
            Path(member.name).write_bytes(archive.extractfile(member).read())
    assert ds.dataset(f"{job}-result", format=format_, partitioning="hive").to_table().sort_by("n").to_pylist() == ROWS


def test_a_table_is_printed_whatever_codecs_its_jobs_had(address: str) -> None:
    for n, codec in enumerate(["gzip", None, "zstd"]):
        job = gm.from_list([{"n": n}]).write_json("table", append=True, compress=codec).job
    assert succeeds("job", "result", job, "--at", address).split() == ['{"n":0}', '{"n":1}', '{"n":2}']


def test_parts_are_joined_only_if_they_form_one_file(address: str) -> None:
    job = gm.from_list(ROWS, parts=1).write_parquet("two", max_file_rows=6).job
    raw = command("job", "result", job, "--raw", "--at", address)
    assert raw.returncode != 0 and "do not form one file" in raw.stderr
    with pytest.raises(HTTPError, match="400"):
        get(address, f"/v1/jobs/{job}/result")
    assert get(address, f"/v1/jobs/{job}/result?part=1").read().count(b"PAR1") == 2

    job = gm.from_list(["rye", "oats"], parts=2).write_text("lines", compress="gzip").job
    download = get(address, f"/ui/jobs/{job}/result")
    assert download.headers.get_filename() == f"{job}-result.gz"
    assert gzip.decompress(download.read()) == b"rye\noats\n"
