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


def sample_key(member: tarfile.TarInfo) -> str:
    return re.sub(r"\.[^/]*$", "", member.name)


def samples(file: BinaryIO) -> Iterator[dict[str, Any]]:
    tar: Any = tarfile.open(fileobj=file)
    regular_files = (member for member in tar if member.isfile())
    for key, members in groupby(regular_files, sample_key):
        row: dict[str, Any] = {"key": key}
        for member in members:
            extension = member.name[len(key) + 1 :]
            row[extension] = tar.extractfile(member).read()
        yield row


gm.open_files(sys.argv[1]).flat_map(samples).write_parquet(sys.argv[2])
