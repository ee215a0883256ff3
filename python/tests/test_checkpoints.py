"""A job with a checkpoint runs only the tasks that are missing or stale."""

from __future__ import annotations

import functools
import gzip
import itertools
import os
import random
import re
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from conftest import PROGRAM, command, script, succeeds

JOB = """\
import math
import gristmill as gm
FACTOR = int(gm.params.get("factor", 1))
class Rule:
    least = 0
def parse(_, line):
    gm.counter("lines", "all")
    yield int(line) % 1000, line
def count(key, lines):
    yield key % 10, weight(len(lines))
def weight(n):
    return max(n, Rule.least)
def add(key, counts):
    yield key % 2, (key, sum(counts) * FACTOR)
def show(key, sums):
    return list(sums)
steps = [step(map=parse, reduce=count), step(reduce=add), step(reduce=show)]
"""
RUN = ["run", "python", "job.py", "in"]


def write_inputs(names: str, lines: int = 50, width: int = 1) -> None:
    os.makedirs("in", exist_ok=True)
    for name in names:
        Path("in", name).write_text("".join(f"{n * ord(name):0{width}}\n" for n in range(lines)))


def reused(*flags: str) -> tuple[int, int]:
    """Numbers of map and reduce tasks that a run has reused. Its result and its counters are those of a plain run."""
    kept, plain = command(*RUN, "--checkpoint=kept", *flags), command(*RUN, *flags)
    assert (kept.returncode, kept.stdout, kept.stderr.splitlines()[-1:]) == (0, plain.stdout, plain.stderr.splitlines()[-1:])
    found = re.search(r"reused (\d+) of \d+ map tasks? and (\d+) of", kept.stderr)
    return (int(found[1]), int(found[2])) if found else (0, 0)


@pytest.mark.slow
@pytest.mark.parametrize(
    "old, new, expected",
    [
        ("import math\n", "# A comment moves all lines.\nimport math, os\n", (3, 3)),
        ("list(sums)", "sorted(sums, reverse=True)", (3, 2)),
        ('"factor", 1', '"factor", 2', (3, 1)),
        ("max(n, ", "max(n + 1, ", (3, 0)),
        ("least = 0", "least = 5", (3, 0)),
        ("% 1000", "% 999", (0, 0)),
        ("class Rule", "_ = math.floor(1)\nclass Rule", (0, 0)),
        ("class Rule", "def prepare(): return 1\nREADY = prepare()\nclass Rule", (0, 0)),
        ("class Rule", "if __name__ != '__main__': pass\nclass Rule", (0, 0)),
        ("class Rule", "if __name__ == '__main__': print(1)\nclass Rule", (3, 3)),
        ("class Rule", "math.tau = 6\nclass Rule", (0, 0)),
    ],
)
def test_changed_code_makes_stale_what_depends_on_it(old: str, new: str, expected: tuple[int, int]) -> None:
    write_inputs("abc")
    Path("job.py").write_text(JOB)
    assert reused() == (0, 0)
    Path("job.py").write_text(JOB.replace(old, new))
    assert reused() == expected


@pytest.mark.slow
def test_parameters_variables_and_shipped_files_count() -> None:
    write_inputs("abc")
    Path("job.py").write_text(JOB)
    for text, flag, expected in [("a", "--param=unused=1", (0, 0)), ("a", "--param=factor=3", (3, 1)), ("b", "--param=factor=3", (0, 0))]:
        Path("data").write_text(text)
        assert reused("--file=data", flag) == expected
    assert reused("--file=data", "--param=factor=3", "--env=A=1") == (0, 0)


def test_a_module_that_a_function_imports_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    write_inputs("a")
    os.mkdir("lib")
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join([os.path.abspath("lib"), os.environ.get("PYTHONPATH", "lib")]))
    Path("job.py").write_text("def map(_, line):\n    yield 0, 1\ndef reduce(_, ones):\n    import outer\n    return outer.f()")
    Path("lib/outer.py").write_text("def f():\n    import inner\n    return inner.N")
    for number, expected in ((1, (0, 0)), (2, (1, 0)), (2, (1, 1))):
        Path("lib/inner.py").write_text(f"N = {number}")
        done = command(*RUN, "--checkpoint=kept")
        assert done.stdout == f"0\t{number}\n" and ("and 1 of 1 reduce" in done.stderr) == bool(expected[1])


@pytest.mark.slow
def test_variables_of_shipped_modules_count_and_temporary_paths_do_not() -> None:
    write_inputs("a")
    Path("rules.py").write_text("import pathlib\nHERE, limits = pathlib.Path(__file__).parent, []\ndef add(n): limits.append(n)")
    for limit, expected in ((1, (0, 0)), (1, (1, 1)), (2, (0, 0))):
        Path("job.py").write_text(
            f"import gristmill, rules\n_ = rules.add({limit})\ndef map(_, line):\n    gristmill.counter(1, 1)\n    yield 0, rules.limits"
        )
        assert reused("--file=rules.py") == expected


