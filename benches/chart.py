#!/usr/bin/env python3
"""Measures the README's jobs in five tools, and draws its chart.

chart.py measure DATA [TOOL=PYTHON...]    runs everyday/tables.py for each tool in turn, five times,
and writes chart.json chart.py draw                             draws chart.svg from chart.json
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROUNDS = 5
TOOLS = {
    "gristmill": "Gristmill",
    "daft": "Daft",
    "ray": "Ray Data",
    "spark": "PySpark",
    "duckdb": "DuckDB",
}
# The title of each job, and whether it has a function that DuckDB computes in SQL.
JOBS = {
    "group": ("JSON: a function for each row, then a sum by key", True),
    "column": ("Parquet: a function adds a field to each row", True),
    "wide": ("Parquet of 50 columns: a function filters the rows", True),
    "batches": ("Parquet: a function adds a column to each batch", True),
    "sort": ("Parquet: sort by a column", False),
    "start": ("Start of the tool, not counted in the jobs", False),
}
# In pixels: a panel, the names before its bars, its longest bar, and a row.
WIDTH = 440
HEIGHT = 150
NAMES = 120
BAR = 240
ROW = 21


def measure(data: str, *pythons: str) -> None:
    own = dict(one.split("=", 1) for one in pythons)
    seconds: dict[str, dict[str, list[float]]] = {job: {tool: [] for tool in TOOLS} for job in JOBS}
    for _ in range(ROUNDS):
        for tool in TOOLS:
            words = [
                own.get(tool, sys.executable),
                str(HERE / "everyday/tables.py"),
                tool,
                data,
                *(job for job in JOBS if job != "start"),
            ]
            for line in subprocess.run(
                words, check=True, stdout=subprocess.PIPE, text=True
            ).stdout.splitlines():
                if line.startswith(f"{tool} "):
                    print(line, flush=True)
                    seconds[line.split()[1]][tool].append(float(line.split()[2]))

    (HERE / "chart.json").write_text(
        "{\n"
        + ",\n".join(f'  "{job}": {json.dumps(tools)}' for job, tools in seconds.items())
        + "\n}\n"
    )


def panel(job: str, seconds: dict[str, list[float]]) -> str:
    """A bar for each tool's median, and a line from its least to its most."""
    (title, has_function), scale = JOBS[job], BAR / max(map(max, seconds.values()))
    shapes = [f'<text y="14" font-weight="bold">{title}</text>']
    for n, tool in enumerate(sorted(TOOLS, key=lambda tool: statistics.median(seconds[tool]))):
        times, y, colour = (
            seconds[tool],
            26 + n * ROW,
            "#c2620a" if tool == "gristmill" else "#aab4c0",
        )
        median = statistics.median(times)
        least = NAMES + min(times) * scale
        most = NAMES + max(times) * scale
        shapes += [
            f'<text y="{y + 12}">{TOOLS[tool]}{", in SQL" * (has_function and tool == "duckdb")}</text>',
            f'<rect x="{NAMES}" y="{y}" width="{median * scale:.1f}" height="15" fill="{colour}"/>',
            f'<path d="M{least:.1f} {y + 7.5}H{most:.1f}" stroke="#1f2933"/>',
            f'<text x="{most + 6:.1f}" y="{y + 12}">{median:.1f} s</text>',
        ]
    return "\n".join(shapes)


def draw() -> None:
    seconds = json.loads((HERE / "chart.json").read_text())
    places = (f"{20 + n % 2 * WIDTH} {20 + n // 2 * HEIGHT}" for n in range(len(JOBS)))
    panels = "\n".join(
        f'<g transform="translate({place})">\n{panel(job, seconds[job])}\n</g>'
        for job, place in zip(JOBS, places)
    )
    width = 2 * WIDTH + 20
    height = (len(JOBS) + 1) // 2 * HEIGHT + 20
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="14" fill="#1f2933">'
    ground = f'<rect width="{width}" height="{height}" rx="10" fill="#fbfaf7" stroke="#d9d6cf"/>'
    (HERE / "chart.svg").write_text(f"{head}\n{ground}\n{panels}\n</svg>\n")


if __name__ == "__main__":
    if sys.argv[1:2] == ["measure"] and sys.argv[2:]:
        measure(*sys.argv[2:])
    elif sys.argv[1:] != ["draw"]:
        sys.exit(__doc__)
    draw()
