"""Tables that grow: appends, replaced partitions, each input once, and bounded files."""

from __future__ import annotations

import json
import os
import shutil
import tarfile
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import command, files_in, succeeds
from test_examples import example, write_json

pytestmark = pytest.mark.one_version
FORMATS = ["parquet", "csv", "json"]


def add(table: str, rows: Any, format_: str = "parquet", **options: Any) -> gm.Result:
    return getattr(gm.from_list(rows), f"write_{format_}")(table, **{"append": "replace_partitions" not in options, **options})


def content(folder: str) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in files_in(folder)}


def numbers(data: gm.Dataset[Any]) -> list[int]:
    return sorted(int(row["n"]) for row in data)


@pytest.mark.parametrize("format_", FORMATS)
def test_days_are_added_and_replaced(place: str, format_: str) -> None:
    table, by_day = f"{place}/table", {"partition_by": "day", "compress": "gzip"}
    assert add(table, [], format_, **by_day).output.collect() == []
    add(table, [{"day": 1, "n": 1}, {"day": 2, "n": 2}], format_, **by_day)
    add(table, [], format_, **by_day)
    assert numbers(add(table, [{"day": 2, "n": 3}, {"day": 3, "n": 4}], format_, **by_day).output) == [1, 2, 3, 4]
    assert numbers(add(table, [{"day": 2, "n": 5}], format_, replace_partitions=True, **by_day).output) == [1, 4, 5]
    assert sorted(path.parent.name for path in files_in(table)) == ["day=1", "day=2", "day=3", "table"]


def test_lines_are_added_in_order_and_replaced_by_key(place: str) -> None:
    gm.from_list(["z"]).write_text(f"{place}/lines")
    assert [add(f"{place}/lines", [line], "text").output.collect() for line in "ya"][-1] == ["z", "y", "a"]
    add(f"{place}/keys", [("a", "1"), ("b", "2")], "text", partition_by="key")
    assert add(f"{place}/keys", [("a", "3")], "text", partition_by="key", replace_partitions=True).output.collect() == ["3", "2"]


def test_a_table_keeps_its_types_and_gains_columns(place: str) -> None:
    table = f"{place}/table"
    first = {"n": 1, "price": 1.5, "note": "a", "tags": ["a"], "at": {"x": 1}, "cost": Decimal("1.25"), "later": None}
    gm.from_list([first]).write_parquet(table)
    schema = pq.read_schema(f"{table}/part-00000.parquet")
    add(table, [{"cost": Decimal("2.5"), "tags": [], "note": None, "price": 2, "n": 2}])
    add(table, pa.table({"n": pa.array([3], pa.int8()), "note": pa.array(["b"], pa.large_string())}))
    assert [pq.read_schema(path) for path in Path(table).glob("part-*")] == [schema] * 3
    rows = add(table, [{"n": 4, "new": date(2027, 1, 1), "at": {"y": "z"}, "later": True}], new_columns=True).output.collect()
    assert rows[1] == {**dict.fromkeys(first), "n": 2, "price": 2.0, "tags": [], "cost": Decimal("2.50"), "new": None}
    assert rows[3] == {**dict.fromkeys(first), "n": 4, "new": date(2027, 1, 1), "at": {"x": None, "y": "z"}, "later": True}
    with pytest.raises(gm.JobError, match="column (new|later)"):
        add(table, [{"n": 5, "new": "soon", "later": 1}])


@pytest.mark.parametrize(
    "row, options, why",
    [
        ({"day": 1.5}, {}, "column day names its folders"),
        ({"n": "one"}, {}, "column n "),
        ({"day": "monday"}, {}, "column day "),
        ({"at": {"x": 0.5}}, {}, "column at.x has floats, and an integer that a float cannot hold"),
        ({}, {"format_": "csv"}, "it has parquet partitioned by day, but the job writes csv partitioned by day"),
        ({}, {"partition_by": None}, "but the job writes parquet without partitions"),
        ({"day": 7}, {}, "its folder day=7 is the output of another job"),
    ],
)
def test_what_does_not_fit_changes_nothing(place: str, row: dict[str, Any], options: dict[str, Any], why: str) -> None:
    table, first = f"{place}/table", {"day": 1, "n": 1, "at": {"x": 2**53 + 1}}
    add(table, [first], partition_by="day")
    gm.from_list([{"n": 7}]).write_parquet(f"{table}/day=7")
    before = content(place)
    with pytest.raises(gm.JobError, match=why):
        add(table, [{**first, **row}], **{"partition_by": "day", **options})
    assert content(place) == before


def test_messages_name_the_choices(place: str) -> None:
    add(f"{place}/table", [{"day": 1, "n": 1}], partition_by="day")
    with pytest.raises(gm.OutputExistsError, match="overwrite=True to replace all of it, append=True .* replace_partitions=True"):
        gm.from_list([1]).write_parquet(f"{place}/table")
    with pytest.raises(gm.OutputExistsError, match="to replace a partition.*replace_partitions=True"):
        gm.from_list([1]).write_parquet(f"{place}/table/day=1", overwrite=True)
    with pytest.raises(gm.JobError, match="it is not the output of a job"):
        add(place, [1])


