"""Tells the user's own modules from installed ones."""

from __future__ import annotations

import functools
import os
import sys
from typing import Iterator

STANDARD = os.path.dirname(os.__file__) + os.sep
OURS = os.path.dirname(os.path.dirname(__file__)) + os.sep


@functools.lru_cache(maxsize=None)
def is_own(path: str) -> bool:
    is_installed = path.startswith((STANDARD, OURS)) or any(f"/{name}/" in path for name in ("site-packages", "dist-packages", ".harness"))
    return not is_installed and os.path.isabs(path)


def own_modules() -> Iterator[tuple[str, str]]:
    """The name and the file of each loaded module of the user, except the program itself."""
    for name, module in list(sys.modules.items()):
        # Lazy modules load themselves if they are asked for an attribute.
        names = object.__getattribute__(module, "__dict__") if isinstance(module, type(sys)) else {}
        path = names.get("__file__")
        if isinstance(path, str) and is_own(path) and names.get("__spec__") and name not in ("__main__", "__mp_main__"):
            yield name, path
