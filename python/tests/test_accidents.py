"""An outage, an empty export or an error in `close` fails a job, and leaves its output as it was."""

from __future__ import annotations

import gzip
import json
import os
import re
import shutil
import socket
import socketserver
import subprocess
import threading
import time
from pathlib import Path
from typing import Any, Callable, Iterator

import gristmill as gm
import pyarrow as pa
import pyarrow.dataset
import pyarrow.parquet
import pytest
from conftest import PLACES, PROGRAM, choose, command, succeeds
from test_nights import bucket, needs_minio

ROWS = [{"n": 1}, {"n": 2}]
NO_ROWS = pa.table({"n": pa.array([], pa.int64())})
EMPTY = r"an input has no records.*; if that is meant, write with allow_empty=True"


def files_of(folder: str) -> dict[Path, bytes]:
    """All that is in and beside an output."""
    return {path: path.read_bytes() for path in Path(folder).parent.rglob("*") if path.is_file()}


def file(name: str, content: bytes) -> str:
    Path(name).write_bytes(content)
    return name


def parquet_file() -> str:
    pyarrow.parquet.write_table(NO_ROWS, "in.parquet")
    return "in.parquet"


def refuse(_: Any) -> int:
    raise PermissionError("401 wrong key")


class Receipts(gm.Sink):
    def __init__(self) -> None:
        self.ending = ""

    def write(self, batches: Any) -> int:
        return sum(map(len, batches))

    def commit(self, receipts: list[Any]) -> None:
        self.ending = "commit"

    def abort(self) -> None:
        self.ending = "abort"


