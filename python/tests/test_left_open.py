"""Interpreters flush and close the files that functions leave open, and run `atexit` handlers."""

from __future__ import annotations

import gzip
import os
import subprocess
import sys
import threading
import time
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
    class Log:
        file: Any = None
        archive: Any = None

        def __call__(self, n: int) -> None:
            if not self.file:
                self.file = gzip.open(f"{os.getpid()}.gz", "wt")  # noqa: SIM115
                self.archive = zipfile.ZipFile(f"{os.getpid()}.zip", "w")
                self.itself = self
            self.file.write(f"{n}\n")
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


def test_a_failed_job_completes_the_files_of_all_instances() -> None:
    class Log:
        def __init__(self) -> None:
            self.file = gzip.open(f"{os.getpid()}.gz", "wt")  # noqa: SIM115

        def __call__(self, n: int) -> None:
            self.file.write(f"{n}\n")
            Path(f"wrote-{n}").touch()
            while n or not Path("wrote-1").exists():
                time.sleep(0.01)
            raise ZeroDivisionError

    with gm.local(threads=2), pytest.raises(ZeroDivisionError):
        gm.from_list([0, 1], parts=2).map(Log, stateful=False).count()
    assert numbers_in("*.gz", gzip.open) == [0, 1]


def test_an_instance_is_freed_despite_its_thread_and_may_print(capfd: pytest.CaptureFixture[str]) -> None:
    class Sender:
        def __init__(self) -> None:
            threading.Thread(target=time.sleep, args=(600,)).start()

        def __call__(self, n: int) -> None:
            pass

        def __del__(self) -> None:
            print("all is sent")

    gm.from_list([1]).foreach(Sender)
    assert "an instance: all is sent" in capfd.readouterr().err


def test_the_search_for_files_hashes_no_class() -> None:
    def log(n: int) -> None:
        unhashable = type("Meta", (type,), {"__eq__": lambda *_: False})("Odd", (), {})
        kept[n] = unhashable(), open("log", "a")  # noqa: SIM115
        kept[n][1].write(f"{n}\n")

    kept: dict[int, Any] = {}
    gm.from_list([1, 2], parts=1).foreach(log, stateful=False)
    assert numbers_in("log") == [1, 2]
