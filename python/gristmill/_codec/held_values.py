"""Finds the values of a list that other code still refers to, as a whole or in part.

It compares each object's reference count with the references from within the values, as Python's
garbage collector does.
"""

from __future__ import annotations

import enum
import gc
import sys
import types
from collections import Counter
from itertools import chain, compress, repeat
from typing import Any

from gristmill._script.values import IMMUTABLE

# Pickle stores objects of these types by name, so it does not copy their content.
NAMED = (type, types.ModuleType, types.FunctionType, types.BuiltinFunctionType, enum.Enum)


def held_indexes(values: list[Any]) -> set[int]:
    """The indexes of the values that have a mutable part to which more than `values` leads."""
    parts, owners, inner_references = parts_of(values)

    # The last part is known to have no other reference, so its count is that of this function.
    parts.append([])
    *counts, base = map(sys.getrefcount, parts)
    return {
        owner
        for owner, part_id, count in zip(owners, map(id, parts), counts)
        if count - base > inner_references[part_id]
    }


def parts_of(values: list[Any]) -> tuple[list[Any], list[int], Counter[int]]:
    """Each mutable part, the index of a value that has it, and its references by `id`."""
    parts: list[Any] = []
    owners: list[int] = []
    references: Counter[int] = Counter()

    level = values
    level_owners = list(range(len(values)))
    while level:
        start = len(parts)
        mutable_types = set(filter(is_mutable, set(map(type, level))))
        are_mutable = map(mutable_types.__contains__, map(type, level))
        for part, owner in compress(zip(level, level_owners), are_mutable):
            references[id(part)] += 1
            if references[id(part)] == 1:
                parts.append(part)
                owners.append(owner)

        if IMMUTABLE.issuperset(map(type, gc.get_referents(*parts[start:]))):
            break
        referents = list(map(gc.get_referents, parts[start:]))
        level = list(chain.from_iterable(referents))
        level_owners = list(chain.from_iterable(map(repeat, owners[start:], map(len, referents))))
    return parts, owners, references


def is_mutable(cls: type) -> bool:
    return cls not in IMMUTABLE and not issubclass(cls, NAMED)
