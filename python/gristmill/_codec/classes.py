"""Pickles values whose classes no other interpreter can import: those of a script, a notebook or a
function.

A plan ships such classes, each with a token. Pickled values refer to their class by that token.
"""

from __future__ import annotations

import io
import operator
import pickle
import sys
from types import FunctionType
from typing import Any, Dict

from gristmill._script.modules import is_installed

PROTOCOL = 5


class Collected(Dict[str, type]):
    """The pickled classes that need tokens, by token."""

    def __init__(self) -> None:
        # The user's other classes and functions, which are pickled by name.
        self.imported: set[Any] = set()

    def note(self, definition: Any) -> None:
        if not is_installed(definition.__module__):
            self.imported.add(definition)


by_token: dict[str, type] = {}
tokens: dict[type, str] = {}
# In an interpreter of a job: the classes of the current plan, by token.
of_plan: dict[str, type] = {}
# In the process that starts jobs: collects the classes that are pickled, by token. None in all
# other interpreters.
collected_classes: Collected | None = None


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
        else:
            collected_classes.note(cls)
    return tokens.get(cls)


def class_of(token: str) -> type:
    """A notebook numbers a class anew whenever it defines it. So a saved call may have another
    token than today's class of that name.
    """
    if token in of_plan:
        return of_plan[token]

    for cls in (latest_like(token, of_plan), by_token.get(token)):
        if cls is not None:
            return cls
    return latest(token)


def latest_like(token: str, classes: dict[str, type]) -> type | None:
    name, _, _ = token.rpartition("#")
    namesakes = [other for other in classes if other.rpartition("#")[0] == name]
    return classes[max(namesakes, key=lambda other: (len(other), other))] if namesakes else None


def latest(token: str) -> type:
    cls = latest_like(token, by_token)
    if cls is None:
        name, _, _ = token.rpartition("#")
        raise LookupError(f"a saved result has the class {name}, which this job lacks")
    return cls


# Keep this module name: stored pickles and all released packages use it to refer to the function.
class_of.__module__ = "gristmill._worker.classes"


def subscription_of(cls: type) -> tuple[Any, ...] | None:
    """For a generic model of pydantic with its parameters, as `Reply[int]`: how to pickle it."""
    metadata = vars(cls).get("__pydantic_generic_metadata__")
    if not metadata or metadata["origin"] is None:
        return None
    return operator.getitem, (metadata["origin"], metadata["args"])


class Pickler(pickle.Pickler):
    def reducer_override(self, value: object) -> Any:
        if isinstance(value, type):
            token = token_of(value)
            if token:
                return class_of, (token,)
            subscription = subscription_of(value)
            if subscription and not is_importable(value):
                return subscription
        elif type(value) is FunctionType and collected_classes is not None:
            collected_classes.note(value)
        elif is_part_of_tensor(value):
            return alone(value).__reduce_ex__(PROTOCOL)
        return NotImplemented


def is_part_of_tensor(value: Any) -> bool:
    """Whether a value is a view of a larger tensor. PyTorch would pickle the whole tensor."""
    torch: Any = sys.modules.get("torch")
    if type(value) is not getattr(torch, "Tensor", None):
        return False
    if value.layout != torch.strided or not hasattr(value, "untyped_storage"):
        return False

    own_bytes = value.numel() * value.element_size()
    return bool(value.untyped_storage().nbytes() > own_bytes)


def alone(tensor: Any) -> Any:
    copy = tensor.detach().clone()
    return copy.requires_grad_(tensor.requires_grad)


def dumps(value: object) -> bytes:
    may_have_tokens = bool(tokens) or collected_classes is not None
    if not may_have_tokens and "torch" not in sys.modules:
        # This is faster, but cannot pickle all classes.
        try:
            return pickle.dumps(value, PROTOCOL)
        except pickle.PicklingError:
            pass

    file = io.BytesIO()
    Pickler(file, PROTOCOL).dump(value)
    return file.getvalue()
