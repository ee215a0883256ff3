"""Checks that the keys of a join, or of the branches of a union, can be equal by their types.

Text of CSV without a declared type is read as the other keys' type. All other keys that can never
be equal are refused. A source with keys of several types is left alone: they are meant to differ.
"""

from __future__ import annotations

from typing import NamedTuple, Sequence

from gristmill._codec.key_kinds import NUMBERS, family_of
from gristmill._codec.readings import DATE_LAYOUTS, Reading
from gristmill._plan import orders
from gristmill._plan.inspection import Inspector
from gristmill._plan.nodes import Node, ReadStored
from gristmill._plan.origins import Origin, origins_of
from gristmill._plan.schema import Depth

# The layouts in which CSV may have each kind of key.
LAYOUTS = {
    **dict.fromkeys(("int", "float", "Decimal"), orders.NUMBERS),
    **dict.fromkeys(("date", "datetime", "datetime with a zone"), tuple(DATE_LAYOUTS)),
    "bool": ("bool",),
    "time": ("clock",),
    "UUID": ("UUID",),
}


class Keys(NamedTuple):
    """The keys that one origin gives."""

    origin: Origin
    kind: str


class Match(NamedTuple):
    """How one key of a join is compared."""

    # Whether the kinds of all its keys are known. Otherwise the tasks must check them.
    is_checked: bool
    # How text is read on the left and on the right side, if it must be.
    readings: tuple[Reading | None, Reading | None] = (None, None)


def keys_of(inspector: Inspector, origins: Sequence[Origin], depth: Depth) -> list[Keys] | None:
    """None if some origin's kinds are not known. Empty if one mixes families."""
    all_kinds = [inspector.kinds_of(origin, depth) for origin in origins]
    found = []
    for origin, kinds in zip(origins, all_kinds):
        if kinds is None:
            return None
        is_mixed = len(set(map(family_of, kinds))) > 1
        if is_mixed and not origin.is_undeclared():
            return []
        found += [Keys(origin, kind) for kind in sorted(kinds)]
    return found


def families_of(keys: Sequence[Keys]) -> set[str]:
    return {family_of(key.kind) for key in keys}


def keys_of_sides(inspector: Inspector, *sides: Sequence[Origin]) -> list[list[Keys]] | None:
    """The keys of each side. If they differ, that is confirmed with all records of JSON."""
    for depth in (Depth.SAMPLE, Depth.ALL):
        found = [keys_of(inspector, origins, depth) for origins in sides]
        known = [keys for keys in found if keys is not None]
        if len(known) < len(found):
            return None
        if len(families_of([key for keys in known for key in keys])) <= 1:
            break
    return known


def match_of(inspector: Inspector, left: Origin, right: Origin) -> Match:
    """`left` and `right` are the key's columns in the inputs of a join."""
    origins = [traced(inspector, left), traced(inspector, right)]
    sides = keys_of_sides(inspector, *origins)
    if sides is None:
        return Match(is_checked=False)

    left_keys, right_keys = sides
    keys = [*left_keys, *right_keys]
    if not left_keys or not right_keys or len(families_of(keys)) == 1:
        return Match(is_checked=True)

    if has_inferred_numbers(keys):
        reading: Reading | None = Reading("unpadded", kind_of_others(keys))
    else:
        reading = reading_for(inspector, keys)
    if reading:
        left_reading = reading if "str" in families_of(left_keys) else None
        right_reading = reading if "str" in families_of(right_keys) else None
        return Match(is_checked=True, readings=(left_reading, right_reading))

    if families_of(left_keys) == families_of(right_keys):
        return Match(is_checked=True)
    if left.name is None:
        raise TypeError(
            f"a join cannot match keys of the types {shown(left_keys)} and {shown(right_keys)}; "
            "convert the keys of one side in map, as in (int(key), value)"
        )
    raise TypeError(
        f"a join cannot match the left column {left.name!r} with the right column {right.name!r}, "
        f"because their types are {shown(left_keys)} and {shown(right_keys)}; "
        f"give both one type, as in {cast_for(left.name, keys)}"
    )


def common_reading(inspector: Inspector, node: Node, name: str) -> Reading | None:
    """The reading that gives one type to a key column whose cells come from several sources."""
    origins = origins_of(inspector.resolver, node, name)
    may_be_mixed = len(origins) > 1 or any(map(is_cached_csv, origins))
    sides = keys_of_sides(inspector, origins) if may_be_mixed else None
    if not sides or len(families_of(sides[0])) <= 1:
        return None

    (keys,) = sides
    if has_inferred_numbers(keys) and kind_of_others(keys) == "int":
        return Reading("text")
    reading = reading_for(inspector, keys)
    if reading:
        return reading
    raise TypeError(
        f"the column {name!r} has the types {shown(keys)} in the parts of a union, so their cells "
        f"are never equal; give them one type, as in {cast_for(name, keys)}"
    )


def is_cached_csv(origin: Origin) -> bool:
    return origin.is_undeclared() and isinstance(origin.node.operation, ReadStored)


def traced(inspector: Inspector, column: Origin) -> list[Origin]:
    if column.name is None:
        return [column]
    return origins_of(inspector.resolver, column.node, column.name)


def has_inferred_numbers(keys: Sequence[Keys]) -> bool:
    """Whether the keys are text, and numbers only because CSV was read with `types="infer"`.

    They are then compared as their text would be, so that "01" and "1" stay apart.
    """
    numbers = [key for key in keys if key.kind != "str"]
    are_inferred = all(
        key.origin.is_undeclared() and key.kind in ("int", "float") for key in numbers
    )
    return are_inferred and not any(is_mixed_cache(key.origin, keys) for key in numbers)


def is_mixed_cache(origin: Origin, keys: Sequence[Keys]) -> bool:
    return len(families_of([key for key in keys if key.origin == origin])) > 1


def kind_of_others(keys: Sequence[Keys]) -> str:
    """The kind of the keys that are no text. Of several kinds of numbers, the widest."""
    kinds = {key.kind for key in keys} - {"str"}
    return max(kinds, key=lambda kind: (NUMBERS.index(kind) if kind in NUMBERS else 0, kind))


def reading_for(inspector: Inspector, keys: Sequence[Keys]) -> Reading | None:
    """The reading that makes all texts keys of the others' kind, if CSV is why they differ."""
    families = families_of(keys)
    if len(families) != 2 or "str" not in families:
        return None

    texts = [key.origin for key in keys if key.kind == "str"]
    others = [key.origin for key in keys if key.kind != "str"]
    if not (all(map(Origin.is_undeclared, texts)) or all(map(Origin.is_undeclared, others))):
        return None

    kind = kind_of_others(keys)
    candidates = tuple(Reading(layout, kind) for layout in LAYOUTS.get(kind, ()))
    fittings = inspector.fitting(texts, candidates) if candidates else {}
    if not fittings or len(fittings) < len(set(texts)):
        return None
    return orders.chosen_reading(str(texts[0].name), candidates, list(fittings.values()))


def shown(keys: Sequence[Keys]) -> str:
    return " or ".join(dict.fromkeys(key.kind for key in keys))


def cast_for(name: str, keys: Sequence[Keys]) -> str:
    kinds = {key.kind for key in keys}
    kind = "str"
    if "str" not in kinds and kinds <= {"date", "datetime", "datetime with a zone"}:
        kind = "date" if "date" in kinds else "datetime"
    return f"cast({{{name!r}: {kind}}})"
