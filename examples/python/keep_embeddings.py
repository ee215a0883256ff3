"""Keeps the embeddings of a folder of documents current: python keep_embeddings.py DOCUMENTS INDEX

Run it whenever documents may have changed. It needs sentence-transformers and pyarrow.
"""

import sys

import gristmill as gm


def paragraphs(file):
    for text in file["bytes"].decode().split("\n\n"):
        if text.strip():
            yield {"path": file["path"], "text": text.strip()}


class Embed:
    def __init__(self):
        from sentence_transformers import SentenceTransformer

        self.model = SentenceTransformer("sentence-transformers/all-MiniLM-L6-v2")

    def __call__(self, batch):
        return self.model.encode(list(batch["text"]))


if __name__ == "__main__":
    documents, index = sys.argv[1:]
    gm.local(checkpoint=f"{index}-calls")
    rows = gm.read_files(documents).flat_map(paragraphs)
    rows = rows.with_column(
        "vector", Embed, format="numpy", reads="text", size=64, save="rows", version="1"
    )
    print(rows.write_parquet(index, mirror=True))
