"""Builds the columns whose types a function has declared with `returns`.

A declared timestamp without a zone takes the zone of its values, because `datetime` stands for
both kinds of times.
"""

from __future__ import annotations

import functools
from datetime import datetime
from itertools import accumulate, chain
from typing import TYPE_CHECKING, Any

from gristmill._codec import arrow
from gristmill._codec.casts import cast, typed_column
from gristmill._codec.inference import arrow_column, null_mask, present
from gristmill._codec.nearest import as_list
from gristmill._codec.types import UnsupportedValue, built_in_equivalent
from gristmill._script.values import shown

if TYPE_CHECKING:
    import pyarrow as pa

# The metadata that marks a field of a struct which no value may lack. No column keeps this mark.
REQUIRED = {b"gristmill": b"required"}


def is_required(field: pa.Field) -> bool:
    return bool(field.metadata == REQUIRED)


def has_marks(type_: pa.DataType) -> bool:
    structs = [part for part in arrow.types_in(type_) if arrow.name_of(part) == "struct"]
    return any(map(is_required, chain.from_iterable(structs)))


def unmarked(field: pa.Field) -> pa.Field:
    """The field without the marks of required fields, at every depth."""
    import pyarrow

    type_ = field.type
    if is_required(field):
        field = field.remove_metadata()
    if not has_marks(type_):
        return field

    name = arrow.name_of(type_)
    if name == "struct":
        return field.with_type(pyarrow.struct(map(unmarked, type_)))
    if name == "map":
        return field.with_type(pyarrow.map_(unmarked(type_.key_field), unmarked(type_.item_field)))
    return field.with_type(pyarrow.list_(unmarked(type_.value_field)))


def declared_column(field: pa.Field, values: list[Any]) -> pa.Array:
    """Converts the values at every depth. One that does not fit raises a ValueError."""
    name = arrow.name_of(field.type)
    if name == "struct":
        column = structs(field, values)
    elif name == "map":
        column = maps(field, values)
    elif name == "list" and needs_values(field.type):
        column = lists(field, values)
    elif is_naive(field.type) and any(isinstance(value, datetime) for value in values):
        return times(field, values)
    else:
        return typed_column(field, values)

    # This only checks for missing values.
    return cast(field.with_type(column.type), column) if not field.nullable else column


def declared_cast(field: pa.Field, array: pa.Array) -> pa.Array:
    """Like `declared_column`, for cells that are already in a table."""
    if array.type == field.type or not needs_values(field.type):
        return cast(field, array)
    if is_naive(field.type):
        return cast(with_zone_of(array, field), array)
    return declared_column(field, as_list(array))


@functools.lru_cache(maxsize=1024)
def needs_values(type_: pa.DataType) -> bool:
    """Whether a cast of Arrow might refuse values that fit this type, or lose a part of them."""
    parts = arrow.types_in(type_)
    return any(is_naive(part) or arrow.name_of(part) in ("map", "struct") for part in parts)


@functools.lru_cache(maxsize=1024)
def has_map(type_: pa.DataType) -> bool:
    return "map" in map(arrow.name_of, arrow.types_in(type_))


def with_dictionaries(field: pa.Field, cell: Any, value: Any) -> Any:
    """Restores the dictionaries of a value in its cell, where Arrow has given lists of pairs."""
    if cell is None or not has_map(field.type):
        return cell

    name = arrow.name_of(field.type)
    if name == "struct":
        record = record_of(field, list(cell), value) or {}
        return {
            part.name: with_dictionaries(part, cell[part.name], record.get(part.name))
            for part in field.type
        }

    container = container_of(field, value)
    if name == "list":
        return [with_dictionaries(field.type.value_field, *both) for both in zip(cell, container)]
    if name != "map" or type(container) is not dict or field.type.key_type.num_fields:
        return cell

    return {
        key: with_dictionaries(field.type.item_field, item, original)
        for (key, item), original in zip(cell, container.values())
    }


def is_naive(type_: pa.DataType) -> bool:
    return arrow.name_of(type_) == "timestamp" and not type_.tz


def with_zone_of(array: pa.Array, field: pa.Field) -> pa.Field:
    import pyarrow

    zone = getattr(array.type, "tz", None)
    return field.with_type(pyarrow.timestamp(field.type.unit, zone))


