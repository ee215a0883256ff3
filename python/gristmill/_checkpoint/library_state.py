"""Leaves out of an object's state what differs in each run of the same script.

Such values never gave a saved call the same key twice, so leaving them out loses none.
"""

from __future__ import annotations

import re
from typing import Any, Iterator

# Pydantic derives these attributes of a class from its others. They contain memory addresses.
DERIVED = {
    *("__pydantic_core_schema__", "__pydantic_validator__", "__pydantic_serializer__"),
    *("__pydantic_parent_namespace__", "__pydantic_setattr_handlers__", "__signature__"),
}
# The keys under which pydantic refers to a class by its name, a colon and its `id`.
REFERENCES = ("ref", "schema_ref", "cls_ref")
ADDRESS = re.compile(r"(?<=:)\d{6,}")


def items_of(mapping: Any) -> tuple[tuple[Any, Any], ...]:
    """A dictionary's items, without the addresses that scikit-learn and pydantic keep there."""
    if "_stop_words_id" in mapping and mapping["_stop_words_id"] == id(mapping.get("stop_words")):
        # A vectorizer notes which list it has checked.
        return tuple(item for item in mapping.items() if item[0] != "_stop_words_id")

    references = {key: mapping[key] for key in REFERENCES if type(mapping.get(key)) is str}
    if not any(map(ADDRESS.search, references.values())):
        return tuple(mapping.items())

    addresses = {str(id(cls)) for cls in all_classes()}
    for key, text in references.items():
        if not addresses.isdisjoint(ADDRESS.findall(text)):
            references[key] = ADDRESS.sub("", text)
    return tuple({**mapping, **references}.items())


def all_classes() -> Iterator[type]:
    seen = set()
    waiting = [object]
    while waiting:
        cls = waiting.pop()
        if id(cls) not in seen:
            seen.add(id(cls))
            waiting += type.__subclasses__(cls)
            yield cls


def is_plain_set(value: object) -> bool:
    """Whether a value is pickled as a set is: with its items in the order of their hashes."""
    cls = type(value)
    has_usual_reduce = cls.__reduce__ in (set.__reduce__, frozenset.__reduce__)
    return has_usual_reduce and cls.__reduce_ex__ is object.__reduce_ex__
