"""The examples give the same results everywhere, also in a notebook, and their types are inferred."""

from __future__ import annotations

import http.server
import io
import itertools
import json
import os
import random
import runpy
import subprocess
import sys
import tarfile
import threading
from pathlib import Path
from typing import Any, Iterator

import gristmill as gm
import nbclient
import nbformat
import pytest
from conftest import PLACES, choose

EXAMPLES = Path(__file__).parents[2] / "examples/python"


def example(name: str, *arguments: str, module: str = "__main__") -> dict[str, Any]:
    before, sys.argv = sys.argv, [name, *arguments]
    try:
        return runpy.run_path(str(EXAMPLES / name), run_name=module)
    finally:
        sys.argv = before


def write_json(path: str, values: list[object]) -> None:
    Path(path).write_text("".join(json.dumps(value) + "\n" for value in values))


@pytest.fixture
def places(request: pytest.FixtureRequest, store: Path, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[list[str]]:
    """A folder for the output of each place, whose paths are the same for tests and for jobs. The inputs are in `in` beside them."""
    monkeypatch.chdir(store)
    os.makedirs(f"ann/{tmp_path.name}/in")
    yield [f"ann/{tmp_path.name}/{place}" for place in PLACES]


def everywhere(request: pytest.FixtureRequest, places: list[str], name: str, *arguments: str, last: tuple[str, ...] = ()) -> str:
    """Runs an example in each place, and checks that all write the same files. Returns one of the outputs."""
    for place, output in zip(PLACES, places):
        with choose(place, request, **({"network": name == "translate.py"} if place == "cluster" else {})):
            example(name, *arguments, f"{os.path.dirname(output)}/in", output, *last)
    files = [{str(path.relative_to(output)): path.read_bytes() for path in Path(output).rglob("part-*")} for output in places]
    assert files[0] and files[0] == files[1] == files[2]
    return places[0]


@pytest.mark.one_version
def test_thumbnails(request: pytest.FixtureRequest, places: list[str]) -> None:
    from PIL import Image

    folder = Path(places[0]).with_name("in")
    for name in ("a.png", "_MG_2.JPG"):
        Image.new("RGB", (640, 480), "teal").save(folder / name)
    (folder / "cut.png").write_bytes((folder / "a.png").read_bytes()[:100])
    output = everywhere(request, places, "thumbnails.py")
    sizes = {os.path.basename(row["path"]): Image.open(io.BytesIO(row["thumbnail"])).size for row in gm.read_parquet(output)}
    assert sizes == {"_MG_2.JPG": (128, 96), "a.png": (128, 96)}
    assert [one["file"] for one in gm.read_skipped(output)] == [str(folder / "cut.png")]


@pytest.mark.one_version
def test_a_crawl(request: pytest.FixtureRequest, places: list[str]) -> None:
    pages = write_crawl(Path(places[0]).with_name("in") / "crawl.warc.gz")
    assert gm.read_parquet(everywhere(request, places, "crawl.py")).collect() == pages


def write_crawl(path: Path) -> list[dict[str, Any]]:
    from warcio import WARCWriter

    pages = [{"url": f"https://example.org/{n}", "content": os.urandom(30_000)} for n in range(40)]
    with open(path, "wb") as file:
        (writer := WARCWriter(file)).write_record(writer.create_warcinfo_record(path.name, {}))
        for page in pages:
            response = b"HTTP/1.1 200 OK\r\n\r\n" + page["content"]
            writer.write_record(writer.create_warc_record(page["url"], "response", io.BytesIO(response), len(response)))
    return pages


@pytest.mark.one_version
def test_samples_in_tar_files(request: pytest.FixtureRequest, places: list[str]) -> None:
    samples = [{"key": f"v1.0/{n}", "jpg": os.urandom(100_000), "meta.json": b"%d" % n} for n in range(9)]
    with tarfile.open(Path(places[0]).with_name("in") / "0.tar", "w") as tar:
        for sample, extension in itertools.product(samples, ("jpg", "meta.json")):
            (member := tarfile.TarInfo(f"{sample['key']}.{extension}")).size = len(sample[extension])
            tar.addfile(member, io.BytesIO(sample[extension]))
    assert gm.read_parquet(everywhere(request, places, "tar_samples.py")).collect() == samples


@pytest.mark.one_version
@pytest.mark.slow
def test_embeddings(request: pytest.FixtureRequest, places: list[str]) -> None:
    import numpy
    from huggingface_hub import hf_hub_download

    try:
        hf_hub_download("Xenova/all-MiniLM-L6-v2", "tokenizer.json")
    except OSError:
        pytest.skip("needs a model from Hugging Face, which cannot be reached")
    texts = ["A cat sleeps on the sofa.", "The kitten is napping on a couch.", "Interest rates rose again."]
    Path(places[0]).with_name("in").joinpath("texts").write_text("\n".join(texts * 30))
    cat, kitten, rates = (numpy.array(row["vector"]) for row in gm.read_parquet(everywhere(request, places, "embed.py")).take(3))
    assert len(cat) == 384 and cat @ kitten > 0.5 > cat @ rates


@pytest.mark.one_version
@pytest.mark.slow
def test_a_service(request: pytest.FixtureRequest, places: list[str]) -> None:
    calls = itertools.count()

    class Service(http.server.BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            text = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["text"]
            self.send_response(500 if next(calls) % 20 == 0 else 200)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps({"text": text.upper()}).encode())

    class Server(http.server.ThreadingHTTPServer):
        request_queue_size = 256

    write_json(str(Path(places[0]).with_name("in") / "rows"), [{"text": f"row {n}"} for n in range(300)])
    with Server(("127.0.0.1", 0), Service) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        output = everywhere(request, places, "translate.py", f"http://127.0.0.1:{server.server_port}", last=("2000/s",))
        server.shutdown()
    assert gm.read_json(output).collect() == [{"text": f"row {n}", "translation": f"ROW {n}"} for n in range(300)]


@pytest.mark.one_version
def test_cleaning_a_corpus(request: pytest.FixtureRequest, places: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    good = [{"language": ("en", "nb")[n % 2], "text": f"Document number {n} " + "has words " * 10} for n in range(40)]
    bad = [{"language": "en", "text": text} for text in ("Too short", "1 2 3 " * 20, good[0]["text"].upper())]
    write_json(str(Path(places[0]).with_name("in") / "documents"), [*good, *bad])
    output = everywhere(request, places, "clean_corpus.py")
    english = gm.read_parquet(f"{output}/language=en").collect()
    assert english != good[::2] and sorted(row["text"] for row in english) == sorted(row["text"] for row in good[::2])
    assert "'dropped:few letters': 1, 'dropped:short': 1" in capsys.readouterr().out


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


@pytest.mark.slow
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


@pytest.mark.slow
def test_types_are_inferred_through_a_chain() -> None:
    Path("chain.py").write_text("""import gristmill as gm
counts = gm.read_text("in").flat_map(str.split).map(lambda word: (word, 1)).sum_by_key()
cities = gm.read_csv("in").map(lambda row: (row["name"], float(row["x"])))
reveal_type(counts.left_join(cities).map_values(lambda pair: [pair[1]]).cache().top(3))
gm.read_text("in").sum_by_key()
class Length:
    def __call__(self, text: str) -> int:
        return len(text)
reveal_type(gm.read_text("in").map(Length).group_by(abs).map_groups(lambda group: [group]).collect())
""")
    files = [*(EXAMPLES / name for name in ("kmeans.py", "longest.py", "near_duplicates.py", "sessions.py", "project/shop")), "chain.py"]
    lines = subprocess.run([sys.executable, "-m", "mypy", "--strict", *files], capture_output=True, text=True).stdout.splitlines()
    assert '"list[list[int]]"' in lines[2].replace("builtins.", ""), lines
    assert len(lines) == 4 and "chain.py:5: error: Invalid self argument" in lines[1], lines
    revealed = lines[0].replace("builtins.", "").split('"')[1]
    # The second is how mypy writes it for Python 3.8.
    assert revealed in ("list[tuple[str, list[float | None]]]", "list[Tuple[str, list[Union[float, None]]]]")
