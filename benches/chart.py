#!/usr/bin/env python3
"""Measures six jobs in five tools, and draws the chart of README.md in this folder.

    chart.py measure DATA [JOB...] [TOOL=PYTHON...]
    chart.py draw

`measure` runs these jobs of everyday/tables.py, or all, for each tool in turn, five times. It saves
their seconds in chart.json. `draw` draws chart.svg from that file.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
from pathlib import Path
from typing import Iterator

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
    "class": ("100,000 rows of 50 columns: a class adds a column", True),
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


def run_tool(python: str, tool: str, data: str, jobs: list[str]) -> Iterator[tuple[str, float]]:
    """Runs the jobs once. Yields the name and the seconds of each, and of the tool's start."""
    names = [job for job in jobs if job != "start"]
    command = [python, str(HERE / "everyday/tables.py"), tool, data, *names]
    process = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True)
    for line in process.stdout.splitlines():
        if line.startswith(f"{tool} "):
            print(line, flush=True)
            _, job, seconds, *_ = line.split()
            yield job, float(seconds)


def measure(data: str, *arguments: str) -> None:
    python_by_tool = dict(word.split("=", 1) for word in arguments if "=" in word)
    jobs = [word for word in arguments if "=" not in word] or list(JOBS)
    seconds = json.loads((HERE / "chart.json").read_text())
    for job in jobs:
        seconds[job] = {tool: [] for tool in TOOLS}

    for _ in range(ROUNDS):
        for tool in TOOLS:
            python = python_by_tool.get(tool, sys.executable)
            for job, job_seconds in run_tool(python, tool, data, jobs):
                if job in jobs:
                    seconds[job][tool].append(job_seconds)

    lines = [f'  "{job}": {json.dumps(seconds[job])}' for job in JOBS]
    body = ",\n".join(lines)
    (HERE / "chart.json").write_text("{\n" + body + "\n}\n")


def panel(job: str, seconds: dict[str, list[float]]) -> str:
    """A bar for each tool's median, and a line from its least to its most."""
    title, has_function = JOBS[job]
    longest = max(max(times) for times in seconds.values())
    scale = BAR / longest
    fastest_first = sorted(TOOLS, key=lambda tool: statistics.median(seconds[tool]))

    shapes = [f'<text y="14" font-weight="bold">{title}</text>']
    for row, tool in enumerate(fastest_first):
        label = TOOLS[tool]
        if has_function and tool == "duckdb":
            label += ", in SQL"

        times = seconds[tool]
        y = 26 + row * ROW
        colour = "#c2620a" if tool == "gristmill" else "#aab4c0"
        median = statistics.median(times)
        min_x = NAMES + min(times) * scale
        max_x = NAMES + max(times) * scale
        shapes += [
            f'<text y="{y + 12}">{label}</text>',
            f'<rect x="{NAMES}" y="{y}" width="{median * scale:.1f}" height="15" fill="{colour}"/>',
            f'<path d="M{min_x:.1f} {y + 7.5}H{max_x:.1f}" stroke="#1f2933"/>',
            f'<text x="{max_x + 6:.1f}" y="{y + 12}">{median:.1f} s</text>',
        ]
    return "\n".join(shapes)


def draw() -> None:
    seconds = json.loads((HERE / "chart.json").read_text())
    groups = []
    for number, job in enumerate(JOBS):
        row, column = divmod(number, 2)
        x = 20 + column * WIDTH
        y = 20 + row * HEIGHT
        groups.append(f'<g transform="translate({x} {y})">\n{panel(job, seconds[job])}\n</g>')

    panels = "\n".join(groups)
    rows = (len(JOBS) + 1) // 2
    width = 2 * WIDTH + 20
    height = rows * HEIGHT + 20
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" font-family="sans-serif" font-size="14" fill="#1f2933">'
    background = (
        f'<rect width="{width}" height="{height}" rx="10" fill="#fbfaf7" stroke="#d9d6cf"/>'
    )
    (HERE / "chart.svg").write_text(f"{head}\n{background}\n{panels}\n</svg>\n")


if __name__ == "__main__":
    if len(sys.argv) > 2 and sys.argv[1] == "measure":
        measure(*sys.argv[2:])
    elif sys.argv[1:] != ["draw"]:
        sys.exit(__doc__)
    draw()