def test_each_input_is_added_once(place: str) -> None:
    logs, table = f"{place}/logs", f"{place}/table"
    os.mkdir(logs)
    for night, days in enumerate([[1, 2], [], [2, 3], []]):
        for day in days:
            write_json(f"{logs}/{night}-{day}.json", [{"day": day, "n": 10 * night + day}])
        before = content(table)
        example("nightly.py", logs, table)
        assert (content(table) == before) == (not days)
    Path(logs, "empty.json").touch()
    example("nightly.py", logs, table)
    assert numbers(gm.read_parquet(table)) == [1, 2, 22, 23]
    write_json(f"{logs}/empty.json", [{"day": 4, "n": 4}])
    example("nightly.py", logs, table)
    assert numbers(gm.read_parquet(table)) == [1, 2, 4, 22, 23]
    write_json(f"{logs}/empty.json", [{"day": 4, "n": 5}])
    with pytest.raises(gm.JobError, match="logs/empty.json has changed since it was added"):
        example("nightly.py", logs, table)


def test_only_the_chosen_sources_grow(place: str) -> None:
    for name in "ab":
        os.mkdir(f"{place}/{name}")
        write_json(f"{place}/{name}/0", [{"key": 1, "n": ord(name)}])
    for night in (1, 2):
        write_json(f"{place}/a/{night}", [{"key": 1, "n": night}, {"key": 1, "n": "bad"}])
        new = gm.read_json(f"{place}/a").union(gm.read_json(f"{place}/b"))
        # A second source over the same folder is not in `only_new`, so it reads old files too.
        known = gm.read_json(f"{place}/a").map(lambda row: (row["key"], 1)).sum_by_key()
        joined = new.map(lambda row: (row["key"], row["n"] + 0), on_error="skip").join(known).map(lambda pair: pair[1])
        result = joined.write_json(f"{place}/table", ["n", "known"], append=True, only_new=new)
        assert (result.bad_records, result.skipped.count(), gm.read_skipped(f"{place}/table").count()) == (1, 1, night)
    assert sorted(tuple(row.values()) for row in result.output) == [(1, 3), (2, 5), (97, 3), (98, 3)]


def test_wrong_options_are_refused_before_the_job() -> None:
    write_json("in", [1])
    files = gm.read_json("in")
    for data, options, why in [
        (files, {"append": True, "overwrite": True}, "either overwrite or append"),
        (files, {"replace_partitions": True}, "needs partition_by"),
        (files, {"only_new": True}, "needs append"),
        (files, {"append": True, "changed": "redo"}, "changed needs only_new"),
        (files, {"append": True, "only_new": True, "moved": "yes"}, "moved takes True or False"),
        (files, {"max_file_rows": 0}, "max_file_rows"),
        (files, {"apend": True}, "no option 'apend'"),
        (files, {"append": True, "only_new": "in"}, "takes True"),
        (files, {"append": True, "only_new": gm.read_json("in")}, "files that this job reads"),
        (gm.from_list([1]), {"append": True, "only_new": True}, "files that this job reads"),
        (files.union(gm.read_json("in")), {"append": True, "only_new": True}, "several sources"),
        (files.map(str).cache(), {"append": True, "only_new": True}, "cannot have cache"),
    ]:
        with pytest.raises((TypeError, ValueError), match=why):
            data.write_json("out", **options)
    assert os.listdir() == ["in"]


