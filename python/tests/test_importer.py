"""The paid calls in checkpoints of formats 4 to 6 are not made again."""

from __future__ import annotations

import hashlib
import json
import marshal
import os
import pickle
import re
import shutil
import struct
import subprocess
import sys
import tarfile
from pathlib import Path
from typing import Any, Iterable

import gristmill as gm
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from conftest import choose, command, node, wait_until
from gristmill._calls.function import Function
from gristmill._importer.keys import versioned_key
from gristmill._operators import joins

SAMPLES = Path(__file__).parents[2] / "tests/it/cluster/released"
# A function without a version is found only by the Python that has saved its calls.
PYTHONS = {
    4: "3.11.7 (main, May  9 2026, 07:35:25) [GCC 12.2.0]",
    5: "3.11.2 (main, Apr 28 2025, 14:11:48) [GCC 12.2.0]",
    6: "3.11.7 (main, May  9 2026, 07:35:25) [GCC 12.2.0]",
}
LOCALE = ("TZ", "LANG", "LC_ALL", "LC_CTYPE")
SUMMARY = re.compile(r"(\w+): reused (\d+) saved calls?, and made (\d+)")
NAMED_FOLDER = f"_calls/{'5' * 24}"
ROWS = [{"text": f"text {n}", "n": n, "note": f"note {n}"} for n in range(3)]
needs_bytecode = pytest.mark.skipif(sys.version_info[:2] != (3, 11), reason="the samples hash the bytecode of Python 3.11")


def unpack(sample: int) -> Path:
    with tarfile.open(SAMPLES / f"{sample}.tar.gz") as archive:
        archive.extractall()
    return Path(str(sample)).absolute()


def run_script(sample: int, name: str, *arguments: str, **variables: str) -> tuple[str, dict[str, tuple[int, int]]]:
    """Returns what a sample's script prints, and how many calls of each function it has reused and made."""
    environment = {name: text for name, text in os.environ.items() if name not in LOCALE}
    environment.update(variables, LANG="C.UTF-8")
    start = f"import runpy, sys; sys.version = {PYTHONS[sample]!r}; runpy.run_path({name!r}, run_name='__main__')"
    done = subprocess.run([sys.executable, "-c", start, *arguments], cwd=str(sample), env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout, {function: (int(reused), int(made)) for function, reused, made in SUMMARY.findall(done.stderr)}


@needs_bytecode
@pytest.mark.parametrize(
    "sample, printed, functions, old_folders",
    [
        (4, "[('rye', 6), ('oats', 3), ('wheat', 12), ('barley', 9)]", ["Price"], ["1"]),
        (5, "[('rye', 7), ('oats', 10), ('wheat', 16), ('barley', 22)]", ["Price", "taxed"], ["_calls/21721a1ce1f91b841c8d71b2"]),
        (6, "[('RYE', 6, 3), ('OATS', 8, 4), ('RYE', 6, 3), ('BARLEY', 12, 6)]", ["price", "embed", "Tax", "shout"], []),
    ],
    ids=["4", "5", "6"],
)
def test_no_call_of_a_sample_is_made_again(sample: int, printed: str, functions: list[str], old_folders: list[str]) -> None:
    folder = unpack(sample)
    expected = (f"{printed}\n", dict.fromkeys(functions, (4, 0)))
    assert run_script(sample, "paid.py", "local") == expected

    for name in ["_tasks", *old_folders]:
        shutil.rmtree(folder / "kept" / name)
    assert run_script(sample, "paid.py", "local") == expected
    assert not list(folder.glob("called-*"))


@needs_bytecode
@pytest.mark.slow
def test_a_cluster_imports_the_calls_of_format_4() -> None:
    folder = unpack(4)
    os.mkdir("store")
    for name in ("shop", "saved"):
        shutil.copytree(folder / "files" / name, f"store/{name}")

    # Wait for the job, which then says how many calls it has made.
    script = folder / "detach.py"
    script.write_text(script.read_text().replace('"detach": True, ', ""))

    with node(Path.cwd(), "--no-login", "--store=store", "--capability=pool:big") as (_, address):
        wait_until(lambda: "ready" in command("workers", f"--at={address}").stdout)
        for old_folders in (["1", "_calls/1"], []):
            # The fourth call has failed, and so was not saved.
            _, calls = run_script(4, "detach.py", "by-day", GRISTMILL_MASTER=address)
            assert calls == {"with_total": (3, 1)}

            shutil.rmtree("store/out")
            for name in old_folders:
                shutil.rmtree(f"store/saved/{name}")


def price(_: object) -> None:
    pass


@pytest.mark.each_version
def test_the_key_of_a_function_with_a_version_never_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(price, "__module__", "test_plans")
    assert versioned_key(Function("map", price, version="1"), {}, pickle.dumps) == "99fe03bf614156a64d658f349a7c9900"


def write_journal(path: str, function: Function, file: str | None, calls: Iterable[tuple[Any, list[Any]]]) -> None:
    """Writes the results for each record as format 5 did."""
    # It comes with `datasets`, which the other versions of Python lack.
    import xxhash

    fingerprint = versioned_key(function, {}, pickle.dumps)
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as journal:
        for record, results in calls:
            content = hashlib.blake2b(fingerprint.encode(), digest_size=8).digest()
            content += hashlib.blake2b(marshal.dumps(file, 2) + pickle.dumps(record, 5), digest_size=16).digest()
            content += marshal.dumps((1, [pickle.dumps(result, 5) for result in results], {}))
            journal.write(struct.pack("<I", len(content)) + xxhash.xxh3_128_digest(content) + content)


def journal_of(kind: str, checkpoint: str, task: int) -> str:
    name = f"0-map-0/map-{task}/1-1-1-000001" if kind == "cluster" else f"0/0/{task}-0"
    return f"{checkpoint}/{NAMED_FOLDER}/{name}"


def forget_all_but_calls(checkpoint: str) -> None:
    for name in (NAMED_FOLDER, "_tasks"):
        shutil.rmtree(f"{checkpoint}/{name}", ignore_errors=True)


def label(row: Any) -> str:
    return f"new {row['text']}"


@pytest.mark.slow
@pytest.mark.parametrize("source", ["json", "parquet"])
@pytest.mark.parametrize("method", ["map", "with_column"])
def test_calls_are_found_by_whole_rows_and_saved_by_their_fields(source: str, method: str) -> None:
    def run(rows: list[Any]) -> list[Any]:
        if source == "json":
            Path("in").write_text("\n".join(map(json.dumps, rows)))
        else:
            pq.write_table(pa.Table.from_pylist(rows), "in")

        data = getattr(gm, f"read_{source}")("in")
        with gm.local(checkpoint="kept"):
            if method == "map":
                return data.map(label, version="1").collect()
            return [row["label"] for row in data.with_column("label", label, version="1").collect()]

    function = Function(method, label, version="1", column=None if method == "map" else "label")
    results = [f"old {n}" if method == "map" else {**row, "label": f"old {n}"} for n, row in enumerate(ROWS[:2])]
    write_journal(journal_of("local", "kept", task=0), function, "in", zip(ROWS, zip(results)))
    assert run(ROWS) == ["old 0", "old 1", "new text 2"]

    forget_all_but_calls("kept")
    assert run([{**row, "note": "corrected"} for row in ROWS]) == ["old 0", "old 1", "new text 2"]


def sampled(prompt: str) -> str:
    return f"new {prompt}"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["local", "cluster"])
