"""The examples give the same results everywhere, also in a notebook, and their types are inferred."""

from __future__ import annotations

import doctest
import json
import os
import random
import re
import runpy
import subprocess
import sys
from pathlib import Path

import gristmill as gm
import nbclient
import nbformat
import pytest

EXAMPLES = Path(__file__).parents[2] / "examples/python"


def example(name: str, *arguments: str) -> None:
    before, sys.argv = sys.argv, [name, *arguments]
    try:
        runpy.run_path(str(EXAMPLES / name), run_name="__main__")
    finally:
        sys.argv = before


def write_json(path: str, values: list[object]) -> None:
    Path(path).write_text("".join(json.dumps(value) + "\n" for value in values))


@pytest.mark.parametrize("page", ["README.md", "docs/python.md", "docs/tables.md"])
def test_the_manual_runs_as_printed(page: str) -> None:
    os.symlink(EXAMPLES.parent, "examples")
    blocks = re.findall(r"```pycon\n(.*?)```", (EXAMPLES.parents[1] / page).read_text(), re.DOTALL)
    failed, attempted = doctest.DocTestRunner().run(doctest.DocTestParser().get_doctest("".join(blocks), {}, page, page, 0))
    assert attempted and not failed


def test_near_duplicates(place: str) -> None:
    chance = random.Random(1)
    texts = [" ".join(str(chance.randrange(1000)) for _ in range(100)) for _ in range(20)]
    write_json(f"{place}/in", [{"id": n, "text": text} for n, text in enumerate([*texts, texts[3] + " more", "Re: " + texts[7]])])
    example("near_duplicates.py", f"{place}/in", f"{place}/out")
    assert sorted(document["id"] for document in gm.read_json(f"{place}/out/")) == list(range(20))


def test_sessions_and_parquet(place: str, capsys: pytest.CaptureFixture[str]) -> None:
    write_json(f"{place}/in", [{"user": user, "time": time} for user, time in zip("aabaab", (1900, 100, 5, 9000, 9007, 8))])
    example("sessions.py", f"{place}/in", f"{place}/out")
    example("longest.py", f"{place}/out/")
    assert capsys.readouterr().out == "[('a', 1807), ('b', 3)]\n"


def test_kmeans(place: str, capsys: pytest.CaptureFixture[str]) -> None:
    Path(place, "in").write_text("x,y\n0,0\n1,0\n9,9\n0,2\n1,2\n9,7\n")
    example("kmeans.py", f"{place}/in", "2")
    assert capsys.readouterr().out == "[(0.5, 1.0), (9.0, 8.0)]\n"


def test_the_project_passes_its_tests() -> None:
    subprocess.run([sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "tests"], cwd=EXAMPLES / "project", check=True)


def test_the_package_of_the_project_runs_everywhere(place: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(EXAMPLES / "project")
    import shop

    Path(place, "in").write_text("city,price\noslo,1.10\nOslo,2.25\n")
    assert shop.revenue(gm.read_csv(f"{place}/in"), shop.Decimal(1)).collect() == [("Oslo", shop.Decimal("3.35"))]


def test_a_notebook_shows_progress_and_tracebacks() -> None:
    Path("in").write_text("x,y\n0,0\n2,2\n")
    cells = [
        "import sys; sys.argv = ['', 'in', '1']",
        (EXAMPLES / "kmeans.py").read_text(),
        "import time\ngm.from_list([2]).map(time.sleep).count()",
        "def inverse(n):\n    return 1 / n\ngm.from_list([0]).map(inverse).count()",
    ]
    notebook = nbformat.v4.new_notebook(cells=[nbformat.v4.new_code_cell(cell) for cell in cells])
    client, shown = nbclient.NotebookClient(notebook, kernel_name="python3", allow_errors=True), []
    process = client.process_message
    client.process_message = lambda message, *rest: (shown.append(str(message["content"].get("data"))), process(message, *rest))[1]
    client.execute(env={**os.environ, "IPYTHONDIR": os.getcwd()})
    assert notebook.cells[1].outputs[-1].text == "[(1.0, 1.0)]\n"
    assert any("step 1-map" in text for text in shown)
    error = notebook.cells[3].outputs[-1]
    assert error.ename == "ZeroDivisionError" and "return 1 / n" in "".join(error.traceback)


def test_types_are_inferred_through_a_chain() -> None:
    Path("chain.py").write_text("""import gristmill as gm
counts = gm.read_text("in").flat_map(str.split).map(lambda word: (word, 1)).sum_by_key()
cities = gm.read_csv("in").map(lambda row: (row["name"], float(row["x"])))
reveal_type(counts.left_join(cities).map_values(lambda pair: [pair[1]]).cache().top(3))
gm.read_text("in").sum_by_key()
""")
    files = [*(EXAMPLES / name for name in ("kmeans.py", "longest.py", "near_duplicates.py", "sessions.py", "project/shop")), "chain.py"]
    lines = subprocess.run([sys.executable, "-m", "mypy", "--strict", *files], capture_output=True, text=True).stdout.splitlines()
    assert len(lines) == 3 and "chain.py:5: error: Invalid self argument" in lines[1], lines
    revealed = lines[0].replace("builtins.", "").split('"')[1]
    # The second is how mypy writes it for Python 3.8.
    assert revealed in ("list[tuple[str, list[float | None]]]", "list[Tuple[str, list[Union[float, None]]]]")
