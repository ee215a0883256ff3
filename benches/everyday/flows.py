"""Archives, Delta Lake and streams: flows.py DATA JOB... Prints the seconds of each job, after the
start of the interpreters.

DATA has events.parquet of make.py. The job `make` adds a table of Delta Lake with these rows, and a
WARC file of 2 GB.
"""

from __future__ import annotations

import io
import os
import sys
import tempfile
import time
from typing import Any, BinaryIO, Callable, Iterator

import gristmill as gm
import pyarrow.parquet
import warcio
from deltalake import DeltaTable, write_deltalake

PAGES = 40_000
PAGE_BYTES = 50_000


def make(_: str) -> None:
    events = pyarrow.parquet.read_table("events.parquet")
    for start in range(0, len(events), 200_000):
        write_deltalake("delta", events.slice(start, 200_000), mode="append")

    with open("crawl.warc", "wb") as file:
        writer = warcio.WARCWriter(file, gzip=False)
        for n in range(PAGES):
            page = b"HTTP/1.1 200 OK\r\n\r\n" + os.urandom(PAGE_BYTES)
            url = f"https://example.org/{n}"
            record = writer.create_warc_record(url, "response", io.BytesIO(page), len(page))
            writer.write_record(record)


def pages(file: BinaryIO) -> Iterator[dict[str, Any]]:
    for record in warcio.ArchiveIterator(file):
        yield {
            "url": record.rec_headers["WARC-Target-URI"],
            "content": record.content_stream().read(),
        }


def slow(n: int) -> dict[str, int]:
    time.sleep(0.005)
    return {"n": n}


def delta() -> gm.Dataset[dict[str, Any]]:
    return gm.read_dataset(DeltaTable("delta").to_pyarrow_dataset())


def files() -> gm.Dataset[dict[str, Any]]:
    return gm.read_parquet(DeltaTable("delta").file_uris())


# Each job gets the path of its output.
JOBS: dict[str, Callable[[str], object]] = {
    "make": make,
    "warc": lambda out: gm.open_files("crawl.warc").flat_map(pages).write_parquet(out),
    "delta-copy": lambda out: delta().write_parquet(out),
    "files-copy": lambda out: files().write_parquet(out),
    "delta-sum": lambda _: (
        delta().map(lambda row: (row["path"], row["amount"])).sum_by_key().collect()
    ),
    "files-sum": lambda _: (
        files().map(lambda row: (row["path"], row["amount"])).sum_by_key().collect()
    ),
    "first-batch": lambda _: next(
        gm.from_list(range(12_000)).map(slow).iter_batches(64, stream=True)
    ),
    "all-batches": lambda _: list(
        gm.from_list(range(12_000)).map(slow).iter_batches(64, stream=True)
    ),
}

if __name__ == "__main__":
    os.chdir(sys.argv[1])
    gm.local(memory="256MiB")
    gm.from_list([1]).count()
    for name in sys.argv[2:]:
        with tempfile.TemporaryDirectory() as folder:
            started = time.monotonic()
            JOBS[name](f"{folder}/out")
            print(f"{name} {time.monotonic() - started:.2f} s", flush=True)
