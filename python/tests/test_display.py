"""What people see of a Dataset and of a Result, in a terminal and in a notebook."""

from __future__ import annotations

import base64
import gzip
import io
import os
import re
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import date
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest
from conftest import choose
from gristmill._client import display, record_table, session
from gristmill._dataset import source_columns

pytestmark = pytest.mark.all_cases
WORDCOUNT = Path(__file__).parents[2] / "examples/python/wordcount.py"
ROWS = [{"n": n, "day": n % 3} for n in range(7)]


def lines_of(records: list[Any], width: int = 80) -> list[str]:
    return record_table.RecordTable(records, n=20, known_types={}).as_text(width).splitlines()


def html_of(records: list[Any]) -> str:
    return record_table.RecordTable(records, n=len(records), known_types={}).as_html()


def test_cells_show_their_type() -> None:
    records = [{"a": 1, "b": "None", "c": [1.5, None]}, {"a": "1", "b": None, "c": []}, {"a": 'q"\\', "d": date(2026, 3, 1)}, {"b": ""}]
    assert lines_of(records) == [
        "a        b       c            d",
        "mixed    str     list[float]  date",
        "-------  ------  -----------  ----------",
        '1        "None"  [1.5, null]',
        '"1"      null    []',
        r'"q\"\\"                       2026-03-01',
        '         ""',
    ]


@pytest.mark.parametrize("text", ["some text " * 9, "東京" * 30], ids=["narrow", "wide"])
def test_a_table_fits_the_terminal(text: str) -> None:
    records = [{f"column_{n}": text for n in range(12)}]
    for width in (1, 8, 25, 60, 100, 300):
        assert max(map(display.width, lines_of(records, width))) <= width

    names, *_, footer = lines_of(records, 100)
    assert names.split() == ["column_0", "column_1", "…", "column_10", "column_11"]
    assert footer == "(8 of 12 columns are left out)"


