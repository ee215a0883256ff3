"""Columns and fields that a function leaves alone stay in the program."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any, Callable

import gristmill as gm
import pytest
from conftest import PATIENCE, script
from gristmill._task.frames import Up
from gristmill._task.streams import Streams

pa = pytest.importorskip("pyarrow")
pq = pytest.importorskip("pyarrow.parquet")


@pytest.fixture
def table() -> Any:
    numbers = range(3000)
    columns = {
        "n": numbers,
        "twin": [-n for n in numbers],
        "text": [None if n % 7 == 0 else f"{n:0100}" for n in numbers],
        "flag": [n % 3 == 0 for n in numbers],
        "items": [[n, n + 1] for n in numbers],
        "kind": pa.array(["a", "b", "c"] * 1000).dictionary_encode(),
    }
    # Batches of 1,000 rows span row groups.
    pq.write_table(pa.table(columns), "in.parquet", row_group_size=700)
    return pq.read_table("in.parquet")


def with_shifted_items(batch: Any) -> Any:
    """The new lists have the buffers and the offset of the old ones, but other items."""
    lists = batch["items"].slice(0, len(batch) - 1)
    shifted = pa.Array.from_buffers(lists.type, len(lists), lists.buffers()[:2], offset=lists.offset, children=[lists.values.slice(1)])
    return pa.record_batch({"items": shifted})


FUNCTIONS: dict[str, Callable[[Any], Any]] = {
    "same": lambda batch: batch,
    "sliced": lambda batch: batch.slice(5, 300),
    "swapped": lambda batch: pa.record_batch({"twin": batch["n"], "n": batch["twin"], "again": batch["n"]}),
    "staggered": lambda batch: pa.record_batch({"a": batch["text"][1:], "b": batch["text"][:-1], "c": batch["flag"][1:]}),
    "reinterpreted": lambda batch: pa.record_batch({"n": batch["n"].view(pa.timestamp("us"))}),
    "shifted": with_shifted_items,
    "large": lambda batch: batch.append_column("long", pa.array([f"{n:04000}" for n in batch["n"].to_pylist()])),
}


@pytest.mark.parametrize("name", FUNCTIONS)
def test_a_returned_table_arrives_as_it_is(table: Any, name: str) -> None:
    function = FUNCTIONS[name]
    expected = pa.Table.from_batches(list(map(function, table.combine_chunks().to_batches(1000))))
    with gm.in_process():
        result = gm.read_parquet("in.parquet").map_batches(function, size=1000, format="pyarrow").to_arrow()
    assert result.to_pylist() == expected.to_pylist() and result.schema.types == expected.schema.types


def test_only_the_new_column_is_sent(table: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    sizes: list[int] = []
    write = Streams.write

    def write_and_note(streams: Streams, kind: Up, *payload: Any) -> None:
        sizes.extend(map(len, payload if kind is Up.BATCH else ()))
        write(streams, kind, *payload)

    monkeypatch.setattr(Streams, "write", write_and_note)
    with gm.in_process():
        doubled = gm.read_parquet("in.parquet").with_column("m", lambda batch: 2 * batch["n"], format="numpy")
        assert doubled.to_arrow().drop_columns("m").to_pylist() == table.to_pylist()
    assert 8 * 3000 < sum(sizes) < table.nbytes / 5


@pytest.mark.one_version
def test_libraries_are_imported_only_for_functions_that_need_them(table: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def libraries() -> list[str]:
        return gm.from_list(["pyarrow", "pandas"], parts=1).filter(lambda name: name in sys.modules).collect()

    # Another environment needs new interpreters.
    monkeypatch.setenv("A_FRESH_START", "1")
    data = gm.read_parquet("in.parquet").select("n", "flag")
    with gm.local(threads=1):
        data.with_column("parts", lambda row: ["a"] * (row["n"] % 3)).explode("parts").drop("flag").write_parquet("out")
        assert pq.read_table("out").to_pylist() == [{"n": n, "parts": "a"} for n in range(3000) for _ in range(n % 3)]
        assert libraries() == []

        halves = data.with_column("half", lambda batch: batch["n"] / 2, format="numpy")
        assert halves.to_arrow()["half"].to_pylist() == [n / 2 for n in range(3000)]
        assert libraries() == ["pyarrow"]


JOB = """
import sys, time

def map(_, row):
    time.sleep(0.001 * (row["n"] > 19_500))
    yield 1 // (row["n"] - params_n()), names_of_caller()

def params_n():
    import gristmill
    return int(gristmill.params["n"])

def names_of_caller():
    return ",".join(sys._getframe(1).f_locals["row"])
"""


def test_a_job_file_gets_the_fields_that_it_reads_and_errors_have_all() -> None:
    rows = [{"text": f"{n:020}", "n": n} for n in range(20_000)]
    Path("in.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    Path("job.py").write_text(JOB)

    def run(failing: int) -> Any:
        return gm.run("job.py", "in.jsonl", input_format="json", params={"n": failing}).output

    assert {names for _, names in run(-1).collect()} == {"n"}
    for failing in (7, 12_345, 19_990):
        with pytest.raises(ZeroDivisionError) as raised:
            run(failing).collect()
        assert raised.value.record == rows[failing]  # type: ignore[attr-defined]


STEP_WITH_DEFAULT = """
from gristmill import step

def weigh(row, options={"factor": 10}):
    return [(row.get("key"), row.get("n", 0) * options["factor"])]

steps = [step(map=weigh)]
"""


def test_a_step_whose_map_takes_only_the_value_gets_its_fields() -> None:
    Path("in.jsonl").write_text('{"key": "a", "n": 2}\n')
    Path("job.py").write_text(STEP_WITH_DEFAULT)
    assert gm.run("job.py", "in.jsonl", input_format="json").output.collect() == [("a", 20)]


@pytest.mark.parametrize("format_", [None, "pyarrow"])
def test_a_limit_ends_a_task_whose_input_is_waiting(format_: str | None) -> None:
    pq.write_table(pa.table({"text": ["x" * 100] * 100_000}), "in.parquet")
    code = f"""import time
def slow(value):
    time.sleep(0.3)
    return value["text"]
print(gm.read_parquet("in.parquet").with_column("copy", slow, format={format_!r}).limit(1).count())"""
    with script(code) as caller:
        assert caller.communicate(timeout=PATIENCE)[0] == "1\n"
