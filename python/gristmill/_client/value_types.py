"""Names the types of Python's values for people, as in `list[str]`.

It looks at a bounded number of values, so a name describes a sample and guarantees nothing.
"""

from __future__ import annotations

import dataclasses
import sys
from itertools import islice
from typing import Any, Iterable

from gristmill._codec.types import is_named_tuple, is_record

# Maximum items per list, and maximum levels of lists, that are looked at.
MAX_ITEMS = 5
MAX_LEVELS = 2
# A `Sample` ends at this many records, or at the record that reaches this many cells.
MAX_RECORDS = 100
MAX_CELLS = 2000


def type_name(value: Any, levels: int = MAX_LEVELS) -> str:
    if value is None:
        return "null"
    if is_image(value):
        return "image"

    if type(value) is list and levels:
        item_type = common_name({type_name(item, levels - 1) for item in value[:MAX_ITEMS]})
        if item_type != "null":
            return f"list[{item_type}]"
    return type(value).__name__


def common_name(type_names: set[str]) -> str:
    """The type of a column whose values have these types."""
    names = type_names - {"null"}
    if not names:
        return "null"
    if len(names) == 1:
        return names.pop()
    if names == {"int", "float"}:
        return "float"
    if not all(name.startswith("list") for name in names):
        return "mixed"

    # An empty list fits any list.
    names.discard("list")
    return names.pop() if len(names) == 1 else "list"


def is_image(value: object) -> bool:
    module = sys.modules.get("PIL.Image")
    image_class = getattr(module, "Image", None)
    return image_class is not None and isinstance(value, image_class)


def plain_row(record: Any) -> dict[Any, Any] | None:
    """The columns that `show` gives a record, or None if only the user's code could tell."""
    if type(record) is dict:
        return record
    if is_named_tuple(record):
        return dict(zip(record._fields, record))
    if dataclasses.is_dataclass(type(record)):
        fields = dataclasses.fields(record)
        return {field.name: getattr(record, field.name, None) for field in fields}
    if is_record(record):
        return None

    if type(record) is not tuple:
        return {"value": record}
    if len(record) == 2:
        return dict(zip(("key", "value"), record))
    return dict(enumerate(record))


class Sample:
    """The types of the columns of the first records. It keeps no record."""

    def __init__(self, records: Iterable[Any] = ()) -> None:
        # The type names that each column's values have had.
        self.seen: dict[Any, set[str]] = {}
        # Whether it has seen the columns of all records.
        self.is_complete = True
        self.records = 0
        self.cells = 0
        for record in islice(records, MAX_RECORDS + 1):
            self.add(record)

    def add(self, record: Any) -> None:
        if not self.is_complete:
            return

        row = plain_row(record)
        is_full = self.records >= MAX_RECORDS or self.cells >= MAX_CELLS
        if row is None or is_full:
            self.is_complete = False
            return

        self.records += 1
        self.cells += len(row)
        self.is_complete = len(row) <= MAX_CELLS
        for name, value in islice(row.items(), MAX_CELLS):
            self.seen.setdefault(name, set()).add(type_name(value))

    def types(self) -> dict[Any, str]:
        return {name: common_name(names) for name, names in self.seen.items()}