def test_show_has_the_types_of_a_table_and_the_width_of_the_terminal(capsys: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    pyarrow = pytest.importorskip("pyarrow")
    monkeypatch.setenv("COLUMNS", "30")
    table = gm.from_list(pyarrow.table({"n": pyarrow.array([1], pyarrow.int8()), "text": ["x" * 50]}))
    table.show()
    table.limit(0).show()
    assert capsys.readouterr().out.splitlines() == [
        *("n     text", "int8  string", "----  " + "-" * 24, '1     "' + "x" * 22 + "…"),
        *("n     text", "int8  string", "----  ------", "(no records)"),
    ]


def test_markup_in_data_stays_text() -> None:
    svg = '<svg xmlns="http://www.w3.org/2000/svg"></svg>'
    markup = type("<i>", (), {"_repr_html_": lambda self: svg, "__str__": lambda self: svg})
    html = html_of([{"<b>": svg, "bytes": svg.encode(), "object": markup(), "control": "\x1b\u202e"}])
    assert set(re.findall(r"<(\w+)", html)) <= {"table", "thead", "tbody", "tr", "th", "td"}
    assert r"\x1b\u202e" in html
    assert "<b>" not in gm.from_list([{"<b>": 1}])._repr_html_()


@pytest.mark.parametrize("format_", ["PNG", "JPEG", "GIF", "WEBP"])
def test_a_notebook_shows_small_copies_of_images(format_: str, monkeypatch: pytest.MonkeyPatch) -> None:
    module = pytest.importorskip("PIL.Image")
    image = module.new("RGB", (600, 300), "red")
    file = io.BytesIO()
    image.save(file, format_)
    records = [{"image": image, "bytes": file.getvalue(), "damaged": file.getvalue()[:13]}]

    sources = re.findall(r'<img src="data:image/png;base64,(.*?)"', html_of(records))
    assert [module.open(io.BytesIO(base64.b64decode(source))).size for source in sources] == [(128, 64)] * 2
    assert image.size == (600, 300)
    assert "<image 600x300 RGB>" in lines_of(records, 200)[3]

    # Without PIL, only small files are shown, and only up to a total size.
    monkeypatch.setitem(sys.modules, "PIL.Image", None)
    assert f"data:image/{format_.lower()};" in html_of([file.getvalue()])
    assert "<img" not in html_of([file.getvalue().ljust(1 << 20)])
    assert len(html_of([file.getvalue().ljust(100_000)] * 100)) < 5 << 20


def refuse(*_: object) -> Any:
    pytest.fail("a repr has started work")


def columns_in(dataset: gm.Dataset[Any]) -> str:
    return re.sub(r"^<Dataset (with the columns )?|; show\(\).*", "", repr(dataset))


UNKNOWN = "whose columns are not known yet"


def test_a_dataset_prints_its_columns_without_calling_a_function() -> None:
    Path("in.csv").write_text("\ufeffitem; sold\nrye; 9\n")
    Path("in.csv.gz").write_bytes(gzip.compress(b"item,sold\nrye,9\n"))
    Path("wide.csv").write_text("item,sold\nrye,9\n", encoding="utf-16")
    Path("damaged").write_bytes(b"\xff{")
    os.mkfifo("pipe")
    os.mkdir("many")
    for number in range(101):
        Path("many", f"{number:03}.csv").write_text("n\n1\n" if number < 100 else "late\n1\n")
    sales = gm.from_list([{"item": "rye", "sold": 9}])

    for dataset, columns in [
        (sales, "item: str, sold: int"),
        (sales.rename({"sold": "n"}).drop("item").sort_by("n").limit(1), "n: int"),
        (sales.with_column("twice", lambda row: 2 * row["sold"]), "item: str, sold: int, twice: ?"),
        (sales.join(sales, on="item"), "item: str, sold: int, sold_right: int"),
        (sales.map(refuse), UNKNOWN),
        (sales.with_row_index("item"), UNKNOWN),
        (gm.from_list([("a", 1.5)]), "key: str, value: float"),
        (gm.from_list({"n": n} for n in range(1000)), "n: int, and maybe others"),
        (gm.from_list(range(10**9)), "value: int"),
        (gm.from_list([{"\x1b": 1}]), r"\x1b: int"),
        (gm.read_text("in.csv"), "value: str"),
        (gm.read_files("in.csv"), "path: str, bytes: bytes"),
        (gm.read_csv("in.csv"), "item: str, sold: str"),
        (gm.read_csv("in.csv*", types={"sold": int}), "item: str, sold: int"),
        (gm.read_csv("in.csv", ["sold"], types="infer"), "sold: ?"),
        (gm.read_csv("wide.csv"), "item: str, sold: str"),
        (gm.read_csv("many"), "n: str, and maybe others"),
        (gm.read_json("missing", ["item"]), "item: ?"),
        *(
            (read(path), UNKNOWN)
            for read in (gm.read_csv, gm.read_json, gm.read_parquet)
            for path in ("missing", "damaged", "pipe", "pip*")
        ),
    ]:
        assert columns_in(dataset) == columns
        assert "<Dataset" not in dataset._repr_html_()


def test_printing_waits_for_no_job_and_restarts_no_interpreter() -> None:
    Path("in.csv").write_text("item,sold\nrye,9\n")
    sales = gm.read_csv("in.csv")
    with session.LOCK, ThreadPoolExecutor() as pool:
        assert columns_in(sales) == pool.submit(columns_in, sales).result() == UNKNOWN

    with gm.local(threads=1):
        interpreter = sales.map(lambda _: os.getpid())
        before = interpreter.collect()
        assert columns_in(sales) == "item: str, sold: str"
        assert interpreter.collect() == before


def test_printing_starts_no_job_that_may_take_long(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("in.csv").write_text("item,sold\nrye,9\n")
    assert columns_in(gm.read_csv("*.csv")) == "item: str, sold: str"
    assert columns_in(gm.read_csv("**/*.csv")) == UNKNOWN

    monkeypatch.setattr(source_columns, "TIMEOUT", -1.0)
    assert columns_in(gm.read_csv("*.csv")) == UNKNOWN


def test_a_dataset_prints_the_types_of_tables_and_declarations(request: pytest.FixtureRequest) -> None:
    pyarrow = pytest.importorskip("pyarrow")
    table = gm.from_list(pyarrow.table({"n": pyarrow.array([1], pyarrow.int8()), "tags": [["a"]], "day": [1]}))
    written = table.write_parquet("out", partition_by="day").output
    sales = gm.from_list([{"item": "rye", "sold": 9}])

    assert columns_in(written) == "n: int8, tags: list[string], day: int64"
    Path("in.jsonl").write_text('{"item": "rye"}\n{"item": null, "tags": ["a"], "size": {"kg": 1}}\n')
    assert columns_in(gm.read_json("in.jsonl")) == "item: str, tags: list[str], size: dict"
    Path("long.jsonl").write_text('{"n": 1}\n' * 50_000)
    assert columns_in(gm.read_json("long.jsonl")) == "n: int, and maybe others"
    assert columns_in(table.map(refuse, returns={"score": float})) == "score: float64"
    assert columns_in(sales.group_by("item").agg(n="count", mean=("sold", "mean"))) == "item: str, n: int, mean: float"
    # There, the path names a folder of the store.
    with choose("cluster", request):
        assert columns_in(written) == UNKNOWN


@pytest.mark.slow
def test_a_result_has_the_rows_that_its_job_wrote(place: str) -> None:
    rows = gm.from_list(ROWS, parts=2)
    text = rows.write_text(f"{place}/text")
    assert (text.path, text.rows) == (f"{place}/text", 7)
    assert repr(text).startswith(f"Result(path='{place}/text', rows=7") and "<td>7</td>" in text._repr_html_()
    assert rows.write_parquet(f"{place}/table", partition_by="day", append=True).rows == 7
    assert gm.from_list(ROWS[:2]).write_parquet(f"{place}/table", partition_by="day", append=True).rows == 2

    new_lines = gm.read_text(f"{place}/text")
    with_cache = new_lines.union(gm.from_list([1]).filter(lambda n: n > 1).cache())
    assert [with_cache.write_csv(f"{place}/new", append=True, only_new=new_lines, per_run=True).rows for _ in range(2)] == [7, 0]


@pytest.mark.parametrize("place", ["local", "cluster"], indirect=True)
def test_the_result_of_a_job_file_has_its_rows(place: str) -> None:
    Path(place, "in").write_text("to be or not to be\n")
    pairs = gm.run(WORDCOUNT, f"{place}/in")
    assert (pairs.path, pairs.rows) == (None, 4)
    assert [gm.run(WORDCOUNT, f"{place}/in", f"{place}/out", append=True).rows for _ in range(2)] == [4, 4]
    first, second = (gm.run(WORDCOUNT, f"{place}/in", f"{place}/new", append=True, only_new=True) for _ in range(2))
    assert (first.rows, second.rows) == (4, 0)


def test_a_detached_result_does_not_wait_to_be_shown(request: pytest.FixtureRequest) -> None:
    with choose("cluster", request, detach=True) as cluster:
        result = gm.from_list(ROWS).write_json("ann/detached-display")
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(cluster._cluster, "ask", refuse)
            assert repr(result) == f"Result(path='ann/detached-display', job={result.job!r})"
            assert result.path in result._repr_html_()

        assert result.rows == 7 and "rows=7" in repr(result)
        assert gm.result_of(result.job).path == result.path
