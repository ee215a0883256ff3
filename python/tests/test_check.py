"""`Dataset.check` names the function at fault with a few records, and passes right jobs."""

from __future__ import annotations

import operator
import random
import re
from collections import Counter
from datetime import date
from decimal import Decimal
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import numpy
import pyarrow.compute
import pyarrow.parquet
import pytest

Job = Callable[["gm.Dataset[Any]"], "gm.Dataset[Any]"]


def amounts() -> gm.Dataset[Any]:
    Path("amounts.csv").write_text("user,amount\n" + "".join(f"u{n % 49},{n * n % 97}\n" for n in range(3000)))
    return gm.read_csv("amounts.csv", types={"amount": int}).map(lambda row: (row["user"], row["amount"]))


def without_repeats(pairs: gm.Dataset[Any]) -> gm.Dataset[Any]:
    seen: set[str] = set()
    return pairs.filter(lambda pair: pair[0] not in seen and not seen.add(pair[0]))


class Plain:
    def __init__(self, n: int) -> None:
        self.values = [n, Decimal(n), date(2026, 1, 1), float("nan")]


WRONG: dict[str, tuple[Job, str, int]] = {
    "mean of means": (lambda pairs: pairs.reduce_by_key(lambda a, b: (a + b) / 2), "reduce_by_key .* not associative", 3),
    "zero is not neutral": (lambda pairs: pairs.aggregate_by_key(1, operator.add, operator.add), "aggregate_by_key .* not associative", 2),
    "merge counts": (lambda pairs: pairs.aggregate_by_key(0, lambda n, _: n + 1, lambda n, _: n + 1), "aggregate_by_key .* not assoc", 3),
    "random": (lambda pairs: pairs.map_values(lambda n: n + random.random()).reduce_by_key(max), "map_values .* different results", 1),
    "state": (without_repeats, "filter .* other records", 2),
    "batch": (lambda pairs: pairs.values().map_batches(lambda batch: [n - min(batch) for n in batch]), "map_batches .* other records", 2),
}
RIGHT: dict[str, Job] = {
    "floats": lambda pairs: pairs.map_values(lambda n: n / 7).reduce_by_key(operator.add),
    "order": lambda pairs: pairs.map_values(str).reduce_by_key(operator.add),
    "arrays": lambda pairs: pairs.map_values(lambda n: numpy.array([n / 7, 1])).reduce_by_key(operator.add),
    "float32": lambda pairs: pairs.map_values(lambda n: numpy.array([n / 7], "float32")).reduce_by_key(operator.add),
    "patterns": lambda pairs: pairs.map_values(lambda n: (re.compile(str(n)), abs)),
    "objects": lambda pairs: pairs.map_values(Plain),
    "partial sums": lambda pairs: pairs.keys().map_batches(lambda batch: Counter(batch).items()).sum_by_key(),
    "frames": lambda pairs: pairs.map(lambda pair: {"n": pair[1]}).map_batches(lambda frame: frame * 2, format="pandas"),
    "graph": lambda pairs: pairs.count_by_key().cache().join(pairs).sample(0.5).map(str).distinct().sort_by(len).limit(50).map(len),
}


@pytest.mark.parametrize("name", WRONG)
@pytest.mark.one_version
def test_a_mistake_is_named_and_shrunk(name: str) -> None:
    job, mistake, records = WRONG[name]
    with pytest.raises(gm.CheckError, match=f"^the function of {mistake}.*\nits input, {records} records?:\n"):
        job(amounts()).check()


@pytest.mark.parametrize("name", RIGHT)
@pytest.mark.one_version
def test_a_right_job_passes(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    RIGHT[name](amounts()).check(limit=200)
    assert capsys.readouterr().err.endswith(" functions over 200 records\n")


@pytest.mark.one_version
def test_splits_can_be_allowed(capsys: pytest.CaptureFixture[str]) -> None:
    without_repeats(amounts()).check(allow="splits")
    assert "found no mistake in 2 functions over 1,000 records" in capsys.readouterr().err


@pytest.mark.one_version
@pytest.mark.slow
def test_state_in_a_module_is_found_before_a_later_function_has_filled_it(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    Path("repeats.py").write_text("seen = set()\ndef is_new(pair):\n    return pair not in seen and not seen.add(pair)\n")
    monkeypatch.syspath_prepend(tmp_path)
    import repeats

    with gm.in_process(), pytest.raises(gm.CheckError, match="the function of filter"):
        amounts().filter(repeats.is_new).map(str).check()


@pytest.mark.one_version
@pytest.mark.slow
def test_functions_that_cannot_run_alone_are_left_out_and_the_others_are_checked(capsys: pytest.CaptureFixture[str]) -> None:
    Path("a.txt").write_text("u1\nu1\nu2\n")
    lines = gm.read_text("a.txt")
    named = lines.map(lambda line: (line, gm.input_file()))
    matched = lines.map(re.compile(r"u(\d)").match).filter(bool).map(lambda found: (found[1], 1))
    for pairs, left_out in [(named, "1 function,"), (matched, "3 functions,")]:
        pairs.map(str).check()
        assert f"found no mistake in 1 function over 3 records; left out {left_out}" in capsys.readouterr().err
        with pytest.raises(gm.CheckError, match="the function of filter"):
            without_repeats(pairs).check()
    gm.read_files("a.txt").map(lambda file: {"a.txt": 1}[file["path"]]).check()


@pytest.mark.one_version
@pytest.mark.slow
def test_a_function_over_tables_gets_the_types_of_the_columns() -> None:
    pyarrow.parquet.write_table(pyarrow.table({"name": [None, *"abc" * 20], "n": pyarrow.array(range(61), "int32")}), "in.parquet")

    def upper(batch: Any) -> Any:
        assert batch.schema.field("n").type == "int32"
        return batch.set_column(0, "name", pyarrow.compute.utf8_upper(batch["name"]))

    twice = gm.read_parquet("in.parquet").map_batches(upper, format="pyarrow").map_batches(upper, format="pyarrow")
    twice.check()
    with pytest.raises(gm.CheckError, match=r"depends on other records\nits input, 2 records:\n  {'name'"):
        twice.map_batches(lambda frame: frame.assign(n=frame.n - frame.n.min()), format="pandas").check()


@pytest.mark.slow
@pytest.mark.one_version
def test_a_check_leaves_the_checkpoint_to_the_actions(capsys: pytest.CaptureFixture[str]) -> None:
    users = amounts().keys()
    with gm.local(checkpoint="kept"):
        users.collect()
    with gm.local(checkpoint="kept"):
        users.check()
        users.collect()
    assert "reused 1 of 1 map task" in capsys.readouterr().err


@pytest.mark.one_version
def test_an_empty_input_is_refused() -> None:
    with pytest.raises(gm.UsageError, match="no records"):
        gm.from_list([]).map(str).check()


def test_state_is_found_in_each_place(place: str) -> None:
    with pytest.raises(gm.CheckError, match="the function of filter"):
        without_repeats(gm.from_list([("a", 1), ("b", 2), ("a", 3)])).check()
