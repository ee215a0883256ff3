"""The keys and values that a job's functions return: the forms that they may have, and how they are packed for frames."""

from __future__ import annotations

import gc
import operator
import pickle
from collections import Counter
from collections.abc import Mapping, Set
from itertools import repeat
from typing import Any, ClassVar, Iterable, Iterator

from gristmill_types import is_named, is_record, simpler

# Types that marshal preserves. It silently turns some other types into bytes.
PLAIN = {int, str, float, bool, bytes, type(None)}
NUMBERS = PLAIN - {str, bytes}
# The containers that it preserves too. Values with more levels, or more items or characters on a level, are pickled.
CONTAINERS: set[type] = {tuple, list, dict}
LEVELS, MAX_ITEMS = 5, 4_000_000
COLLECTIONS = (list, set, frozenset)


class Wrong(Exception):
    """The job's code has returned an invalid value."""

    # Whether the value comes from the current record, and not from any of a batch.
    has_record = True


class State:
    """What the functions of this file share with the running task."""

    # Whether the task's function may give records in place of pairs.
    takes_records = False
    # The notes of this interpreter, each with whether it was sent.
    notes: ClassVar[dict[str, bool]] = {}


def note(text: str) -> None:
    """Tells the user of a likely mistake, once. The text follows the name of the job's file."""
    State.notes.setdefault(text, False)


def pairs_of(made: Any, what: str) -> Any:
    """The returned value of a function as pairs."""
    if isinstance(made, dict):
        return made.items()
    if is_pair(made):
        if not all(isinstance(one, (tuple, list)) and len(one) == 2 for one in made):
            return (made,)
        note(
            f"returns a tuple of two pairs from {what}, which is ambiguous and was taken for two pairs; for one pair "
            "write `yield key, value`, and for two return a list"
        )
    if isinstance(made, (str, bytes)) or isinstance(made, (list, tuple)) and made and isinstance(made[0], (str, bytes)):
        # A string of two letters could be unpacked like a pair.
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}")
    try:
        return iter(made)
    except TypeError:
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}") from None


def checked(pair: Any) -> Any:
    """An item that is no plain tuple, unless unpacking it would give letters, names or members in place of a pair."""
    if isinstance(pair, (str, bytes, Mapping, Set)):
        advice = "`yield None, value` with --map-only, or `yield key, value`"
        raise Wrong(f"expected a pair of a key and a value, not {shown(pair)}; write {advice}")
    return pair


def records_or_pairs(made: Any, what: str) -> Iterator[Any]:
    """Like pairs_of, for the last function of a job with --output-format. A record gets the key None."""
    if is_table(made) or (is_record(made) and not isinstance(made, Counter)):
        made = [made]
    for one in pairs_of(made, what):
        if type(one) is dict:
            # The function may change it before it is sent.
            yield None, one.copy()
        elif type(one) is not tuple and is_record(one):
            yield None, one
        elif type(one) is not tuple and is_table(one):
            yield from zip(repeat(None), simpler(one))
        else:
            yield one


def is_table(made: object) -> bool:
    """Whether a value is a batch or a table of pyarrow, or a data frame of pandas."""
    return hasattr(made, "columns") and (hasattr(made, "to_pylist") or hasattr(made, "iloc"))


def is_pair(made: object) -> bool:
    return isinstance(made, tuple) and len(made) == 2


def outputs(key: Any, made: Any) -> Iterator[tuple[Any, Any]]:
    """The result of reduce as pairs. A value that is not a pair gets the group's key."""
    if made is None:
        return
    for one in made if hasattr(made, "__next__") else (made,):
        if type(one) is tuple and len(one) == 2:
            yield one
        elif State.takes_records and (is_record(one) or is_table(one)):
            yield from records_or_pairs([one], "reduce")
        elif not is_pair(one):
            yield key, one
        else:
            if is_named(one) and not is_same(one[0], key):
                note(
                    f"gives a named tuple of two fields, {type(one).__name__}, which was taken for a pair, so that its "
                    "first field replaces the key; write `yield key, value` to keep the key, or give a plain tuple"
                )
            yield one


def is_same(value: Any, key: Any) -> bool:
    """Whether a value equals a key. An array compares item by item, and is no key."""
    try:
        return value is key or (not getattr(value, "shape", None) and bool(value == key))
    except (TypeError, ValueError):
        return False


def combined_values(key: Any, values: list[Any], made: Any) -> Iterator[Any]:
    """The result of combine as values of the key. It may contain values, or pairs of the key and a value. If the values
    themselves are pairs, a pair is only unpacked if it has the key and another pair."""
    if made is None:
        return
    pairs_in = is_pair(values[0])
    if isinstance(made, COLLECTIONS) and not isinstance(values[0], COLLECTIONS):
        note(
            f"returns a {type(made).__name__} from combine, which was taken for one value, although map gives none; for "
            "several values write `yield from`"
        )
    for one in made if hasattr(made, "__next__") else (made,):
        if not is_pair(one):
            yield one
        elif (is_pair(one[1]) or not pairs_in) and is_same(one[0], key):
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


def shown(value: object, most: int = 200) -> str:
    try:
        text = repr(value)
    except Exception:  # Raised by a class of the job.
        text = object.__repr__(value)
    return text if len(text) <= most else text[:most] + "..."


def unpacked(pieces: Iterable[Any]) -> Iterator[Any]:
    for piece in pieces:
        yield from pickle.loads(piece) if type(piece) is bytes else piece
