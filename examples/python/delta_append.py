"""Appends rows of JSON to a table of Delta Lake in one transaction:
python delta_append.py ROWS TABLE

It needs deltalake. TABLE is an absolute path or a URL. Its `vacuum` removes the files of failed
attempts.

Tasks write plain Parquet, so this refuses a table that asks more of its writers, such as
partitions, constraints or column mapping. For those, use
`write_deltalake(TABLE, dataset, mode="append")`.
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
# The features of Delta's protocol that a writer supports by adding plain files. Invariants are
# checked separately.
FEATURES = {"appendOnly", "changeDataFeed", "deletionVectors", "invariants", "timestampNtz"}


def open_table() -> DeltaTable:
    table = DeltaTable(TABLE)
    protocol = table.protocol()
    unsupported = set(protocol.writer_features or ()) - FEATURES

    # Only version 7 lists its features. Versions 3 to 6 imply constraints, generated columns and
    # column mapping.
    if protocol.min_writer_version not in (1, 2, 7):
        unsupported.add(f"writer version {protocol.min_writer_version}")
    if "delta.invariants" in table.schema().to_json():
        unsupported.add("invariants")
    if table.metadata().partition_columns:
        unsupported.add("partitions")

    if unsupported:
        features = ", ".join(sorted(unsupported))
        sys.exit(f"cannot append to {TABLE}, which has {features}; use write_deltalake")
    return table


SCHEMA = pa.schema(open_table().schema())


class Append(gm.Sink):
    def write(self, batches: Iterator[pa.RecordBatch]) -> AddAction:
        name = f"{uuid4()}.parquet"
        files, path = FileSystem.from_uri(f"{TABLE}/{name}")
        with pq.ParquetWriter(path, SCHEMA, filesystem=files) as writer:
            for batch in batches:
                writer.write(batch)

        size = files.get_file_info(path).size
        modified_ms = time.time_ns() // 10**6
        partition_values: dict[str, str | None] = {}
        data_change = True
        stats = "{}"
        return AddAction(name, size, partition_values, modified_ms, data_change, stats)

    def commit(self, receipts: list[AddAction]) -> None:
        table = open_table()
        if pa.schema(table.schema()) != SCHEMA:
            sys.exit(f"the columns of {TABLE} have changed during the job; run it again")
        table.create_write_transaction(receipts, "append", SCHEMA)


gm.read_json(sys.argv[1]).write_to(Append(), size=100_000, format="pyarrow", schema=SCHEMA)
