"""A failure is not an answer: the next run makes the failed calls again, and no others."""

from __future__ import annotations

import os
import socket
from pathlib import Path
from typing import Any, Callable, Iterator

import gristmill as gm
import pytest
from conftest import choose
from gristmill._calls import partial
from gristmill._calls.attempts import skip_of
from gristmill._calls.copies import packed, unpacked
from gristmill._calls.function import Function
from gristmill._calls.outcomes import Outcome
from gristmill._codec.tables import Whole
from test_calls import noted, notes

ROWS = [{"n": n} for n in range(8)]


def service() -> Callable[[list[Any]], list[int]]:
    """A function over rows that notes each answer. It fails for the rows that `take_down` names."""
    note = notes()
    down = os.path.abspath("down")

    def ask(rows: list[Any]) -> list[int]:
        if any(os.path.exists(f"{down}-{row['n']}") for row in rows):
            raise ConnectionError("503")
        for row in rows:
            note(row["n"])
        return [row["n"] * 10 for row in rows]

    return ask


def take_down(*numbers: int) -> None:
    for path in Path().glob("down-*"):
        path.unlink()
    for number in numbers:
        Path(f"down-{number}").touch()


def answered(shape: str, **options: Any) -> gm.Dataset[Any]:
    ask = service()

    async def awaited(rows: list[Any]) -> list[int]:
        return ask(rows)

    def yielded(rows: list[Any]) -> Iterator[Any]:
        for row, answer in zip(rows, ask(rows)):
            yield {**row, "answer": answer}

    rows = gm.from_list(ROWS, parts=2)
    if shape == "row":
        return rows.with_column("answer", lambda row: ask([row])[0], version="1", **options)
    if shape == "generator":
        return rows.map_batches(yielded, version="1", **options)
    return rows.with_column("answer", awaited if shape == "async" else ask, format="list", version="1", **options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shape", "options"),
    [
        ("row", {"on_error": "null"}),
        ("row", {"on_error": "skip", "concurrency": 2}),
        ("batch", {"on_error": "null"}),
        ("batch", {"on_error": "skip", "interpreters": 1}),
        ("async", {"on_error": "null"}),
        ("generator", {"on_error": "skip"}),
    ],
)
def test_each_run_makes_only_the_calls_that_have_failed(shape: str, options: dict[str, Any]) -> None:
    rows = answered(shape, **options)
    with gm.local(checkpoint="kept"):
        for down in [(0, 2, 3), (2,), (), ()]:
            take_down(*down)
            expected = [{"n": n, "answer": None if n in down else n * 10} for n in range(8)]
            if options["on_error"] == "skip":
                expected = [row for row in expected if row["n"] not in down]
            assert (rows.collect(), rows.bad_records) == (expected, len(down))
    assert sorted(noted()) == list("01234567")


@pytest.mark.parametrize("shape", ["row", "batch"])
def test_failures_are_kept_on_request(shape: str) -> None:
    rows = answered(shape, on_error="skip")
    take_down(2)
    for retry_failed, count in [(False, 7), (False, 7), (True, 8), (False, 8)]:
        with gm.local(checkpoint="kept", retry_failed=retry_failed):
            assert rows.count() == count
        take_down()


def test_a_reused_call_is_a_success_when_all_new_ones_fail() -> None:
    take_down(7)
    with gm.local(checkpoint="kept", threads=1):
        with pytest.raises(ConnectionError):
            answered("row").collect()
        assert answered("row", on_error="skip").count() == 7


