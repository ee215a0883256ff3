"""Gives the timestamps of several tables common zones, at every depth, so that they can be joined
end to end.

A declared `datetime` has no zone in a table where all of its cells are missing.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Iterator, Mapping, Tuple

if TYPE_CHECKING:
    import pyarrow as pa

# The names of a column, and of the fields that lead from it to a timestamp.
Path = Tuple[str, ...]


def with_common_zones(tables: list[pa.Table]) -> list[pa.Table]:
    """Times of several zones are converted to UTC. Those without a zone stay as they are."""
    import pyarrow

    found: dict[Path, set[str | None]] = defaultdict(set)
    for table in tables:
        for name, column in zip(table.column_names, table.columns):
            for chunk in column.chunks:
                for path, zone in zones_in(chunk, (name,)):
                    found[path].add(zone)

    zones = {
        path: next(iter(names)) if len(names) == 1 else "UTC"
        for path, names in found.items()
        if None not in names
    }

    def converted(table: pa.Table) -> pa.Table:
        fields = [with_zones(field, (field.name,), zones) for field in table.schema]
        schema = pyarrow.schema(fields, table.schema.metadata)
        return table if schema.equals(table.schema) else table.cast(schema)

    return list(map(converted, tables)) if zones else tables


def zones_in(array: pa.Array, path: Path) -> Iterator[tuple[Path, str | None]]:
    """The zone of each part of an array that has a zone or times."""
    from pyarrow import types

    if types.is_timestamp(array.type):
        if array.type.tz or array.null_count < len(array):
            yield path, array.type.tz
    elif types.is_struct(array.type):
        for field, part in zip(array.type, array.flatten()):
            yield from zones_in(part, (*path, field.name))
    elif types.is_map(array.type):
        yield from zones_in(array.items, path)
    elif types.is_list(array.type):
        yield from zones_in(array.flatten(), path)


def with_zones(field: pa.Field, path: Path, zones: Mapping[Path, str | None]) -> pa.Field:
    import pyarrow

    type_ = field.type
    if pyarrow.types.is_timestamp(type_) and path in zones:
        type_ = pyarrow.timestamp(type_.unit, zones[path])
    elif pyarrow.types.is_struct(type_):
        type_ = pyarrow.struct([with_zones(part, (*path, part.name), zones) for part in type_])
    elif pyarrow.types.is_map(type_):
        items = with_zones(type_.item_field, path, zones)
        type_ = pyarrow.map_(type_.key_field, items, type_.keys_sorted)
    elif pyarrow.types.is_list(type_):
        type_ = pyarrow.list_(with_zones(type_.value_field, path, zones))
    return field.with_type(type_)
