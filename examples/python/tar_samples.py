"""Makes a row of each sample in the tar files of a WebDataset: python tar_samples.py FILES OUT

The members of a sample are neighbours, such as 7.jpg and 7.meta.json. Each extension becomes a
column.
"""

from __future__ import annotations

import re
import sys
import tarfile
from itertools import groupby
from typing import Any, BinaryIO, Iterator

import gristmill as gm


def samples(file: BinaryIO) -> Iterator[dict[str, Any]]:
    tar: Any = tarfile.open(fileobj=file)
    for key, members in groupby(
        filter(tarfile.TarInfo.isfile, tar), lambda member: re.sub(r"\.[^/]*$", "", member.name)
    ):
        yield {
            "key": key,
            **{member.name[len(key) + 1 :]: tar.extractfile(member).read() for member in members},
        }


gm.open_files(sys.argv[1]).flat_map(samples).write_parquet(sys.argv[2])