def times(field: pa.Field, values: list[Any]) -> pa.Array:
    zones = {value.tzinfo is None for value in values if isinstance(value, datetime)}
    if zones == {True}:
        return typed_column(field, values)

    try:
        array = arrow_column(field.name, values)
    except TypeError as error:
        raise ValueError(str(error)) from None
    return cast(with_zone_of(array, field), array)


def container_of(field: pa.Field, value: Any) -> Any:
    """A value as a dictionary, a list or a tuple, or None if it is missing."""
    original = value
    while value is not None and type(value) not in (dict, list, tuple):
        try:
            equivalent = built_in_equivalent(value)
        except UnsupportedValue:
            equivalent = value
        if type(equivalent) is type(value):
            raise misfit(field, original)
        value = equivalent
    return value


def misfit(field: pa.Field, value: Any) -> ValueError:
    return ValueError(
        f"the column {field.name!r} does not fit the type {field.type}: it has {shown(value)}"
    )


def part_of(field: pa.Field, part: pa.Field, values: list[Any]) -> pa.Array:
    name = f"{field.name}.{part.name}" if arrow.name_of(field.type) == "struct" else field.name
    # A part of a missing struct is missing too, even if its field allows no missing values.
    return declared_column(part.with_name(name).with_nullable(True), values)


def structs(field: pa.Field, values: list[Any]) -> pa.Array:
    import pyarrow

    names = [part.name for part in field.type]
    records = [record_of(field, names, value) for value in values]
    parts = []
    columns = []
    for part in field.type:
        if is_required(part):
            if any(part.name not in record for record in present(records)):
                raise ValueError(
                    f"the column {field.name!r} lacks the field {part.name!r}, "
                    "which returns requires"
                )
            part = part.remove_metadata()

        cells = [None if record is None else record.get(part.name) for record in records]
        column = part_of(field, part, cells)
        if not part.nullable and column.null_count > records.count(None):
            raise ValueError(f"the column {field.name!r} has a missing value in {part.name!r}")
        parts.append(part.with_type(column.type))
        columns.append(column)
    return pyarrow.StructArray.from_arrays(columns, fields=parts, mask=null_mask(records))


def is_inferred_tuple(record: dict[Any, Any], names: list[str]) -> bool:
    """Whether a tuple of these fields has passed through a table, which has named its items."""
    if "_1" not in record or "_1" in names:
        return False
    return list(record) == [f"_{n + 1}" for n in range(len(names))]


def record_of(field: pa.Field, names: list[str], value: Any) -> dict[Any, Any] | None:
    record: dict[Any, Any] | None
    container = container_of(field, value)
    if type(container) is dict and is_inferred_tuple(container, names):
        container = list(container.values())

    if container is None or type(container) is dict:
        record = container
    elif len(container) == len(names):
        record = dict(zip(names, container))
    else:
        raise misfit(field, value)

    for name in record or ():
        if name not in names:
            raise ValueError(
                f"the column {field.name!r} has the field {name!r}, which returns does not declare"
            )
    return record


def offsets_of(containers: list[Any]) -> pa.Array:
    """The offsets of lists or maps. That of a missing one is missing too."""
    import pyarrow

    lengths = (len(container or ()) for container in containers)
    *starts, end = accumulate(lengths, initial=0)
    offsets = [None if item is None else start for item, start in zip(containers, starts)]
    return pyarrow.array([*offsets, end], pyarrow.int32())


def lists(field: pa.Field, values: list[Any]) -> pa.Array:
    import pyarrow

    containers = [container_of(field, value) for value in values]
    for container in containers:
        if type(container) is dict:
            raise misfit(field, container)

    part = field.type.value_field
    items = part_of(field, part, list(chain.from_iterable(present(containers))))
    type_ = pyarrow.list_(part.with_type(items.type))
    return pyarrow.ListArray.from_arrays(offsets_of(containers), items, type=type_)


def maps(field: pa.Field, values: list[Any]) -> pa.Array:
    import pyarrow

    containers = [container_of(field, value) for value in values]
    keys = []
    cells = []
    for container in present(containers):
        for pair in container.items() if type(container) is dict else container:
            if not isinstance(pair, (tuple, list)) or len(pair) != 2 or pair[0] is None:
                raise misfit(field, container)
            keys.append(pair[0])
            cells.append(pair[1])

    key_column = part_of(field, field.type.key_field, keys)
    cell_column = part_of(field, field.type.item_field, cells)
    return pyarrow.MapArray.from_arrays(offsets_of(containers), key_column, cell_column)
