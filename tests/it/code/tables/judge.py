"""Has a job write random records in each format, and checks what Gristmill, DuckDB and pyarrow read back.

Arguments: the program, and the number of seeds.
"""

from __future__ import annotations

import base64
import glob
import json
import math
import pickle
import re
import struct
import subprocess
import sys
from datetime import date, datetime, time, timedelta, timezone
from decimal import Decimal
from pathlib import Path
from random import Random
from typing import Any, Callable
from uuid import UUID

Make = Callable[[Random], Any]
LETTERS = "ab ,;\t\"'\\\n\r#é\u2028\U0001f33e"
ROWS, PARTS = 60, 3


def moment(random: Random) -> datetime:
    return datetime(1, 1, 2) + timedelta(random.randrange(3_652_000), random.randrange(86400), random.choice([0, 1000, 999_999]))


def real(random: Random) -> float:
    return float(random.choice([struct.unpack("d", random.randbytes(8))[0], 0.1, -0.0, 2.0, math.nan, -math.inf]))


LEAVES: list[Make] = [
    lambda random: random.random() < 0.5,
    lambda random: random.randrange(-(2**63), 2**63) >> random.randrange(64),
    real,
    lambda random: "".join(random.choices(LETTERS, k=random.randrange(5))),
    lambda random: random.randbytes(random.randrange(4)),
    lambda random: Decimal(random.randrange(-(10**20), 10**20)).scaleb(-random.randrange(6)),
    lambda random: UUID(int=random.getrandbits(128)),
    lambda random: moment(random).date(),
    lambda random: moment(random).time(),
    moment,
    lambda random: moment(random).replace(tzinfo=timezone(timedelta(hours=random.randrange(-9, 9)))),
    lambda random: timedelta(microseconds=random.randrange(-(10**14), 10**14)),
]


def optional(make: Make) -> Make:
    return lambda random: None if random.random() < 0.2 else make(random)


def nested(chooser: Random, depth: int) -> Make:
    if depth == 0:
        return optional(chooser.choice(LEAVES))
    first, second = nested(chooser, depth - 1), nested(chooser, chooser.randrange(depth))
    if chooser.random() < 0.5:
        return optional(lambda random: [first(random) for _ in range(random.randrange(3))])
    return optional(lambda random: {"a": first(random), "b c": second(random)})


def table(seed: int) -> list[dict[str, Any]]:
    random = Random(seed)
    columns = [*map(optional, LEAVES), *(nested(random, depth) for depth in (1, 1, 2, 2, 3))]
    return [{"n": n, **{f"c{number}": make(random) for number, make in enumerate(columns)}} for n in range(ROWS)]


def as_json(value: Any) -> Any:
    """The table of docs/reference/formats.md."""
    if isinstance(value, dict):
        return {name: as_json(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(as_json, value))
    if isinstance(value, float) and not math.isfinite(value):
        return None if math.isnan(value) else "-Infinity"
    if isinstance(value, datetime) and value.tzinfo:
        value = value.astimezone(timezone.utc)
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, bytes):
        return base64.b64encode(value).decode()
    if isinstance(value, timedelta):
        return value.total_seconds()
    return format(value, "f") if isinstance(value, Decimal) else str(value) if isinstance(value, UUID) else value


def is_same(got: Any, want: Any) -> bool:
    if isinstance(want, dict):
        return isinstance(got, dict) and list(got) == list(want) and all(map(is_same, got.values(), want.values()))
    if isinstance(want, list):
        return isinstance(got, list) and len(got) == len(want) and all(map(is_same, got, want))
    if isinstance(want, timedelta) and isinstance(got, int):
        # Parquet has no durations, so DuckDB reads their microseconds.
        got = timedelta(microseconds=got)
    return type(got) is type(want) and (repr(got) == repr(want) if isinstance(want, float) else got == want)


def is_cell(got: str | None, want: Any, has_null: bool) -> bool:
    """Whether a cell of CSV stands for a value. Gristmill's own cells are never None."""
    if want is None or got is None:
        return want is None and got == (None if has_null else "")
    if isinstance(want, float):
        return is_same(float(got), want)
    # Other readers see the apostrophe before text that a spreadsheet would take for a formula.
    if has_null and isinstance(want, (str, bytes)) and re.match(r"'* *[\t\r\n+]", as_json(want)):
        return bool(got == "'" + as_json(want))
    return got == as_json(want) if isinstance(as_json(want), str) else is_same(json.loads(got), as_json(want))


