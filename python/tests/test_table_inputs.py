"""Which files a table has had: renamed, compressed and rotated ones, those that two paths match, and deleted ones."""

from __future__ import annotations

import bz2
import gzip
import json
import lzma
import os
import shutil
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pyarrow.fs
import pytest
from conftest import chance_for, succeeds
from servers import needs_minio
from test_nights import bucket

pytestmark = pytest.mark.one_version
CODECS: dict[str, Callable[[bytes], bytes]] = {".gz": gzip.compress, ".bz2": bz2.compress, ".xz": lzma.compress}


def lines(*ids: int) -> bytes:
    return "".join(json.dumps({"id": id_}) + "\n" for id_ in ids).encode()


def write(path: str, data: bytes) -> Path:
    file = Path(path)
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(CODECS.get(file.suffix, bytes)(data))
    return file


def night(home: str = ".", inputs: Any = None, **options: Any) -> list[int]:
    mode = {} if "overwrite" in options else {"append": True}
    rows = gm.read_json(inputs or f"{home}/logs")
    return ids(rows.write_parquet(f"{home}/table", only_new=True, **mode, **options).output)


def ids(rows: gm.Dataset[Any]) -> list[int]:
    return sorted(row["id"] for row in rows)


@pytest.mark.slow
def test_rotated_logs_are_added_once(place: str) -> None:
    """As logrotate does it with `rotate 2` and `delaycompress`."""
    log = f"{place}/logs/events.jsonl"
    for day in range(4):
        if day > 1:
            write(f"{log}.2.gz", Path(f"{log}.1").read_bytes())
        if day > 0:
            os.rename(log, f"{log}.1")
        write(log, lines(day))
        assert night(place) == list(range(day + 1))

    with pytest.raises(gm.JobError, match=r"lose the rows of its input .*events\.jsonl\.2\.gz, which is gone"):
        night(place, overwrite=True)
    assert night(place, overwrite=True, deleted="drop") == [1, 2, 3]


@pytest.mark.slow
def test_random_renames_never_change_the_rows() -> None:
    chance = chance_for("renames")
    names = [f"logs/{folder}{name}.json{codec}" for folder in ("", "old/") for name in "abc" for codec in ["", *CODECS]]
    files: dict[str, bytes] = {}
    for day in range(8):
        # Each file goes to a name that another may just have left.
        files = dict(zip(chance.sample(names, day + 1), [*files.values(), lines(day, day)]))
        shutil.rmtree("logs", ignore_errors=True)
        for name, data in files.items():
            write(name, data)
        assert night(moved=True) == sorted(2 * list(range(day + 1)))


def test_equal_bytes_are_data_while_the_first_file_is_there() -> None:
    first = write("logs/a.json", lines(1))
    write("logs/empty.json", b"")
    write("logs/d.json.gz", b"")
    night()
    shutil.copy2(first, "logs/b.json")
    os.rename("logs/empty.json", "logs/c.json")
    assert night(inputs="logs/[bc].json") == [1, 1]

    write("logs/c.json", lines(2))
    write("logs/d.json.gz", lines(3))
    write("logs/a.json.gz", lines(1))
    assert night() == [1, 1, 2, 3]
    first.unlink()
    assert night() == [1, 1, 2, 3]


@pytest.mark.parametrize(("moved", "wanted"), [(True, [1]), (False, [1, 1])])
def test_a_later_file_that_equals_a_deleted_one_needs_an_answer(moved: bool, wanted: list[int]) -> None:
    write("logs/monday.json", lines(1))
    night()
    os.remove("logs/monday.json")
    write("logs/tuesday.json", lines(1))
    with pytest.raises(gm.JobError, match=r"tuesday\.json looks like its input .*monday\.json.*moved=True"):
        night()
    assert night(moved=moved) == wanted


