"""A checkpoint finds a call by its function and by what that reads, wherever the record comes from."""

from __future__ import annotations

import json
import os
import random
import shutil
import uuid
from pathlib import Path
from typing import Any, Callable, Iterator

import gristmill as gm
import pytest
from conftest import choose, script, wait_until
from gristmill._calls import arguments
from gristmill._client import checkpoints


class Service:
    """Counts calls by the tokens in their answers."""

    def __init__(self) -> None:
        self.tokens: set[str] = set()

    def new(self, answers: list[str]) -> int:
        """The number of answers that it has not seen before. No two answers may be equal."""
        assert len(set(answers)) == len(answers)
        count = len(set(answers) - self.tokens)
        self.tokens.update(answers)
        return count


def asking() -> Callable[[Any], str]:
    def ask(row: Any) -> str:
        return f"{row['text']} {uuid.uuid4()}"

    return ask


def write_rows(path: str, texts: str, **others: Any) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text("".join(json.dumps({**others, "text": text}) + "\n" for text in texts))


@pytest.fixture(params=["local", "cluster"])
def kept(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[str]:
    """Chooses a place with a checkpoint. Gives a folder for inputs."""
    if request.param == "cluster":
        monkeypatch.chdir(request.getfixturevalue("store"))
    folder = f"ann/{tmp_path.name}"
    with choose(request.param, request, checkpoint=f"{folder}/kept"):
        yield folder


@pytest.mark.slow
@pytest.mark.all_cases
def test_a_call_is_found_through_any_file_task_step_and_method(kept: str) -> None:
    service = Service()
    write_rows(f"{kept}/a.jsonl", "aab")
    write_rows(f"{kept}/b.jsonl", "bac", other=1)

    first = gm.read_json(f"{kept}/a.jsonl").with_column("answer", asking(), version="1").collect()
    assert service.new([row["answer"] for row in first]) == 3

    second = gm.read_json(f"{kept}/b.jsonl").sort_by("text").with_column("reply", asking(), version="1", concurrency=2).collect()
    assert [(list(row), row["reply"][0]) for row in second] == [(["other", "text", "reply"], text) for text in "abc"]
    assert service.new([row["reply"] for row in second]) == 1

    # "a" occurs in three tasks, and has only two saved calls.
    spread = gm.from_list([{"text": text} for text in "abaca"], parts=3).map(asking(), version="1")
    assert [service.new(spread.collect()) for _ in range(2)] == [1, 0]

    (saved,) = gm.saved_calls()
    assert (saved.function, saved.version, saved.calls) == ("ask", "1", 5)
    gm.prune_calls([saved])
    assert gm.saved_calls() == []
    assert service.new(spread.collect()) == 5


def test_a_saved_task_keeps_its_calls_from_a_new_one() -> None:
    service = Service()
    with gm.local(checkpoint="kept", threads=1):
        for texts, new in (("ab", 2), ("aa", 1), ("aa", 0)):
            checkpoints.completed.clear()
            rows = gm.from_list([{"text": text} for text in texts], parts=2)
            assert service.new(rows.map(asking(), version="1").collect()) == new


def test_a_saved_task_is_not_reused_once_another_has_taken_its_call() -> None:
    with gm.local(checkpoint="kept", threads=1):
        gm.from_list([{"text": "a"}] * 2, parts=1).map(asking(), version="1").count()
        # The last task takes the older call. In the second round, the first task gets there sooner.
        for first in "ba":
            rows = gm.from_list([{"text": first}, {"text": "a"}], parts=2)
            # As in a new program, the job then gets the saved tasks of the last one.
            checkpoints.completed.clear()
            assert len(set(rows.map(asking(), version="1").collect())) == 2


@pytest.mark.parametrize("options", [{}, {"concurrency": 8}])
def test_equal_records_get_their_own_results_again(options: dict[str, Any]) -> None:
    samples = gm.from_list([{"text": "same"}] * 100, parts=2).map(asking(), version="1", **options)
    with gm.local(checkpoint="kept"):
        first = samples.collect()
        shutil.rmtree("kept/_tasks")
        assert samples.collect() == first
    assert len(set(first)) == 100


@pytest.mark.parametrize("options", [{}, {"interpreters": 1}])
def test_a_call_that_asks_for_its_file_depends_on_it(options: dict[str, Any]) -> None:
    def source(_: str) -> str:
        return gm.input_file()

    with gm.local(checkpoint="kept"):
        for name in ("a.txt", "b.txt"):
            Path(name).write_text("same\n")
            assert gm.read_text(name).map(source, version="1", **options).collect() == [name]


@pytest.mark.slow
def test_a_call_depends_on_its_seed_only_if_it_draws(capfd: pytest.CaptureFixture[str]) -> None:
    code = "import random\nrandom.seed({})\ndef draw(n): return random.random() if n % 2 else n\n"
    code += "gm.local(checkpoint={!r})\nprint(gm.from_list({}, parts=1).map(draw, version='1').collect())"

    def run(*settings: object) -> str:
        with script(code.format(*settings)) as caller:
            return caller.communicate()[0]

    run(1, "kept", [1, 2, 3])
    assert run(2, "kept", [2, 1, 3]) == run(2, None, [2, 1, 3])
    assert "draw: reused 1 saved call, and made 2" in capfd.readouterr().err


@pytest.mark.parametrize("options", [{}, {"interpreters": 1}])
def test_what_a_call_does_to_its_row_and_to_counters_is_replayed(options: dict[str, Any]) -> None:
    def size(row: dict[str, Any]) -> int:
        gm.counter("rows", "seen")
        row["items"].append(0)
        return len(row["items"])

    with gm.local(checkpoint="kept"):
        for other, column in ((1, "size"), (2, "length"), (2, "other")):
            sizes = gm.from_list([{"other": other, "items": [1]}]).with_column(column, size, version="1", **options)
            assert sizes.collect() == [{"other": other, "items": [1, 0], column: 2}]
            assert sizes.counters == {"rows:seen": 1}


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"on_error": "skip"}, {"interpreters": 1}, {"concurrency": 2}])
def test_with_column_takes_the_calls_of_map_that_left_their_row_alone(options: dict[str, Any]) -> None:
    def mark(row: dict[str, Any]) -> str:
        tried = Path(folder, f"tried-{row['n']}")
        if not tried.exists():
            tried.touch()
            raise OSError("unavailable")
        if row["n"]:
            row["is_marked"] = True
        return uuid.uuid4().hex

    folder = os.getcwd()
    rows = gm.from_list([{"n": 0}, {"n": 1}])
    with gm.local(checkpoint="kept"):
        mapped = rows.map(mark, version="1", retries=1, **options).collect()
        same, marked = rows.with_column("answer", mark, version="1", retries=1, **options).collect()
    assert same == {"n": 0, "answer": mapped[0]} and marked["is_marked"]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"interpreters": 1}, {"concurrency": 2}])
