"""Distinguishes the user's own modules from installed ones."""

from __future__ import annotations

import functools
import os
import sys
from types import ModuleType
from typing import Any, Iterator

STANDARD = os.path.dirname(os.__file__) + os.sep
PACKAGE_FOLDER = os.path.dirname(os.path.dirname(__file__)) + os.sep


@functools.lru_cache(maxsize=None)
def is_user_file(path: str) -> bool:
    if path.startswith((STANDARD, PACKAGE_FOLDER)):
        return False
    if any(f"/{name}/" in path for name in ("site-packages", "dist-packages", ".harness")):
        return False
    return os.path.isabs(path)


def namespace_of(module: object) -> Any:
    if not isinstance(module, ModuleType):
        return {}
    # Bypass normal attribute access, which would load a lazy module.
    return object.__getattribute__(module, "__dict__")


def is_installed(name: str | None) -> bool:
    """Whether a loaded module belongs to Python or to an installed package."""
    if name in ("__main__", "__mp_main__"):
        return False

    module = sys.modules.get(name or "builtins")
    namespace = namespace_of(module)
    path = namespace.get("__file__")
    if not path:
        # A namespace package has folders, but no file.
        folders = namespace.get("__path__", ())
        path = next(iter(folders), None)

    if path:
        return not is_user_file(path)
    return bool(namespace.get("__spec__"))


def loaded_user_modules() -> Iterator[tuple[str, str]]:
    """The name and file of each loaded user module, except the main script."""
    for name, module in list(sys.modules.items()):
        namespace = namespace_of(module)
        path = namespace.get("__file__")
        if not isinstance(path, str) or not is_user_file(path):
            continue
        if namespace.get("__spec__") and name not in ("__main__", "__mp_main__"):
            yield name, path
