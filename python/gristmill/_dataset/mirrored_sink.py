"""Keeps a sink equal to a Dataset, by telling it which rows to add and which to remove.

Two mirrors remember the rows, each with its digest: `wanted` follows the Dataset, and `delivered`
follows `wanted` once the sink has committed their difference.
"""

from __future__ import annotations

import hashlib
from typing import Any, Callable, Literal

from gristmill._calls import arguments
from gristmill._client.errors import InputNotFoundError
from gristmill._dataset.base import Base
from gristmill._dataset.dataset import Dataset
from gristmill._dataset.sources import from_list, read_parquet
from gristmill._dataset.table import Table

DIGEST = "gristmill.row"
# Takes the rows to add and those to remove, and returns the result of the sink's commit.
Deliver = Callable[[Base[Any], "Base[Any] | None"], Any]


def digest_of(row: dict[str, Any]) -> str:
    return hashlib.blake2b(arguments.encoded(row), digest_size=16).hexdigest()


def update_sink(
    rows: Base[Any], folder: str, deleted: Literal["drop"] | None, deliver: Deliver
) -> Any:
    wanted = f"{folder.rstrip('/')}/wanted"
    delivered = f"{folder.rstrip('/')}/delivered"

    # An earlier run may have died after the sink's commit. Repeat that change before the next one,
    # or the sink would keep rows that neither table lists.
    result = None
    if row_count(wanted) is not None:
        result = catch_up(wanted, delivered, deliver, result)

    identified = Dataset(rows._node).with_column(DIGEST, digest_of)
    identified.write_parquet(wanted, mirror=True, deleted=deleted)
    rows.counters = identified.counters
    rows.bad_records = identified.bad_records
    rows.profile = identified.profile
    rows._skipped = identified._skipped
    return catch_up(wanted, delivered, deliver, result)


def catch_up(wanted: str, delivered: str, deliver: Deliver, result: Any) -> Any:
    """Returns what `deliver` has returned, or `result` if the tables have the same rows."""
    new = rows_in(wanted)
    old = rows_in(delivered)
    added = missing_from(old, new)
    removed = missing_from(new, old)
    if added is None and removed is None:
        return result

    result = deliver(from_list([]) if added is None else added, removed)
    read_parquet(wanted).write_parquet(delivered, mirror=True, deleted="drop", allow_empty=True)
    return result


def row_count(table: str) -> int | None:
    """None if the table does not exist."""
    try:
        return Table(table).state().rows
    except InputNotFoundError:
        return None


def rows_in(table: str) -> Dataset[Any] | None:
    return read_parquet(table) if row_count(table) else None


def missing_from(other: Dataset[Any] | None, rows: Dataset[Any] | None) -> Dataset[Any] | None:
    """The distinct rows that `other` lacks. None stands for no rows."""
    if rows is None:
        return None

    if other is not None:
        digests = rows.select(DIGEST).join(other.select(DIGEST), on=DIGEST, how="anti").cache()
        if not digests.count():
            return None
        rows = rows.join(digests, on=DIGEST, how="semi")
    return rows.distinct(DIGEST).drop(DIGEST)
