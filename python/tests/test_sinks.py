"""A sink gets each record once or none of them, and `foreach` each at least once."""

from __future__ import annotations

import os
import re
from pathlib import Path
from typing import Any, Callable, Iterator

import gristmill as gm
import numpy as np
import pyarrow as pa
import pytest
from conftest import choose, command
from test_examples import example, write_json


def sink_of(write: Callable[[Iterator[Any]], Any]) -> Any:
    class Noting(gm.Sink):
        def __init__(self) -> None:
            self.ends: list[Any] = []

        def write(self, batches: Iterator[Any]) -> Any:
            return write(batches)

        def commit(self, receipts: list[Any]) -> list[Any]:
            self.ends.append("commit")
            return receipts

        def abort(self) -> None:
            self.ends.append("abort")

    return Noting()


def test_each_task_with_records_gives_a_receipt(place: str) -> None:
    data, sink = gm.from_list(range(9), parts=3).filter(lambda n: n // 3 != 1), sink_of(lambda own: gm.counter("a", "b") or list(own))
    assert data.write_to(sink, size=2) == [[[0, 1], [2]], [[6, 7], [8]]]
    assert sink.ends == ["commit"] and data.counters == {"a:b": 2}
    assert gm.from_list([]).write_to(sink) == []


def test_a_failure_aborts(place: str) -> None:
    numbers = gm.from_list([1, 1, 1, 0], parts=2)
    for data, write, error, text in (
        (numbers.map(lambda n: 1 / n), list, ZeroDivisionError, "division"),
        (numbers, lambda batches: [1 / n for (n,) in batches], ZeroDivisionError, "division"),
        (numbers, next, gm.TaskError, "Noting.write must loop over all"),
        (numbers, lambda batches: (len(batch) for batch in batches), gm.TaskError, "Noting.write must loop over all"),
    ):
        with pytest.raises(error, match=text):
            data.write_to(sink := sink_of(write), size=1)
        assert sink.ends == ["abort"]


@pytest.mark.parametrize("where", [gm.local, gm.in_process])
def test_write_can_roll_back_when_its_task_fails(where: Callable[[], gm.Place]) -> None:
    def write(batches: Iterator[Any]) -> None:
        try:
            list(batches)
        except BaseException:
            Path("rolled back").touch()

    with where(), pytest.raises(ZeroDivisionError):
        gm.from_list([1, 0], parts=1).map(lambda n: 1 / n).write_to(sink_of(write), size=1)
    assert os.listdir() == ["rolled back"]


def test_a_checkpoint_keeps_calls_but_no_receipts() -> None:
    with gm.local(checkpoint="kept"):
        data = gm.from_list(["a"]).map(os.mkdir, retries=0)
        first, second = (data.write_to(sink_of(lambda batches: list(batches) and os.urandom(16))) for _ in range(2))
        assert first != second


def test_a_sink_may_keep_its_batches_and_choose_their_types() -> None:
    reused, schema = np.zeros(1), pa.schema({"n": pa.int8()})
    data = gm.from_list([1, 2], parts=1).map_batches(lambda batch: reused.fill(*batch) or pa.table({"n": reused}), size=1)
    sink = sink_of(lambda batches: pa.Table.from_batches(list(batches)))
    assert data.write_to(sink, size=1, format="pyarrow") == [pa.table({"n": [1.0, 2.0]})]
    assert data.write_to(sink, format="pyarrow", schema=schema) == [pa.table({"n": [1, 2]}, schema)]


@pytest.mark.parametrize("options", [{}, {"concurrency": 4}])
def test_foreach_drops_what_its_function_returns(options: dict[str, Any]) -> None:
    names = gm.from_list(["a", "b", "c/d"])
    names.foreach(lambda name: os.mkdir(name) or memoryview(b"no pickle"), on_error="skip", **options)
    assert sorted(os.listdir()) == ["a", "b"] and names.bad_records == 1
    with pytest.raises(gm.TaskError, match="is a generator"):
        names.foreach(lambda name: (yield name), **options)


@pytest.mark.one_version
def test_the_job_of_a_sink_cannot_be_retried(request: pytest.FixtureRequest) -> None:
    with choose("cluster", request), pytest.raises(gm.TaskError) as raised:
        gm.from_list([0]).write_to(sink_of(next))

    job = re.findall(r"job (\S+) has not completed", str(raised.value))[0]
    retry = command("job", "retry", job, "--context=test")
    assert retry.returncode != 0 and "run that program again" in retry.stderr


@pytest.mark.one_version
def test_the_example_for_delta_refuses_tables_that_plain_files_would_corrupt() -> None:
    from deltalake import DeltaTable, write_deltalake

    first = pa.table({"n": [1], "day": [1]})
    write_deltalake("plain", first)
    write_deltalake("mapped", first, configuration={"delta.columnMapping.mode": "name"})
    write_deltalake("partitioned", first, partition_by="day")
    write_deltalake("checked", first)
    DeltaTable("checked").alter.add_constraint({"positive": "n > 0"})
    write_json("in", [{"n": -5, "day": 2}])

    for name in ("mapped", "partitioned", "checked"):
        with pytest.raises(SystemExit, match="use write_deltalake"):
            example("delta_append.py", "in", os.path.abspath(name))
    example("delta_append.py", "in", os.path.abspath("plain"))
    assert sorted(DeltaTable("plain").to_pyarrow_table()["n"].to_pylist()) == [-5, 1]
