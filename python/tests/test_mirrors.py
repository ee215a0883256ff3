"""A mirror equals what a job over today's files would write, and reads no more than it must."""

from __future__ import annotations

import json
import os
import shutil
import sqlite3
import sys
from pathlib import Path
from typing import Any, Callable, Dict, Iterator

import cloudpickle
import gristmill as gm
import pyarrow as pa
import pytest

pytestmark = pytest.mark.one_version
# Workers cannot import this module.
cloudpickle.register_pickle_by_value(sys.modules[__name__])

Row = Dict[str, Any]


def put(home: str = ".", **texts: str) -> None:
    os.makedirs(f"{home}/docs", exist_ok=True)
    for name, text in texts.items():
        Path(f"{home}/docs/{name}").write_text(text)


def words_of(file: Row) -> Row:
    gm.counter("files", "read")
    return {"name": os.path.basename(file["path"]), "word": file["bytes"].decode().split()}


def words(home: str = ".") -> gm.Dataset[Row]:
    return gm.read_files(f"{home}/docs").map(words_of).explode("word")


def files_read(result: gm.Result) -> int:
    return result.counters.get("files:read", 0)


def pairs(result: gm.Result) -> list[str]:
    return sorted(f"{row['name']} {row['word']}" for row in result.output)


def test_only_new_and_edited_files_are_read(place: str) -> None:
    def update() -> gm.Result:
        return words(place).write_parquet(f"{place}/index", mirror=True)

    put(place, a="rye oats", b="spelt", c="malt", d="corn", e="bran")
    assert files_read(update()) == 5
    assert files_read(update()) == 0

    put(place, a="rye wheat", f="rice")
    os.remove(f"{place}/docs/b")
    os.rename(f"{place}/docs/c", f"{place}/docs/g")
    os.utime(f"{place}/docs/d", (1, 1))
    result = update()
    assert pairs(result) == ["a rye", "a wheat", "d corn", "e bran", "f rice", "g malt"]
    assert files_read(result) == 3

    os.remove(f"{place}/docs/e")
    assert pairs(update()) == ["a rye", "a wheat", "d corn", "f rice", "g malt"]
    assert [commit["action"] for commit in gm.Table(f"{place}/index").state().commits][1:] == ["redo", "redo"]


@pytest.mark.all_cases
@pytest.mark.parametrize("writer", ["parquet", "json", "csv", "text"])
def test_a_file_may_be_empty_or_become_so(writer: str) -> None:
    def update() -> list[str]:
        sizes = gm.read_files("docs").map(lambda file: f"{file['path']} {len(file['bytes'])}").filter(lambda text: "9" not in text)
        output = getattr(sizes, f"write_{writer}")("index", mirror=True).output
        return sorted(row if writer == "text" else row["value"] for row in output)

    put(a="", b="rye", c="oats", d="")
    assert update() == ["docs/a 0", "docs/b 3", "docs/c 4", "docs/d 0"]
    put(a="corn", b="", c="123456789")
    assert update() == ["docs/a 4", "docs/b 0", "docs/d 0"]


def test_an_edit_of_the_script_makes_all_rows_again(place: str) -> None:
    def update(suffix: str) -> gm.Result:
        rows = words(place).map(lambda row: {"name": row["name"], "word": row["word"] + suffix})
        return rows.write_json(f"{place}/index", mirror=True)

    put(place, a="rye", b="oats")
    update("?")
    assert pairs(update("!")) == ["a rye!", "b oats!"]
    assert files_read(update("!")) == 0


def test_a_file_that_a_function_uses_counts_as_script() -> None:
    def update(**options: Any) -> list[str]:
        rows = words().with_column("word", lambda row: row["word"] + Path("suffix").read_text(), **options)
        return pairs(rows.write_json("index", mirror=True))

    put(a="rye")
    for suffix in "?!":
        Path("suffix").write_text(suffix)
        assert update(depends_on="suffix") == [f"a rye{suffix}"]

    with gm.local(checkpoint="kept"):
        for suffix in ".,;":
            Path("suffix").write_text(suffix)
            assert update() == [f"a rye{suffix}"]


