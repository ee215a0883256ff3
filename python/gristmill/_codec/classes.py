"""Pickles values whose classes no other interpreter can import: those of a script, a notebook or a
function.

A plan ships such classes, each with a token. Pickled values refer to their class by that token.
"""

from __future__ import annotations

import io
import pickle
import sys
from typing import Any

by_token: dict[str, type] = {}
tokens: dict[type, str] = {}
# In the process that starts jobs: collects the classes that are pickled, by token. None in all
# other interpreters.
collected_classes: dict[str, type] | None = None


def is_importable(cls: type) -> bool:
    found: Any = sys.modules.get(cls.__module__)
    for name in cls.__qualname__.split("."):
        found = getattr(found, name, None)
    # Some built-in types, such as `type(None)`, are not attributes of `builtins`, but can still be
    # pickled.
    if cls.__module__ == "builtins":
        return True
    return found is cls and cls.__module__ != "__main__"


def register(classes: dict[str, type]) -> None:
    by_token.update(classes)
    tokens.update((cls, token) for token, cls in classes.items())


def token_of(cls: type) -> str | None:
    """The token of a class, or None if it needs none.

    Tokens are stable across runs of the same script, as checkpoints require.
    """
    if collected_classes is not None:
        if cls not in tokens and not is_importable(cls):
            prefix = f"{cls.__module__}.{cls.__qualname__}#"
            number = sum(token.startswith(prefix) for token in by_token)
            register({f"{prefix}{number}": cls})
        if cls in tokens:
            collected_classes[tokens[cls]] = cls
    return tokens.get(cls)


def class_of(token: str) -> type:
    return by_token[token]


# Keep this module name: stored pickles and all released packages use it to refer to the function.
class_of.__module__ = "gristmill._worker.classes"


class Pickler(pickle.Pickler):
    def reducer_override(self, value: object) -> Any:
        if isinstance(value, type):
            token = token_of(value)
            if token:
                return class_of, (token,)
        return NotImplemented


def dumps(value: object) -> bytes:
    if not tokens and collected_classes is None:
        return pickle.dumps(value, protocol=5)
    file = io.BytesIO()
    Pickler(file, protocol=5).dump(value)
    return file.getvalue()
