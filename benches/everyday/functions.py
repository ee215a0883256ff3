"""A model, images and a service in Gristmill and in its peers: functions.py TOOL JOB INPUT OUT.
Time the whole process.

`embed` reads a file of paragraphs, and `thumbnails` a folder of images. `service` is for
`gristmill` and `asyncio`: it starts a service that takes 50 ms and fails 2 % of its calls, calls it
for INPUT records, and prints the seconds and the most calls that it had at once. Daft and Ray
report their use, so run them without a network, once the model is downloaded.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import multiprocessing
import os
import random
import socket
import sys
import time
from typing import Any

import numpy as np


class Embed:
    def __init__(self) -> None:
        import onnxruntime
        from huggingface_hub import hf_hub_download
        from tokenizers import Padding, Tokenizer

        model = hf_hub_download("Xenova/all-MiniLM-L6-v2", "onnx/model.onnx")
        tokenizer = hf_hub_download("Xenova/all-MiniLM-L6-v2", "tokenizer.json")
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        self.model = onnxruntime.InferenceSession(model, options)
        self.tokenizer = Tokenizer.from_file(tokenizer).compile()
        self.padding = Padding()

    def __call__(self, texts: list[str]) -> dict[str, Any]:
        encodings = self.tokenizer.encode_batch(texts, padding=self.padding)
        ids = np.array([encoding.ids for encoding in encodings])
        mask = np.array([encoding.attention_mask for encoding in encodings])

        inputs = {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
        states = self.model.run(None, inputs)[0]
        weights = mask[..., None].astype(np.float32)
        return {"vector": (states * weights).sum(axis=1)}


def thumbnail(content: bytes) -> bytes:
    from PIL import Image

    image = Image.open(io.BytesIO(content)).convert("RGB")
    image.thumbnail((128, 128))
    jpeg = io.BytesIO()
    image.save(jpeg, "JPEG")
    return jpeg.getvalue()


def thumbnail_of_file(file: dict[str, Any]) -> dict[str, Any]:
    return {"path": file["path"], "thumbnail": thumbnail(file["bytes"])}


def by_gristmill(job: str, path: str, out: str) -> None:
    import gristmill as gm

    if job == "embed":
        rows = gm.read_text(path).map_batches(Embed, size=64)
    else:
        rows = gm.read_files(path).map(thumbnail_of_file, on_error="skip")
    rows.write_parquet(out)


MODELS: list[Embed] = []


def embedded(texts: list[str]) -> list[dict[str, Any]]:
    if not MODELS:
        MODELS.append(Embed())
    embed = MODELS[0]
    return [{"vector": vector} for vector in embed(texts)["vector"]]


def thumbnail_of_path(path: str) -> dict[str, Any]:
    with open(path, "rb") as file:
        return thumbnail_of_file({"path": path, "bytes": file.read()})


def by_pool(job: str, path: str, out: str) -> None:
    with multiprocessing.Pool(2) as pool:
        if job == "embed":
            with open(path) as file:
                lines = file.read().splitlines()
            batches = (lines[start : start + 64] for start in range(0, len(lines), 64))
            rows = []
            for batch in pool.imap(embedded, batches):
                rows.extend(batch)
        else:
            paths = sorted(entry.path for entry in os.scandir(path))
            rows = pool.map(thumbnail_of_path, paths, chunksize=16)

    import pyarrow.parquet

    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), out)


def by_ray(job: str, path: str, out: str) -> None:
    import ray

    class EmbedColumn(Embed):
        def __call__(self, batch: Any) -> dict[str, Any]:
            return super().__call__(list(batch["text"]))

    # Two actors must leave room for the tasks that read and write.
    ray.init(
        num_cpus=3 if job == "embed" else 2,
        include_dashboard=False,
        _node_ip_address="127.0.0.1",
        logging_level="ERROR",
    )
    if job == "embed":
        texts = ray.data.read_text(path, override_num_blocks=16)
        actors = ray.data.ActorPoolStrategy(size=2)
        texts.map_batches(EmbedColumn, batch_size=64, compute=actors, num_cpus=1).write_parquet(out)
    else:
        ray.data.read_binary_files(path, include_paths=True).map(thumbnail_of_file).write_parquet(
            out
        )


def by_daft(job: str, path: str, out: str) -> None:
    import daft

    class EmbedSeries(Embed):
        @daft.method.batch(
            return_dtype=daft.DataType.embedding(daft.DataType.float32(), 384), batch_size=64
        )  # type: ignore[untyped-decorator]
        def vectors(self, texts: Any) -> Any:
            return list(Embed.__call__(self, texts.to_pylist())["vector"])

    if job == "embed":
        model_class = daft.cls(max_concurrency=2, use_process=True)(EmbedSeries)
        vectors = model_class().vectors(daft.col("text"))
        daft.read_text(path).select(vectors).write_parquet(out)
    else:
        shrink = daft.func(return_dtype=daft.DataType.binary(), use_process=True)(thumbnail)
        thumbnails = shrink(daft.col("path").download()).alias("thumbnail")
        daft.from_glob_path(f"{path}/*").select("path", thumbnails).write_parquet(out)


def serve(listener: socket.socket, peak_calls: Any) -> None:
    """A server of HTTP that leaves the cores to its client. It answers with the request's path."""
    loop = asyncio.new_event_loop()
    running = set()

    class Connection(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.transport = transport

        def data_received(self, request: bytes) -> None:
            running.add(self)
            peak_calls.value = max(peak_calls.value, len(running))
            path = request.split(b" ", 2)[1]
            loop.call_later(0.05, self.answer, path)

        def answer(self, path: bytes) -> None:
            running.remove(self)
            status = 500 if random.random() < 0.02 else 200
            self.transport.write(
                b"HTTP/1.1 %d X\r\nContent-Length: %d\r\n\r\n%s" % (status, len(path), path)
            )

    loop.run_until_complete(loop.create_server(Connection, sock=listener, backlog=1024))
    loop.run_forever()


def service(tool: str, records: int) -> None:
    import aiohttp
    import gristmill as gm

    class Ask:
        def __init__(self, port: int) -> None:
            self.session = aiohttp.ClientSession(
                f"http://127.0.0.1:{port}",
                connector=aiohttp.TCPConnector(limit=0),
                raise_for_status=True,
            )

        async def __call__(self, n: int) -> int:
            async with self.session.get(f"/{n}") as response:
                return int((await response.text())[1:])

        async def close(self) -> None:
            await self.session.close()

    async def by_hand(port: int) -> list[int]:
        ask = Ask(port)
        slots = asyncio.Semaphore(200)

        async def until_answered(n: int) -> int:
            async with slots:
                while True:
                    with contextlib.suppress(aiohttp.ClientResponseError):
                        return await ask(n)

        async with ask.session:
            return await asyncio.gather(*map(until_answered, range(records)))

    listener = socket.create_server(("127.0.0.1", 0), backlog=1024)
    peak_calls = multiprocessing.RawValue("i")
    multiprocessing.Process(target=serve, args=(listener, peak_calls), daemon=True).start()
    start = time.perf_counter()
    port = listener.getsockname()[1]
    if tool == "asyncio":
        answers: Any = asyncio.run(by_hand(port))
    else:
        answers = (
            gm.from_list(range(records)).map(Ask, args=[port], concurrency=200, retries=5).collect()
        )

    seconds = time.perf_counter() - start
    in_order = answers == list(range(records))
    print(f"{seconds:.2f} s, at most {peak_calls.value} at once, all in order: {in_order}")


if __name__ == "__main__":
    tool = sys.argv[1]
    if sys.argv[2] == "service":
        service(tool, records=int(sys.argv[3]))
    else:
        run = globals()[f"by_{tool}"]
        run(*sys.argv[2:])