def test_foreach_gets_an_equal_record_of_another_file(options: dict[str, Any]) -> None:
    sent = Path("sent").absolute()

    def send(line: str) -> None:
        with open(sent, "a") as file:
            file.write(line)

    with gm.local(checkpoint="kept"):
        for name in ("monday.txt", "monday.txt", "tuesday.txt"):
            Path(name).write_text("x\n")
            gm.read_text(name).foreach(send, version="1", **options)
    assert sent.read_text() == "xx"


def test_other_declared_columns_are_another_argument() -> None:
    rows = gm.from_list([{"a": 1, "b": 2}])
    with gm.local(checkpoint="kept"):
        for reads in (["a"], ["a", "b"], ["b", "a"]):
            assert rows.map(list, reads=reads, version="1").collect() == [reads]


def test_a_job_says_what_it_has_reused_and_why_it_calls(capsys: pytest.CaptureFixture[str]) -> None:
    def said(count: int, version: str) -> str:
        numbers = gm.from_list(range(count), parts=1).map(abs, version=version)
        assert (numbers.count(), numbers.counters) == (count, {})
        return capsys.readouterr().err

    with gm.local(checkpoint="kept"):
        assert "abs: reused 0 saved calls, and made 1,200\n" in said(1200, "1")
        assert "abs: reused 1,200 saved calls, and made 0\n" in said(1200, "1")
        assert "abs: reused 1,200 saved calls, and made 1 for records without one\n" in said(1201, "1")
        changed = said(3, "2")
    assert "has saved calls of abs, but none with this version" in changed
    assert "made 3, because it has changed\n" in changed


