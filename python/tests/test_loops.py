"""Datasets that feed a loop of the calling program."""

from __future__ import annotations

import gzip
import itertools
import os
import pickle
import time
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import choose, files_in, script, succeeds, wait_until
from gristmill._client.session import shared

ROWS = [{"n": n} for n in range(300)]
WAYS: dict[str, Callable[[Any, Any], Any]] = {
    "map": lambda rows, f: rows.map(lambda row: {"n": f(row)}),
    "with_column": lambda rows, f: rows.with_column("n", f),
    "actors": lambda rows, f: rows.with_column("n", f, interpreters=1),
    "batches": lambda rows, f: rows.map_batches(lambda batch: [{"n": f(row)} for row in batch], size=5),
    "after a sort": lambda rows, f: rows.sort_by("n").with_column("n", f),
}


@pytest.mark.parametrize("way, format_", list(itertools.product(WAYS, ["list", "pyarrow"])))
def test_a_batch_arrives_before_its_task_ends(way: str, format_: Any) -> None:
    def slow(row: dict[str, int]) -> int:
        while not os.path.exists("arrived"):
            time.sleep(0.02)
            if row["n"] < 290:
                break
        return row["n"]

    pq.write_table(pa.Table.from_pylist(ROWS), "in")
    found = []
    for batch in WAYS[way](gm.read_parquet("in"), slow).iter_batches(7, format=format_, stream=True, drop_last=True):
        Path("arrived").touch()
        found.append(batch if format_ == "list" else batch.to_pylist())
    assert found == [ROWS[n : n + 7] for n in range(0, 294, 7)]


def test_later_batches_keep_the_columns_and_types_of_earlier_ones(place: str) -> None:
    rows = gm.from_list([{"a": 1}, {"a": 0.5, "b": "x"}, {"a": 2}], parts=1).map(dict)
    found = [batch.to_pylist() for batch in rows.iter_batches(1, stream=True)]
    assert str(found) == "[[{'a': 1}], [{'a': 0.5, 'b': 'x'}], [{'a': 2.0, 'b': None}]]"


@pytest.mark.one_version
@pytest.mark.slow
def test_an_endless_job_pauses_and_stops_with_its_loop() -> None:
    def waiting() -> int:
        return sum(file.st_size for path, file in files_in(shared().folder).items() if path.match("chunks-*/*[0-9]"))

    with gm.local(threads=2):
        records = gm.from_list(range(4)).flat_map(lambda _: itertools.repeat((os.getpid(), "x" * (1 << 20)))).stream()
    interpreter = next(records)[0]
    wait_until(lambda: waiting() > 250 << 20)
    assert sum(1 for _ in itertools.islice(records, 150)) == 150 and gm.from_list([1]).count() == 1
    assert waiting() < 290 << 20
    del records
    wait_until(lambda: not os.path.exists(f"/proc/{interpreter}"))
    assert waiting() == 0