@pytest.mark.slow
def test_a_new_file_costs_its_own_map_also_if_there_are_more_parts() -> None:
    Path("job.py").write_text(JOB)
    write_inputs("bc", 1500, 1000)
    assert reused() == (0, 0)
    write_inputs("ad", 1500, 1000)
    assert reused()[0] == 2
    before = os.stat("in/b")
    Path("in/b").write_text(Path("in/b").read_text().replace("98", "89"))
    os.utime("in/b", ns=(before.st_atime_ns, before.st_mtime_ns))
    os.unlink("in/c")
    assert reused()[0] == 2 and len(list(Path("kept").rglob("map-*"))) == 3


@pytest.mark.slow
def test_a_failed_job_keeps_the_finished_slices_of_a_compressed_file() -> None:
    Path("job.py").write_text(JOB)
    os.mkdir("in")
    lines = b"".join(b"%01000d\n" % n for n in range(10_000))
    Path("in/a.gz").write_bytes(gzip.compress(lines + b"bad\n"))
    assert command(*RUN, "--checkpoint=kept", "--attempts=1", "--threads=1").returncode == 3
    Path("in/a.gz").write_bytes(gzip.compress(lines))
    assert reused() == (2, 0)


def test_the_small_side_of_a_join_and_skipped_records_count() -> None:
    Path("job.py").write_text("inputs = ['a', 'b']\nsteps = [step(map=lambda _, n: [(0, int(n))], join=lambda _, a, b: a + b)]")
    Path("a").write_text("1\nbad\n2\n")
    for number in (10, 20):
        Path("b").write_text(f"{number}\n")
        succeeds("run", "python", "job.py", "--input=a=a", "--input=b=b", "--checkpoint=kept", "--skip-bad-records=1", "-o", str(number))
        assert succeeds("cat", str(number)) == f"0\t{number + 1}\n0\t{number + 2}\n"
    assert Path("10/_bad/records.jsonl").read_text() == Path("20/_bad/records.jsonl").read_text() != ""


def test_a_checkpoint_among_the_inputs_is_not_read() -> None:
    write_inputs("a")
    Path("job.py").write_text(JOB)
    assert len({succeeds(*RUN), *(succeeds(*RUN, "--checkpoint=in/kept") for _ in range(2)), succeeds(*RUN)}) == 1


@pytest.mark.slow
def test_a_note_says_why_nothing_is_reused_and_a_cached_function_is_no_reason(capfd: pytest.CaptureFixture[str]) -> None:
    code = "import functools\n@functools.lru_cache(None)\ndef model(): return LEAST\ngm.local(checkpoint='kept')\n"
    for least, numbers, note in [(1, 2, ""), (1, 2, "reused 2 of 2"), (2, 2, "tasks that depend on LEAST"), (2, 3, "the input of 2 tasks")]:
        with script(f"LEAST = {least}\n{code}print(gm.from_list([{numbers}] * 2).map(lambda n: n * model()).collect())") as caller:
            assert caller.communicate()[0] == f"{[least * numbers] * 2}\n"
        assert note in capfd.readouterr().err


@pytest.mark.one_version
@pytest.mark.slow
def test_a_query_of_pandas_depends_on_the_globals_but_not_on_other_functions() -> None:
    write_inputs("a")
    job = "import pandas\nimport gristmill as gm\nLEAST = 9\ndef reduce(_, sizes): return max(sizes)\n"
    job += "def map_batch(_, lines):\n    gm.counter(1, 1)\n    yield 0, len(pandas.DataFrame({'n': range(20)}).query('n > @LEAST'))"
    for code, expected in [(job, (0, 0)), (job.replace("max", "min"), (1, 0)), (job.replace("9", "8"), (0, 0))]:
        Path("job.py").write_text(code)
        assert reused(f"--python={sys.executable}") == expected


@pytest.mark.slow
def test_damage_is_noticed() -> None:
    write_inputs("abcd")
    Path("job.py").write_text(JOB)
    want = succeeds(*RUN, "--checkpoint=kept")
    for path, damage in zip(Path("kept").rglob("map-*"), [lambda b: b"", lambda b: b[:-1], lambda b: b[:-20] + b"\xff" + b[-19:]]):
        path.write_bytes(damage(path.read_bytes()))
    done = command(*RUN, "--checkpoint=kept")
    assert done.stdout == want and "damaged; 3 tasks ran again" in done.stderr and reused() == (4, 3)


