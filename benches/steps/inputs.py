#!/usr/bin/env python3
"""Makes the inputs of the cases with steps in the current folder, which has `files.lst`.

Needs DuckDB, whose hash makes the numbers.
"""

from __future__ import annotations

import re
from pathlib import Path

import duckdb

INCLUDE = re.compile(rb"^#include <([^>]+)>", re.MULTILINE)


def write(name: str, query: str, separator: str) -> None:
    duckdb.sql(f"copy ({query}) to '{name}' (format csv, header false, delimiter '{separator}')")


def write_includes() -> None:
    """An edge from each source to each header that it includes.

    Files are numbered as they appear.
    """
    numbers: dict[bytes, int] = {}
    with open("includes.txt", "w") as edges:
        for name in Path("files.lst").read_bytes().splitlines():
            source = Path(name.decode()).read_bytes()
            for header in INCLUDE.findall(source):
                page = numbers.setdefault(name, len(numbers))
                target = numbers.setdefault(b"linux/include/" + header, len(numbers))
                print(page, target, file=edges)


def write_log(name: str, key: str, lines: int = 10_000_000) -> None:
    """Lines of 100 bytes."""
    rest = f"rpad(n || ' ' || md5('{name}' || n) || ' ' || md5(n || '{name}'), 86, '.')"
    write(
        name,
        f"select 'user' || lpad(({key})::varchar, 8, '0'), {rest} from range({lines}) as lines(n)",
        "\t",
    )


if __name__ == "__main__":
    write_includes()
    # The product of two random numbers gives some pages many more links than others.
    target = "(hash(n || 'a') % 5000000) * (hash(n || 'b') % 5000000) // 5000000"
    write("edges.txt", f"select hash(n) % 5000000, {target} from range(50000000) as edges(n)", " ")
    write_log("users.tsv", "n * 7000003 % 10000000")
    write_log("few-users.tsv", "n * 7000003 % 10000000", lines=400_000)
    write_log("orders.tsv", "hash(n) % 10000000")
    write_log("skewed.tsv", "if(n % 3 = 0, 0, hash(n) % 10000000)")
