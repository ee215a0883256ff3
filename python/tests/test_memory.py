"""Jobs stay within their memory, however large or uneven their cells are. Past a bound, they are refused."""

from __future__ import annotations

import contextlib
import gzip
import json
import random
import re
import subprocess
import sys
import time
from pathlib import Path

import gristmill as gm
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

pytestmark = pytest.mark.one_version


def peak_of(code: str) -> int:
    """Runs the code, and returns the peak memory of its largest child process, in bytes. Mapped files do not count."""
    peak = 0
    with subprocess.Popen([sys.executable, "-c", f"import gristmill as gm\n{code}"]) as script:
        while script.poll() is None:
            with contextlib.suppress(OSError):
                for child in " ".join(path.read_text() for path in Path(f"/proc/{script.pid}/task").glob("*/children")).split():
                    peak = max([peak, *map(int, re.findall(r"RssAnon:\s*(\d+)", Path(f"/proc/{child}/status").read_text()))])
            time.sleep(0.02)
    assert script.returncode == 0 and peak
    return peak << 10


def write_large_rows(count: int, size: int) -> None:
    """Writes a row group for each row. The keys are a permutation."""
    schema = pa.schema({"key": pa.int64(), "cell": pa.binary()})
    with pq.ParquetWriter("in.parquet", schema, use_dictionary=False, write_statistics=False) as writer:
        for key in random.Random(1).sample(range(count), count):
            writer.write_table(pa.table({"key": [key], "cell": [bytes(size)]}))


def keys_in(folder: str) -> list[int]:
    return pq.read_table(folder, columns=["key"])["key"].to_pylist()


@pytest.mark.slow
def test_a_wide_row_group_is_read_within_a_small_memory() -> None:
    """The pages of all columns take 160 MB."""
    chance, rows = np.random.default_rng(1), 20_000
    others = {"kind": pa.array(["b", "a"] * (rows // 2)).dictionary_encode(), "nested": [{"a": n, "b": [None, "x"]} for n in range(rows)]}
    table = pa.table({**{f"c{n}": chance.random(rows) for n in range(1000)}, **others})
    pq.write_table(table, "in.parquet", use_dictionary=False, compression="none")
    job = "gm.read_parquet('in.parquet', filters=[('c7', '<', 0.01)]).write_parquet('out')"
    assert peak_of(f"gm.local(threads=1, memory='32MiB'); {job}") < 80 << 20
    assert (found := pq.read_table("out")).schema == table.schema
    assert found.to_pydict() == table.filter(table["c7"].to_numpy() < 0.01).to_pydict()


@pytest.mark.slow
def test_large_cells_of_a_dictionary_may_lie_together() -> None:
    """Decoded, they take 500 MB."""
    indexes = pa.array([0] * 100_000 + [1] * 1000, pa.int32())
    cells = pa.DictionaryArray.from_arrays(indexes, ["", "x" * 500_000])
    pq.write_table(pa.table({"text": cells}), "in.parquet", store_schema=False, write_statistics=False)
    job = "assert gm.read_parquet('in.parquet').agg(n='count', kinds=('text', 'count_distinct')) == {'n': 101_000, 'kinds': 2}"
    assert peak_of(f"gm.local(threads=1, memory='128MiB'); {job}") < 200 << 20


def test_one_large_cell_leaves_the_other_rows_as_they_are() -> None:
    texts = [None if n % 7 == 0 else str(n % 5) for n in range(20_000)]
    texts[9000] = "x" * 100_000
    table = pa.table({"n": range(len(texts)), "text": texts, "texts": [[text] * 2 for text in texts]})
    # Polars does not record the decoded size of a column.
    pytest.importorskip("polars").from_arrow(table).write_parquet("in.parquet")
    assert gm.read_parquet("in.parquet").to_arrow().to_pydict() == table.to_pydict()


@pytest.mark.slow
def test_a_sort_of_large_rows_holds_few_of_them() -> None:
    write_large_rows(count=48, size=8 << 20)
    job = "gm.read_parquet('in.parquet').sort_by('key').write_parquet('out')"
    assert peak_of(f"gm.local(threads=2, memory='32MiB'); {job}") < 220 << 20
    assert keys_in("out") == list(range(48))


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["RLIMIT_DATA", "RLIMIT_AS"])
def test_the_default_memory_follows_ulimit(limit: str) -> None:
    write_large_rows(count=600, size=1 << 20)
    megabytes = 500 if limit == "RLIMIT_DATA" else 2000
    code = f"import resource; resource.setrlimit(resource.{limit}, ({megabytes} << 20,) * 2)\n"
    assert peak_of(code + "gm.local(threads=2); gm.read_parquet('in.parquet').sort_by('key').write_parquet('out')") < 500 << 20
    assert keys_in("out") == list(range(600))


@pytest.mark.slow
def test_an_endless_line_is_refused_at_the_size_of_a_record() -> None:
    Path("in.gz").write_bytes(gzip.compress(b"a" * (16 << 20)) * 64)
    job = "import pytest\nwith pytest.raises(gm.JobError, match='exceeds 256 MiB'): gm.read_text('in.gz').count()"
    assert peak_of(job) < 400 << 20


@pytest.mark.parametrize("levels", [60, 61, 64])
def test_deep_rows_are_written_or_refused_for_their_depth(levels: int) -> None:
    line = '{"a":' * levels + "1" + "}" * levels
    Path("in.jsonl").write_text(line + "\n")
    rows = gm.read_json("in.jsonl")
    assert rows.write_json("json").output.collect() == [json.loads(line)]

    if levels <= 60:
        assert rows.write_parquet("out").output.collect() == [json.loads(line)]
    else:
        with pytest.raises(gm.JobError, match="column a has more than 60 levels"):
            rows.write_parquet("out")
