"""Appends rows of JSON to a table of Delta Lake in one transaction: python delta_append.py ROWS TABLE

It needs deltalake. TABLE is an absolute path or a URL, and has no partitions. Its `vacuum` removes the files of failed attempts.
"""

from __future__ import annotations

import sys
import time
from typing import Iterator
from uuid import uuid4

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
from deltalake import DeltaTable
from deltalake.transaction import AddAction
from pyarrow.fs import FileSystem

TABLE = sys.argv[2]
SCHEMA = pa.schema(DeltaTable(TABLE).schema())


class Append(gm.Sink):
    def write(self, batches: Iterator[pa.RecordBatch]) -> AddAction:
        files, path = FileSystem.from_uri(f"{TABLE}/{(name := f'{uuid4()}.parquet')}")
        with pq.ParquetWriter(path, SCHEMA, filesystem=files) as writer:
            for batch in batches:
                writer.write(batch)
        return AddAction(name, files.get_file_info(path).size, {}, time.time_ns() // 10**6, True, "{}")

    def commit(self, receipts: list[AddAction]) -> None:
        DeltaTable(TABLE).create_write_transaction(receipts, "append", SCHEMA)


gm.read_json(sys.argv[1]).write_to(Append(), size=100_000, format="pyarrow", schema=SCHEMA)
