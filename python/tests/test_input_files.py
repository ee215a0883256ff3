"""Which files of a folder a job reads: underscores, earlier outputs, links, and tables with a log."""

from __future__ import annotations

import os
from pathlib import Path

import gristmill as gm
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.fs
import pyarrow.parquet as pq
import pytest
from conftest import command, succeeds

pytestmark = pytest.mark.one_version


def create(folder: str, *names: str) -> None:
    """Each file holds its name."""
    for name in names:
        path = Path(folder, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)


def test_data_with_an_underscore_is_read_but_no_marker_or_side_file(place: str) -> None:
    data = ["__init__.py", "_internal/_a.py", "b.py"]
    markers = ["_SUCCESS", "_temporary/0/a", "_committed_17", "_delta_log/0.json", ".git/a"]
    ours = ["_out/_SUCCESS", "_out/part-00000", "_job.py/map-1.task", "_tasks/0/a"]
    create(f"{place}/src", *data, *markers, *ours)
    create(f"{place}/out", "_SUCCESS", "part-00000", "_model/weights")

    assert gm.read_text([f"{place}/out", f"{place}/src"]).collect() == ["part-00000", *data]
    assert gm.read_text(f"{place}/src/*.py").collect() == ["__init__.py", "b.py"]


@pytest.mark.parametrize("pattern", ["", "/**/*.jsonl"])
def test_an_output_among_other_files_is_refused(place: str, pattern: str) -> None:
    create(place, "a.jsonl", "clean/_SUCCESS", "clean/part-00000.jsonl")
    with pytest.raises(gm.JobError, match="clean is the output of a job"):
        gm.read_text(place + pattern).count()

    assert gm.read_text([f"{place}/*.jsonl", f"{place}/clean"]).count() == 2


def test_outputs_side_by_side_are_read(place: str) -> None:
    create(place, "1/_SUCCESS", "1/part-00000", "2026/2/_SUCCESS", "2026/2/part-00000")
    assert gm.read_text(place).collect() == ["1/part-00000", "2026/2/part-00000"]


def test_a_table_records_no_file_that_may_be_unfinished(place: str) -> None:
    create(f"{place}/in", "a", "_b")
    with pytest.raises(gm.JobError, match="_b may still be written"):
        gm.read_text(f"{place}/in").write_text(f"{place}/table", append=True, only_new=True)


@pytest.mark.parametrize("place", ["cluster"], indirect=True)
def test_a_link_in_a_store_is_refused_if_the_input_selects_it(place: str) -> None:
    create(place, "logs/a.txt", "elsewhere/b.txt")
    os.symlink("../elsewhere", f"{place}/logs/more")
    for pattern in ("logs", "logs/*", "logs/*/b.txt", "logs/**/*.txt"):
        with pytest.raises(gm.JobError, match="symbolic link .*logs/more"):
            gm.read_text(f"{place}/{pattern}").count()

    assert gm.read_text(f"{place}/logs/*.txt").collect() == ["logs/a.txt"]


@pytest.mark.parametrize(
    "log, format_", [("_delta_log/0.json", "Delta"), (".hoodie/1.commit", "Hudi"), ("metadata/v1.metadata.json", "Iceberg")]
)
def test_a_partition_of_a_table_with_a_log_is_refused(place: str, log: str, format_: str) -> None:
    create(place, log)
    os.makedirs(f"{place}/data/day=1")
    pq.write_table(pa.table({"n": [1]}), f"{place}/data/day=1/a.parquet")
    with pytest.raises(gm.JobError, match=format_):
        gm.read_parquet(f"{place}/data/day=1").count()


def test_a_table_above_the_current_folder_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    create(".", "_delta_log/0.json")
    os.mkdir("day=1")
    monkeypatch.chdir("day=1")
    pq.write_table(pa.table({"n": [1]}), "a.parquet")
    assert "Delta Lake" in command("run", "distinct", ".").stderr


def test_each_fragment_is_read_from_its_own_file_system() -> None:
    parquet = ds.ParquetFileFormat()
    fragments = []
    for name in ("a", "b"):
        os.mkdir(name)
        pq.write_table(pa.table({"folder": [name]}), f"{name}/same.parquet")
        subtree = pyarrow.fs.SubTreeFileSystem(os.path.abspath(name), pyarrow.fs.LocalFileSystem())
        fragments.append(parquet.make_fragment("same.parquet", subtree))

    dataset = ds.FileSystemDataset(fragments, pa.schema({"folder": pa.string()}), parquet)
    assert gm.read_dataset(dataset).collect() == [{"folder": "a"}, {"folder": "b"}]


def test_bounds_in_the_wrong_order_skip_no_rows() -> None:
    low = 0x0102030405060708
    high = 0x1112131415161718
    pq.write_table(pa.table({"n": [low, high]}), "in.parquet", store_schema=False)

    content = Path("in.parquet").read_bytes()
    footer_start = len(content) - 8 - int.from_bytes(content[-8:-4], "little")
    low_bytes = low.to_bytes(8, "little")
    high_bytes = high.to_bytes(8, "little")
    pieces = [piece.replace(low_bytes, high_bytes) for piece in content[footer_start:].split(high_bytes)]
    Path("in.parquet").write_bytes(content[:footer_start] + low_bytes.join(pieces))

    for condition in [(">", low), ("<", high), ("==", low), ("in", [high])]:
        assert gm.read_parquet("in.parquet", filters=[("n", *condition)]).count() == 1


def test_the_words_of_parquet_are_those_of_its_cells() -> None:
    pq.write_table(pa.table({"title": ["rye\noats", None], "tags": [["rye"], []]}), "in.parquet")
    assert succeeds("run", "wordcount", "in.parquet") == "oats\t1\nrye\t2\n"


@pytest.mark.parametrize("app", ["wordcount", "wordcount -i", "top", "index", "term-vector"])
def test_word_apps_keep_words_whole_and_refuse_other_encodings(app: str) -> None:
    Path("utf8").write_text("“café”\n", encoding="utf-8")
    Path("latin").write_text("rye\noats café\n", encoding="latin-1")
    run = ["run", *app.split()]

    assert "café" in succeeds(*run, "utf8")
    assert "--encoding" in command(*run, "latin").stderr
    assert "oats" not in succeeds(*run, "utf8", "latin", "--skip-bad-records=1")
