"""Resolves paths like a shell: `~` is the home folder, and a relative path uses the working
directory at the time it was given.
"""

from __future__ import annotations

import os
import re
from typing import Sequence, Union

from gristmill._client.errors import UsageError

Path = Union[str, "os.PathLike[str]"]
Paths = Union[Path, Sequence[Path]]


def listed(paths: Paths) -> list[str]:
    names = [
        os.fsdecode(path)
        for path in ([paths] if isinstance(paths, (str, bytes, os.PathLike)) else paths)
    ]
    if not names:
        raise ValueError("the list of paths is empty")
    # The program would take "-" for standard input or output.
    return ["./-" if name == "-" else name for name in names]


def located(path: str, folder: str | None = None) -> str:
    """Resolves a local path that was given while `folder` was the working directory."""
    path = os.path.expanduser(path)
    if "://" in path or os.path.isabs(path) or folder is None or folder == os.getcwd():
        return path
    whole = os.path.join(folder, path)
    is_glob = re.search(r"[*?\[{]", path) and not os.path.lexists(whole)
    return os.path.join(re.sub(r"[*?\[\]{}\\]", r"\\\g<0>", folder), path) if is_glob else whole


def check_text(arguments: Sequence[str]) -> None:
    """Rejects command-line arguments that are not valid UTF-8."""
    for argument in arguments:
        if not argument.isascii() and re.search("[\ud800-\udfff]", argument):
            raise UsageError(
                f"{argument.rpartition('=')[2]!a} is not UTF-8; name its folder, or a glob with * for those bytes",
                2,
            )