@pytest.mark.slow
def test_a_dataset_goes_on_in_the_next_run_of_its_script(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    write_inputs("ab")
    code = "gm.local(checkpoint='kept')\nimport os\nNAME = 'FACTOR'\nclass Sum(int): pass\nodd = {'1', '3'}\n"
    code += "print(gm.read_text('in').map(lambda n: (n[-1] in odd, Sum(1))).sum_by_key().map_values(lambda n: n * int(os.environ[NAME])).collect())"
    for factor, note in ((1, ""), (1, "2 of 2 map tasks and 1 of 1"), (2, "2 of 2 map tasks and 0 of 1")):
        monkeypatch.setenv("FACTOR", str(factor))
        with script(code) as caller:
            assert caller.communicate()[0] == f"[(False, {90 * factor}), (True, {10 * factor})]\n"
        assert note in capfd.readouterr().err


@pytest.mark.one_version
@pytest.mark.slow
def test_a_job_that_is_killed_again_and_again_repeats_no_finished_task() -> None:
    """GRISTMILL_LONG=1 kills it 200 times."""
    write_inputs("abcdefghijklmnopqrst", 300, 1000)
    slowed = "def slowed(f):\n    def call(key, value):\n        time.sleep(0.0001)\n        return f(key, value)\n    return call\n"
    Path("job.py").write_text(
        re.sub(r"(map|reduce)=(\w+)", r"\1=slowed(\2)", JOB.replace("class Rule", f"import time\n{slowed}class Rule"))
    )
    begun = time.monotonic()
    succeeds(*RUN, "-o", "plain")
    whole, chance, kills, rounds = time.monotonic() - begun, random.Random(1), 0, itertools.count()
    while kills < (200 if os.environ.get("GRISTMILL_LONG") == "1" else 12):
        folder, finished = f"round-{next(rounds)}", {}
        while not os.path.exists(f"{folder}/out"):
            with subprocess.Popen([PROGRAM, *RUN, f"--checkpoint={folder}", "-o", f"{folder}/out", "-q"]) as job:
                try:
                    assert job.wait(chance.uniform(0, whole * 0.7)) == 0
                except subprocess.TimeoutExpired:
                    job.send_signal(chance.choice([signal.SIGKILL] * 3 + [signal.SIGINT]))
                    kills += 1
            # A task that runs writes its file anew.
            now = {path: path.stat().st_mtime_ns for path in Path(folder).glob("_job.py/*/[mr]*.task")}
            assert finished.items() <= now.items()
            finished = now
        assert [path.read_bytes() for path in sorted(Path(folder, "out").iterdir())] == [
            path.read_bytes() for path in sorted(Path("plain").iterdir())
        ]
        assert len(finished) >= 23


def noting(path: str) -> Any:
    def paid(n: int) -> int:
        with open(path, "a") as file:
            file.write("x")
        return n

    return paid


@pytest.mark.slow
def test_an_action_is_known_by_what_it_computes(capsys: pytest.CaptureFixture[str]) -> None:
    def double(data: Any) -> int:
        return data.map(lambda n: 2 * n).sum()

    paid = gm.from_list(range(40)).map(noting(os.path.abspath("calls")), retries=1)
    with gm.local(checkpoint="kept"):
        assert (paid.count(), paid.count(), paid.map(abs).sum(), double(gm.from_list([1])), double(gm.from_list([2]))) == (
            40,
            40,
            780,
            2,
            4,
        )
    capsys.readouterr()
    with gm.local(checkpoint="kept"):
        assert (double(gm.from_list([2])), double(gm.from_list([1])), paid.count()) == (4, 2, 40)
    assert os.path.getsize("calls") == 40 and len(re.findall(r"reused (\d) of \1 map", capsys.readouterr().err)) == 3


@pytest.mark.slow
def test_calls_outlive_a_new_host_and_with_a_version_an_edit(capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    def calls(options: str, edit: str = "", **variables: str) -> int:
        code = f"import os\ndef paid(n):\n    {edit or 'pass'}\n    os.system('echo >> calls')\ngm.local(checkpoint='kept')\n"
        Path("calls").write_text("")
        with monkeypatch.context() as patch:
            [patch.setenv(*variable) for variable in variables.items()]
            with script(f"{code}gm.from_list([1, 2], parts=1).map(paid, {options}).count()") as caller:
                assert caller.wait() == 0
        return os.path.getsize("calls")

    assert [calls("retries=1", HOSTNAME=name, SLURM_JOB_ID=name) for name in "ab"] == [2, 0]
    assert calls("retries=1", SLURM_ARRAY_TASK_ID="2") == 2 and 'add version="1"' in capfd.readouterr().err
    assert [calls("version='1'"), calls("version='1', retries=2", "print(n)", MODEL="new"), calls("version='2'")] == [2, 0, 2]


@pytest.mark.slow
def test_a_version_does_not_mix_up_functions() -> None:
    def times(factor: int) -> Any:
        def scaled(n: int) -> int:
            return n * factor

        return scaled

    def logged(function: Any) -> Any:
        return functools.wraps(function)(lambda n: function(n))

    class Length:
        def __init__(self, of: object) -> None:
            self.of = of

        def __call__(self, _: int) -> int:
            return len(str(self.of))

    functions = [times(2), times(3), logged(times(4)), logged(times(5)), lambda n: n + 5, lambda n: n + 6]
    functions += [
        functools.partial(max, 8),
        functools.partial(max, 9),
        (9).__add__,
        (10).__add__,
        Length(Path("a" * 12)),
        Length(Path("a" * 13)),
    ]
    with gm.local(checkpoint="kept"):
        assert [gm.from_list([1]).map(function, version="1").sum() for function in functions] == list(range(2, 14))


@pytest.mark.slow
def test_what_may_give_another_result_is_not_reused() -> None:
    def scores(factor: int) -> list[int]:
        code = f"class R(int):\n    def score(self): return self * {factor}\ndef ask(n): return R(n)\ngm.local(checkpoint='kept')\n"
        with script(f"{code}print(*gm.from_list([1]).map(ask, version='1').map(lambda r: r.score()))") as caller:
            return list(map(int, caller.communicate()[0].split()))

    assert scores(2) + scores(3) == [2, 3]
    with gm.local(checkpoint="kept"):
        draws = gm.from_list([0]).map(lambda _: random.random())
        assert draws.collect() != draws.collect()
        naps = [gm.from_list([0.3]).map(time.sleep, timeout=seconds, on_error="skip", max_failures=1).count() for seconds in (0.01, 100)]
    assert naps == [0, 1]


def test_a_checkpoint_changes_no_part() -> None:
    write_inputs("abcdef")

    def parts(name: str, **arguments: Any) -> list[bytes]:
        with gm.local(**arguments):
            gm.read_text("in").cache().sample(0.5, seed=1).write_text(name)
        return [path.read_bytes() for path in sorted(Path(name).glob("part-*"))]

    assert parts("plain") == parts("saved", checkpoint="kept")


@pytest.mark.one_version
def test_a_checkpoint_changes_no_counter_of_a_call_that_a_limit_cuts() -> None:
    def of_batch(batch: list[int]) -> list[int]:
        gm.counter("calls", "batch")
        return [6 // (n - 5) for n in batch]

    def twice(n: int) -> Any:
        yield n
        gm.counter("calls", "generator")
        yield n

    numbers = gm.from_list(list(range(8)), parts=1)
    for data, counters in (
        (numbers.map_batches(of_batch, on_error="skip"), {"calls:batch": 3}),
        (numbers.flat_map(twice, version="1"), {"calls:generator": 1}),
    ):
        for checkpoint in (None, "kept"):
            with gm.local(threads=1, checkpoint=checkpoint):
                data.first()
            assert data.counters == counters


def test_folders_that_tools_have_made_are_no_sources(monkeypatch: pytest.MonkeyPatch) -> None:
    from gristmill._checkpoint.source_files import files_below, importable, is_generated

    for path in ("target/CACHEDIR.TAG", "target/a.py", "tools/env/pyvenv.cfg", "tools/env/b.py", "tools/own.py"):
        Path(path).parent.mkdir(parents=True, exist_ok=True)
        Path(path).touch()
    monkeypatch.setattr("sys.path", [os.getcwd()])
    found = [name for name, path in importable({"target", "tools"}) if path.startswith(os.getcwd())]
    assert found == files_below("tools", is_generated) == ["tools/own.py"]


@pytest.mark.slow
@pytest.mark.each_version
def test_functions_that_a_loop_or_a_factory_makes_share_no_calls() -> None:
    for name in ("small", "large"):
        Path(f"{name}.py").write_text(f"def predict(_): return {name!r}")
    code = """
import functools, small, large
gm.local(checkpoint="kept", threads=1)

def show(function):
    print(*gm.from_list([0]).map(function, version="1"))

def made_with(module):
    class Closure:
        def __call__(self, n): return module.predict(n)
    class Attribute:
        predict = staticmethod(module.predict)
        def __call__(self, n): return self.predict(n)
    class Derived(Closure): pass
    return [Closure, Attribute(), Derived(), functools.partial(lambda model, n: model.predict(n), module)]

def helper(n): return model.predict(n)
def named(n):
    open("called", "w").close()
    return helper(n)

for model in (small, large):
    class Looped:
        name = model.__name__
        def __call__(self, n): return self.name
    for function in [lambda n: model.predict(n), named, Looped(), *made_with(model)]:
        show(function)
"""
    for is_first in (True, False):
        Path("called").unlink(missing_ok=True)
        with script(code) as caller:
            assert caller.communicate()[0].split() == ["small"] * 7 + ["large"] * 7
        assert os.path.exists("called") == is_first
