"""Distinguishes the user's own modules from installed ones."""

from __future__ import annotations

import functools
import os
import sys
from typing import Iterator

STANDARD = os.path.dirname(os.__file__) + os.sep
OURS = os.path.dirname(os.path.dirname(__file__)) + os.sep


@functools.lru_cache(maxsize=None)
def is_own(path: str) -> bool:
    is_foreign = path.startswith((STANDARD, OURS)) or any(
        f"/{name}/" in path for name in ("site-packages", "dist-packages", ".harness")
    )
    return not is_foreign and os.path.isabs(path)


def is_installed(name: str | None) -> bool:
    """Whether a loaded module belongs to Python or to an installed package."""
    module = None if name in ("__main__", "__mp_main__") else sys.modules.get(name or "builtins")
    names = object.__getattribute__(module, "__dict__") if isinstance(module, type(sys)) else {}
    path = names.get("__file__") or next(iter(names.get("__path__", ())), None)
    return bool(names) and not is_own(path) if path else bool(names.get("__spec__"))


def own_modules() -> Iterator[tuple[str, str]]:
    """The name and file of each loaded user module, except the main script."""
    for name, module in list(sys.modules.items()):
        # Bypass normal attribute access, which would load a lazy module.
        names = object.__getattribute__(module, "__dict__") if isinstance(module, type(sys)) else {}
        path = names.get("__file__")
        if (
            isinstance(path, str)
            and is_own(path)
            and names.get("__spec__")
            and name not in ("__main__", "__mp_main__")
        ):
            yield name, path
