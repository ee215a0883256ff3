"""Decides which records the argument of `from_list` stands for, if iterating it would mislead."""

from __future__ import annotations

from typing import Any, Mapping

from gristmill._codec.nearest import as_list
from gristmill._codec.results import are_columns, from_columns
from gristmill._codec.tables import is_table
from gristmill._codec.types import built_in, is_record
from gristmill._script.values import shown


def records_meant(given: Any) -> Any:
    """An iterable of records, or a table."""
    if isinstance(given, (str, bytes)):
        raise TypeError(
            f"from_list takes records, not the string {shown(given)}; pass [record] for one "
            "record, or use read_text for the lines of a file"
        )
    if isinstance(given, Mapping):
        return table_of(given) if given else []
    if is_record(given):
        return [given]
    if hasattr(type(given), "to_pylist") and not is_table(given):
        return as_list(given)
    if isinstance(given, (set, frozenset)):
        # The order of a set differs from run to run.
        return built_in(given)
    return given


def table_of(columns: Mapping[Any, Any]) -> Any:
    advice = "pass [record] for one record, or its .items() or .keys() for a record of each"
    if not are_columns(columns):
        raise TypeError(
            f"from_list takes a dictionary only if it has columns, not {shown(columns)}; {advice}"
        )

    lengths = {name: len(column) for name, column in columns.items()}
    if len(set(lengths.values())) > 1:
        raise ValueError(
            f"the columns of the dictionary differ in their lengths: {shown(lengths)}; {advice}"
        )

    if all(isinstance(column, (list, tuple)) for column in columns.values()):
        return [dict(zip(columns, cells)) for cells in zip(*columns.values())]
    return from_columns(columns, like=None)