@pytest.mark.parametrize("has_nulls", [False, True])
def test_the_failed_rows_are_found_in_a_batch_that_an_earlier_release_has_saved(has_nulls: bool) -> None:
    function = Function("map_batches", len)
    skips = [skip_of(function, "503", None, [ROWS[n]]) for n in (0, 5)]
    halves = [ROWS[0:1], ROWS[1:2], ROWS[2:4], ROWS[4:5], ROWS[5:6], ROWS[6:8]]
    results = [packed(Whole(half)) for half in halves if has_nulls or half[0]["n"] not in (0, 5)]

    found = []
    for stretch in partial.stretches(ROWS, Outcome(results, ({}, skips)), adds_column=True) or ():
        found.append(stretch if isinstance(stretch, int) else [row for whole in stretch.results for row in unpacked(whole).table])
    assert found == [[], 0, ROWS[1:5], 5, ROWS[6:]]
    assert partial.stretches(ROWS, Outcome(results[:1], ({}, skips)), adds_column=True) is None


@pytest.mark.parametrize("where", ["local", pytest.param("cluster", marks=pytest.mark.slow)])
@pytest.mark.parametrize("format_", [None, "list"])
def test_a_second_run_counts_its_failures_against_all_records(where: str, format_: str | None, request: pytest.FixtureRequest) -> None:
    def ask(given: Any) -> Any:
        rows = given if format_ else [given]
        if any(row["n"] > 300 and row["n"] % 5 == 0 for row in rows):
            raise ValueError("refused")
        return [1] * len(rows) if format_ else 1

    def failures(count: int) -> int:
        rows = gm.from_list([{"n": n} for n in range(count)], parts=4)
        size: Any = {"size": 10} if format_ else {}
        asked = rows.with_column("answer", ask, format=format_, concurrency=1, on_error="null", max_failures=0.1, version="1", **size)
        return sum(row["answer"] is None for row in asked.collect())

    threads = {"threads": 1} if where == "local" else {}
    with choose(where, request, checkpoint=f"ann/counts-{format_}", **threads):
        assert (failures(400), failures(400)) == (19, 19)
        with pytest.raises(gm.JobError, match="stops at max_failures"):
            failures(800)


def test_calls_that_are_out_of_date_do_not_count_as_successes() -> None:
    prompt = Path("prompt").absolute()

    def ask(n: int) -> int:
        if prompt.read_text() == "bad" and n % 7 == 0:
            raise ValueError("refused")
        return n

    numbers = gm.from_list(range(200), parts=1).map(ask, concurrency=1, on_error="skip", max_failures=0.1)
    with gm.local(checkpoint="kept"):
        prompt.write_text("good")
        assert numbers.count() == 200
        prompt.write_text("bad")
        with pytest.raises(gm.JobError, match="stops at max_failures"):
            numbers.count()


def test_a_halved_batch_depends_on_the_files_of_its_halves() -> None:
    prompt = Path("prompt").absolute()

    async def ask(numbers: list[int]) -> list[str]:
        return [prompt.read_text() * (n // n) for n in numbers]

    answers = gm.from_list([0, 1], parts=1).map_batches(ask, on_error="skip")
    with gm.local(checkpoint="kept"):
        for text in ("old", "newer"):
            prompt.write_text(text)
            assert answers.collect() == [text]


@pytest.mark.slow
def test_a_job_file_repeats_a_task_after_an_outage_but_not_for_a_malformed_record() -> None:
    Path("in").mkdir()
    Path("in/a.txt").write_text("1\n")
    Path("in/b.txt").write_text("2\nx\n")
    with socket.socket() as server, gm.local(checkpoint="kept", skip_bad_records=5):
        server.bind(("127.0.0.1", 0))
        Path("job.py").write_text(f"""
import socket
def map(_, line):
    with open({os.path.abspath("notes")!r}, "a") as notes:
        print(line, file=notes)
    if line == "1":
        socket.create_connection({server.getsockname()}).close()
    yield int(line), 1
""")
        assert gm.run("job.py", "in", sandbox="off").output.count() == 1
        server.listen()
        assert gm.run("job.py", "in", sandbox="off").output.count() == 2
    assert sorted(noted()) == ["1", "1", "2", "x"]


def test_a_checkpoint_on_one_machine_is_no_bucket() -> None:
    with pytest.raises(ValueError, match="for a bucket, use gm.connect"):
        gm.local(checkpoint="s3://lake/kept")
