"""The keys and values that a job's functions return: the forms that they may have, and how they are packed for frames."""

from __future__ import annotations

import gc
import operator
import pickle
from typing import Any, Iterable, Iterator

# Types that marshal preserves. It silently turns some other types into bytes.
PLAIN = {int, str, float, bool, bytes, type(None)}
NUMBERS = PLAIN - {str, bytes}
# The containers that it preserves too. Values with more levels, or more items or characters on a level, are pickled.
CONTAINERS: set[type] = {tuple, list, dict}
LEVELS, MAX_ITEMS = 5, 4_000_000


class Wrong(Exception):
    """The job's code has returned an invalid value."""


def pairs_of(made: Any, what: str) -> Any:
    """The returned value of a function as pairs."""
    if isinstance(made, dict):
        return made.items()
    if isinstance(made, tuple) and len(made) == 2 and not all(isinstance(one, (tuple, list)) for one in made):
        return (made,)
    if isinstance(made, (str, bytes)) or isinstance(made, (list, tuple)) and made and isinstance(made[0], (str, bytes)):
        # A string of two letters could be unpacked like a pair.
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}")
    try:
        return iter(made)
    except TypeError:
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}") from None


def is_pair(made: object) -> bool:
    return isinstance(made, tuple) and len(made) == 2


def outputs(key: Any, made: Any) -> Iterator[tuple[Any, Any]]:
    """The result of reduce as pairs. A value that is not a pair gets the group's key."""
    if made is None:
        return
    if is_pair(made):
        yield made
    elif hasattr(made, "__next__"):
        for one in made:
            yield one if is_pair(one) else (key, one)
    else:
        yield key, made


def combined_values(key: Any, values: list[Any], made: Any) -> Iterator[Any]:
    """The result of combine as values of the key. It may contain values, or pairs of the key and a value. If the values
    themselves are pairs, a pair is only unpacked if it has the key and another pair."""
    if made is None:
        return
    pairs_in = is_pair(values[0])
    for one in made if hasattr(made, "__next__") else (made,):
        if not is_pair(one):
            yield one
        elif one[0] == key and (is_pair(one[1]) or not pairs_in):
            yield one[1]
        elif pairs_in:
            yield one
        else:
            raise Wrong(f"combine must keep the key, but returned {shown(one)}")


def is_plain(values: Iterable[Any], containers: set[type] = CONTAINERS) -> bool:
    """Whether marshal preserves all of these values, and they are not too large for it."""
    kinds = set(map(type, values))
    if kinds <= PLAIN:
        return True
    for _ in range(LEVELS):
        if not kinds <= PLAIN | containers:
            break
        # Unlike pickle, marshal repeats an object wherever it is referred to.
        if not kinds <= NUMBERS and sum(map(operator.length_hint, values)) > MAX_ITEMS:
            break
        if kinds <= PLAIN:
            return True
        # The items of all containers. Keys of dictionaries may be missing only if all of them are of type str.
        values = gc.get_referents(*values)
        kinds = set(map(type, values))
    return False


def pickled(values: list[Any]) -> bytes:
    try:
        return pickle.dumps(values, 5)
    except Exception as error:
        raise Wrong(f"a value cannot be pickled: {error}") from error


def plain_key(key: Any) -> Any:
    """The key, converted to a type that can be sorted and sent."""
    kind = type(key)
    if kind in PLAIN:
        return key
    if kind is tuple:
        return tuple(map(plain_key, key))
    if isinstance(key, str):
        return str.__str__(key)
    if isinstance(key, bytes):
        return bytes(key)
    if isinstance(key, tuple):
        return tuple(map(plain_key, key))
    if isinstance(key, float):
        return float(key)
    if hasattr(key, "__index__"):
        return key.__index__()
    raise Wrong(f"keys must be str, bytes, int, float, None or tuples of these, not {kind.__name__}: {shown(key)}")


def shown(value: object, most: int = 200) -> str:
    try:
        text = repr(value)
    except Exception:  # Raised by a class of the job.
        text = object.__repr__(value)
    return text if len(text) <= most else text[:most] + "..."


def unpacked(pieces: Iterable[Any]) -> Iterator[Any]:
    for piece in pieces:
        yield from pickle.loads(piece) if type(piece) is bytes else piece
