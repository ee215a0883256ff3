"""Times two pipelines with real models: examples/python/classify.py and embed_documents.py.

    pipelines.py make DATA PHOTO PROSE    write the inputs, from one photo and one long text
    pipelines.py compare DATA ROUNDS      Gristmill's time divided by each peer's
    pipelines.py run TOOL JOB INPUT OUT

Each tool has two instances of the model with one thread each, and the examples' functions. `bare` is
a pool of two processes that call them. Daft and Ray report their use, so run them without a network,
once the models are downloaded.
"""

from __future__ import annotations

import functools
import multiprocessing
import os
import random
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Callable

EXAMPLES = str(Path(__file__).resolve().parents[2] / "examples/python")
sys.path.insert(0, EXAMPLES)

import classify  # noqa: E402
import embed_documents as embed  # noqa: E402

IMAGES = 1024
DOCUMENTS = 48
DOCUMENT_WORDS = 1600
MODELS = 2
JOBS = ("images", "documents")


def make(data: str, photo: str, prose: str) -> None:
    from PIL import Image

    draw = random.Random(1)
    whole = Image.open(photo).convert("RGB")
    os.makedirs(f"{data}/images")
    for number in range(IMAGES):
        left = draw.randrange(whole.width // 2)
        top = draw.randrange(whole.height // 2)
        part = whole.crop((left, top, left + whole.width // 2, top + whole.height // 2))
        part.resize((640, 480)).save(f"{data}/images/{number:05}.jpg", quality=90)

    words = Path(prose).read_text(errors="replace").split()
    os.makedirs(f"{data}/documents")
    for number in range(DOCUMENTS):
        start = draw.randrange(len(words) - DOCUMENT_WORDS)
        text = " ".join(words[start : start + DOCUMENT_WORDS])
        Path(f"{data}/documents/{number:05}.txt").write_text(text)


def image_row(file: dict[str, Any]) -> dict[str, Any]:
    return {"path": file["path"], "image": classify.decode(file["bytes"])}


def by_gristmill(job: str, path: str, out: str) -> None:
    import gristmill as gm

    files = gm.read_files(path)
    options: dict[str, Any] = {"format": "numpy", "interpreters": MODELS}
    if job == "images":
        answers = files.map(image_row).map_batches(classify.ResNet, size=classify.BATCH, **options)
    else:
        answers = files.flat_map(embed.rows_of).map_batches(
            embed.Embed, size=embed.BATCH, **options
        )
    answers.write_parquet(out)


@functools.cache
def model_of(job: str) -> Any:
    return classify.ResNet() if job == "images" else embed.Embed()


def bare_rows(job: str, paths: list[str]) -> list[dict[str, Any]]:
    import numpy as np

    if job == "images":
        images = np.stack([classify.decode(Path(path).read_bytes()) for path in paths])
        labels = model_of(job).labels(images)
        return [{"path": path, "label": label} for path, label in zip(paths, labels)]

    pieces = [(path, text) for path in paths for text in embed.pieces(Path(path).read_bytes())]
    vectors = model_of(job).vectors(text for _, text in pieces)
    return [
        {"path": path, "text": text, "vector": vector}
        for (path, text), vector in zip(pieces, vectors)
    ]


def by_bare(job: str, path: str, out: str) -> None:
    paths = sorted(entry.path for entry in os.scandir(path))
    size = classify.BATCH if job == "images" else embed.BATCH * embed.WORDS // DOCUMENT_WORDS
    batches = [paths[start : start + size] for start in range(0, len(paths), size)]
    with multiprocessing.Pool(MODELS) as pool:
        results = pool.imap(functools.partial(bare_rows, job), batches)
        rows = [row for result in results for row in result]

    import pyarrow.parquet

    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), out)


def by_ray(job: str, path: str, out: str) -> None:
    import ray

    # Two actors must leave room for the tasks that read and write.
    ray.init(
        num_cpus=MODELS + 1,
        include_dashboard=False,
        _node_ip_address="127.0.0.1",
        logging_level="ERROR",
    )
    files = ray.data.read_binary_files(path, include_paths=True)
    options = {"compute": ray.data.ActorPoolStrategy(size=MODELS), "num_cpus": 1}
    if job == "images":
        rows = files.map(image_row)
        answers = rows.map_batches(classify.ResNet, batch_size=classify.BATCH, **options)
    else:
        answers = files.flat_map(embed.rows_of).map_batches(
            embed.Embed, batch_size=embed.BATCH, **options
        )
    answers.write_parquet(out)


def by_daft(job: str, path: str, out: str) -> None:
    import daft
    import numpy as np

    types = daft.DataType

    def with_model(base: Any, call: Callable[[Any, Any], Any], returns: Any, size: int) -> Any:
        method = daft.method.batch(return_dtype=returns, batch_size=size)(call)
        model = type("Model", (base,), {"answers": method})
        return daft.cls(max_concurrency=MODELS, use_process=True)(model)().answers

    def labels(model: Any, images: Any) -> Any:
        return model.labels(np.stack(images.to_pylist()))

    def vectors(model: Any, texts: Any) -> Any:
        return list(model.vectors(texts.to_pylist()))

    files = daft.from_glob_path(f"{path}/*")
    content = daft.col("path").download()
    if job == "images":
        tensor = types.tensor(types.uint8(), (224, 224, 3))
        decode = daft.func(return_dtype=tensor)(classify.decode)
        label = with_model(classify.ResNet, labels, types.int64(), classify.BATCH)
        rows = files.select("path", decode(content).alias("image"))
        answers = rows.select("path", label(daft.col("image")).alias("label"))
    else:
        cut = daft.func(return_dtype=types.list(types.string()))(embed.pieces)
        # With the type `embedding`, Daft would build the model in two threads at once, which fails.
        floats = types.fixed_size_list(types.float32(), 384)
        vector = with_model(embed.Embed, vectors, floats, embed.BATCH)
        rows = files.select("path", cut(content).alias("text")).explode("text")
        answers = rows.with_column("vector", vector(daft.col("text")))
    answers.write_parquet(out)


TOOLS = {"gristmill": by_gristmill, "daft": by_daft, "ray": by_ray, "bare": by_bare}


def time_process(tool: str, job: str, data: str) -> tuple[float, int]:
    """The seconds of the whole process, and the rows that it has written."""
    import pyarrow.dataset

    search_path = os.pathsep.join(filter(None, [EXAMPLES, os.environ.get("PYTHONPATH")]))
    variables = {**os.environ, "OMP_NUM_THREADS": "1", "PYTHONPATH": search_path}
    with tempfile.TemporaryDirectory() as folder:
        words = [sys.executable, __file__, "run", tool, job, f"{data}/{job}", f"{folder}/out"]
        started = time.perf_counter()
        subprocess.run(words, env=variables, check=True, capture_output=True)
        seconds = time.perf_counter() - started
        return seconds, pyarrow.dataset.dataset(f"{folder}/out").count_rows()


def compare(data: str, rounds: str) -> None:
    for job in JOBS:
        runs = [{tool: time_process(tool, job, data) for tool in TOOLS} for _ in range(int(rounds))]
        row_counts = {rows for run in runs for _, rows in run.values()}
        seconds = statistics.median(run["gristmill"][0] for run in runs)
        print(f"{job}: {row_counts} rows, {seconds:.1f} s", end="")
        for peer in list(TOOLS)[1:]:
            ratio = statistics.median(run["gristmill"][0] / run[peer][0] for run in runs)
            print(f", {peer} {ratio:.2f}", end="")
        print(flush=True)


def main(command: str, *words: str) -> None:
    if command == "run":
        tool, *rest = words
        TOOLS[tool](*rest)
    elif command == "make":
        make(*words)
    else:
        compare(*words)


if __name__ == "__main__":
    main(*sys.argv[1:])
