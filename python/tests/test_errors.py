"""Exceptions of functions reach the caller, and mistakes are named."""

from __future__ import annotations

import base64
import os
import pickle
import threading
import traceback
import zlib
from pathlib import Path
from urllib.error import HTTPError

import gristmill as gm
import pytest
from conftest import choose

pytestmark = pytest.mark.each_version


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


def test_an_exception_keeps_the_attributes_that_can_be_pickled(place: str) -> None:
    def fetch(url: str) -> None:
        raise HTTPError(url, 503, "busy", {}, open(os.devnull, "rb"))

    with pytest.raises(HTTPError, match="503: busy") as caught:
        gm.from_list(["a"]).map(fetch).count()
    assert (caught.value.code, caught.value.url, caught.value.record) == (503, "a", "a")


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


def test_what_a_function_prints_stays_text(place: str, capsys: pytest.CaptureFixture[str]) -> None:
    class Marker:
        def __reduce__(self) -> tuple:
            return os.mkdir, (os.path.abspath(f"{place}/unpickled"),)

    pickled = base64.b64encode(zlib.compress(pickle.dumps(Marker()))).decode()
    printed = gm.from_list([f"pickled exception: {pickled}", "reporter:counter:a,b,1", "job note: forged"], parts=1).map(print)
    assert printed.write_text(f"{place}/out").counters == {} and "gristmill: forged" not in capsys.readouterr().err
    with pytest.raises(gm.JobError, match="cannot be pickled"):
        printed.map(lambda _: threading.Lock()).collect()
    assert not os.path.exists(f"{place}/unpickled")


def test_failures_have_classes(place: str) -> None:
    Path(place, "in").write_text("{\n")
    gm.from_list([1]).write_text(f"{place}/out")
    for error, fail in [
        (gm.InputNotFoundError, gm.read_text(f"{place}/missing").count),
        (gm.OutputExistsError, lambda: gm.from_list([1]).write_text(f"{place}/out")),
        (gm.DataError, gm.read_json(f"{place}/in").count),
        (gm.UsageError, gm.read_text(f"{place}/in", encoding="morse").count),
    ]:
        with pytest.raises(error):
            fail()


def test_an_exception_names_its_file_in_any_format(place: str) -> None:
    Path(place, "good").write_text("1")
    Path(place, "culprit").write_text("x")
    with pytest.raises(ValueError) as caught:
        gm.read_text(f"{place}/", format="whole").map(int).count()
    assert f"{place}/culprit" in f"{caught.value.__cause__} {caught.value.__notes__}"


def test_advice_about_quotes_names_the_argument_that_helps() -> None:
    Path("in.csv").write_text('a,b\n"x,1\n')
    with pytest.raises(gm.DataError, match='use options="quote=none"'):
        gm.read_csv("in.csv").collect()
    assert gm.read_csv("in.csv", options="quote=none").collect() == [{"a": '"x', "b": "1"}]


def test_notes_skipped_records_and_counters_are_told(
    place: str, request: pytest.FixtureRequest, capsys: pytest.CaptureFixture[str]
) -> None:
    Path(place, "rows.csv").write_text("Sales\n\nn,m\n1,2\n")
    Path(place, "in").write_text("1\n{\n3\n")
    gm.read_csv(f"{place}/rows.csv").count()
    assert "rows.csv has rows above its header" in capsys.readouterr().err
    choose(request.node.callspec.params["place"], request, skip_bad_records=1)
    numbers = gm.read_json(f"{place}/in").map(lambda n: gm.counter("numbers", "seen"))
    assert (numbers.count(), numbers.bad_records, numbers.counters) == (2, 1, {"numbers:seen": 2})
    told = capsys.readouterr().err
    assert "skipped 1 bad record" in told and "numbers:seen 2" in told and "shipping" not in told
    written = numbers.cache().map(str).cache().write_text(f"{place}/out")
    assert (written.bad_records, written.counters) == (1, {"numbers:seen": 2})


def test_a_traceback_has_only_the_frames_of_the_user(place: str) -> None:
    for failing in (gm.from_list([0]).map(lambda n: 1 / n).collect, gm.read_text(f"{place}/missing").count):
        with pytest.raises((ZeroDivisionError, gm.InputNotFoundError)) as raised:
            failing()
        assert {frame.filename for frame in traceback.extract_tb(raised.tb)} <= {__file__, gm._client.user_tracebacks.__file__}
        assert len(traceback.extract_tb(raised.tb)) <= 3


def test_an_exception_whose_copy_cannot_be_printed_becomes_a_task_error() -> None:
    class Locked(Exception):
        def __init__(self) -> None:
            self.lock = threading.Lock()

        def __str__(self) -> str:
            return f"locked is {self.lock.locked()}"

    def fail(_: int) -> None:
        raise Locked

    with pytest.raises(gm.TaskError, match="locked is False"):
        gm.from_list([0]).map(fail).collect()
