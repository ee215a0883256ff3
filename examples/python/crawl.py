"""Takes the pages out of WARC files, such as those of Common Crawl: python crawl.py FILES OUT

It needs warcio. The files may have any size, be compressed, and lie in a bucket.
"""

from __future__ import annotations

import sys
from typing import Any, BinaryIO, Iterator

import gristmill as gm
from warcio import ArchiveIterator


def pages(file: BinaryIO) -> Iterator[dict[str, Any]]:
    for record in ArchiveIterator(file):
        if record.rec_type == "response":
            yield {
                "url": record.rec_headers["WARC-Target-URI"],
                "content": record.content_stream().read(),
            }


gm.open_files(sys.argv[1]).flat_map(pages).write_parquet(sys.argv[2])
