"""Resolves paths like a shell: `~` is the home folder, and a relative path uses the working
directory at the time it was given.
"""

from __future__ import annotations

import os
import re
from typing import Any, Sequence, Union

from gristmill._client import argument_types
from gristmill._client.errors import UsageError

Path = Union[str, "os.PathLike[str]"]
Paths = Union[Path, Sequence[Path]]


def listed(paths: Paths) -> list[str]:
    is_one_path = isinstance(paths, (str, bytes, os.PathLike))
    given: Any = paths
    if is_one_path or not argument_types.is_iterable(paths):
        given = [paths]

    names = [argument_types.path_string(path) for path in given]
    if not names:
        raise ValueError("the list of paths is empty")
    # The program would take "-" for standard input or output.
    return ["./-" if name == "-" else name for name in names]


def located(path: str, folder: str | None = None) -> str:
    """Resolves a local path that was given while `folder` was the working directory."""
    path = os.path.expanduser(path)
    is_absolute = "://" in path or os.path.isabs(path)
    if is_absolute:
        return path
    if folder is None or folder == os.getcwd():
        return path

    joined = os.path.join(folder, path)
    is_glob = re.search(r"[*?\[{]", path) and not os.path.lexists(joined)
    if not is_glob:
        return joined

    escaped_folder = re.sub(r"[*?\[\]{}\\]", r"\\\g<0>", folder)
    return os.path.join(escaped_folder, path)


def check_text(arguments: Sequence[str]) -> None:
    """Rejects command-line arguments that are not valid UTF-8."""
    for argument in arguments:
        has_surrogates = not argument.isascii() and re.search("[\ud800-\udfff]", argument)
        if has_surrogates:
            _, _, value = argument.rpartition("=")
            raise UsageError(
                f"{value!a} is not UTF-8; name its folder, or a glob with * for those bytes", code=2
            )
