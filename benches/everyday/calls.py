"""A checkpoint with many saved calls of a trivial function.

    calls.py make DATA [CALLS]   writes the inputs, and a checkpoint with 10 million calls
    calls.py pairs DATA [PAIRS]  prints medians of five pairs of whole processes

The large job has the same rows in another order, and 1 % new ones. Its peer is the same job with no
version and no checkpoint. The small job has ten rows, and its peer an empty checkpoint.
Memory is the peak of the sum over all processes of a job, including the script's.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import statistics
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Iterator, NamedTuple

CALLS = 10_000_000
PAIRS = 5
MEMORY = "512MiB"
ROWS_PER_GROUP = 250_000
SMALL_ROWS = 10
SECONDS_PER_SAMPLE = 0.1
# The checkpoint as `make` has left it. Jobs use a copy.
SAVED = "saved"
FIRST_INPUT = "first.parquet"


class Case(NamedTuple):
    name: str
    path: str
    # "none", "empty" or "full".
    checkpoint: str


class Run(NamedTuple):
    seconds: float
    resident_mib: float
    # The part of the resident memory that is not pages of files.
    anonymous_mib: float
    calls: int


COMPARISONS = [
    (Case("large, saved", "large.parquet", "full"), Case("large, plain", "large.parquet", "none")),
    (Case("small, saved", "small.parquet", "full"), Case("small, empty", "small.parquet", "empty")),
]
# Is 1 in the timed jobs. The function's version stays the same, so saved results are even and those
# of new calls are odd.
mark = 0


def doubled(row: dict[str, int]) -> int:
    return 2 * row["n"] + mark


def job(path: str, checkpoint: str | None = None) -> None:
    import gristmill as gm

    global mark
    mark = int(path != FIRST_INPUT)

    version = "1" if checkpoint else None
    with gm.local(memory=MEMORY, checkpoint=checkpoint):
        rows = gm.read_parquet(path)
        rows.with_column("doubled", doubled, version=version).write_parquet("out")


def process_tree(pid: str) -> Iterator[str]:
    yield pid
    # A process or a thread may end at any time.
    with contextlib.suppress(OSError):
        for thread in os.listdir(f"/proc/{pid}/task"):
            with contextlib.suppress(OSError):
                for child in Path(f"/proc/{pid}/task/{thread}/children").read_text().split():
                    yield from process_tree(child)


def memory_of(pid: int) -> tuple[float, float]:
    """The resident and the anonymous memory of a process and its descendants, in MiB."""
    statuses = ""
    for process in process_tree(str(pid)):
        with contextlib.suppress(OSError):
            statuses += Path(f"/proc/{process}/status").read_text()

    resident_kib = sum(map(int, re.findall(r"VmRSS:\s*(\d+)", statuses)))
    anonymous_kib = sum(map(int, re.findall(r"RssAnon:\s*(\d+)", statuses)))
    return resident_kib / 1024, anonymous_kib / 1024


def measure(path: str, *checkpoint: str) -> Run:
    """Runs the job in a new process, and checks its output."""
    shutil.rmtree("out", ignore_errors=True)
    os.sync()
    samples = [(0.0, 0.0)]
    has_ended = threading.Event()

    def sample(pid: int) -> None:
        while not has_ended.wait(SECONDS_PER_SAMPLE):
            samples.append(memory_of(pid))

    started = time.monotonic()
    command = [sys.executable, __file__, "job", ".", path, *checkpoint]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True) as process:
        threading.Thread(target=sample, args=[process.pid], daemon=True).start()
        _, notes = process.communicate()
    seconds = time.monotonic() - started
    has_ended.set()
    if process.returncode:
        sys.exit(f"the job over {path} failed: {notes}")

    resident, anonymous = map(max, zip(*samples))
    return Run(seconds, resident, anonymous, marked_calls(path))


def marked_calls(path: str) -> int:
    """Checks the output of the job over `path`, and counts its odd results."""
    import numpy
    import pyarrow.parquet

    numbers = pyarrow.parquet.read_table(path)["n"].to_numpy()
    output = pyarrow.parquet.read_table("out")
    halves, marks = numpy.divmod(output["doubled"].to_numpy(), 2)
    if not numpy.array_equal(output["n"], numbers) or not numpy.array_equal(halves, numbers):
        sys.exit(f"the job over {path} has a wrong result")
    return int(marks.sum())


def make(calls: int = CALLS) -> None:
    import numpy
    import pyarrow.parquet

    chance = numpy.random.default_rng(1)
    inputs = {
        FIRST_INPUT: numpy.arange(calls),
        "large.parquet": chance.permutation(calls + calls // 100),
        "small.parquet": chance.choice(calls, SMALL_ROWS, replace=False),
    }
    for path, numbers in inputs.items():
        table = pyarrow.table({"n": numbers})
        pyarrow.parquet.write_table(table, path, row_group_size=ROWS_PER_GROUP)

    shutil.rmtree(SAVED, ignore_errors=True)
    run = measure(FIRST_INPUT, SAVED)
    shutil.rmtree(f"{SAVED}/_tasks")

    size_mib = sum(path.stat().st_size for path in Path(SAVED).rglob("*")) / 2**20
    print(f"saved {calls} calls in {run.seconds:.1f} s with {run.resident_mib:.0f} MiB of memory")
    print(f"the checkpoint has {size_mib:.0f} MiB")


def run_case(case: Case) -> Run:
    if case.checkpoint == "none":
        return measure(case.path)

    shutil.rmtree("kept", ignore_errors=True)
    if case.checkpoint == "full":
        shutil.copytree(SAVED, "kept")
    return measure(case.path, "kept")


def necessary_calls(case: Case) -> int:
    import pyarrow.parquet

    numbers = pyarrow.parquet.read_table(case.path)["n"].to_numpy()
    if case.checkpoint != "full":
        return len(numbers)

    saved_calls = pyarrow.parquet.read_metadata(FIRST_INPUT).num_rows
    return int((numbers >= saved_calls).sum())


def compare(pairs: int = PAIRS) -> None:
    print("| job | seconds | resident, MiB | anonymous, MiB | calls |")
    faults = []
    for cases in COMPARISONS:
        runs: dict[Case, list[Run]] = {case: [] for case in cases}
        for number in range(pairs):
            # Every other pair is reversed, because a run affects the next.
            for case in reversed(cases) if number % 2 else cases:
                runs[case].append(run_case(case))

        for case in cases:
            seconds = statistics.median(run.seconds for run in runs[case])
            _, resident, anonymous, calls = map(max, zip(*runs[case]))
            print(f"| {case.name} | {seconds:.2f} | {resident:.0f} | {anonymous:.0f} | {calls} |")

            necessary = necessary_calls(case)
            if any(run.calls != necessary for run in runs[case]):
                faults.append(f"{case.name}: {calls} calls instead of {necessary}")

        print_difference(*runs.values())

    if faults:
        sys.exit("\n".join(faults))


def print_difference(runs: list[Run], peers: list[Run]) -> None:
    ratios = [run.seconds / peer.seconds for run, peer in zip(runs, peers)]
    extra = statistics.median(run.seconds - peer.seconds for run, peer in zip(runs, peers))
    ratio = f"{statistics.median(ratios):.2f} times ({min(ratios):.2f} to {max(ratios):.2f})"
    print(f"| difference | {extra:+.2f}, {ratio} | | | |", flush=True)


def main(command: str, data: str, *arguments: str) -> None:
    os.makedirs(data, exist_ok=True)
    os.chdir(data)
    if command == "job":
        return job(*arguments)

    {"make": make, "pairs": compare}[command](*map(int, arguments))


if __name__ == "__main__":
    main(*sys.argv[1:])