@pytest.mark.one_version
@pytest.mark.slow
def test_a_cluster_computes_few_parts_ahead_and_stops_with_the_loop(store: Path, request: pytest.FixtureRequest) -> None:
    def parts() -> list[Path]:
        """The parts of the job that has the most. Late attempts of earlier jobs leave some until the next sweep."""
        by_job = defaultdict(list)
        for path in files_in(store / ".gristmill"):
            if path.name.startswith("part-"):
                by_job[path.parent].append(path)
        return max(by_job.values(), key=len, default=[])

    with choose("cluster", request) as place:
        assert place._cluster
        ahead = max(2 * place._cluster.slots(), 16)
        # Each part has several pieces.
        records = gm.from_list(range(10 * ahead), parts=10 * ahead).flat_map(lambda n: [(n, b"\xf5" * 400_000)] * 4).stream()
    assert list(itertools.islice(records, 4 * ahead)) == [(n // 4, b"\xf5" * 400_000) for n in range(4 * ahead)]
    wait_until(lambda: len(parts()) >= ahead)
    unread = parts()
    assert len(unread) <= ahead + 1

    del records
    assert "cancelled" in succeeds("jobs", "--context=test").splitlines()[1]
    wait_until(lambda: not any(path.exists() for path in unread))


def test_a_stream_reports_what_it_has_skipped(place: str) -> None:
    numbers = gm.from_list(range(-2, 3), parts=5).repartition(3).map(lambda n: 2 // n, on_error="skip")
    assert sorted(numbers.stream()) == [-2, -1, 1, 2] and numbers.skipped.count() == 1


@pytest.mark.slow
def test_streams_and_other_actions_run_side_by_side(place: str) -> None:
    def numbers(factor: int) -> Any:
        large = [n * factor for n in range(20_000)]
        return gm.from_list(range(50)).limit(40).repartition(4).map(large.__getitem__, interpreters=1)

    for n, pair in enumerate(zip(numbers(1).stream(), numbers(2).stream())):
        assert pair == (n, 2 * n) and (n or numbers(3).max() == 117)
    assert n == 39


@pytest.mark.one_version
@pytest.mark.slow
def test_a_large_compressed_file_and_many_reducers_keep_their_order() -> None:
    Path("in.gz").write_bytes(gzip.compress("".join(f"{n:0999}\n" for n in range(10_000)).encode(), 1))
    lines = gm.read_text("in.gz")
    with gm.local(threads=4, memory="16MiB"):
        assert list(lines.map(int).stream()) == list(range(10_000))
        assert list(lines.distinct().map(int).stream()) == lines.distinct().map(int).collect()


def test_a_loop_gets_the_error_of_its_job(place: str) -> None:
    found = []
    with pytest.raises(ZeroDivisionError):
        found.extend(gm.from_list(range(-900, 900)).map(lambda n: n + 0 // n).stream())
    assert found == list(range(-900, 0))[: len(found)]


def test_a_crash_repeats_no_record(capsys: pytest.CaptureFixture[str]) -> None:
    def crashing(n: int) -> int:
        while n == 1 and not os.path.exists("arrived"):
            time.sleep(0.01)
        return os._exit(1) if n == 1 else n

    numbers = gm.from_list(range(3), parts=1)
    records = numbers.map(crashing, on_error="skip").stream()
    assert next(records) == 0
    Path("arrived").touch()
    with pytest.raises(gm.TaskError):
        next(records)
    assert "add interpreters=" in capsys.readouterr().err
    assert list(numbers.map(crashing, on_error="skip", interpreters=1).stream()) == [0, 2]


def test_shards_have_each_row_once_with_its_type(place: str) -> None:
    for n in range(7):
        pq.write_table(pa.table({"n": pa.array(range(10 * n, 10 * n + 10), pa.int8())}), f"{place}/{n}")
    shards = [gm.read_parquet(place).shard(3, index) for index in range(3)]
    tables = [shard.to_arrow() for shard in shards]
    assert pa.concat_tables(tables).sort_by("n") == pq.read_table(place) and sorted(map(len, tables)) == [23, 23, 24]
    assert list(shards[1].stream()) == tables[1].to_pylist()
    assert gm.from_list(range(6), parts=6).shard(3, 1).collect() == [1, 4]


def test_another_process_reads_a_sequence_by_its_pickle(place: str) -> None:
    @dataclass
    class Point:
        n: int
        marks: bytes = b"\xf5\xf6"

    points = gm.from_list(range(3000)).filter(lambda n: n // 1000 != 1).map(Point).to_sequence()
    assert list(points) == points[:] == [Point(n) for n in range(3000) if n // 1000 != 1]
    with script(f"import pickle\npoints = pickle.loads({pickle.dumps(points)})\nprint(len(points), points[1000].n)") as other:
        assert other.communicate()[0] == "2000 2000\n"
    with pytest.raises(IndexError):
        points[2000]


@pytest.mark.parametrize("options", [{"interpreters": 1}, {"concurrency": 2}])
@pytest.mark.slow
def test_an_instance_is_kept_until_its_arguments_or_variables_change(place: str, options: dict[str, Any]) -> None:
    settings = {"factor": 1}

    class Model:
        def __init__(self, name: str) -> None:
            self.identity = f"{name * settings['factor']} {os.urandom(8).hex()}"

        def __call__(self, _: object) -> str:
            return self.identity

    def identity(name: str, keep: bool = True) -> str:
        (only,) = set(rows.map(Model, args=[name], keep=keep, **options))
        return only

    rows = gm.from_list(ROWS[:9])
    first = identity("a")
    assert first != identity("a", False) and first == identity("a")
    assert {row["by"] for row in rows.with_column("by", Model, args=["a"], keep=True, retries=1, **options).stream()} == {first}
    assert identity("b").startswith("b ")
    settings["factor"] = 2
    assert identity("b").startswith("bb ")


def test_a_kept_instance_is_replaced_if_only_cloudpickle_can_tell_its_arguments_apart() -> None:
    class Labels:
        def __init__(self, names: Any) -> None:
            self.names = list(names)

        def __call__(self, n: int) -> str:
            return self.names[n]

    assert [gm.from_list([0]).map(Labels, args=[{name: 1}.keys()], keep=True).first() for name in "ab"] == ["a", "b"]


def test_a_kept_instance_has_its_globals_and_is_replaced_after_a_crash() -> None:
    code = """
import os
MODEL = None
class Model:
    def __init__(self):
        global MODEL
        MODEL = os.getpid()
    def __call__(self, n):
        return MODEL if n else os._exit(1)
for numbers in [1], [1], [0, 1]:
    print(*gm.from_list(numbers, parts=1).map(Model, keep=True, interpreters=1, on_error="skip"))
"""
    with script(code) as program:
        first, second, third = program.communicate()[0].split()
    assert first == second != third


def test_streams_in_a_row_reuse_their_interpreter() -> None:
    with gm.local(threads=1):
        pids = gm.from_list([0]).map(lambda _: os.getpid())
        assert len({pid for _ in range(3) for pid in pids.stream()}) == 1