def test_a_job_whose_calls_all_fail_changes_nothing(place: str) -> None:
    out = f"{place}/out"
    gm.from_list(ROWS).write_json(out)
    before = files_of(out)

    # The first function has one success, in one task.
    rows = gm.from_list([0] * 5 + [1], parts=3).map(lambda n: {"n": 1 // n}, on_error="skip")
    message = r"all calls of refuse .* have failed, as with PermissionError: 401 wrong key.*max_failures=1"
    with pytest.raises(gm.TaskError, match=message):
        rows.with_column("answer", refuse, on_error="null").sort_by("n").write_json(out, overwrite=True, allow_empty=True)
    assert files_of(out) == before

    result = rows.with_column("answer", refuse, on_error="null", max_failures=1).write_json(out, overwrite=True)
    assert (result.output.collect(), result.counters) == ([{"n": 1, "answer": None}], {})


@pytest.mark.parametrize(
    "action",
    [
        lambda failed: failed.collect(),
        lambda failed: failed.count(),
        lambda failed: failed.take(1),
        lambda failed: list(failed.stream()),
        lambda failed: failed.cache().union(gm.from_list([1])).write_text("out"),
        lambda failed: failed.write_text("out", append=True),
    ],
)
def test_every_action_fails_if_all_calls_do_and_makes_each_once(action: Callable[[Any], Any]) -> None:
    calls = os.path.abspath("calls")

    def ask(n: int) -> int:
        with open(calls, "a") as log:
            log.write("x")
        return refuse(n)

    with pytest.raises(gm.TaskError, match="all calls of ask"):
        action(gm.from_list([1, 2]).map(ask, on_error="skip"))
    assert (os.listdir(), Path(calls).read_text()) == (["calls"], "xx")


def test_a_sink_is_aborted_if_all_calls_fail() -> None:
    sink = Receipts()
    with pytest.raises(gm.TaskError, match="all calls of refuse"):
        gm.from_list([1]).map(refuse, on_error="skip").write_to(sink)
    assert sink.ending == "abort"


def test_a_night_on_which_all_calls_fail_is_not_recorded(place: str) -> None:
    os.mkdir(f"{place}/in")
    file(f"{place}/in/1.txt", b"1\n")
    numbers = gm.read_text(f"{place}/in")
    with pytest.raises(gm.TaskError, match="all calls of refuse"):
        numbers.map(refuse, on_error="skip").write_json(f"{place}/out", append=True, only_new=True)
    result = numbers.map(int, on_error="skip").write_json(f"{place}/out", append=True, only_new=True)
    assert result.output.collect() == [{"value": 1}]


@pytest.mark.parametrize(
    "empty",
    [
        lambda: gm.read_csv(file("in", b"")),
        lambda: gm.read_csv(file("in", b"n,m\r\n")),
        lambda: gm.read_csv(file("in.gz", gzip.compress(b"n,m\n")), types={"n": int}),
        lambda: gm.read_json(file("in", b"[\n]\n")),
        lambda: gm.read_text(file("in", b"\n")),
        lambda: gm.read_parquet(parquet_file()),
        lambda: gm.read_parquet(parquet_file()).map_batches(lambda batch: batch, format="pyarrow"),
        lambda: gm.read_parquet(parquet_file()).with_row_index().limit(5).cache(),
        lambda: gm.from_list(ROWS).join(gm.read_parquet(parquet_file()), on="n"),
        lambda: gm.from_list(ROWS).join(gm.read_parquet(parquet_file()), on="n").cache(),
        lambda: gm.read_dataset(pyarrow.dataset.dataset(parquet_file())),
        lambda: gm.from_list([]),
        lambda: gm.from_list(range(0)),
        lambda: gm.from_list(NO_ROWS),
    ],
)
def test_an_empty_input_replaces_no_rows(empty: Callable[[], Any]) -> None:
    gm.from_list(ROWS).write_parquet("outputs/out")
    before = files_of("outputs/out")
    with pytest.raises(gm.DataError, match=EMPTY):
        empty().write_parquet("outputs/out", overwrite=True)
    assert files_of("outputs/out") == before


@pytest.mark.parametrize(
    ("dataset", "rows"),
    [
        (lambda: gm.from_list(ROWS).filter(lambda _: False), 0),
        (lambda: gm.from_list(ROWS).filter(lambda _: False).with_row_index().limit(5).cache(), 0),
        (lambda: gm.read_json(file("in", b"{}")).limit(0), 0),
        (lambda: gm.from_list(ROWS).write_json("other").skipped, 0),
        (lambda: gm.from_list(ROWS).join(gm.read_parquet(parquet_file()), on="n", how="anti"), 2),
        (lambda: gm.read_csv([file("a", b"n,m\n"), file("b", b"n,m\n1,2\n")]), 1),
        (lambda: gm.read_files(file("in", b"")).map(len), 1),
    ],
)
def test_an_input_with_records_replaces_rows_with_whatever_is_left(dataset: Callable[[], Any], rows: int) -> None:
    gm.from_list(ROWS * 2).write_json("out")
    result = dataset().write_json("out", overwrite=True)
    assert (result.output.count(), result.counters) == (rows, {})


@pytest.mark.parametrize("only_new", [False, True])
def test_the_user_can_say_that_empty_is_meant(place: str, only_new: bool) -> None:
    def write(**options: Any) -> int:
        rows = gm.read_csv(f"{place}/in.csv").sort_by("n")
        return rows.write_parquet(f"{place}/out", overwrite=True, only_new=only_new, **options).output.count()

    file(f"{place}/in.csv", b"n,m\n1,2\n")
    assert write() == 1
    file(f"{place}/in.csv", b"n,m\n")
    with pytest.raises(gm.DataError, match=EMPTY):
        write()
    assert gm.read_parquet(f"{place}/out").count() == 1
    assert write(allow_empty=True) == 0
    assert write() == 0, "no rows are at stake"


@pytest.mark.slow
@needs_minio
def test_an_empty_input_replaces_no_rows_in_a_bucket(monkeypatch: pytest.MonkeyPatch) -> None:
    with bucket(monkeypatch):
        run = ["run", "wordcount", "-", "-qo", "s3://lake/out", "--overwrite"]
        succeeds(*run, input="rye")
        assert command(*run).returncode == 3
        assert succeeds("cat", "s3://lake/out") == "rye\t1\n"
        succeeds(*run, "--allow-empty")
        succeeds(*run)


def test_a_blank_line_replaces_no_partition() -> None:
    def write(text: bytes) -> None:
        rows = gm.read_text(file("in", text)).map(lambda line: {"day": 1, "line": line})
        rows.write_json("out", partition_by="day", replace_partitions=True)

    write(b"rye\n")
    with pytest.raises(gm.DataError, match=EMPTY):
        write(b"\n")


@pytest.mark.parametrize("where", ["local", "cluster"])
def test_a_job_that_can_read_no_record_fails(where: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if where == "cluster":
        monkeypatch.chdir(request.getfixturevalue("store"))
    os.makedirs("ann/unreadable/in")
    file("ann/unreadable/in/a.json", b"<html>\n\n503\t{\n")
    file("ann/unreadable/in/b.json.gz", gzip.compress(b"{}\n" * 99)[:-9])

    with choose(where, request, skip_bad_records=9):
        rows = gm.read_json("ann/unreadable/in")
        with pytest.raises(gm.DataError, match="all records of an input or a step were skipped"):
            rows.write_json("ann/unreadable/out")
        assert rows.limit(5).write_json("ann/unreadable/out", allow_empty=True).bad_records == 3

        file("ann/unreadable/in/a.json", b"<html>\n\n{}\n")
        assert rows.filter(lambda _: False).count() == 0


@pytest.mark.parametrize("app", [["wordcount"], ["sort", "--output-format=csv"], ["python", "job.py"]])
def test_the_command_line_keeps_an_output_too(app: list[str]) -> None:
    file("job.py", b"def map(key, line):\n    yield line, 1\n")
    run = ["run", *app, "in", "-qo", "outputs/out", "--overwrite"]
    file("in", b"rye\n")
    succeeds(*run)
    before = files_of("outputs/out")

    file("in", b"")
    refused = command(*run)
    assert (refused.returncode, "add --allow-empty" in refused.stderr) == (3, True)
    assert files_of("outputs/out") == before
    assert "gristmill:" not in succeeds(*run, "--allow-empty", "--json")
    assert "rye" not in succeeds("cat", "outputs/out")


@pytest.mark.parametrize("steps", [b"", b"steps = [step(map=lambda *pair: [pair]), step(map=map)]"])
def test_a_job_file_that_skips_every_record_fails(steps: bytes) -> None:
    file("job.py", b"def map(key, line):\n    yield int(line), 1\n" + steps)
    run = ["run", "python", "job.py", "in", "--skip-bad-records=9"]
    file("in", b"rye\n\noats\n")
    assert "all records of an input or a step were skipped" in command(*run).stderr
    file("in", b"rye\n\n7\n")
    assert succeeds(*run) == "7\t1\n"


@pytest.mark.skipif(not shutil.which("strace"), reason="needs strace")
def test_only_an_overwrite_syncs_and_it_does_so_before_it_deletes() -> None:
    def calls() -> list[str]:
        trace = ["strace", "-f", "-y", "-o", "calls", "-e", "trace=fsync,renameat2,unlinkat"]
        run = [PROGRAM, "run", "wordcount", "-", "--reducers=2", "-qo", "outputs/out", "--overwrite"]
        subprocess.run([*trace, *run], input=b"rye oats\n", check=True)
        patterns = {"part": r"fsync\(.*/part-", "manifest": r"fsync\(.*/_SUCCESS", "exchange": "RENAME_EXCHANGE"}
        patterns.update(parent=r"fsync\(.*/outputs>", delete=r'unlinkat\(.*"part-')
        lines = Path("calls").read_text().splitlines()
        return [name for line in lines for name, pattern in patterns.items() if re.search(pattern, line)]

    assert calls() == []
    second = calls()
    assert sorted(second[:3]) == ["manifest", "part", "part"]
    assert second[3:] == ["exchange", "parent", "delete", "delete"]


class Inbox(socketserver.TCPServer):
    """Takes numbers from the tasks of any place. A worker's functions may not write files."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.is_open = True
        self.numbers: list[int] = []

    def finish_request(self, request: Any, _: Any) -> None:
        with request.makefile() as lines:
            numbers = json.loads(lines.readline())
        if self.is_open:
            self.numbers += numbers
            request.sendall(b"!")

    def uploader(self) -> type:
        """A class that sends its records only in `close`."""
        address = self.socket.getsockname()

        class Upload:
            def __init__(self) -> None:
                self.numbers: list[int] = []

            def __call__(self, n: int) -> int:
                time.sleep(0.002)
                self.numbers.append(n)
                return n

            def close(self) -> None:
                with socket.create_connection(address) as connection:
                    connection.sendall(f"{self.numbers}\n".encode())
                    if not connection.recv(1):
                        raise LookupError("the inbox is closed")

        return Upload


@pytest.fixture
def inbox() -> Iterator[Inbox]:
    with Inbox() as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield server
        server.shutdown()


@pytest.mark.parametrize("where", PLACES)
@pytest.mark.parametrize(
    "options",
    [
        {"stateful": False, "keep": True},
        pytest.param({"stateful": False, "concurrency": 4}, marks=pytest.mark.slow),
        pytest.param({"stateful": True}, marks=pytest.mark.slow),
    ],
)
def test_each_instance_is_closed_before_the_output_is_published(
    where: str, options: dict[str, Any], inbox: Inbox, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    out = f"ann/{tmp_path.name}"
    with choose(where, request, **({"network": True} if where == "cluster" else {})):
        numbers = gm.from_list(range(40), parts=4).map(inbox.uploader(), **options)
        assert numbers.count() == 40
        assert sorted(inbox.numbers) == [*range(40)]

        inbox.is_open = False
        with pytest.raises(LookupError, match="the inbox is closed"):
            numbers.write_text(out)
        with pytest.raises(gm.JobError):
            gm.read_text(out).count()


def test_a_kept_class_that_changes_itself_is_closed(inbox: Inbox) -> None:
    gm.from_list(range(9)).foreach(inbox.uploader(), keep=True)
    assert inbox.numbers == [*range(9)]


@pytest.mark.slow
def test_a_checkpoint_does_not_keep_calls_whose_buffer_was_lost() -> None:
    log = os.path.abspath("log")

    class Log:
        """Its buffer is that of a library, where no job can see it."""

        def __init__(self) -> None:
            self.file = open(log, "a")  # noqa: SIM115

        def __call__(self, n: int) -> None:
            self.file.write(f"{n}\n")

        def close(self) -> None:
            if not os.path.exists(f"{log}.works"):
                os._exit(1)
            self.file.close()

    with gm.local(checkpoint="kept"), pytest.raises(gm.TaskError):
        gm.from_list(range(9)).foreach(Log, version="1")

    Path("log.works").touch()
    with gm.local(checkpoint="kept"):
        gm.from_list(range(9)).foreach(Log, version="1")
    assert sorted(map(int, Path(log).read_text().split())) == [*range(9)]


def test_foreach_fails_if_an_instance_crashes_before_it_is_closed(inbox: Inbox) -> None:
    class Crash(inbox.uploader()):  # type: ignore[misc]
        def __call__(self, n: int) -> None:
            if n == 8:
                os._exit(1)
            super().__call__(n)

    with pytest.raises(gm.TaskError, match="ended before its close"):
        gm.from_list(range(9)).foreach(Crash, stateful=False, on_error="skip")
