"""The result of a job file does not depend on which tasks share an interpreter."""

from __future__ import annotations

from pathlib import Path

import pytest
from conftest import command, succeeds

FIRSTS = """
seen = set()
def map(_, line):
    if line not in seen:
        seen.add(line)
        yield line, 1
"""


@pytest.fixture(autouse=True)
def inputs(folder: None) -> None:
    Path("a.txt").write_text("rye\nrye\n")
    Path("b.txt").write_text("rye\n")


def test_state_in_a_single_task_gives_the_result_of_a_loop() -> None:
    Path("job.py").write_text(FIRSTS)
    assert succeeds("run", "python", "job.py", "a.txt") == "rye\t1\n"


@pytest.mark.parametrize("threads", [1, 2])
def test_state_in_several_tasks_is_refused(threads: int) -> None:
    Path("job.py").write_text(FIRSTS)
    done = command("run", "python", "job.py", "a.txt", "b.txt", f"--threads={threads}", "--output=out")
    assert "remembers seen" in done.stderr and "stateful = False" in done.stderr
    assert done.returncode == 3 and not Path("out").exists()


def test_a_declared_cache_runs_in_several_tasks() -> None:
    Path("job.py").write_text("stateful = False\nsizes = {}\ndef map(_, line): yield line, sizes.setdefault(line, len(line))")
    assert succeeds("run", "python", "job.py", "a.txt", "b.txt") == "rye\t3\n" * 3
