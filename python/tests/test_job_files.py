"""Job files: `run`, parameters, and debugging."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import gristmill as gm
import pytest
from conftest import command, script, succeeds

pytestmark = pytest.mark.each_version

JOB = """\
import os
import gristmill as gm
LEAST = int(gm.params["least"])
def map(_, row):
    gm.counter("rows", os.environ["SHOP"])
    if int(row["n"]) >= LEAST:
        yield (row["name"], 1), int(row["n"])
def reduce(key, values):
    return sum(values)
"""


def test_run_returns_counters_and_pairs(place: str, tmp_path: Path) -> None:
    (tmp_path / "job.py").write_text(JOB)
    Path(place, "in").write_text("name,n\nb,1\nb,2\na,3\nb,4\n")
    flags = {"input_format": "csv", "env": {"SHOP": "a=b"}}
    result = gm.run(tmp_path / "job.py", f"{place}/in", params={"least": 2}, **flags)
    assert (result.counters, result.output.collect()) == ({"rows:a=b": 4}, [(("a", 1), 3), (("b", 1), 6)])
    assert not gm.params and "SHOP" not in os.environ
    Path(place, "in").write_text("name,n\nb,x\n")
    with pytest.raises(ValueError, match="invalid literal") as caught:
        gm.run(tmp_path / "job.py", f"{place}/in", f"{place}/out", params={"least": 2}, attempts=1, **flags)
    assert caught.value.record == {"name": "b", "n": "x"}


def test_a_job_file_has_the_whole_package_but_starts_no_jobs() -> None:
    package = Path(gm.__file__).parent
    names = sorted(str(path.relative_to(package)) for path in package.rglob("*.py"))
    check = f"assert all((Path(__import__('gristmill').__path__[0]) / name).is_file() for name in {names})"
    Path("job.py").write_text(f"from gristmill import *\nfrom pathlib import Path\n{check}\nread_text('in').count()")
    assert "start a script that uses Datasets with python" in command("run", "python", "job.py", "job.py").stderr


def test_a_missing_parameter_is_named() -> None:
    Path("job.py").write_text(JOB)
    assert "add --param least=VALUE" in command("run", "python", "job.py", "job.py").stderr


def test_in_process_the_frames_are_those_of_the_file() -> None:
    Path("job.py").write_text("import os\ndef map(_, line):\n    yield os.getpid(), map.__wrapped__.__code__.co_filename\n")
    Path("in").write_text("a\n")
    with gm.in_process():
        assert gm.run("job.py", "in").output.collect() == [(os.getpid(), os.path.abspath("job.py"))]


def test_limit_maps_the_first_records_of_each_input() -> None:
    steps = "steps = [step(map=lambda _, n: [(0, n)], reduce=lambda _, a, b: [list(a), list(b)])]"
    Path("job.py").write_text(f"inputs = {{'a': 'json', 'b': 'json'}}\n{steps}")
    for name, text in (("a1", "1\n2\n"), ("a2", "3\n4\nnot JSON\n"), ("a3", "{"), ("b", "".join(f"{n}\n" for n in range(10**6)))):
        Path(name).write_text(text)
    assert succeeds("run", "python", "job.py", "--input=a=a?", "--input=b=b", "--limit=3") == "0\t[[1, 2, 3], [0, 1, 2]]\n"


def test_debug_stops_at_breakpoints_and_exceptions() -> None:
    Path("job.py").write_text("def map(_, line):\n    breakpoint()\n    yield line, 1 // int(line)\n")
    Path("in").write_text("1\n0\n")
    run = ["run", "python", "job.py", "in", "--python", sys.executable]
    assert "breakpoint() needs --debug" in command(*run, "--attempts=1").stderr
    shown = succeeds(*run, "--debug", "--limit=1", input="p 'at ' + line\nc\n")
    assert "'at 1'" in shown and shown.endswith("1\t1\n")
    failed = command(*run, "--debug", input="c\nc\np 'after ' + line\nq\n")
    assert "'after 0'" in failed.stdout and failed.returncode == 3 and "job.py, line 3" in failed.stderr


@pytest.mark.parametrize("flag", ["--debug", "--limit=1", "--checkpoint=kept", "--attach=socket"])
def test_a_cluster_refuses_flags_of_one_machine(flag: str, store: Path) -> None:
    Path("job.py").write_text("def map(_, line): pass")
    assert "does not apply to a cluster" in command("submit", "python", "job.py", "ann/in", "-o", "ann/out", "--context=test", flag).stderr
    assert "only with run" in command("app", "push", "pushed", "job.py", "--context=test", "--", "python", "job.py", flag).stderr


def run(code: str, *flags: str) -> subprocess.CompletedProcess[str]:
    Path("job.py").write_text(code)
    Path("in").write_text("a\n")
    return command("run", "python", "job.py", "in", f"--python={sys.executable}", "--attempts=1", *flags)


def test_annotations_mean_what_they_mean_to_python() -> None:
    assert run("class Row:\n    n: int\ndef map(_, line): yield line, Row.__annotations__['n'] is int").stdout == "a\tTrue\n"
    done = run("def map(_, line) -> Unknown: yield line, 1")
    if sys.version_info < (3, 14):
        assert done.returncode != 0 and "NameError" in done.stderr
    else:
        assert done.stdout == "a\t1\n"


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are lazy from Python 3.14 on")
def test_a_function_of_a_script_may_have_lazy_annotations() -> None:
    with script("def f(n: Unknown): return n\nprint(gm.from_list([1]).map(f).collect())") as caller:
        assert caller.stdout.read() == "[1]\n"


@pytest.mark.parametrize("method, flags", [(None, []), ("spawn", ["--sandbox=off"])])
def test_a_function_may_have_a_pool(method: str | None, flags: list[str]) -> None:
    code = f"import multiprocessing\ndef map(_, line):\n    with multiprocessing.get_context({method!r}).Pool(1) as pool:\n"
    assert run(code + "        yield line, pool.apply_async(abs, (-1,)).get(60)", *flags).stdout == "a\t1\n"


def test_an_enum_that_is_a_number_is_written_as_that_number() -> None:
    code = "import enum\nclass Level(int, enum.Enum):\n    LOW = 1\ndef map(_, line): yield Level.LOW, 1\n"
    assert run(code + "def reduce(level, _): return level.name").stdout == "1\tLOW\n"


@pytest.mark.parametrize(
    "job",
    [
        "def map(line):\n    yield line + {suffix!r}, 1\n",
        "def map(_, line):\n    yield line, 1\ndef reduce(group):\n    yield group[0] + {suffix!r}, 1\n",
    ],
)
def test_a_checkpoint_notices_edits_of_a_function_with_one_argument(job: str) -> None:
    Path("in").write_text("a\n")
    for suffix in "xy":
        Path("job.py").write_text(job.format(suffix=suffix))
        succeeds("run", "python", "job.py", "in", "--checkpoint=kept", f"--output={suffix}")
        assert succeeds("cat", suffix) == f"a{suffix}\t1\n"
