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
PATHS = [f"/{area}/{n}" for area in "shop blog help api account".split() for n in range(400)]
chance = random.Random(7)

with open("users.csv", "w") as users:
    users.write("user,city,age\n")
    users.writelines(
        f"u{user:07d},{chance.choice(CITIES)},{chance.randrange(18, 90)}\n" for user in range(USERS)
    )
with open("events.jsonl", "w") as lines, open("events.csv", "w") as rows:
    rows.write("time,user,path,status,amount\n")
    for _ in range(EVENTS):
        event = {
            "time": 1_700_000_000 + chance.randrange(2_000_000),
            "user": f"u{int(USERS * chance.random() ** 2):07d}",
            "path": chance.choice(PATHS),
            "status": chance.choice((200, 200, 200, 304, 404, 500)),
            "amount": chance.randrange(10_000),
        }
        lines.write(json.dumps({**event, "agent": "Mozilla/5.0 (X11; Linux x86_64)"}) + "\n")
        rows.write(",".join(map(str, event.values())) + "\n")
with open("links.tsv", "w") as links:
    links.writelines(
        f"{chance.randrange(PAGES)}\t{int(PAGES * chance.random() ** 2)}\n" for _ in range(LINKS)
    )
with open("points.txt", "w") as points:
    points.writelines(
        f"{chance.gauss(n % 4 * 3, 1):.4f} {chance.gauss(n % 8 // 4 * 3, 1):.4f}\n"
        for n in range(POINTS)
    )
with open("events.jsonl", "rb") as plain, gzip.open("events.jsonl.gz", "wb", 6) as packed:
    shutil.copyfileobj(plain, packed)
duckdb.sql("copy (from 'events.jsonl') to 'events.parquet'")
