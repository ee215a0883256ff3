"""Cuts documents into pieces, and embeds each: python embed_documents.py DOCUMENTS OUT

It needs sentence-transformers and pyarrow. With CUDA_VISIBLE_DEVICES set, each GPU gets a model.
"""

from __future__ import annotations

import os
import sys
from typing import Any, Iterator

import gristmill as gm

MODEL = "sentence-transformers/all-MiniLM-L6-v2"
WORDS = 100
BATCH = 64


def pieces(data: bytes) -> list[str]:
    words = data.decode().split()
    return [" ".join(words[start : start + WORDS]) for start in range(0, len(words), WORDS)]


def rows_of(file: dict[str, Any]) -> Iterator[dict[str, Any]]:
    for text in pieces(file["bytes"]):
        yield {"path": file["path"], "text": text}


class Embed:
    def __init__(self) -> None:
        from sentence_transformers import SentenceTransformer

        self.model = SentenceTransformer(MODEL)

    def vectors(self, texts: Any) -> Any:
        return self.model.encode(list(texts), batch_size=BATCH)

    def __call__(self, batch: dict[str, Any]) -> dict[str, Any]:
        return {**batch, "vector": self.vectors(batch["text"])}


def main(documents: str, output: str) -> None:
    gpus = 1 if os.environ.get("CUDA_VISIBLE_DEVICES") else 0
    rows = gm.read_files(documents).flat_map(rows_of)
    rows.map_batches(Embed, size=BATCH, format="numpy", num_gpus=gpus).write_parquet(output)


if __name__ == "__main__":
    main(*sys.argv[1:])