def test_the_calls_of_a_function_over_arrow_batches_are_saved(capsys: pytest.CaptureFixture[str]) -> None:
    pytest.importorskip("pyarrow")
    rows = gm.from_list([{"a": 1}]).map_batches(lambda batch: batch, format="pyarrow", version="1")
    with gm.local(checkpoint="kept"):
        assert (rows.count(), rows.collect()) == (1, [{"a": 1}])
    assert "reused 1 saved call, and made 0" in capsys.readouterr().err


@pytest.mark.slow
def test_two_scripts_share_a_checkpoint_at_the_same_time() -> None:
    code = """
import os, time
def ask(n):
    with open("calls", "a") as file: file.write("x")
    while n == 3 and not os.path.exists("go"): time.sleep(0.01)
    return -n
gm.local(checkpoint="kept", threads=1)
print(gm.from_list({}, parts=1).map(ask, version="1").sum())
"""
    with script(code.format([1, 2, 3])) as waiting:
        wait_until(lambda: os.path.exists("calls") and os.path.getsize("calls") == 3)
        with script(code.format([2, 4])) as other:
            assert other.communicate()[0] == "-6\n"
        Path("go").touch()
        assert waiting.communicate()[0] == "-6\n"

    with script(code.format([4, 3, 2, 1])) as last:
        assert last.communicate()[0] == "-10\n"
    assert os.path.getsize("calls") == 4


def test_a_damaged_pack_is_named_and_its_calls_are_repeated(capsys: pytest.CaptureFixture[str]) -> None:
    numbers = gm.from_list([-1]).map(abs, version="1")
    with gm.local(checkpoint="kept", save_arguments=False):
        numbers.count()
        (pack,) = Path("kept/_calls/packs").iterdir()
        pack.write_bytes(pack.read_bytes()[:-1])
        assert numbers.collect() == [1]
    assert f"{pack.name}, because it is damaged" in capsys.readouterr().err


@pytest.mark.each_version
def test_arguments_are_equal_if_their_values_and_types_are() -> None:
    text = "".join(["lo", "ng"] * 400)
    cells = [None, 0, 0.0, -0.0, False, "0", b"0", bytearray(b"0"), [0], (0,), {"a": 0}, text, text + "!", [text, text]]
    chance = random.Random(1)
    for fields in (None, (), ("a",), ("a", "b")):
        rows = [{name: chance.choice(cells) for name in "abc" if chance.random() < 0.9} for _ in range(300)]
        rows += [{"a": cell, "b": cell} for cell in cells]
        by_argument: dict[bytes, set[str]] = {}
        for row in rows:
            read = row if fields is None else {name: row[name] for name in fields if name in row}
            argument = arguments.of_record(row, fields)
            assert [argument] == arguments.of_records([row], fields)
            by_argument.setdefault(argument, set()).add(repr(read))

        assert all(len(values) == 1 for values in by_argument.values())
        assert len(by_argument) == len(set().union(*by_argument.values()))

    assert arguments.encoded([text, text]) == arguments.encoded([text, "long" * 400])
    # Checkpoints depend on these bytes.
    assert arguments.of_record({"a": "é", "b": 1}, ("a", "b")) == b"(\2\0\0\0u\2\0\0\0\xc3\xa9i\1\0\0\0"
