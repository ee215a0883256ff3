"""Runs the jobs of survey.py in each tool in turn, and prints the first tool's time over the others'.

    compare.py DATA ROUNDS TOOL=PYTHON... [JOB...] [--whole]

Each ratio is the median of the rounds. `--whole` includes the imports in the times.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
from pathlib import Path

SURVEY = str(Path(__file__).with_name("survey.py"))


def measure(
    data: str, job: str, rounds: int, pythons: dict[str, str], is_whole: bool
) -> dict[str, list[float]]:
    """The seconds of each round, for each tool that has the job."""
    seconds: dict[str, list[float]] = {}
    rows = {}
    for _round in range(rounds):
        for tool, python in pythons.items():
            output = subprocess.check_output([python, SURVEY, tool, data, job], text=True)
            for line in output.splitlines():
                if line.startswith(f"{tool} {job} "):
                    _, _, action, whole, rows[tool] = line.split()
                    seconds.setdefault(tool, []).append(float(whole if is_whole else action))

    if len(set(rows.values())) > 1:
        print(f"{job} gives different numbers of rows: {rows}", file=sys.stderr)
    return seconds


def main(data: str, rounds: str, *words: str) -> None:
    pythons = dict(word.split("=", 1) for word in words if "=" in word)
    first, *peers = pythons
    jobs = [word for word in words if "=" not in word and word != "--whole"]
    if not jobs:
        jobs = subprocess.check_output([pythons[first], SURVEY, "list"], text=True).split()

    ratios: dict[str, list[float]] = {peer: [] for peer in peers}
    print("job", "seconds", *peers, sep=" | ")
    for job in jobs:
        seconds = measure(data, job, int(rounds), pythons, "--whole" in words)
        cells = [f"{statistics.median(seconds[first]):.2f}"]
        for peer in peers:
            if peer not in seconds:
                cells.append("")
                continue
            ratio = statistics.median(a / b for a, b in zip(seconds[first], seconds[peer]))
            ratios[peer].append(ratio)
            cells.append(f"{ratio:.2f}")
        print(job, *cells, sep=" | ", flush=True)

    for peer, values in ratios.items():
        if values:
            print(f"{peer}: geometric mean {statistics.geometric_mean(values):.2f}")


if __name__ == "__main__":
    if len(sys.argv) < 4:
        sys.exit(__doc__)
    main(*sys.argv[1:])
