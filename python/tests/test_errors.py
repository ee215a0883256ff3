"""Exceptions of functions reach the caller, and mistakes are named."""

from __future__ import annotations

import threading
import traceback
from pathlib import Path

import gristmill as gm
import pytest


def test_an_exception_has_its_type_traceback_and_record(place: str) -> None:
    class Refused(Exception):
        def __init__(self, code: int, *, why: str) -> None:
            super().__init__(f"{code}: {why}")
            self.code = code

    def check(row: dict[str, int]) -> int:
        if row["n"] == 2:
            raise Refused(7, why="zwölf")
        return row["n"]

    with pytest.raises(Refused, match="7: zwölf") as caught:
        gm.from_list(range(4)).map(lambda n: {"n": n}).map(check).count()
    assert (caught.value.code, caught.value.record) == (7, {"n": 2})
    assert 'raise Refused(7, why="zwölf")' in "".join(traceback.format_exception(caught.type, caught.value, caught.tb))
    assert gm.from_list([1]).collect() == [1]


@pytest.mark.parametrize("choose", [gm.local, gm.in_process])
def test_stop_iteration_does_not_end_the_records(choose) -> None:
    with choose(), pytest.raises((StopIteration, RuntimeError)):
        gm.from_list([[1], []]).map(lambda items: next(iter(items))).collect()


@pytest.mark.parametrize("record", ["ab", {"a": 1, "b": 2}, (1, 2, 3)])
def test_only_pairs_have_keys(record: object) -> None:
    records = gm.from_list([record])
    for dataset in (
        records.sum_by_key(),
        records.group_by_key(),
        records.reduce_by_key(max),
        records.map_values(str),
        records.join(records),
    ):
        with pytest.raises(TypeError, match="expected a pair"):
            dataset.collect()


def test_mistakes_are_named() -> None:
    numbers, lock = gm.from_list([1]), threading.Lock()
    with pytest.raises(TypeError, match="cannot be sent.*lock"):
        numbers.map(lambda _: lock).count()
    with pytest.raises(TypeError, match="collect it first"):
        numbers.map(lambda _: numbers.count()).count()
    with gm.in_process(), pytest.raises(RuntimeError, match="cannot start another job"):
        numbers.map(lambda _: numbers.count()).count()
    with pytest.raises(gm.JobError, match="missing.txt"):
        gm.read_text("missing.txt").count()
    with pytest.raises(gm.JobError, match="keys must be"):
        numbers.map(lambda n: (range(n), n)).group_by_key().count()
    with pytest.raises(gm.JobError, match="exited with code 9"):
        numbers.map(lambda _: __import__("os")._exit(9)).count()
    with pytest.raises(ValueError, match="empty"):
        gm.from_list([]).reduce(max)


def test_records_that_cannot_be_read_may_be_skipped() -> None:
    Path("in").write_text("1\n{\n3\n")
    with gm.local(skip_bad_records=1):
        written = gm.read_json("in").write_text("out")
    assert (written.output.collect(), written.bad_records) == (["1", "3"], 1)
