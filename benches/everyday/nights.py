"""Adds a day of 50 files to a table, and prints the seconds: nights.py DATA DAYS [make|today]

`make` first writes a table of that many days. The job lists the files of all days, or with `today`
only the new ones.
"""

from __future__ import annotations

import os
import sys
import time

import gristmill as gm

FILES = 50
ROWS = 2000


def arrive(day: int, rows: int) -> None:
    os.makedirs(f"logs/{day}")
    for file in range(FILES):
        with open(f"logs/{day}/{file}.json", "w") as log:
            log.writelines(
                f'{{"day": {day}, "user": "user {n}", "amount": {file * n}}}\n' for n in range(rows)
            )


def add(days: str, rows: int) -> None:
    gm.read_json(f"logs/{days}").write_parquet(
        "table", partition_by="day", append=True, only_new=True, max_file_rows=rows
    )


if __name__ == "__main__":
    folder = os.path.join(sys.argv[1], sys.argv[2])
    os.makedirs(folder, exist_ok=True)
    os.chdir(folder)
    if sys.argv[3:] == ["make"]:
        for day in range(int(sys.argv[2])):
            arrive(day, rows=1)
        add(days="", rows=1)
    else:
        day = len(os.listdir("logs"))
        arrive(day, ROWS)
        for_today = str(day) if sys.argv[3:] == ["today"] else ""
        started = time.monotonic()
        add(for_today, ROWS)
        print(f"{time.monotonic() - started:.3f} s")
