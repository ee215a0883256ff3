"""What a function leaves to Python's exit happens in an interpreter too: files are flushed and closed, and `atexit` runs."""

from __future__ import annotations

import gzip
import subprocess
import sys
import zipfile
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest

NUMBERS = list(range(100))


def numbers_in(pattern: str, opener: Any = open) -> list[int]:
    numbers: list[int] = []
    for path in Path().glob(pattern):
        with opener(path, "rt") as file:
            numbers += map(int, file)
    return sorted(numbers)


@pytest.mark.parametrize("options", [{}, {"stateful": False}, {"stateful": True}, {"stateful": False, "interpreters": 2}])
def test_a_function_has_written_its_lines_when_the_action_returns(options: Any) -> None:
    files: dict[str, Any] = {}

    def log(n: int) -> None:
        if not files:
            files["log"] = open("log", "a")  # noqa: SIM115
        files["log"].write(f"{n}\n")

    gm.from_list(NUMBERS, parts=4).foreach(log, **options)
    assert sorted(set(numbers_in("log"))) == NUMBERS


def test_a_failed_task_keeps_the_lines_before_its_error() -> None:
    files: dict[str, Any] = {}

    def log(n: int) -> float:
        if not files:
            files["log"] = open("log", "a")  # noqa: SIM115
        files["log"].write(f"{n}\n")
        return 1 / (n - 3)

    with pytest.raises(ZeroDivisionError):
        gm.from_list(NUMBERS, parts=1).map(log, stateful=False).count()
    assert numbers_in("log") == [0, 1, 2, 3]


@pytest.mark.parametrize("method", ["map", "foreach"])
def test_an_instance_completes_its_compressed_file_and_its_archive(method: str) -> None:
    from gzip import open as compressed
    from os import getpid

    class Log:
        add: Any = None
        archive: Any = None

        def __call__(self, n: int) -> None:
            if not self.add:
                self.add = getattr(compressed(f"{getpid()}.gz", "wt"), "WRITE".lower())
                self.archive = zipfile.ZipFile(f"{getpid()}.zip", "w")
                self.itself = self
            self.add(f"{n}\n")
            self.archive.writestr(str(n), "")

    logged = getattr(gm.from_list(NUMBERS, parts=4), method)(Log, stateful=False)
    assert method == "foreach" or logged.count() == 100
    assert numbers_in("*.gz", gzip.open) == NUMBERS
    assert sorted(int(name) for path in Path().glob("*.zip") for name in zipfile.ZipFile(path).namelist()) == NUMBERS


def test_the_end_of_the_script_runs_the_exit_handlers_of_its_interpreters() -> None:
    Path("client.py").write_text("""
import atexit, gzip, os
unsent = []
log = None

def send(n):
    global log
    log = log or gzip.open(f"{os.getpid()}.gz", "wt")
    log.write(f"{n}\\n")
    unsent.append(f"{n}\\n")

@atexit.register
def drain():
    with open("sent", "a") as file:
        file.writelines(unsent)
""")
    code = "import client, gristmill as gm; gm.from_list(range(100), parts=4).foreach(client.send, stateful=False)"
    subprocess.run([sys.executable, "-c", code], check=True)
    assert numbers_in("sent") == NUMBERS
    assert numbers_in("*.gz", gzip.open) == NUMBERS


def test_the_next_action_closes_the_files_of_the_last() -> None:
    files: dict[str, Any] = {}

    def log(n: int) -> None:
        if not files:
            files["log"] = gzip.open("log.gz", "wt")  # noqa: SIM115
            files["cycle"] = files
        files["log"].write(f"{n}\n")

    with gm.local(threads=1):
        gm.from_list(NUMBERS, parts=1).foreach(log, stateful=False)
        gm.from_list([1]).map(lambda n: n).collect()
    assert numbers_in("log.gz", gzip.open) == NUMBERS
