"""Saved calls and tasks depend on the files that their functions use, and on no others."""

from __future__ import annotations

import asyncio
import concurrent.futures
import functools
import glob
import json
import os
import runpy
import sqlite3
import subprocess
import sys
import tempfile
import textwrap
import uuid
from pathlib import Path
from typing import Any, Callable, Iterator

import gristmill as gm
import pytest
from conftest import CONNECT, command, script
from gristmill._checkpoint import source_files, task_files
from gristmill._checkpoint.file_states import CONTENT, Roots, state_of


@pytest.fixture(autouse=True)
def quick_fingerprints(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(source_files, "installed", lambda shipped: "the same packages")
    monkeypatch.setattr(source_files, "importable", lambda words: iter(()))


@pytest.fixture(params=["local", "in_process"])
def kept(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("GRISTMILL_IN_PROCESS", "1" if request.param == "in_process" else "0")
    with gm.local(checkpoint="kept"):
        yield


class Paid:
    """Runs a Dataset of texts and tokens, and tells by the tokens which calls were made."""

    def __init__(self) -> None:
        self.tokens: set[str] = set()

    def run(self, answers: gm.Dataset) -> tuple[list[Any], int]:
        pairs = answers.collect()
        tokens = {token for _, token in pairs} - self.tokens
        self.tokens |= tokens
        return [text for text, _ in pairs], len(tokens)


def put(name: str, text: str) -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def plain() -> Any:
    return lambda n: (Path("prompt").read_text(), uuid.uuid4().hex)


def cached() -> Any:
    @functools.lru_cache(None)
    def prompt() -> str:
        return Path("prompt").read_text()

    return lambda n: (prompt(), uuid.uuid4().hex)


def remembered() -> Any:
    class Ask:
        prompt = None

        def __call__(self, n: int) -> Any:
            if self.prompt is None:
                self.prompt = Path("prompt").read_text()
            return self.prompt, uuid.uuid4().hex

    return Ask


def constructed() -> Any:
    class Ask:
        def __init__(self) -> None:
            self.prompt = Path("prompt").read_text()

        def __call__(self, n: int) -> Any:
            return self.prompt, uuid.uuid4().hex

    return Ask


def awaited() -> Any:
    async def ask(n: int) -> Any:
        await asyncio.sleep(0)
        return Path("prompt").read_text(), uuid.uuid4().hex

    return ask


def in_thread() -> Any:
    def ask(n: int) -> Any:
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            return pool.submit(Path("prompt").read_text).result(), uuid.uuid4().hex

    return ask


@pytest.mark.each_version
@pytest.mark.parametrize(
    ("make", "options"),
    [
        (plain, {"retries": 1}),
        (plain, {"on_error": "skip"}),
        (cached, {"retries": 1}),
        (cached, {"concurrency": 4}),
        (remembered, {"stateful": False}),
        (constructed, {}),
        (constructed, {"keep": True}),
        (awaited, {}),
        (in_thread, {"retries": 1}),
    ],
)
def test_calls_follow_a_file(make: Callable[[], Any], options: dict[str, Any], kept: None) -> None:
    function = make()
    paid = Paid()
    for prompt, count, calls in [("one", 2, 2), ("one", 3, 1), ("two", 3, 3), ("one", 3, 0)]:
        put("prompt", prompt)
        assert paid.run(gm.from_list(range(count), parts=1).map(function, **options)) == ([prompt] * count, calls)


def test_a_task_without_saved_calls_follows_a_file(kept: None, capfd: pytest.CaptureFixture[str]) -> None:
    groups = gm.from_list([(1, 1)]).group_by_key().map_values(lambda _: Path("prompt").read_text())
    for prompt, is_stale in [("one", False), ("two", True), ("two", False), ("one", True)]:
        put("prompt", prompt)
        assert groups.collect() == [(1, prompt)]
        assert ("out of date for tasks that depend on the file prompt" in capfd.readouterr().err) == is_stale


def test_a_version_decides_alone(kept: None) -> None:
    paid = Paid()
    answers = gm.from_list([1]).map(plain(), version="1")
    for prompt, calls in [("one", 1), ("two", 0)]:
        put("prompt", prompt)
        assert paid.run(answers) == (["one"], calls)


@pytest.mark.parametrize("options", [{"retries": 1}, {"concurrency": 3}])
def test_a_file_of_one_row_costs_one_call(options: dict[str, Any], kept: None) -> None:
    def ask(name: str) -> Any:
        return Path(name).read_text() if name else "", uuid.uuid4().hex

    paid = Paid()
    for name in "abc":
        put(name, name)
    assert paid.run(gm.from_list(["a", "", "b", "c"], parts=1).map(ask, **options)) == (["a", "", "b", "c"], 4)
    put("b", "new")
    os.remove("a")
    assert paid.run(gm.from_list(["", "b", "c"], parts=1).map(ask, **options)) == (["", "new", "c"], 1)


def test_saved_rows_follow_a_file(kept: None) -> None:
    def ask(rows: list[int]) -> Any:
        return [(Path("prompt").read_text(), uuid.uuid4().hex) for _ in rows]

    paid = Paid()
    for prompt, count, calls in [("one", 2, 2), ("one", 3, 1), ("two", 3, 3)]:
        put("prompt", prompt)
        answers = gm.from_list(range(count), parts=1).map_batches(ask, format="list", save="rows")
        assert paid.run(answers) == ([prompt] * count, calls)


def test_many_cached_files_count_for_later_calls() -> None:
    @functools.lru_cache(None)
    def load(n: int) -> str:
        return Path(f"texts/{n}").read_text()

    def ask(n: int) -> Any:
        return load(n % 100), uuid.uuid4().hex

    for n in range(100):
        put(f"texts/{n}", "old")
    paid = Paid()
    with gm.local(checkpoint="kept", threads=1):
        assert paid.run(gm.from_list(range(101), parts=1).map(ask, retries=1)) == (["old"] * 101, 101)
        assert paid.run(gm.from_list([99, 100]).map(ask, retries=1)) == (["old"] * 2, 0)
        put("texts/0", "new")
        assert paid.run(gm.from_list([100]).map(ask, retries=1)) == (["new"], 1)
        assert [saved.function for saved in gm.saved_calls()] == ["ask"]


def readers() -> dict[str, Callable[[], Any]]:
    def opens() -> bool:
        try:
            open("more/a.py").close()
        except FileNotFoundError:
            return False
        return True

    def imports() -> Any:
        sys.path.append("more")
        try:
            sys.path_importer_cache.pop("more", None)
            return __import__("rules").N
        finally:
            sys.path.pop()
            del sys.modules["rules"]

    return {
        "missing": opens,
        "exists": lambda: os.path.exists("more/a.py"),
        "is_file": lambda: Path("more/a.py").is_file(),
        "listdir": lambda: sorted(os.listdir("more")),
        "glob": lambda: sorted(glob.glob("more/*.py")),
        "rglob": lambda: sorted(map(str, Path("more").rglob("*.py"))),
        "run_path": lambda: runpy.run_path("more/rules.py")["N"],
        "import": imports,
        "sqlite": lambda: sqlite3.connect("file:prices.db?mode=ro", uri=True).execute("select count(*) from prices").fetchone(),
    }


@pytest.mark.each_version
@pytest.mark.all_cases
@pytest.mark.parametrize("way", readers())
def test_other_ways_to_use_a_file(way: str) -> None:
    read = readers()[way]
    answers = gm.from_list([1]).map(lambda n: (read(), uuid.uuid4().hex), retries=1)
    database = sqlite3.connect("prices.db", isolation_level=None)
    database.execute("create table prices (n)")
    put("more/rules.py", "N = 1")

    paid = Paid()
    with gm.local(checkpoint="kept"):
        assert paid.run(answers) == ([read()], 1)
        assert paid.run(answers.map(tuple)) == ([read()], 0)
        put("more/a.py", "")
        put("more/rules.py", "N = 22")
        database.execute("insert into prices values (zeroblob(10000))")
        database.close()
        assert paid.run(answers) == ([read()], 1)


@pytest.mark.slow
@pytest.mark.one_version
def test_the_readers_of_polars_are_seen() -> None:
    polars = pytest.importorskip("polars")

    def ask(way: str) -> Any:
        readers = {
            "file": lambda: polars.read_csv("rates.csv"),
            "pattern": lambda: polars.scan_ndjson("lines/*.jsonl").collect(),
            "folder": lambda: polars.read_parquet("table"),
        }
        frame = readers[way]()
        frame.write_csv(f"{way}.log")
        return frame["n"].sum(), uuid.uuid4().hex

    def write(n: int) -> None:
        put("rates.csv", f"n\n{n}\n")
        put(f"lines/{n}.jsonl", '{"n": 1}\n')
        polars.DataFrame({"n": [n]}).write_parquet("table/a.parquet")

    os.mkdir("table")
    paid = Paid()
    answers = gm.from_list(["file", "pattern", "folder"], parts=1).map(ask, retries=1)
    with gm.local(checkpoint="kept", threads=1):
        for n, calls in [(1, 3), (1, 0), (2, 3)]:
            write(n)
            assert paid.run(answers) == ([n] * 3, calls)


@pytest.mark.each_version
def test_what_a_function_writes_is_no_dependency(capfd: pytest.CaptureFixture[str]) -> None:
    def ask(n: int) -> Any:
        os.makedirs("logs/today", exist_ok=True)
        header = "" if os.path.exists("logs/today/calls") else "n\n"
        with open("logs/today/calls", "a") as log:
            log.write(f"{header}{n}\n")

        count = int(Path("count").read_text())
        Path("count").write_text(str(count + 1))
        with sqlite3.connect("log.db") as database:
            database.execute("create table if not exists calls (n)")
            database.execute("insert into calls values (1)")
        database.close()

        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(["touch", f"{folder}/page"], check=True)
            Path(folder, "page").read_text()
        return Path(json.__file__).read_text()[:1], uuid.uuid4().hex

    put("count", "0")
    paid = Paid()
    with gm.local(checkpoint="kept", threads=1):
        answers = gm.from_list(range(3), parts=1).map(ask, retries=1)
        assert paid.run(answers)[1] == 3
        assert paid.run(answers)[1] == 0
        assert "reused 1 of 1 map task" in capfd.readouterr().err
        assert paid.run(answers.map(tuple))[1] == 0


@pytest.mark.each_version
def test_a_file_that_only_stops_calls_is_no_dependency(kept: None) -> None:
    def ask(n: int) -> Any:
        if os.path.exists("outage") and n == 1:
            raise ConnectionError
        return n, uuid.uuid4().hex

    def ask_or_not(n: int) -> Any:
        try:
            return ask(n)
        except ConnectionError:
            return None, uuid.uuid4().hex

    numbers = gm.from_list([0, 1], parts=1)
    paid = Paid()
    put("outage", "")
    assert paid.run(numbers.map(ask, on_error="skip")) == ([0], 1)
    assert paid.run(numbers.map(ask_or_not, retries=1)) == ([0, None], 2)
    os.remove("outage")
    assert paid.run(numbers.map(ask, on_error="skip")) == ([0, 1], 1)
    assert paid.run(numbers.map(ask_or_not, retries=1)) == ([0, 1], 2)


def test_another_function_s_file_costs_no_call(kept: None) -> None:
    paid = Paid()
    numbers = gm.from_list([1, 2], parts=1).map(cached()).map(len)
    for prompt, calls in [("one", 2), ("two", 0)]:
        put("prompt", prompt)
        assert paid.run(numbers.map(lambda n: (n, uuid.uuid4().hex), retries=1)) == ([2, 2], calls)


def test_a_cache_that_was_filled_without_a_checkpoint_is_filled_again(monkeypatch: pytest.MonkeyPatch) -> None:
    put(
        "prompts.py",
        "import functools\n@functools.lru_cache(None)\ndef load():\n    return open('prompt').read()\ndef ask(n): return load()",
    )
    monkeypatch.syspath_prepend(os.getcwd())
    monkeypatch.delitem(sys.modules, "prompts", raising=False)
    answers = gm.from_list([1]).map(__import__("prompts").ask, retries=1)
    for in_process in "01":
        monkeypatch.setenv("GRISTMILL_IN_PROCESS", in_process)
        for prompt, checkpoint in [("one", None), ("one", None), ("two", in_process), ("three", in_process)]:
            put("prompt", prompt)
            with gm.local(checkpoint=checkpoint and f"kept-{checkpoint}"):
                found = answers.collect()
            assert not checkpoint or found == [prompt]
    del sys.modules["prompts"]


JOB = """\
import gristmill as gm
def map(_, line): yield open(gm.params["folder"] + "/key").read(), 1
def reduce(key, _): yield key, open(gm.params["folder"] + "/value").read()
"""


@pytest.mark.slow
def test_the_tasks_of_a_job_file_follow_a_file() -> None:
    put("job.py", JOB)
    put("in", "a\n")
    folder = os.path.abspath("words")
    for key, value, reuses in [("a", "b", False), ("a", "b", True), ("c", "b", False), ("c", "d", False)]:
        put("words/key", key)
        put("words/value", value)
        done = command("run", "python", "job.py", "in", "--checkpoint=kept", f"--param=folder={folder}", f"--sandbox-read={folder}")
        assert (done.stdout.replace('"', "").split(), "reused 1 of 1 map" in done.stderr) == ([key, value], reuses), done.stderr


SHOP = """\
import functools, pathlib, uuid
@functools.lru_cache(None)
def prompt(): return (pathlib.Path(__import__("shop").__path__[0]) / "prompt.txt").read_text()
def ask(n): return pathlib.Path(__import__("shop").__path__[0], "mark").exists() and prompt(), uuid.uuid4().hex
"""


@pytest.mark.slow
def test_calls_on_a_cluster_follow_a_shipped_file(store: Path, tmp_path: Path) -> None:
    place = CONNECT.replace(")", f", checkpoint='ann/{tmp_path.name}/kept')")
    put("shop/__init__.py", SHOP)
    put("shop/mark", "")
    code = f"""
        import json, pathlib, shop
        {place}
        runs = []
        for prompt, count in [("one", 2), ("one", 3), ("two", 3), ("one", 3)]:
            pathlib.Path("shop/prompt.txt").write_text(prompt)
            runs.append(gm.from_list(range(count), parts=1).map(shop.ask, retries=1).collect())
        print(json.dumps(runs))
    """
    with script(textwrap.dedent(code)) as process:
        first, second, third, fourth = json.load(process.stdout)
    assert second[:2] == first and fourth == second
    assert [text for text, _ in second + third] == ["one"] * 3 + ["two"] * 3


def test_a_copied_project_is_checked_where_it_is_now(monkeypatch: pytest.MonkeyPatch) -> None:
    put("first/prompt", "one")
    put("second/prompt", "two")
    monkeypatch.chdir("first")
    path = os.path.abspath("prompt")
    entry = (CONTENT, Roots().name_of(path, is_relative=False), state_of(CONTENT, path))

    monkeypatch.chdir("../second")
    assert not Roots().is_current(entry)
    put("prompt", "one")
    assert Roots().is_current(entry)


@pytest.mark.parametrize("text", ['\n["ask", "content", "pro', "\n7", '\n["", "ask", "a later kind", "prompt", ""]', "\n\xff"])
def test_a_damaged_log_outdates_tasks_once(text: str) -> None:
    put("log", text)
    changes = task_files.check("log", Roots())
    assert changes and task_files.check("log", Roots()) == changes
