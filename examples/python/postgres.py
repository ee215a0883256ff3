"""Adds rows of JSON to a table of PostgreSQL, all once or none, and reads the table back:
python postgres.py URL ROWS OUT

It needs psycopg, and a table `orders (id bigint, item text)` with an index on `id`.
"""

from __future__ import annotations

import sys
from typing import Any, Iterator
from uuid import UUID, uuid4

import gristmill as gm
import psycopg

URL = sys.argv[1]
RANGE = 100_000


def sql(query: str, *values: object) -> list[Any]:
    with psycopg.connect(URL) as database:
        cursor = database.execute(query, values)
        if not cursor.description:
            return []
        return cursor.fetchall()


class Orders(gm.Sink):
    def __init__(self) -> None:
        self.staging = f"staging_{uuid4().hex}"
        sql(f"create table {self.staging} (like orders, attempt uuid)")

    def write(self, batches: Iterator[list[dict[str, Any]]]) -> UUID:
        attempt = uuid4()
        # With a transaction for each batch, a stalled attempt holds no lock.
        with psycopg.connect(URL, autocommit=True) as database:
            for rows in batches:
                with database.cursor().copy(f"copy {self.staging} from stdin") as copy:
                    for row in rows:
                        copy.write_row((row["id"], row["item"], attempt))
        return attempt

    def commit(self, receipts: list[UUID]) -> None:
        sql(
            f"insert into orders select id, item from {self.staging} where attempt = any(%s)",
            receipts,
        )
        self.abort()

    def abort(self) -> None:
        sql(f"drop table {self.staging}")


def read_range(start: int) -> list[Any]:
    return sql("select * from orders where id >= %s and id < %s order by id", start, start + RANGE)


if __name__ == "__main__":
    gm.read_json(sys.argv[2]).write_to(Orders())

    first, end = sql("select coalesce(min(id), 0), coalesce(max(id) + 1, 0) from orders")[0]
    starts = gm.from_list(range(first, end, RANGE))
    orders = starts.flat_map(read_range)
    orders.write_parquet(sys.argv[3], ["id", "item"])
