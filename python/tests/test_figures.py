"""What a user sees of a job's functions, and of its errors: figures, progress and advice."""

from __future__ import annotations

import gzip
import json
import os
import pty
import re
import subprocess
import sys
import time
from pathlib import Path
from typing import Any, Callable, Mapping

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import PYTHON, succeeds, wait_until
from gristmill._client import advice
from gristmill._client.progress import Progress

pytestmark = pytest.mark.one_version
ROWS = [{"n": n} for n in range(100)]
# How the lines begin that only a slow run has.
OF_TIME = ("  busy ", "the bottleneck is ", "the functions wait ")


@pytest.fixture
def figures(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The latest figures that a terminal would show, without places and what depends on time."""
    lines: list[str] = []

    def receive(_: Progress, message: Mapping[str, Any]) -> None:
        if message["figures"]:
            counts = [line for line in message["figures"] if not line.startswith(OF_TIME)]
            lines[:] = [re.sub(r" \(test_\S+, line \d+\)|, [\d.,]+/s", "", line) for line in counts]

    monkeypatch.setattr(Progress, "receive", receive)
    return lines


def is_even(row: dict[str, int]) -> bool:
    return row["n"] % 2 == 0


def thrice(row: dict[str, int]) -> list[dict[str, int]]:
    return [row] * 3


def first_two(batch: Any) -> Any:
    return batch[:2]


class Double:
    def __call__(self, row: dict[str, int]) -> int:
        return 2 * row["n"]


def test_each_function_counts_its_rows_and_calls(place: str, figures: list[str]) -> None:
    pq.write_table(pa.Table.from_pylist(ROWS), f"{place}/rows.parquet")
    rows = gm.read_parquet(f"{place}/rows.parquet").filter(is_even).with_column("double", Double).flat_map(thrice)
    assert len(rows.map_batches(first_two, size=40, format="pyarrow").collect()) == 8

    double = "Double.__call__" if sys.version_info >= (3, 11) else "__call__"
    assert figures == [
        "is_even: 100 in, 50 out",
        f"{double}: 50 in, 50 out",
        "thrice: 50 in, 150 out",
        "first_two: 150 in, 8 out, 4 calls",
    ]


def test_the_slices_of_a_compressed_file_add_up(place: str, figures: list[str]) -> None:
    # The engine cuts a compressed file into slices of 4 MiB of text, so these 10 MB go to three mappers.
    lines = "".join(json.dumps({**row, "padding": "x" * 100_000}) + "\n" for row in ROWS)
    Path(f"{place}/rows.json.gz").write_bytes(gzip.compress(lines.encode()))

    assert gm.read_json(f"{place}/rows.json.gz").filter(is_even).count() == 50
    assert figures == ["is_even: 100 in, 50 out"]


def refuse(row: dict[str, int]) -> int:
    if row["n"] % 25 == 1:
        raise ConnectionError("busy")
    if row["n"] == 2:
        raise KeyError("n")
    return 0


async def refuse_later(row: dict[str, int]) -> int:
    return refuse(row)


@pytest.mark.slow
@pytest.mark.parametrize("function", [refuse, refuse_later])
def test_failed_and_retried_calls_are_counted_with_their_commonest_error(
    place: str, figures: list[str], function: Callable[..., Any]
) -> None:
    assert gm.from_list(ROWS, parts=2).map(function, retries=1, on_error="skip").count() == 95
    assert figures == [
        f"{function.__name__}: 100 in, 95 out, 105 calls, 5 retried",
        "  10 of 105 calls failed, 8 like this: ConnectionError: busy",
    ]


@pytest.mark.slow
def test_saved_calls_count_as_reused(figures: list[str]) -> None:
    with gm.local(checkpoint="saved"):
        for count in (30, 100):
            gm.from_list(ROWS[:count]).filter(is_even, retries=1).count()
    assert figures == ["is_even: 100 in, 50 out, 70 calls, 30 reused"]


def test_a_terminal_keeps_the_commonest_error_after_the_job() -> None:
    script = "import gristmill as gm; gm.from_list([1, 0, 2]).map(lambda n: 1 / n, on_error='skip').count()"
    ours, theirs = pty.openpty()
    subprocess.run([sys.executable, "-c", script], stderr=theirs, check=True)
    assert b"1 of 3 calls failed: ZeroDivisionError: division by zero" in os.read(ours, 65536)
    os.close(ours)
    os.close(theirs)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["rows.json", "rows.json.gz", "rows.csv", "rows.parquet"])
def test_a_task_that_has_read_all_of_its_input_reports_how_far_its_function_is(store: Path, tmp_path: Path, name: str) -> None:
    path = f"ann/{tmp_path.name}/{name}"
    (store / path).parent.mkdir(parents=True)
    lines = "".join(json.dumps({"n": n}) + "\n" for n in range(1000, 2000)).encode()
    contents = {"rows.json": lines, "rows.json.gz": gzip.compress(lines), "rows.csv": b"n\n" + re.sub(rb"[^\d\n]", b"", lines)}
    if name in contents:
        (store / path).write_bytes(contents[name])
    else:
        pq.write_table(pa.table({"n": range(1000, 2000)}), store / path)

    def stall(row: dict[str, Any]) -> None:
        time.sleep(600 if int(row["n"]) == 1250 else 0)

    read = getattr(gm, "read_" + name.split(".")[1])
    with gm.connect("test", python=PYTHON, detach=True, name="stalled"):
        job = read(path).with_column("x", stall).write_json(path + ".out").job

    def shown() -> dict[str, Any] | None:
        status = json.loads(succeeds("job", "show", job, "--context=test", "-o", "json"))
        has_stalled = any(function["rows_in"] > 250 for function in status["functions"])
        return status if has_stalled else None

    try:
        status = wait_until(shown)
    finally:
        succeeds("job", "cancel", job, "--context=test")
    assert status["name"] == "stalled"
    assert 0.2 < status["maps"]["progress"] < 0.3


def test_an_error_keeps_its_path_and_has_its_advice_as_data() -> None:
    with pytest.raises(gm.InputNotFoundError, match="^logs/run--memory-4.txt: no such file") as missing:
        gm.read_text("logs/run--memory-4.txt").count()
    assert (missing.value.path, missing.value.advice) == ("logs/run--memory-4.txt", [])

    Path("--overwrite.json").write_text('{}\n{"--append\n')
    with pytest.raises(gm.DataError, match="--overwrite.json at byte 3: .*--append") as bad:
        gm.read_json("./--overwrite.json").collect()
    assert (bad.value.offset, bad.value.advice) == (3, [advice.WORDS["skip_bad_records"]])


def test_a_record_that_quotes_advice_is_shown_unchanged(place: str) -> None:
    record = "x --skip-bad-records N skips up to N"
    Path(f"{place}/in.json").write_text(f"{{}}\n{record}\n")
    with pytest.raises(gm.DataError, match=f"it begins with '{record}'") as bad:
        gm.read_json(f"{place}/in.json").collect()
    assert bad.value.advice == [advice.WORDS["skip_bad_records"]]
    assert (bad.value.path, bad.value.offset) == (f"{place}/in.json", 3)


def test_a_value_that_cannot_be_written_is_reported_with_its_column(place: str) -> None:
    with pytest.raises(gm.TaskError, match="cannot write .* in the column 'verdict' of ") as refused:
        gm.from_list([{"text": "long " * 99}]).with_column("verdict", lambda _: object()).write_parquet(f"{place}/out")
    assert "--" not in str(refused.value)


def test_an_invalid_value_is_reported_with_its_option(place: str) -> None:
    rows = gm.from_list([{"n": 1}])
    with pytest.raises(gm.UsageError, match="^invalid value 'lz4' for compress: possible values: zstd, gzip"):
        rows.write_json(f"{place}/out", compress="lz4")
    assert rows.write_parquet(f"{place}/out", compress="snappy").rows == 1


def test_a_batch_that_is_taken_for_columns_gets_a_hint() -> None:
    with pytest.raises(TypeError) as caught:
        gm.from_list([{"n": 1}]).map_batches(lambda batch: batch["n"]).collect()
    assert 'format="numpy"' in caught.value.__notes__[-1]


def test_a_note_advises_in_python(capfd: pytest.CaptureFixture[str]) -> None:
    Path("sales.csv").write_text("Sales\n\nitem,sold\nrye,1\n")
    gm.read_csv("sales.csv").collect()
    assert 'as in options="header=1"' in capfd.readouterr().err


def test_each_advice_of_the_program_has_words_in_python() -> None:
    source = (Path(__file__).parents[2] / "engine/src/error/advice.rs").read_text()
    source, _, _ = source.partition("// Commands for a cluster")
    variants = re.findall(r"^    (\w+) =>", source, re.MULTILINE)
    assert [re.sub(r"(?<!^)(?=[A-Z])", "_", variant).lower() for variant in variants] == list(advice.WORDS)
