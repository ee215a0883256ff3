"""Removes near-duplicates by MinHash: python near_duplicates.py DOCUMENTS OUT

DOCUMENTS are JSON Lines with "id" and "text". A document is dropped if it shares a band of its
signature with one whose id is lower.
"""

from __future__ import annotations

import sys
import zlib

import gristmill as gm

# Two documents whose shingles have a Jaccard similarity of s share a band with a probability of
# 1 - (1 - s^ROWS)^BANDS.
BANDS = 8
ROWS = 6
PRIME = 2**61 - 1


def bands(text: str) -> list[tuple[int, ...]]:
    words = text.lower().split()
    shingles = set()
    for start in range(max(len(words) - 2, 1)):
        phrase = " ".join(words[start : start + 3])
        shingles.add(zlib.crc32(phrase.encode()))

    signature = []
    for seed in range(99, 99 + BANDS * ROWS):
        factor = pow(3, seed, PRIME)
        signature.append(min(factor * shingle % PRIME for shingle in shingles))

    return [(band, *signature[band * ROWS : (band + 1) * ROWS]) for band in range(BANDS)]


documents = gm.read_json(sys.argv[1]).map(lambda document: (document["id"], document))
by_band = documents.flat_map(lambda pair: [(band, pair[0]) for band in bands(pair[1]["text"])])
buckets = by_band.group_by_key()
dropped = buckets.flat_map(lambda bucket: [(id_, True) for id_ in sorted(bucket[1])[1:]])

# Each record of the join is (id, (document, True if it is dropped)).
joined = documents.left_join(dropped)
kept = joined.filter(lambda pair: not pair[1][1])
kept.map(lambda pair: pair[1][0]).write_json(sys.argv[2])