@pytest.mark.parametrize("source", ["file", "list"])
def test_a_change_of_a_joined_table_changes_all_rows(place: str, source: str) -> None:
    def update(**prices: int) -> tuple[list[tuple[str, int]], int]:
        rows = [{"word": word, "price": price} for word, price in prices.items()]
        Path(f"{place}/prices.json").write_text("".join(json.dumps(row) + "\n" for row in rows))
        table = gm.read_json(f"{place}/prices.json") if source == "file" else gm.from_list(rows)
        result = words(place).join(table, on="word").write_parquet(f"{place}/index", mirror=True)
        return sorted((row["name"], row["price"]) for row in result.output), files_read(result)

    put(place, a="rye", b="oats")
    assert update(rye=1, oats=2) == ([("a", 1), ("b", 2)], 2)
    put(place, c="rye")
    assert update(rye=1, oats=2) == ([("a", 1), ("b", 2), ("c", 1)], 1)
    assert update(rye=3, oats=2) == ([("a", 3), ("b", 2), ("c", 3)], 3)
    os.remove(f"{place}/docs/a")
    assert update(rye=3, oats=2)[0] == [("b", 2), ("c", 3)]


MIXING: dict[str, Callable[[gm.Dataset[Row]], gm.Dataset[Any]]] = {
    "a total": lambda rows: rows.group_by("word").agg(n="count"),
    "distinct": lambda rows: rows.distinct("word"),
    "a sort": lambda rows: rows.sort_by("word"),
    "a union with other records": lambda rows: rows.union(gm.from_list([{"name": "z", "word": "salt"}])),
    "this join": lambda rows: rows.join(gm.from_list([{"word": "salt"}, {"word": "malt"}]), on="word", how="full"),
}


@pytest.mark.all_cases
@pytest.mark.parametrize("name", MIXING)
def test_a_plan_that_mixes_inputs_is_computed_anew(name: str, capfd: pytest.CaptureFixture[str]) -> None:
    put(a="rye oats", b="rye", c="corn")
    for texts in ({}, {"d": "rye malt"}, {"a": "bran"}):
        put(**texts)
        result = MIXING[name](words()).write_json("index", mirror=True)
        assert result.output.collect() == MIXING[name](words()).write_json("whole", overwrite=True).output.collect()
        assert f"the mirror has {name}, so" in capfd.readouterr().err
    assert files_read(MIXING[name](words()).write_json("index", mirror=True)) == 0


def test_a_vanished_mount_is_no_deletion(place: str) -> None:
    def update(**options: Any) -> list[str]:
        return pairs(words(place).write_parquet(f"{place}/index", mirror=True, **options))

    put(place, a="rye", b="oats", c="corn")
    update()
    for name in "abc":
        os.rename(f"{place}/docs/{name}", f"{place}/docs/{name}2")
    assert update() == ["a2 rye", "b2 oats", "c2 corn"]

    for name in ("a2", "b2", "c2"):
        os.remove(f"{place}/docs/{name}")
    with pytest.raises(gm.JobError, match=r'lose the rows of 3 of its 3 inputs.*deleted="drop"'):
        update()
    assert gm.Table(f"{place}/index").state().rows == 3
    assert update(deleted="drop") == []

    put(place, d="malt")
    assert update() == ["d malt"]


def test_rows_of_other_jobs_are_replaced_only_on_request() -> None:
    put(a="rye")
    other = gm.from_list([{"name": "z", "word": "salt"}])
    for options in ({}, {"append": True}):
        other.write_parquet("index", **options)
        with pytest.raises(gm.JobError, match=r"it is no mirror.*overwrite=True once"):
            words().write_parquet("index", mirror=True)
        assert pairs(words().write_parquet("index", mirror=True, overwrite=True)) == ["a rye"]
        assert files_read(words().write_parquet("index", mirror=True)) == 0


def test_skipped_records_are_tried_again() -> None:
    def ask(file: Row) -> Row:
        if file["bytes"] == b"oats" and os.path.exists("outage"):
            raise OSError("no answer")
        return words_of(file)

    def update() -> gm.Result:
        return gm.read_files("docs").map(ask, on_error="skip").explode("word").write_json("index", mirror=True)

    put(a="rye", b="oats", c="corn")
    Path("outage").touch()
    assert pairs(update()) == pairs(update()) == ["a rye", "c corn"]
    os.remove("outage")
    result = update()
    assert (pairs(result), files_read(result)) == (["a rye", "b oats", "c corn"], 1)
    assert not os.path.exists("index/_bad")


