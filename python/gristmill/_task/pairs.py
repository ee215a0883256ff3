"""Normalises the various forms in which a job file's functions may return pairs and values."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Set
from itertools import repeat
from typing import Any, Iterable, Iterator

from gristmill._codec.detached import all_detached
from gristmill._codec.tables import Whole, is_table, materialised, rows_of
from gristmill._codec.types import built_in, is_named_tuple, is_record
from gristmill._script.failures import UserError
from gristmill._script.values import PLAIN, shown

# Return types that always mean a single value.
SCALARS = PLAIN - {type(None)}
COLLECTIONS = (list, set, frozenset)


def pairs_of(result: Any, function_name: str) -> Any:
    """Converts a function's return value to an iterable of pairs."""
    if isinstance(result, dict):
        return result.items()

    if is_pair(result):
        holds_two_pairs = all(isinstance(item, (tuple, list)) and len(item) == 2 for item in result)
        if not holds_two_pairs:
            return (result,)
        raise UserError(
            f"{function_name} returned {shown(result)}, which may be one pair or two; "
            "for one pair write `yield key, value`, and for two return a list"
        )

    if isinstance(result, (list, tuple)) and result:
        starts_with_text = isinstance(result[0], (str, bytes))
    else:
        starts_with_text = isinstance(result, (str, bytes))
    if starts_with_text:
        # Reject strings: a two-letter string would silently unpack as a pair.
        raise not_pairs(result, function_name)

    try:
        return iter(result)
    except TypeError:
        raise not_pairs(result, function_name) from None


def not_pairs(result: Any, function_name: str) -> UserError:
    return UserError(
        f"{function_name} must return or yield pairs of a key and a value, not {shown(result)}"
    )


def checked_pair(pair: Any) -> Any:
    """Validates a pair that is not a plain tuple.

    Rejects strings, mappings and sets, which would unpack into letters, keys or members.
    """
    if isinstance(pair, (str, bytes, Mapping, Set)):
        advice = "`yield None, value` with --map-only, or `yield key, value`"
        raise UserError(f"expected a pair of a key and a value, not {shown(pair)}; write {advice}")
    return pair


def records_or_pairs(result: Any, function_name: str, keeps_tables: bool) -> Iterator[Any]:
    """Like pairs_of, for the last function of a job with --output-format.

    A record gets the key None.
    """
    if is_table(result):
        result = [result]
    elif is_record(result) and not isinstance(result, Counter):
        result = [result]

    for item in pairs_of(result, function_name):
        if type(item) is dict:
            yield None, item
        elif type(item) is tuple:
            yield item
        elif is_record(item):
            yield None, item
        elif is_table(item):
            if keeps_tables:
                yield None, Whole(materialised(item))
            else:
                yield from zip(repeat(None), rows_of(item))
        else:
            yield item


def is_pair(result: object) -> bool:
    return isinstance(result, tuple) and len(result) == 2


def is_keyed(item: Any, key: Any, key_name: str | None) -> bool:
    """Whether a result of `reduce` is a pair. `key_name` is the function's name for its key.

    A named tuple is a value, unless its first field stands for the key.
    """
    if not is_pair(item):
        return False
    if not is_named_tuple(item) or item._fields[0] in ("key", key_name):
        return True

    # Python shares small numbers, so a number may be the key's object by chance.
    return item[0] is key and not isinstance(key, (int, float, type(None)))


def is_same(value: Any, key: Any) -> bool:
    """Whether a value equals a key.

    An array never does: it compares element-wise and cannot be a key.
    """
    if value is key:
        return True

    try:
        shape = getattr(value, "shape", None)
        if shape:
            return False
        return bool(value == key)
    except (TypeError, ValueError):
        return False


def combined_items(values: list[Any], result: Any) -> Iterable[Any]:
    """What `combine` has returned or yielded for these values.

    A list or a set has several items, unless the values are such collections themselves.
    """
    if result is None:
        return ()
    if hasattr(result, "__next__"):
        return all_detached(result)

    if not isinstance(result, COLLECTIONS):
        return (result,)
    if any(isinstance(value, COLLECTIONS) for value in values):
        return (result,)
    items: list[Any] = built_in(result)
    return items


def combined_values(key: Any, values: list[Any], result: Any) -> Iterator[Any]:
    """Converts the result of `combine` to values of the key.

    The result may contain bare values, or (key, value) pairs. If the values are themselves pairs,
    an item is treated as (key, value) only if it consists of the key and another pair.
    """
    if result is None:
        return

    values_are_pairs = is_pair(values[0])
    for item in combined_items(values, result):
        if not is_pair(item):
            yield item
            continue

        item_key = item[0]
        item_value = item[1]
        could_be_value = is_pair(item_value) or not values_are_pairs
        if could_be_value and is_same(item_key, key):
            yield item_value
        elif values_are_pairs:
            yield item
        else:
            raise UserError(f"combine must keep the key, but returned {shown(item)}")
