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

        model, tokenizer = (
            hf_hub_download("Xenova/all-MiniLM-L6-v2", name)
            for name in ("onnx/model.onnx", "tokenizer.json")
        )
        options = onnxruntime.SessionOptions()
        options.intra_op_num_threads = 1
        self.model = onnxruntime.InferenceSession(model, options)
        self.tokenizer = Tokenizer.from_file(tokenizer).compile()
        self.padding = Padding()

    def __call__(self, texts: list[str]) -> dict[str, Any]:
        tokens = self.tokenizer.encode_batch(texts, padding=self.padding)
        ids = np.array([one.ids for one in tokens])
        mask = np.array([one.attention_mask for one in tokens])
        states = self.model.run(
            None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": np.zeros_like(ids)}
        )[0]
        return {"vector": (states * mask[..., None].astype(np.float32)).sum(axis=1)}


def thumbnail(content: bytes) -> bytes:
    from PIL import Image

    image = Image.open(io.BytesIO(content)).convert("RGB")
    image.thumbnail((128, 128))
    image.save(out := io.BytesIO(), "JPEG")
    return out.getvalue()


def of_file(file: dict[str, Any]) -> dict[str, Any]:
    return {"path": file["path"], "thumbnail": thumbnail(file["bytes"])}


def by_gristmill(job: str, path: str, out: str) -> None:
    import gristmill as gm

    made = (
        gm.read_text(path).map_batches(Embed, size=64)
        if job == "embed"
        else gm.read_files(path).map(of_file, on_error="skip")
    )
    made.write_parquet(out)


MODELS: list[Embed] = []


def embedded(texts: list[str]) -> list[dict[str, Any]]:
    MODELS[:] = MODELS or [Embed()]
    return [{"vector": vector} for vector in MODELS[0](texts)["vector"]]


def of_path(path: str) -> dict[str, Any]:
    with open(path, "rb") as file:
        return of_file({"path": path, "bytes": file.read()})


def by_pool(job: str, path: str, out: str) -> None:
    with multiprocessing.Pool(2) as pool:
        if job == "embed":
            with open(path) as file:
                lines = file.read().splitlines()
            rows = [
                row
                for batch in pool.imap(
                    embedded, (lines[n : n + 64] for n in range(0, len(lines), 64))
                )
                for row in batch
            ]
        else:
            rows = pool.map(of_path, sorted(entry.path for entry in os.scandir(path)), 16)

    import pyarrow.parquet

    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), out)


def by_ray(job: str, path: str, out: str) -> None:
    import ray

    class OfColumn(Embed):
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
        texts.map_batches(
            OfColumn, batch_size=64, compute=ray.data.ActorPoolStrategy(size=2), num_cpus=1
        ).write_parquet(out)
    else:
        ray.data.read_binary_files(path, include_paths=True).map(of_file).write_parquet(out)


def by_daft(job: str, path: str, out: str) -> None:
    import daft

    class OfSeries(Embed):
        @daft.method.batch(
            return_dtype=daft.DataType.embedding(daft.DataType.float32(), 384), batch_size=64
        )  # type: ignore[untyped-decorator]
        def vectors(self, texts: Any) -> Any:
            return list(Embed.__call__(self, texts.to_pylist())["vector"])

    if job == "embed":
        daft.read_text(path).select(
            daft.cls(max_concurrency=2, use_process=True)(OfSeries)().vectors(daft.col("text"))
        ).write_parquet(out)
    else:
        small = daft.func(return_dtype=daft.DataType.binary(), use_process=True)(thumbnail)
        daft.from_glob_path(f"{path}/*").select(
            "path", small(daft.col("path").download()).alias("thumbnail")
        ).write_parquet(out)


def serve(listener: socket.socket, most: Any) -> None:
    """A server of HTTP that leaves the cores to its client. It answers with the request's path."""
    loop = asyncio.new_event_loop()
    running = set()

    class Connection(asyncio.Protocol):
        def connection_made(self, transport: Any) -> None:
            self.transport = transport

        def data_received(self, request: bytes) -> None:
            running.add(self)
            most.value = max(most.value, len(running))
            loop.call_later(0.05, self.answer, request.split(b" ", 2)[1])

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
    most = multiprocessing.RawValue("i")
    multiprocessing.Process(target=serve, args=(listener, most), daemon=True).start()
    start = time.perf_counter()
    port = listener.getsockname()[1]
    if tool == "asyncio":
        answers: Any = asyncio.run(by_hand(port))
    else:
        answers = (
            gm.from_list(range(records)).map(Ask, args=[port], concurrency=200, retries=5).collect()
        )

    print(
        f"{time.perf_counter() - start:.2f} s, at most {most.value} at once, all in order: {answers == list(range(records))}"
    )


if __name__ == "__main__":
    service(sys.argv[1], int(sys.argv[3])) if sys.argv[2] == "service" else globals()[
        f"by_{sys.argv[1]}"
    ](*sys.argv[2:])