def arrow_type(values: list[Any]) -> Any:
    """The type in which pyarrow reads these values of JSON without guessing."""
    import pyarrow

    some = [value for value in values if value is not None]
    if some and isinstance(some[0], dict):
        return pyarrow.struct({name: arrow_type([value[name] for value in some]) for name in some[0]})
    if some and isinstance(some[0], list):
        return pyarrow.list_(arrow_type([item for value in some for item in value]))
    return pyarrow.array(some).type


def run(*arguments: str) -> str:
    done = subprocess.run([sys.argv[1], "run", "python", *arguments, "--python", sys.executable], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


def read_back(format_: str, want: list[dict[str, Any]]) -> dict[str, list[Any]]:
    """The rows that each reader finds in the output."""
    import duckdb
    import pyarrow
    import pyarrow.csv
    import pyarrow.json
    import pyarrow.parquet

    parts = sorted(glob.glob(f"out/part-*.{format_}"))
    assert len(parts) == PARTS, parts
    ours = [pickle.loads(bytes.fromhex(line)) for line in run("read.py", "out", "--input-format", format_).split()]
    if format_ == "parquet":
        tables = [pyarrow.parquet.read_table(part) for part in parts]
        duckdb.sql("set TimeZone = 'UTC'; set arrow_lossless_conversion = true")
        theirs = duckdb.sql(f"from read_parquet({parts})").to_arrow_table().to_pylist()
    elif format_ == "csv":
        types = dict.fromkeys(want[0], pyarrow.string())
        cells = pyarrow.csv.ConvertOptions(column_types=types, null_values=[""], strings_can_be_null=True, quoted_strings_can_be_null=False)
        lines = pyarrow.csv.ParseOptions(newlines_in_values=True)
        tables = [pyarrow.csv.read_csv(part, parse_options=lines, convert_options=cells) for part in parts]
        theirs = duckdb.sql(f"from read_csv({parts}, all_varchar=true, allow_quoted_nulls=false)").to_arrow_table().to_pylist()
    else:
        schema = pyarrow.json.ParseOptions(explicit_schema=pyarrow.schema(arrow_type(as_json(want))))
        tables = [pyarrow.json.read_json(part, parse_options=schema) for part in parts]
        theirs = [json.loads(text) for (text,) in duckdb.sql(f"select json(json) from read_json_objects({parts})").fetchall()]
    return {"Gristmill": ours, "pyarrow": pyarrow.concat_tables(tables).to_pylist(), "DuckDB": theirs}


def finite(value: Any) -> Any:
    """Without infinities, which are text in JSON: a column of pyarrow has one type."""
    if isinstance(value, (dict, list)):
        return {name: finite(item) for name, item in value.items()} if isinstance(value, dict) else list(map(finite, value))
    return -1.0 if value == -math.inf else value


def judge(seed: int, format_: str) -> None:
    want = finite(table(seed)) if format_ == "jsonl" else table(seed)
    for part in range(PARTS):
        Path(f"in{part}").write_text(pickle.dumps(want[part * ROWS // PARTS : (part + 1) * ROWS // PARTS]).hex())
    run("write.py", *glob.glob("in?"), "--map-only", "--output-format", format_, "-o", "out", "--overwrite")
    for reader, rows in read_back(format_, want).items():
        assert len(rows) == len(want), f"seed {seed}, {format_}, {reader}: {len(rows)} rows"
        for got, row in zip(rows, want):
            assert list(got) == list(row), f"seed {seed}, {format_}, {reader}: {list(got)}"
            for name, value in row.items():
                if format_ == "csv":
                    is_right = is_cell(got[name], value, reader != "Gristmill")
                else:
                    is_right = is_same(got[name], as_json(value) if format_ == "jsonl" else value)
                assert is_right, f"seed {seed}, {format_}, {reader}, {name}: {got[name]!r} for {value!r}"


if __name__ == "__main__":
    Path("write.py").write_text("import pickle\ndef map(_, line):\n    yield from pickle.loads(bytes.fromhex(line))\n")
    Path("read.py").write_text("import pickle\ndef map(_, row):\n    yield None, pickle.dumps(row).hex()\n")
    for seed in range(int(sys.argv[2])):
        for format_ in ("jsonl", "csv", "parquet"):
            judge(seed, format_)
    print(sys.argv[2], "tables")