def test_a_moved_project_reads_nothing_again(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    put("old", a="rye", b="oats")
    monkeypatch.chdir("old")
    words().write_json("index", mirror=True)
    shutil.move(tmp_path / "old", tmp_path / "new")
    monkeypatch.chdir(tmp_path / "new")
    result = words().write_json("index", mirror=True)
    assert (pairs(result), files_read(result)) == (["a rye", "b oats"], 0)


def test_a_mirror_follows_a_mirror_through_a_compaction(place: str) -> None:
    def update() -> list[str]:
        words(place).write_parquet(f"{place}/index", mirror=True, partition_by="word")
        return pairs(gm.read_parquet(f"{place}/index").write_json(f"{place}/copy", mirror=True))

    put(place, a="rye", b="oats")
    update()
    put(place, c="rye")
    update()
    gm.Table(f"{place}/index").compact()
    os.remove(f"{place}/docs/a")
    assert update() == ["b oats", "c rye"]


def test_what_a_mirror_cannot_follow_is_refused() -> None:
    put(a="rye")
    for rows in (gm.from_list([1]), words().limit(1)):
        with pytest.raises(ValueError, match="a mirror needs files"):
            rows.write_json("index", mirror=True)
    with pytest.raises(ValueError, match="a mirror takes no option append"):
        words().write_json("index", mirror=True, append=True)


class Index(gm.Sink):
    """A database with a key, which applies each batch at once."""

    def __init__(self, dies: bool = False) -> None:
        self.dies = dies

    def execute(self, query: str, batches: Iterator[list[Row]]) -> int:
        with sqlite3.connect("index.db", timeout=60) as database:
            database.execute("create table if not exists words (name primary key, word)")
            return sum(database.executemany(query, rows) and len(rows) for rows in batches)

    def write(self, batches: Iterator[list[Row]]) -> int:
        return self.execute("insert or replace into words values (:name, :word)", batches)

    def remove(self, batches: Iterator[list[Row]]) -> int:
        return -self.execute("delete from words where name = :name", batches)

    def commit(self, receipts: list[int]) -> tuple[int, int]:
        if self.dies:
            raise KeyboardInterrupt
        return sum(n for n in receipts if n > 0), -sum(n for n in receipts if n < 0)


def in_database() -> dict[str, str]:
    with sqlite3.connect("index.db") as database:
        return dict(database.execute("select * from words"))


@pytest.mark.slow
def test_a_sink_is_told_which_rows_to_add_and_to_remove() -> None:
    put(a="rye", b="oats", c="corn")
    assert words().write_to(Index(), mirror="state") == (3, 0)
    assert words().write_to(Index(), mirror="state") is None

    put(a="malt", d="bran")
    os.remove("docs/b")
    assert words().write_to(Index(), mirror="state") == (2, 2)
    assert in_database() == {"a": "malt", "c": "corn", "d": "bran"}

    # The sink gets a row that is gone again before its delivery is recorded.
    put(e="rice")
    with pytest.raises(KeyboardInterrupt):
        words().write_to(Index(dies=True), mirror="state")
    os.remove("docs/e")
    words().write_to(Index(), mirror="state")
    assert in_database() == {"a": "malt", "c": "corn", "d": "bran"}

    edited = words().with_column("word", lambda row: row["word"].replace("corn", "maize"))
    assert edited.write_to(Index(), mirror="state", schema=pa.schema({"name": "string", "word": "string"})) == (1, 1)


def test_a_file_may_move_to_the_other_side_of_a_union() -> None:
    def update(left: str, right: str) -> list[str]:
        sides = [gm.read_text([f"docs/{name}" for name in names]) for names in (left, right)]
        rows = sides[0].map(str.lower).union(sides[1].map(str.upper))
        return sorted(rows.write_text("index", mirror=True).output)

    put(a="a", b="b", c="c", d="d")
    assert update("ab", "cd") == ["C", "D", "a", "b"]
    assert update("ac", "bd") == ["B", "D", "a", "c"]

    with pytest.raises(ValueError, match="listed twice"):
        update("aa", "bd")


def test_a_renamed_folder_of_a_lookup_counts_as_a_change() -> None:
    def update() -> list[str]:
        labels = gm.read_files("labels/*/*").map(lambda file: {"word": "oats", "label": file["path"].split("/")[1]})
        return [row["label"] for row in words().join(labels, on="word").write_json("index", mirror=True).output]

    put(a="oats")
    os.makedirs("labels/old")
    Path("labels/old/oats").write_text("a grain")
    assert update() == ["old"]
    os.rename("labels/old", "labels/new")
    assert update() == ["new"]


def test_a_type_that_only_earlier_rows_had_names_the_way_out() -> None:
    put(a='{"n": null}', b='{"n": "five"}')
    gm.read_json("docs").write_parquet("index", mirror=True)
    put(b='{"n": 5}')
    with pytest.raises(gm.DataError, match="once with overwrite=True"):
        gm.read_json("docs").write_parquet("index", mirror=True)
    result = gm.read_json("docs").write_parquet("index", mirror=True, overwrite=True)
    assert {row["n"] for row in result.output} == {None, 5}