def test_a_log_that_grew_before_it_was_renamed_has_changed() -> None:
    write("logs/events.json", lines(1, 2))
    night()
    os.remove("logs/events.json")
    write("logs/events.json.1.gz", lines(1, 2, 3))
    with pytest.raises(gm.JobError, match=r"events\.json\.1\.gz has changed"):
        night()
    assert night(changed="redo") == [1, 2, 3]


def test_a_correction_of_equal_size_and_time_is_noticed(place: str) -> None:
    before = write(f"{place}/logs/a.json", lines(1)).stat()
    night(place)
    os.utime(write(f"{place}/logs/a.json", lines(2)), ns=(before.st_atime_ns, before.st_mtime_ns))
    assert night(place, changed="redo") == [2]


def test_a_file_that_two_paths_match_is_read_once(place: str) -> None:
    logs = f"{place}/logs"
    write(f"{logs}/a.json", lines(1))
    assert ids(gm.read_json([logs, f"{logs}/a.json", f"{logs}/*.json"])) == [1]
    assert ids(gm.read_json([logs, logs])) == [1, 1]
    assert night(place, [logs, logs]) == [1]


def test_links_and_other_spellings_match_the_same_files() -> None:
    write("logs/a.json", lines(1))
    os.symlink("logs", "link")
    os.symlink("logs/a.json", "latest.json")
    assert succeeds("run", "sort", "latest.json", "logs", "./logs/a.json", "link/", os.path.abspath("logs")) == lines(1).decode()


@pytest.mark.slow
def test_an_output_without_a_record_of_its_inputs_needs_an_answer(place: str) -> None:
    first = write(f"{place}/logs/a.json", lines(1))
    gm.read_json(f"{place}/logs").write_parquet(f"{place}/table")
    write(f"{place}/logs/b.json", lines(2))
    with pytest.raises(gm.JobError, match=r"may already have those of .*a\.json.*already_added=True"):
        night(place)
    assert night(place, str(first), already_added=True) == [1]
    assert night(place) == [1, 2]

    forgotten = write(f"{place}/logs/c.json", lines(3))
    gm.read_json(str(forgotten)).write_parquet(f"{place}/table", append=True)
    with pytest.raises(gm.JobError, match=r"c\.json, and has not recorded that file"):
        night(place)
    assert night(place, changed="accept") == [1, 2, 3]


def test_rows_from_elsewhere_may_begin_a_table() -> None:
    gm.from_list([{"id": 0}]).write_parquet("table")
    write("logs/a.json", lines(1))
    assert night(already_added=False) == [0, 1]


def test_a_rebuild_may_leave_out_files_that_exist_or_whose_rows_were_dropped() -> None:
    for id_ in (1, 2, 3):
        write(f"logs/{id_}.json", json.dumps({"id": id_, "day": id_}).encode())
        night(partition_by="day")
    gm.Table("table").drop_partitions("day=1")
    os.remove("logs/1.json")
    assert night(inputs="logs/3.json", partition_by="day", overwrite=True) == [3]


@pytest.mark.slow
@needs_minio
def test_inputs_in_a_bucket(monkeypatch: pytest.MonkeyPatch) -> None:
    with bucket(monkeypatch):
        store = pyarrow.fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"])

        def put(name: str, id_: int) -> None:
            # pyarrow compresses by the extension.
            with store.open_output_stream(f"lake/logs/{name}") as file:
                file.write(lines(id_))

        put("events.json", 1)
        put("monday.json", 2)
        assert night("s3://lake", ["s3://lake/logs", "s3://lake/logs/events.json"]) == [1, 2]
        put("events.json.1.gz", 1)
        put("events.json", 3)
        store.move("lake/logs/monday.json", "lake/logs/done/monday.json")
        assert night("s3://lake") == [1, 2, 3]

        put("copy.json", 3)
        assert night("s3://lake", "s3://lake/logs/copy*") == [1, 2, 3, 3]
        store.delete_file("lake/logs/done/monday.json")
        with pytest.raises(gm.JobError, match=r"done/monday\.json, which is gone"):
            night("s3://lake", overwrite=True)