def test_the_command_line_adds_too(store: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(store)
    os.makedirs(logs := f"ann/{tmp_path.name}/logs")
    for night, text in enumerate(["b\n", "a\n", None]):
        if text:
            Path(logs, str(night)).write_text(text)
        succeeds("run", "sort", f"./{logs}" if night else logs, "-o", f"{logs}-run", "--append", "--only-new")
        job = succeeds("submit", "sort", logs, "-o", f"{logs}-submit", "--append", "--only-new", "--context=test", "--json")
    assert succeeds("cat", f"{logs}-run") == succeeds("job", "result", json.loads(job)["job"], "--context=test") == "b\na\n"
    succeeds("run", "sort", logs, "-o", f"{logs}-nest/table", "--append")
    for words, code, why in [
        (f"{logs} -o {logs}-submit --append --only-new", 1, "fill it either on a cluster or without one"),
        (f"{logs} -o {logs}-run --append --only-new=other", 2, "no input of this name"),
        (f"- -o {logs}-run --append --only-new", 2, "can be read only once"),
        (f"ann/{tmp_path.name} -o {logs}-run --append", 1, "is the output of a job, among other input"),
        (f"{logs}-nest -o {logs}-nest/table --append", 2, "which the job would add to"),
        (f"{logs} -o {logs}-new --replace-partitions", 1, "needs --partition-by"),
        (f"{logs} --append", 2, "needs an output folder"),
    ]:
        done = command("run", "sort", *words.split())
        assert done.returncode == code and why in done.stderr, done.stderr
    assert not os.path.exists(f"{logs}-new")


def test_csv_keeps_the_order_of_its_columns() -> None:
    gm.from_list([{"a": 1, "b": 2}]).write_csv("table", compress="zstd")
    for row in {"b": 4, "a": 3}, {"c": 6, "b": 5}:
        add("table", [row], "csv", new_columns=["c"])
    assert succeeds("cat", "table") == "a,b,c\n1,2,\n3,4,\n,5,6\n"


def test_readers_see_one_version_after_a_writer_has_died(place: str) -> None:
    table, copy = f"{place}/table", f"{place}/copy"
    gm.from_list([{"day": day, "n": day} for day in (1, 2)]).write_parquet(table, partition_by="day")
    shutil.copytree(table, copy)
    add(copy, [{"day": 2, "n": 20}, {"day": 3, "n": 30}], partition_by="day", replace_partitions=True)
    # All parts are there: first before the manifest is replaced, and then after it.
    shutil.copytree(copy, table, dirs_exist_ok=True, ignore=shutil.ignore_patterns("_SUCCESS"))
    for wanted in [1, 2], [1, 20, 30]:
        assert numbers(gm.read_parquet(table)) == numbers(gm.read_parquet(f"{table}/*/*.parquet")) == wanted
        assert numbers(gm.read_parquet(f"{table}/day=2")) == wanted[1:2]
        shutil.copy(f"{copy}/_SUCCESS", table)
    shutil.rmtree(f"{table}/day=1")
    assert numbers(gm.read_parquet(table)) == [20, 30]


@pytest.mark.parametrize("version", [1, 4])
def test_outputs_of_earlier_releases_take_more(version: int) -> None:
    with tarfile.open(Path(__file__).parents[2] / f"tests/it/cluster/released/{version}.tar.gz") as sample:
        sample.extractall()
    for table in ["1/local-words", "1/files/out/words"] if version == 1 else ["4/local-by-day", "4/files/out/by-day"]:
        old = (gm.read_text if version == 1 else gm.read_parquet)(table).collect()
        grown = add(table, old, "text") if version == 1 else add(table, old, partition_by="day")
        assert old and sorted(map(str, grown.output)) == sorted(map(str, old * 2))
        assert len(succeeds("cat", table).splitlines()) == 2 * len(old)


@pytest.mark.parametrize("format_", FORMATS)
@pytest.mark.parametrize("is_table", [False, True])
def test_files_are_bounded(place: str, format_: str, is_table: bool) -> None:
    rows = [{"n": n, "odd": n % 2, "text": os.urandom(40).hex()} for n in range(5000)]
    write = getattr(gm.from_list(pa.Table.from_pylist(rows) if is_table else rows), f"write_{format_}")
    assert [int(row["n"]) for row in write(f"{place}/rows", parts=1, max_file_rows=1200).output] == list(range(5000))
    assert [part["records"] for part in json.loads(Path(place, "rows/_SUCCESS").read_text())["parts"]] == [1200] * 4 + [200]
    assert numbers(write(f"{place}/size", parts=1, partition_by="odd", max_file_size="64KiB", append=True).output) == list(range(5000))
    sizes = [path.stat().st_size for path in sorted(Path(place, "size/odd=1").iterdir())]
    assert len(sizes) > 2 and min(sizes[:-1]) > 50 << 10 and max(sizes) <= (70 if format_ == "parquet" else 64) << 10


def test_a_lookup_table_never_counts_as_added() -> None:
    os.mkdir("logs")
    write_json("logs/1", [{"n": 1, "user": "ann"}])
    Path("users.csv").write_text("user,city\nann,Oslo\n")
    events = gm.read_json("logs")
    users = gm.read_csv("users.csv")
    cached = gm.read_json("logs").cache()
    cached.count()

    for joined in (
        events.join(users, on="user"),
        users.right_join(events, on="user").drop("city"),
        cached.join(users, on="user"),
        users.join(cached, on="user"),
        gm.from_list([{"n": 1, "user": "ann"}]).left_join(users, on="user"),
    ):
        for only_new in (joined, True):
            with pytest.raises(ValueError, match="several sources"):
                joined.write_parquet("table", append=True, only_new=only_new)

    for n in (1, 2):
        write_json(f"logs/{n}", [{"n": n, "user": "ann"}])
        named = users.join(events, on="user").write_parquet("table", append=True, only_new=events)
        listed = events.join(gm.from_list([{"user": "ann"}]), on="user").write_parquet("other", append=True, only_new=True)
    assert numbers(named.output) == numbers(listed.output) == [1, 2]


def test_the_command_line_records_no_file_whose_rows_it_would_miss() -> None:
    Path("in").write_text("a\nb\n")
    Path("job.py").write_text("def map(line):\n    yield line, 1\n")
    Path("join.py").write_text("inputs = ['a', 'b']\nsteps = [step(map=lambda _, line: [(line, 1)], join=lambda key, a, b: [(key, a)])]\n")
    for arguments, message in [
        (["job.py", "in", "--limit=1"], "--limit leaves unread"),
        (["join.py", "--input=a=in", "--input=b=in"], "name those that grow"),
    ]:
        done = command("run", "python", *arguments, "--output=table", "--append", "--only-new")
        assert done.returncode == 2 and message in done.stderr
        assert not os.path.exists("table")
