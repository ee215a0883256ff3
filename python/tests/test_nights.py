"""A table that is filled night after night by writers that are killed, and the lines by which other tools read it."""

from __future__ import annotations

import contextlib
import os
import re
import subprocess
import time
from pathlib import Path
from typing import Any, Iterator

import gristmill as gm
import pyarrow.parquet
import pytest
from conftest import PROGRAM, chance_for, command, node, succeeds, wait_until
from servers import free_port, minio, needs_minio

pytestmark = [pytest.mark.one_version, pytest.mark.all_cases]
NIGHTS = 100 if os.environ.get("GRISTMILL_LONG") else 5
GUIDE = Path(__file__).parents[2] / "docs/guides/append.md"
NIGHTLY = "--input-format=json --output-format=parquet --partition-by=day --append --only-new".split()


def arrive(night: int) -> list[int]:
    """Writes the file of a night, which has rows of three days. Returns their numbers."""
    os.makedirs("logs", exist_ok=True)
    Path(f"logs/{night}.json").write_text("".join(f'{{"day": {night + n % 3}, "n": {100 * night + n}}}\n' for n in range(30)))
    return [100 * night + n for n in range(30)]


def check(table: str, wanted: list[int]) -> None:
    assert sorted(row["n"] for row in gm.read_parquet(table)) == wanted


@contextlib.contextmanager
def bucket(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with minio(Path("minio").absolute(), ["lake"]) as variables:
        for name, value in {**variables, "AWS_REGION": "us-east-1"}.items():
            monkeypatch.setenv(name, value)
        yield


@pytest.mark.slow
@pytest.mark.parametrize("table", ["table", pytest.param("s3://lake/table", marks=needs_minio)])
def test_two_writers_that_are_killed_add_each_row_once(table: str, monkeypatch: pytest.MonkeyPatch) -> None:
    chance, wanted, seconds = chance_for(table), [], 0.1
    words = [PROGRAM, "run", "sort", "logs", "-o", table, *NIGHTLY]
    with bucket(monkeypatch) if "://" in table else contextlib.nullcontext():
        for night in range(NIGHTS):
            before, wanted = wanted, wanted + arrive(night)
            writers = [subprocess.Popen(words, stderr=subprocess.DEVNULL) for _ in range(2)]
            for writer in writers:
                time.sleep(chance.uniform(0, seconds))
                writer.kill()
            assert {writer.wait() for writer in writers} <= {0, 1, -9}
            assert not before or sorted(row["n"] for row in gm.read_parquet(table)) in (before, wanted)
            started = time.monotonic()
            if "no input is new" not in subprocess.run(words, check=True, capture_output=True, text=True).stderr:
                # So that kills fall on all steps of a job, however fast the machine is.
                seconds = time.monotonic() - started
        wanted += arrive(NIGHTS)
        succeeds(*words[1:])
        check(table, wanted)
        assert sorted(pyarrow.parquet.read_table(table)["n"].to_pylist()) == wanted


@pytest.mark.slow
@pytest.mark.parametrize("store", ["files", pytest.param("s3://lake", marks=needs_minio)])
def test_a_cluster_that_is_killed_adds_each_row_once_beside_another_writer(store: str, monkeypatch: pytest.MonkeyPatch) -> None:
    chance, wanted, address = chance_for(store), [], f"127.0.0.1:{free_port()}"
    at = f"--at={address}"
    # The other writer may be the first, and does not record its inputs.
    submit = ["submit", "sort", "logs/", "-o", "table", *NIGHTLY, "--already-added=no", at]
    monkeypatch.setenv("GRISTMILL_TIMES", "election=100,lease=3000")

    @contextlib.contextmanager
    def cluster() -> Iterator[Any]:
        with node(Path.cwd(), f"--store={store}", "--no-login", address=address) as (server, _):
            wait_until(lambda: "ready" in command("workers", at).stdout)
            yield server

    with bucket(monkeypatch) if "://" in store else contextlib.nullcontext():
        for night in range(NIGHTS):
            wanted += [*arrive(night), 100 * night + 50]
            Path("own.json").write_text(f'{{"day": {night}, "n": {wanted[-1]}}}\n')
            with cluster() as server:
                succeeds("data", "put", f"logs/{night}.json", f"logs/{night}.json", at)
                # The job of the night before may still hold the table.
                wait_until(lambda: command(*submit, "--detach").returncode == 0)
                time.sleep(chance.uniform(0, 0.2))
                with subprocess.Popen([PROGRAM, "run", "sort", "own.json", "-qo", f"{store}/table", *NIGHTLY[:-1]]) as other:
                    time.sleep(chance.uniform(0, 0.3))
                    server.kill()
                assert other.returncode == 0
        with cluster():
            wait_until(lambda: command(*submit).returncode == 0)
        check(f"{store}/table", wanted)
        assert sorted(pyarrow.parquet.read_table(f"{store}/table")["n"].to_pylist()) == wanted


def line_of(tool: str) -> str:
    """Writes the guide's table, and returns the line by which a tool reads it there."""
    for rows in [], [{"day": 1, "sold": 5}], [], [{"day": 2, "sold": 6}], [{"day": 2, "sold": 7, "shop": "mill"}]:
        gm.from_list(rows).write_parquet("sales", partition_by="day", replace_partitions=True)
    return re.findall(rf"^\| {tool} \| `(.*)` \|$", GUIDE.read_text(), re.MULTILINE)[0]


SALES = [{"day": 1, "sold": 5, "shop": None}, {"day": 2, "sold": 7, "shop": "mill"}]


@pytest.mark.parametrize("tool", ["DuckDB", "Polars", "pyarrow"])
def test_other_tools_read_a_table_as_the_guide_says(tool: str) -> None:
    import duckdb
    import polars

    read = eval(line_of(tool), {"duckdb": duckdb, "polars": polars, "pyarrow": pyarrow})
    assert sorted(pyarrow.table(read).to_pylist(), key=lambda row: row["day"]) == SALES


@pytest.mark.skipif("GRISTMILL_SPARK" not in os.environ, reason="only .ci/run --full installs Spark")
def test_spark_reads_a_table_as_the_guide_says() -> None:
    start = (
        "import pyspark.sql; spark = pyspark.sql.SparkSession.builder.master('local[1]').config('spark.ui.enabled', False).getOrCreate()"
    )
    code = f"{start}; assert [row.asDict() for row in {line_of('Spark')}.sort('day').collect()] == {SALES}"
    home = os.environ["GRISTMILL_SPARK"]
    subprocess.run(
        [f"{home}/bin/python", "-c", code], check=True, env={**os.environ, "JAVA_HOME": f"{home}/lib/jvm", "SPARK_LOCAL_IP": "127.0.0.1"}
    )
