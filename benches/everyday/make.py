#!/usr/bin/env python3
"""Writes the inputs of the jobs beside it into the current folder.

Needs DuckDB, for the Parquet file.
"""

import gzip
import json
import random
import shutil

import duckdb

USERS = 300_000
EVENTS = 3_000_000
PAGES = 100_000
LINKS = 1_000_000
POINTS = 1_000_000
CITIES = [f"city{n}" for n in range(2000)]
AREAS = ["shop", "blog", "help", "api", "account"]
PATHS = [f"/{area}/{n}" for area in AREAS for n in range(400)]
rng = random.Random(7)


with open("users.csv", "w") as users:
    users.write("user,city,age\n")
    users.writelines(
        f"u{user:07d},{rng.choice(CITIES)},{rng.randrange(18, 90)}\n" for user in range(USERS)
    )

with open("events.jsonl", "w") as lines, open("events.csv", "w") as rows:
    rows.write("time,user,path,status,amount\n")
    for _ in range(EVENTS):
        event = {
            "time": 1_700_000_000 + rng.randrange(2_000_000),
            "user": f"u{int(USERS * rng.random() ** 2):07d}",
            "path": rng.choice(PATHS),
            "status": rng.choice((200, 200, 200, 304, 404, 500)),
            "amount": rng.randrange(10_000),
        }
        lines.write(json.dumps({**event, "agent": "Mozilla/5.0 (X11; Linux x86_64)"}) + "\n")
        rows.write(",".join(map(str, event.values())) + "\n")

with open("links.tsv", "w") as links:
    for _ in range(LINKS):
        page = rng.randrange(PAGES)
        target = int(PAGES * rng.random() ** 2)
        links.write(f"{page}\t{target}\n")

with open("points.txt", "w") as points:
    # Eight clusters, on a grid of four columns and two rows.
    for n in range(POINTS):
        grid_row, grid_column = divmod(n % 8, 4)
        x = rng.gauss(grid_column * 3, 1)
        y = rng.gauss(grid_row * 3, 1)
        points.write(f"{x:.4f} {y:.4f}\n")

with open("events.jsonl", "rb") as plain, gzip.open(
    "events.jsonl.gz", "wb", compresslevel=6
) as packed:
    shutil.copyfileobj(plain, packed)

duckdb.sql("copy (from 'events.jsonl') to 'events.parquet'")
