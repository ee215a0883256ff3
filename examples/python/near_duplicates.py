"""Removes near-duplicates by MinHash: python near_duplicates.py DOCUMENTS OUT

DOCUMENTS are JSON Lines with "id" and "text". A document is dropped if it shares a band of its
signature with one whose id is lower.
"""

from __future__ import annotations

import sys
import zlib

import gristmill as gm

# Two documents whose shingles have a Jaccard similarity of s share a band with a probability of 1 -
# (1 - s^ROWS)^BANDS.
BANDS = 8
ROWS = 6


def bands(text: str) -> list[tuple[int, ...]]:
    words = text.lower().split()
    shingles = {
        zlib.crc32(" ".join(words[n : n + 3]).encode()) for n in range(max(len(words) - 2, 1))
    }
    signature = [
        min(pow(3, seed, 2**61 - 1) * shingle % (2**61 - 1) for shingle in shingles)
        for seed in range(99, 99 + BANDS * ROWS)
    ]
    return [(band, *signature[band * ROWS : (band + 1) * ROWS]) for band in range(BANDS)]


documents = gm.read_json(sys.argv[1]).map(lambda document: (document["id"], document))
buckets = documents.flat_map(
    lambda pair: [(band, pair[0]) for band in bands(pair[1]["text"])]
).group_by_key()
dropped = buckets.flat_map(lambda bucket: [(id_, True) for id_ in sorted(bucket[1])[1:]])
documents.left_join(dropped).filter(lambda pair: not pair[1][1]).map(
    lambda pair: pair[1][0]
).write_json(sys.argv[2])
