"""Interpreters do not repeat the work of an import, and do it while the job has other work."""

from __future__ import annotations

import os
import signal
import sys
import venv
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from conftest import script, succeeds, wait_until

# Only the interpreter imports the module. It prints whether its import has compiled the source.
IMPORTS_A_LIBRARY = """import os, sys
sys.path.append(os.path.abspath("site-packages"))
def compiles(_):
    compiled = []
    sys.addaudithook(lambda event, arguments: event == "compile" and compiled.append(arguments[1]))
    import library
    return library.__file__ in compiled
print(gm.from_list([0]).map(compiles).collect())"""
REPORTS_BYTECODE = """import os, gristmill
def map(key, line):
    yield "bytecode", os.path.exists(gristmill.__cached__)
"""


def output_of(code: str) -> str:
    with script(code) as caller:
        output, _ = caller.communicate()
    return output.strip()


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings, compiles_again, written",
    [
        ("sys.dont_write_bytecode = False; sys.pycache_prefix = None", False, "site-packages"),
        ("sys.dont_write_bytecode = False; sys.pycache_prefix = os.path.abspath('cache')", False, "cache"),
        ("sys.dont_write_bytecode = True", True, None),
    ],
    ids=["usual", "prefix", "never"],
)
def test_interpreters_cache_bytecode_as_their_caller_does(settings: str, compiles_again: bool, written: str | None) -> None:
    Path("site-packages").mkdir()
    Path("site-packages/library.py").write_text("")
    # Import the client first, so that its bytecode is not written into the clone.
    code = f"import os, sys, gristmill._plan.shipping\ngm.from_list([0]).count()\n{settings}\n{IMPORTS_A_LIBRARY}"

    assert output_of(code) == "[True]"
    assert output_of(code) == str([compiles_again])
    folders = [path.parts[0] for path in Path().rglob("library.*.pyc")]
    assert folders == ([written] if written else [])


@pytest.mark.slow
def test_an_interpreter_imports_the_library_of_a_later_step_ahead() -> None:
    code = """import sys
gm.local(threads=1)
first_step = gm.from_list([0]).map(lambda _: {"has_numpy": "numpy" in sys.modules})
print(first_step.collect())
print(first_step.sort_by("has_numpy").map_batches(lambda batch: batch, format="numpy").collect())"""
    assert output_of(code).splitlines() == ["[{'has_numpy': False}]", "[{'has_numpy': True}]"]


def test_virtual_environments_share_the_bytecode_of_the_package(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    # The environments are below the folder in which jobs put their temporary files.
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    Path("input.txt").write_text("line\n")
    Path("job.py").write_text(REPORTS_BYTECODE)

    for name in ("first", "second"):
        venv.create(name, symlinks=True)
        succeeds("run", "python", "job.py", "input.txt", f"--python={name}/bin/python", "-o", f"{name}-output")
        (part,) = Path(f"{name}-output").glob("part-*")
        assert part.read_text() == "bytecode\tTrue\n"
    assert len(list(Path("cache/gristmill/python").iterdir())) == 1


def test_interpreters_share_the_import_of_a_library_but_not_its_random_numbers() -> None:
    np = pytest.importorskip("numpy")
    pytest.importorskip("pandas")

    class Draw:
        def __call__(self, _: Any) -> Any:
            # A module's address tells whether two processes have inherited it from one import.
            return [(os.getpid(), id(sys.modules["pandas"]), getattr(np, "RANDOM".lower()).random())]

    rows = gm.from_list([{"n": 1}])
    draws = [rows.with_column("draw", Draw, format="pandas").first()["draw"] for _ in range(2)]
    pids, addresses, numbers = map(set, zip(*draws))
    assert (len(pids), len(addresses), len(numbers)) == (2, 1, 2)


def test_an_actor_chooses_the_threads_of_a_library_that_tasks_have_imported() -> None:
    pytest.importorskip("numpy")
    gm.from_list([{"n": 1}]).map_batches(lambda batch: batch, format="numpy").count()
    assert gm.from_list([0]).map(lambda _: "numpy" in sys.modules, interpreters=1).collect() == [False]


def test_a_template_that_was_killed_is_replaced() -> None:
    def template(_: int) -> int:
        status = Path(f"/proc/{os.getppid()}/status").read_text()
        return int(status.partition("PPid:")[2].split()[0])

    templates = gm.from_list([0]).map(template, interpreters=1)
    first = templates.first()
    assert templates.first() == first

    os.kill(first, signal.SIGKILL)
    wait_until(lambda: ") Z " in Path(f"/proc/{first}/stat").read_text())
    assert templates.first() != first


def test_a_library_that_crashes_at_its_import_fails_the_job_with_its_place() -> None:
    pytest.importorskip("pyarrow")
    code = """import os, sys, pyarrow
os.mkdir("site-packages")
open("site-packages/pandas.py", "w").write("import os; os.abort()")
rows = gm.from_list([{"n": 1}]).map_batches(lambda batch: batch, format="pandas")
sys.path.insert(0, os.path.abspath("site-packages"))
try:
    rows.count()
except gm.TaskError as error:
    print(error)"""
    assert "the process that imports its libraries has crashed (pandas.py, line 1" in output_of(code)


@pytest.mark.slow
def test_a_library_outside_of_site_packages_is_imported_once() -> None:
    Path("libraries").mkdir()
    Path("libraries/numpy.py").write_text("print('imported', file=open('imports', 'a'), flush=True)\nONE = 1\ngeterr = seterr = dict")
    code = """import os, sys
sys.path.insert(0, os.path.abspath("libraries"))
import numpy
print(gm.from_list([0, 1], parts=2).map(lambda _: numpy.ONE).collect())"""
    assert output_of(code) == "[1, 1]"
    assert Path("imports").read_text().split() == ["imported"] * 2, "by the script and by the template"
