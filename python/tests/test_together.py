"""Several outputs from one pass: common functions run once, and a rerun completes the set."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any, Dict

import cloudpickle
import gristmill as gm
import pyarrow.dataset
import pytest
from gristmill._dataset import together

pytestmark = pytest.mark.one_version
# Workers cannot import this module.
cloudpickle.register_pickle_by_value(sys.modules[__name__])

Row = Dict[str, Any]
MODES = {"new": {}, "overwrite": {"overwrite": True}, "append": {"append": True}}
MODES.update(only_new={"append": True, "only_new": True}, mirror={"mirror": True})


def arrive(home: str, night: int) -> None:
    os.makedirs(f"{home}/logs", exist_ok=True)
    Path(f"{home}/logs/{night}.json").write_text("".join(json.dumps({"n": 100 * night + n}) + "\n" for n in range(40)))


def toss(row: Row) -> bool:
    """If it ran twice, some rows would be in both outputs or in neither."""
    return os.urandom(1) < b"\x80"


def split(home: str, fails: bool = False, source: str = "logs", **options: Any) -> list[gm.Result]:
    rows = gm.read_json(f"{home}/{source}").with_column("is_kept", toss)
    divisor = 0 if fails else 1
    with gm.together():
        kept = rows.filter(lambda row: row["is_kept"]).write_parquet(f"{home}/kept", **options)
        rejected = rows.filter(lambda row: not row["is_kept"] / divisor).write_json(f"{home}/rejected", **options)
    return [kept, rejected]


def numbers(results: list[gm.Result]) -> list[int]:
    return sorted(row["n"] for result in results for row in result.output)


@pytest.mark.parametrize("mode", MODES)
def test_a_common_function_is_called_once_for_each_row(place: str, mode: str) -> None:
    arrive(place, 0)
    assert numbers(split(place, **MODES[mode])) == list(range(40))


@pytest.mark.parametrize("mode", ["new", "overwrite", "append"])
def test_a_rerun_completes_the_set(place: str, mode: str) -> None:
    arrive(place, 0)
    for _ in range(2):
        with pytest.raises(ZeroDivisionError):
            split(place, fails=True, **MODES[mode])
    assert not os.path.exists(f"{place}/rejected")
    assert numbers(split(place, **MODES[mode])) == list(range(40))


@pytest.mark.parametrize("mode", ["only_new", "mirror"])
def test_tables_that_record_their_inputs_catch_up_through_the_checkpoint(mode: str) -> None:
    with gm.local(checkpoint="calls"):
        arrive(".", 0)
        split(".", **MODES[mode])
        arrive(".", 1)
        with pytest.raises(ZeroDivisionError):
            split(".", fails=True, **MODES[mode])
        assert numbers(split(".", **MODES[mode])) == [*range(40), *range(100, 140)]


def test_a_complete_set_is_left_alone() -> None:
    arrive(".", 0)
    split(".")
    with pytest.raises(gm.OutputExistsError, match="kept exists"):
        split(".")


def test_only_the_rows_of_an_incomplete_run_are_replaced(monkeypatch: pytest.MonkeyPatch) -> None:
    def die(*_: object) -> None:
        raise KeyboardInterrupt

    arrive(".", 0)
    arrive(".", 1)
    split(".", source="logs/0.json", append=True)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(together, "add_mark", die)
        split(".", source="logs/0.json", append=True)

    split(".", source="logs/1.json", append=True)
    gm.Table("kept").compact()
    assert numbers(split(".", source="logs/0.json", append=True)) == sorted([*range(40), *range(40), *range(100, 140)])


def test_deleting_one_table_takes_no_rows_from_the_other() -> None:
    arrive(".", 0)
    first, _ = split(".", append=True)
    os.rename("rejected", "inspected")
    second, _ = split(".", append=True)
    assert second.output.count() == first.rows + second.rows


def test_a_run_that_another_has_replaced_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    def overtaken(*arguments: Any) -> None:
        monkeypatch.setattr(together, "add_mark", add_mark)
        split(".", append=True)
        add_mark(*arguments)

    add_mark = together.add_mark
    monkeypatch.setattr(together, "add_mark", overtaken)
    arrive(".", 0)
    with pytest.raises(gm.JobError, match="another run of this script has replaced"):
        split(".", append=True)


def test_nested_forks_samples_and_totals_give_the_results_of_single_writers() -> None:
    def count(row: Row) -> Row:
        with open("calls", "a") as calls:
            calls.write(".")
        return {**row, "odd": row["n"] % 2}

    def outputs() -> dict[str, gm.Dataset[Any]]:
        rows = gm.read_json("logs").map(count)
        large = rows.filter(lambda row: row["n"] > 9).sort_by("n")
        return {
            "sample": rows.sample(0.5, seed=1),
            "large": large,
            "first": large.limit(3),
            "sums": large.group_by("odd").agg(n=("n", "sum")),
        }

    arrive(".", 0)
    arrive(".", 1)
    with gm.together():
        results = {name: rows.write_json(name) for name, rows in outputs().items()}
    assert Path("calls").read_text() == "." * 80
    for name, rows in outputs().items():
        assert results[name].output.collect() == rows.collect()


def test_nothing_is_written_before_the_block_ends_well() -> None:
    rows = gm.from_list([1])
    with pytest.raises(RuntimeError, match="only when its `together` block ends"), gm.together():
        _ = rows.write_json("first").rows
    assert not os.listdir()

    rows.write_json("first")
    with pytest.raises(ValueError, match=r"two writers .* use first"), gm.together():
        rows.write_json("first", append=True)
        gm.read_json("first").write_json("second")
    with pytest.raises(gm.OutputExistsError), gm.together():
        rows.write_json("second")
        rows.write_json("first")
    assert os.listdir() == ["first"]


@pytest.mark.parametrize("checkpoint", [None, "calls"])
@pytest.mark.parametrize("second", ["mirror", "overwrite"])
@pytest.mark.parametrize("retries", [{}, {"retries": 1}], ids=str)
def test_no_row_gets_the_answer_of_another(checkpoint: str | None, second: str, retries: dict[str, Any]) -> None:
    for night in range(2):
        arrive(".", night)
        rows = gm.read_json("logs").with_column("id", lambda row: os.urandom(8).hex(), **retries)
        with gm.local(checkpoint=checkpoint), gm.together():
            ids = rows.select("n", "id").write_json("ids", mirror=True)
            whole = rows.write_parquet("whole", **MODES[second])

    assert len({row["id"] for row in ids.output}) == 80
    new_ids, new_rows = ({row["n"]: row["id"] for row in result.output if row["n"] >= 100} for result in (ids, whole))
    assert new_ids == new_rows


def append_twice(rows: gm.Dataset[Row], divisor: int = 1) -> list[int]:
    with gm.together():
        first = rows.write_json("first", append=True)
        rows.map(lambda row: {"n": row["n"] // divisor}).write_json("second", append=True)
    return numbers([first])


def test_a_failure_takes_its_appends_back() -> None:
    arrive(".", 0)
    arrive(".", 1)
    with pytest.raises(ZeroDivisionError):
        append_twice(gm.read_json(["logs/0.json", "logs/1.json"]), divisor=0)
    assert gm.Table("first").state().rows == 0
    assert append_twice(gm.read_json("logs/0.json")) == list(range(40))


@pytest.mark.parametrize("source", ["cache", "read_dataset"])
def test_a_killed_run_is_known_by_its_sources(source: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def die(*_: object) -> None:
        raise KeyboardInterrupt

    def rows_of(path: str) -> gm.Dataset[Row]:
        if source == "read_dataset":
            return gm.read_dataset(pyarrow.dataset.dataset(path, format="json"))
        rows = gm.read_json(path).cache()
        rows.count()
        return rows

    arrive(".", 0)
    arrive(".", 1)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(together, "add_mark", die)
        append_twice(rows_of("logs/0.json"))

    both = [*range(40), *range(100, 140)]
    assert append_twice(rows_of("logs/1.json")) == both
    assert append_twice(rows_of("logs/0.json")) == both
    if source == "cache":
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(together, "add_mark", die)
            append_twice(rows_of("logs"))
        assert append_twice(gm.read_json("./logs/")) == sorted(2 * both)


def test_functions_after_the_fork_still_know_their_files() -> None:
    arrive(".", 0)
    rows = gm.read_json("logs").with_column("is_kept", toss)
    files = gm.open_files("logs").filter(lambda file: file.name.endswith(".json"))
    with gm.together():
        named = rows.with_column("file", lambda row: gm.input_file()).write_json("named")
        plain = rows.write_json("plain")
    with gm.together():
        lines = files.map(lambda file: {"n": len(file.readlines())}).write_json("lines")
        files.map(lambda file: {"name": file.name}).write_json("names")

    assert named.output.collect() == [{**row, "file": "logs/0.json"} for row in plain.output]
    assert numbers([lines]) == [40]


def test_each_output_lists_the_records_that_a_common_function_has_skipped() -> None:
    rows = gm.from_list(["1", "two"]).map(lambda text: {"n": int(text)}, on_error="skip")
    with gm.together():
        rows.write_json("first")
        rows.write_csv("second")
    assert [entry["record"] for output in ("first", "second") for entry in gm.read_skipped(output)] == ["two", "two"]