def test_each_imported_call_serves_one_of_several_equal_records(kind: str, request: pytest.FixtureRequest, tmp_path: Path) -> None:
    checkpoint = f"ann/{tmp_path.name}"
    path = str(request.getfixturevalue("store") / checkpoint) if kind == "cluster" else checkpoint
    function = Function("map", sampled, version="1")
    write_journal(journal_of(kind, path, task=0), function, None, [("rye", ["a"]), ("oats", ["b"]), ("oats", ["c"])])
    write_journal(journal_of(kind, path, task=1), function, None, [("rye", ["d"])])

    def run(oats: int) -> list[str]:
        prompts = ["rye", *["oats"] * oats, "rye", *["spelt"] * oats]
        with choose(kind, request, checkpoint=checkpoint):
            answers = gm.from_list(prompts, parts=2).map(sampled, version="1").collect()
        return [answer for answer in answers if answer != "new spelt"]

    assert run(oats=1) == ["a", "b", "d"]
    assert run(oats=3) == ["a", "b", "c", "new oats", "d"]

    forget_all_but_calls(path)
    assert sorted(run(oats=3)) == ["a", "b", "c", "d", "new oats"]


def priced(row: Any) -> dict[str, Any]:
    return {"n": row["n"], "price": "new"}


@pytest.mark.slow
def test_calls_are_found_in_a_job_that_only_finds_columns() -> None:
    Path("in").write_text("\n".join(map(json.dumps, ROWS)))
    calls = [(row, [{"n": row["n"], "price": "old"}]) for row in ROWS]
    write_journal(journal_of("local", "kept", task=0), Function("map", priced, version="1"), "in", calls)

    prices = gm.read_json("in").map(priced, version="1")
    with gm.local(checkpoint="kept"):
        assert [row["price"] for row in prices.join(gm.read_json("in"), on="n").collect()] == ["old"] * 3


@pytest.mark.parametrize("how", ["semi", "anti"])
@pytest.mark.all_cases
def test_the_side_of_a_join_keeps_its_arguments(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """They are part of the key under which 0.2.0 has saved the calls of a plain function before the join."""
    sides: list[tuple[Any, ...]] = []
    create = joins.Side.__init__

    def record(side: joins.Side, *arguments: Any) -> None:
        sides.append(arguments)
        create(side, *arguments)

    monkeypatch.setattr(joins.Side, "__init__", record)
    Path("in.jsonl").write_text('{"id": 1}\n')
    rows = gm.read_json("in.jsonl")
    rows.join(rows, on="id", how=how).collect()
    assert sides[0] == (["id"],)
