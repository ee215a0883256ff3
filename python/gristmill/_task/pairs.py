"""Normalises the various forms in which a job file's functions may return pairs and values."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Set
from itertools import repeat
from typing import Any, Iterator

from gristmill._codec.tables import Whole, is_table, rows_of, settled
from gristmill._codec.types import is_named, is_record
from gristmill._program.failures import Wrong
from gristmill._program.user_warnings import note
from gristmill._program.values import PLAIN, shown

# Return types that always mean a single value.
SCALARS = PLAIN - {type(None)}
COLLECTIONS = (list, set, frozenset)


def pairs_of(made: Any, what: str) -> Any:
    """Converts a function's return value to an iterable of pairs."""
    if isinstance(made, dict):
        return made.items()

    if is_pair(made):
        if not all(isinstance(one, (tuple, list)) and len(one) == 2 for one in made):
            return (made,)
        note(
            f"returns a tuple of two pairs from {what}, which is ambiguous and was taken for two pairs; for one pair "
            "write `yield key, value`, and for two return a list"
        )

    if (
        isinstance(made, (str, bytes))
        or isinstance(made, (list, tuple))
        and made
        and isinstance(made[0], (str, bytes))
    ):
        # Reject strings: a two-letter string would silently unpack as a pair.
        raise Wrong(f"{what} must return or yield pairs of a key and a value, not {shown(made)}")

    try:
        return iter(made)
    except TypeError:
        raise Wrong(
            f"{what} must return or yield pairs of a key and a value, not {shown(made)}"
        ) from None


def checked(pair: Any) -> Any:
    """Validates a pair that is not a plain tuple.

    Rejects strings, mappings and sets, which would unpack into letters, keys or members.
    """
    if isinstance(pair, (str, bytes, Mapping, Set)):
        advice = "`yield None, value` with --map-only, or `yield key, value`"
        raise Wrong(f"expected a pair of a key and a value, not {shown(pair)}; write {advice}")
    return pair


def records_or_pairs(made: Any, what: str, keeps_tables: bool) -> Iterator[Any]:
    """Like pairs_of, for the last function of a job with --output-format.

    A record gets the key None.
    """
    if is_table(made) or (is_record(made) and not isinstance(made, Counter)):
        made = [made]

    for one in pairs_of(made, what):
        if type(one) is dict:
            # Copy the row, because the function may mutate it before it is sent.
            yield None, one.copy()
        elif type(one) is not tuple and is_record(one):
            yield None, one
        elif type(one) is not tuple and is_table(one):
            yield from (
                [(None, Whole(settled(one)))] if keeps_tables else zip(repeat(None), rows_of(one))
            )
        else:
            yield one


def is_pair(made: object) -> bool:
    return isinstance(made, tuple) and len(made) == 2


def with_key(key: Any, one: Any) -> Any:
    if not is_pair(one):
        return key, one
    if is_named(one) and not is_same(one[0], key):
        note(
            f"gives a named tuple of two fields, {type(one).__name__}, which was taken for a pair, so that its "
            "first field replaces the key; write `yield key, value` to keep the key, or give a plain tuple"
        )
    return one


def is_same(value: Any, key: Any) -> bool:
    """Whether a value equals a key.

    An array never does: it compares element-wise and cannot be a key.
    """
    try:
        return value is key or (not getattr(value, "shape", None) and bool(value == key))
    except (TypeError, ValueError):
        return False


def combined_values(key: Any, values: list[Any], made: Any) -> Iterator[Any]:
    """Converts the result of `combine` to values of the key.

    The result may contain bare values, or (key, value) pairs. If the values are themselves pairs,
    an item is treated as (key, value) only if it consists of the key and another pair.
    """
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
