"""Gives the variables of the user's modules the values that they have in the calling program.

An interpreter imports these modules anew. It keeps each value that equals the caller's, so that
objects keep their identity. `_plan/sent_values.py` is the caller's side.
"""

from __future__ import annotations

import importlib
import pickle
import sys
import weakref
from typing import Any, Iterable, NamedTuple

from gristmill._script import off_path
from gristmill._script.digests import ContentPickler, digest_of
from gristmill._script.failures import UserError
from gristmill._script.holdings import ABSENT
from gristmill._script.references import CONTAINERS


class Sent(NamedTuple):
    module: str
    # The qualified name of the class whose attribute it is, or "" for a variable of the module.
    cls: str
    name: str
    # The pickled value. None if it cannot be pickled, or is too large.
    data: bytes | None
    kind: str


class Imported(NamedTuple):
    """A value as the import has left it."""

    value: object
    digest: object
    kind: str


# By the module or class, and the name.
imported: weakref.WeakKeyDictionary[Any, dict[str, Imported]] = weakref.WeakKeyDictionary()
# The variables that have the values of the last plan's caller.
replaced: list[tuple[Any, str]] = []


def kind_of(value: Any) -> str:
    """What can be compared of a value that is not sent."""
    cls = type(value)
    if cls in CONTAINERS:
        return f"{cls.__name__} of {len(value)}"
    return cls.__qualname__


def owner_of(sent: Sent) -> Any:
    """None if the module is missing. A function that imports it then gets the error."""
    try:
        owner = importlib.import_module(sent.module)
    except ImportError:
        return None

    for name in filter(None, sent.cls.split(".")):
        owner = getattr(owner, name)
    return owner


def differs(owner: Any, sent: Sent) -> bool:
    values = imported.setdefault(owner, {})
    if sent.name not in values:
        value = vars(owner).get(sent.name, ABSENT)
        digest = None if sent.data is None else digest_of(value, ContentPickler)
        values[sent.name] = Imported(value, digest, kind_of(value))

    own = values[sent.name]
    if sent.data is None or sent.kind != own.kind:
        return sent.kind != own.kind

    value = pickle.loads(sent.data)
    return not (digest_of(value, ContentPickler) == own.digest or is_equal(value, own.value))


def is_equal(first: object, second: object) -> bool:
    """Equal values may have different pickles, as sets have."""
    try:
        return (first == second) is True
    except Exception:
        return False


def adopt(values: Iterable[tuple[Any, ...]]) -> None:
    """Each of the `values` has the fields of a `Sent`."""
    while replaced:
        owner, name = replaced.pop()
        value = imported[owner][name].value
        if value is ABSENT:
            delattr(owner, name)
        else:
            setattr(owner, name, value)

    for sent in map(Sent._make, values):
        owner = owner_of(sent)
        if owner is None or not differs(owner, sent):
            continue

        if sent.data is None:
            name = ".".join(filter(None, (sent.module, sent.cls, sent.name)))
            raise UserError(
                f"your program has changed {name}, but its value cannot be pickled or is too "
                f"large to send; set it when {sent.module} is imported, or within the function"
            )
        setattr(owner, sent.name, pickle.loads(sent.data))
        replaced.append((owner, sent.name))


def report_differences(path: str) -> None:
    """In a new process: replaces the request in a file by whether each of its values differs."""
    with open(path, "rb") as file:
        other_modules, sys.argv[:], values = pickle.load(file)
    off_path.adopt(other_modules)

    answers = []
    for sent in map(Sent._make, values):
        owner = owner_of(sent)
        answers.append(owner is not None and differs(owner, sent))
    with open(path, "wb") as file:
        pickle.dump(answers, file)
