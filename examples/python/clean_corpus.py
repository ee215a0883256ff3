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
    if len(text.split()) < 20:
        gm.counter("dropped", "short")
        return False

    letters = sum(map(str.isalpha, text))
    if letters < len(text) / 2:
        gm.counter("dropped", "few letters")
        return False

    return True


def digest(document: dict[str, str]) -> bytes:
    words = document["text"].lower().split()
    normalised = " ".join(words).encode()
    return hashlib.blake2b(normalised, digest_size=16).digest()


documents = gm.read_json(sys.argv[1]).filter(is_good).distinct(digest).shuffle(seed=1)
result = documents.write_parquet(sys.argv[2], partition_by="language")
print(result.counters)
