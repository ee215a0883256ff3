"""Cleans a corpus for training: python clean_corpus.py DOCUMENTS OUT

DOCUMENTS are JSON Lines with "text" and "language". It drops poor and repeated ones, shuffles the
rest, and writes a folder for each language.
"""

from __future__ import annotations

import hashlib
import sys

import gristmill as gm


def is_good(document: dict[str, str]) -> bool:
    text = document["text"]
    flaw = (
        "short"
        if len(text.split()) < 20
        else "few letters"
        if sum(map(str.isalpha, text)) < len(text) / 2
        else None
    )
    if flaw:
        gm.counter("dropped", flaw)
    return not flaw


def digest(document: dict[str, str]) -> bytes:
    return hashlib.blake2b(
        " ".join(document["text"].lower().split()).encode(), digest_size=16
    ).digest()


documents = gm.read_json(sys.argv[1]).filter(is_good).distinct(digest).shuffle(seed=1)
print(documents.write_parquet(sys.argv[2], partition_by="language").counters)
