"""With `save="rows"`, a function over batches gets only the rows whose results a checkpoint lacks."""

from __future__ import annotations

import os
from typing import Any, Callable

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
import pytest
from conftest import choose
from test_calls import noted, notes


def vectors(numbers: Any) -> np.ndarray:
    return np.array([[n, n / 2] for n in numbers], dtype=np.float32)


# The method's column, the format, and a function of a batch.
FUNCTIONS: dict[str, tuple[str | None, str, Callable[[Any], Any]]] = {
    "records": (None, "list", lambda rows: [{"twice": 2 * row["n"]} for row in rows]),
    "a generator": (None, "list", lambda rows: ({"twice": 2 * row["n"]} for row in rows)),
    "a table": (None, "pyarrow", lambda batch: batch.append_column("twice", pc.multiply(batch["n"], 2))),
    "a frame": (None, "pandas", lambda frame: frame.assign(twice=2 * frame["n"])),
    "a frame of Polars": (None, "polars", lambda frame: frame.with_columns(twice=2 * frame["n"])),
    "arrays": (None, "numpy", lambda batch: {"n": batch["n"], "vector": vectors(batch["n"])}),
    "cells": ("new", "list", lambda rows: [{"odd": row["n"] % 2} if row["n"] else None for row in rows]),
    "a matrix": ("new", "numpy", lambda batch: vectors(batch["n"])),
    "texts of NumPy": ("new", "numpy", lambda batch: np.array(["x" * n for n in batch["n"]])),
    "a Series in another order": ("new", "pandas", lambda frame: (frame["n"] * 1.5).sort_values()),
    "an array of Arrow": ("new", "pyarrow", lambda batch: batch["n"].cast(pa.int8())),
}


def rows_of(numbers: list[int], path: str) -> gm.Dataset[Any]:
    times = pa.array(numbers, pa.timestamp("ms", "Europe/Oslo"))
    pq.write_table(pa.table({"n": pa.array(numbers, pa.int32()), "at": times}), path)
    return gm.read_parquet(path)


def applied(rows: gm.Dataset[Any], column: str | None, function: Any, **options: Any) -> gm.Dataset[Any]:
    return rows.with_column(column, function, **options) if column else rows.map_batches(function, **options)


@pytest.mark.slow
@pytest.mark.parametrize("name", FUNCTIONS)
def test_only_new_rows_are_called_and_the_table_is_that_of_whole_batches(name: str) -> None:
    column, format_, function = FUNCTIONS[name]
    pytest.importorskip("polars" if format_ == "polars" else "pandas")
    note = notes()

    def counted(batch: Any) -> Any:
        note(len(batch["n"] if format_ == "numpy" else batch))
        return function(batch)

    with gm.local(checkpoint="kept", threads=1):
        for numbers in ([5, 1, 2, 3, 1], [3, 9, 1, 0, 2, 1, 1]):
            saved = applied(rows_of(numbers, "in.parquet"), column, counted, format=format_, size=4, save="rows", version="1")
            table = saved.to_arrow()

    assert noted() == ["4", "1", "2", "1"]
    assert table == applied(gm.read_parquet("in.parquet"), column, function, format=format_, size=4).to_arrow()


@pytest.mark.parametrize("where", ["local", pytest.param("cluster", marks=pytest.mark.slow)])
def test_other_columns_and_the_name_of_the_new_one_do_not_matter(where: str, request: pytest.FixtureRequest) -> None:
    def tokens(rows: list[Any]) -> list[bytes]:
        gm.counter("rows", "called", len(rows))
        return [os.urandom(8) for _ in rows]

    answers = []
    with choose(where, request, checkpoint=f"ann/{request.node.originalname}"):
        for column in ("first", "second"):
            rows = gm.from_list([{"text": text, "other": column} for text in "aab"], parts=1)
            added = rows.with_column(column, tokens, format="list", reads="text", save="rows", version="1")
            answers.append([row[column] for row in added.collect()])
            assert added.counters == {"rows:called": 3}
    assert answers[0] == answers[1] and len(set(answers[0])) == 3


@pytest.mark.slow
@pytest.mark.parametrize("on_error", ["skip", "null"])
@pytest.mark.parametrize("options", [{}, {"concurrency": 4}])
def test_only_the_rows_that_have_failed_are_tried_again(on_error: Any, options: dict[str, Any]) -> None:
    note = notes()
    outage = os.path.abspath("outage")

    def inverse(batch: Any) -> Any:
        if os.path.exists(outage) and 2 in batch["n"]:
            raise OSError("unavailable")
        note(batch["n"].tolist())
        return -batch["n"]

    rows = gm.from_list([{"n": n} for n in (1, 2, 3)], parts=1)
    inverted = rows.with_column("m", inverse, format="numpy", save="rows", version="1", on_error=on_error, **options)
    with gm.local(checkpoint="kept"), open(outage, "w"):
        assert [row["m"] for row in inverted.collect()] == ([-1, None, -3] if on_error == "null" else [-1, -3])
        assert [entry["record"] for entry in inverted.skipped] == [{"n": 2}]

    os.unlink(outage)
    with gm.local(checkpoint="kept"):
        assert [row["m"] for row in inverted.collect()] == [-1, -2, -3]
    assert noted() == ["[1]", "[3]", "[2]"]


@pytest.mark.parametrize(
    ("function", "message"),
    [
        (lambda rows: rows[1:], "returned 2 for 3 rows"),
        (lambda rows: sorted(rows, key=lambda row: len(row["text"])), "the column 'text' came back in another order"),
    ],
)
def test_results_that_do_not_match_the_rows_are_refused(function: Any, message: str) -> None:
    rows = gm.from_list([{"text": text} for text in ("spelt", "rye", "oats")], parts=1)
    with pytest.raises(gm.JobError, match=message):
        rows.map_batches(function, save="rows", on_error="skip").collect()
