"""Converts the return value of a function of `flat_map` to records."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Iterable, Iterator

from gristmill._codec import libraries, series
from gristmill._codec.nearest import as_list
from gristmill._codec.results import are_columns, from_columns
from gristmill._codec.tables import is_table, records_of, rows_of
from gristmill._codec.types import is_record
from gristmill._script.values import IMMUTABLE, shown

# The common return types whose items are the records.
COLLECTIONS = {list, tuple, set, range}
# A cache of types that are known to be no tables, for the loops over records.
RECORD_TYPES: set[type] = {*IMMUTABLE, dict, list, tuple}
MAX_RECORD_TYPES = 1000


def items_of(result: Any) -> Iterable[Any]:
    """Iterating a table or a record would give its columns or its fields, so these are no items."""
    if hasattr(result, "__next__"):
        return items_of_iterator(result)
    if is_table(result):
        return rows_of(result)
    if isinstance(result, Mapping):
        return rows_of_mapping(result)
    if is_record(result):
        return (result,)
    if series.has_named_cells(result):
        return (series.as_row(result),)
    if hasattr(result, "to_pylist"):
        return as_list(result)

    if isinstance(result, (str, bytes)):
        raise TypeError(
            f"the function of flat_map returned the string {shown(result)}; "
            "return [text] for one record, or list(text) for a record of each character"
        )
    items: Iterable[Any] = records_of(result)
    return items


def items_of_iterator(items: Iterator[Any]) -> Iterator[Any]:
    for item in items:
        if type(item) in RECORD_TYPES:
            yield item
        else:
            yield from records_in(item)


def records_in(item: Any) -> Iterable[Any]:
    """The rows of a yielded table. Any other item is one record."""
    if is_table(item):
        return rows_of(item)
    if len(RECORD_TYPES) < MAX_RECORD_TYPES:
        RECORD_TYPES.add(type(item))
    return (item,)


def rows_of_mapping(mapping: Mapping[Any, Any]) -> Iterable[Any]:
    if not mapping:
        return ()
    if not are_columns(mapping):
        raise TypeError(
            f"the function of flat_map returned the dictionary {shown(mapping)}; "
            "return [record] for one record, or its .items() or .keys() for a record of each"
        )
    rows: Iterable[Any] = libraries.returned_records(from_columns(mapping, like=None), None)
    return rows
