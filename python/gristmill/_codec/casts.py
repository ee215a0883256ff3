"""Builds columns of a type that the user has chosen. A value that does not fit is an error."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gristmill._codec import arrow, tensors
from gristmill._codec.inference import arrow_column

if TYPE_CHECKING:
    import pyarrow as pa


def typed_column(field: pa.Field, values: list[Any]) -> pa.Array:
    """Builds a column of the field's type.

    It infers the values' own type first and then casts, because pyarrow silently truncates floats
    if it is given the target type.
    """
    try:
        array = arrow_column(field.name, values)
    except (TypeError, ValueError):
        return cast(field, values)

    # Maps, and structs that are given as tuples, cannot be inferred from the values, so build them
    # directly with the schema's type.
    has_map = any(arrow.name_of(type_) == "map" for type_ in arrow.types_in(field.type))
    if has_map:
        return cast(field, values)

    is_struct = arrow.name_of(field.type) == "struct"
    if is_struct and has_tuple(values):
        return cast(field, values)
    return cast(field, array)


def has_tuple(values: list[Any]) -> bool:
    value_types = map(type, values)
    return tuple in value_types


def cast(field: pa.Field, cells: Any) -> pa.Array:
    import pyarrow

    try:
        if type(cells) is list:
            array = pyarrow.array(cells, field.type)
        elif cells.null_count == len(cells):
            array = pyarrow.nulls(len(cells), field.type)
        else:
            array = tensors.cast(cells, field.type)
    except (pyarrow.ArrowException, TypeError, ValueError, OverflowError) as error:
        raise ValueError(
            f"the column {field.name!r} does not fit the type {field.type} of the schema: {error}"
        ) from None

    if array.null_count and not field.nullable:
        raise ValueError(
            f"the column {field.name!r} has a missing value, but the schema allows none"
        )
    return array
