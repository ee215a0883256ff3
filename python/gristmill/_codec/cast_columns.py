"""Casts Arrow's columns, with the results that `conversions.py` gives for their values.

pyarrow casts a column only where it is known to agree. Any other column is cast value by value,
and so is one that pyarrow refuses, which finds the value at fault.
"""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING, Any

from gristmill._codec import arrow, moments, nested, tensors
from gristmill._codec.conversions import Target, converter
from gristmill._codec.moments import NANOSECONDS
from gristmill._codec.nearest import array_of, as_list

if TYPE_CHECKING:
    import pyarrow as pa

TEXTS = ("string", "large_string")
INTEGERS = ("int", "uint")
FLOATS = ("halffloat", "float", "double")
# The start of 2037, in nanoseconds. pyarrow may ignore summer time after that year.
END_OF_ZONE_RULES = 2_114_380_800 * 10**9
# The texts that pyarrow reads as `conversions` does. It would also read "0xFF" as an int8 of -1.
PLAIN_TEXTS = {
    "integer": r"^-?[0-9]+$",
    "float": r"^-?[0-9]{1,30}(\.[0-9]+)?([eE][+-]?[0-9]{1,2})?$",
    "date": r"^[1-9][0-9]{3}-[0-9]{2}-[0-9]{2}$",
    "timestamp": r"^[1-9][0-9]{3}-[0-9]{2}-[0-9]{2}[T ][0-9]{2}:[0-9]{2}:[0-9]{2}(\.[0-9]{1,6})?$",
}


def cast_column(
    field: pa.Field, array: pa.Array, target: Target, type_: pa.DataType, is_strict: bool
) -> pa.Array:
    """Casts the column `field`. `type_` is the target as a type of Arrow."""
    import pyarrow

    if array.type == type_:
        return array
    if array.null_count == len(array):
        return pyarrow.nulls(len(array), type_)
    if tensors.is_tensor(array.type):
        array = tensors.as_lists(array)
    if arrow.name_of(array.type) == "dictionary":
        values = nested.taken(array.dictionary, array.indices)
        return cast_column(field, values, target, type_, is_strict)

    if arrow.name_of(type_) == "dictionary":
        values = cast_column(field, array, target, type_.value_type, is_strict)
        return as_categories(field.name, values, type_)
    if target.kind == "list" and arrow.name_of(array.type) in nested.LISTS:
        return cast_lists(field, array, target, type_, is_strict)

    with contextlib.suppress(pyarrow.ArrowException):
        result = cast_by_pyarrow(array, target, type_)
        if result is not None:
            return result
    return cast_each(field, array, target, type_, is_strict)


def cast_each(
    field: pa.Field, array: pa.Array, target: Target, type_: pa.DataType, is_strict: bool
) -> pa.Array:
    import pyarrow

    if arrow.name_of(array.type) == "halffloat":
        array = array.cast("float32")
    if arrow.name_of(array.type) == "float" and target.kind in ("text", "decimal"):
        # Use the shortest digits, so that 0.1 does not become 0.10000000149011612.
        array = array.cast("string").cast("float64")

    convert = converter(field.name, target, is_strict)
    values = [convert(value) for value in as_list(array)]
    if target.kind == "float":
        return pyarrow.array(values, pyarrow.float64()).cast(type_)
    return array_of(values, type_)


def as_categories(name: str, values: pa.Array, type_: pa.DataType) -> pa.Array:
    import pyarrow

    try:
        return values.dictionary_encode().cast(type_)
    except pyarrow.ArrowException as error:
        raise ValueError(f"cannot cast the column {name!r} to {type_}: {error}") from None


def cast_lists(
    field: pa.Field, lists: pa.Array, target: Target, type_: pa.DataType, is_strict: bool
) -> pa.Array:
    import pyarrow
    import pyarrow.compute as pc

    if target.size is not None:
        has_size = pc.equal(pc.list_value_length(lists), target.size)
        if is_strict and has_size.false_count:
            # This raises the error for the first list of another size.
            misfit = lists.slice(has_size.index(False).as_py(), 1)
            return cast_each(field, misfit, target, type_, is_strict)
        lists = with_only(lists, has_size)

    items = cast_column(field, lists.flatten(), target.item, type_.value_type, is_strict)
    offsets = nested.offsets_of(nested.lengths_of(lists))
    if target.size is None:
        result = pyarrow.LargeListArray.from_arrays(offsets, items, mask=lists.is_null())
        return result.cast(type_)

    # `flatten` has left out the missing lists, which need room in a column of a fixed size.
    present = pyarrow.FixedSizeListArray.from_arrays(items, type=type_)
    if not lists.null_count:
        return present
    return nested.taken(present, ranks_of(lists.is_valid()))


def with_only(array: pa.Array, mask: pa.Array) -> pa.Array:
    """The array with nulls where the mask is false."""
    if not mask.false_count:
        return array

    mask = mask.fill_null(False)
    return nested.taken(array.filter(mask), ranks_of(mask))


def ranks_of(mask: pa.Array) -> pa.Array:
    """For each true cell, the number of true cells before it. Null for the others."""
    import pyarrow.compute as pc

    ranks = nested.offsets_of(mask.cast("int64")).slice(0, len(mask))
    return pc.if_else(mask, ranks, None)


def cast_by_pyarrow(array: pa.Array, target: Target, type_: pa.DataType) -> pa.Array | None:
    """Returns None, or raises an error of pyarrow, if the values must be cast one by one."""
    import pyarrow.compute as pc

    source = arrow.name_of(array.type)
    kind = target.kind
    if source in TEXTS and kind in PLAIN_TEXTS:
        is_plain = pc.match_substring_regex(array, PLAIN_TEXTS[kind])
        if is_plain.false_count:
            return None
        if kind == "timestamp":
            # Parse as microseconds first: pyarrow 17 overflows if it parses into nanoseconds.
            return in_unit(array.cast("timestamp[us]"), type_)
        return as_floats(array, type_) if kind == "float" else array.cast(type_)

    if source in (*INTEGERS, *FLOATS) and kind == "float":
        return as_floats(array, type_)
    if source in FLOATS and kind == "integer":
        return as_integers(array, target, type_)
    if source in (*INTEGERS, "bool") and kind in ("integer", "bool", "text"):
        return array.cast(type_)
    if source in (*TEXTS, "string_view") and kind in ("text", "bytes"):
        return array.cast(type_)

    if source == kind and kind in ("timestamp", "duration", "time"):
        return in_unit(array, type_)
    if source == "timestamp" and kind == "date":
        clocks = local_times(array)
        return None if clocks is None else clocks.cast(type_)
    return None


def as_floats(array: pa.Array, type_: pa.DataType) -> pa.Array | None:
    import pyarrow.compute as pc

    doubles = array.cast("float64", safe=False)
    result = doubles.cast(type_, safe=False)
    has_overflowed = pc.is_inf(result.cast("float64")).true_count > pc.is_inf(doubles).true_count
    return None if has_overflowed else result


def as_integers(floats: pa.Array, target: Target, type_: pa.DataType) -> pa.Array | None:
    import pyarrow.compute as pc

    rounded = pc.round(floats.cast("float64"), round_mode="half_to_even")
    # pyarrow's own check would let 2**63 become the greatest int64 on some processors.
    is_above_minimum = pc.greater_equal(rounded, float(target.values.start))
    is_below_end = pc.less(rounded, float(target.values.stop))
    if is_above_minimum.false_count or is_below_end.false_count:
        return None
    return rounded.cast(type_, safe=False)


def local_times(times: pa.Array) -> pa.Array | None:
    """What the clocks of the column's zone show. None if pyarrow may not know."""
    import pyarrow
    import pyarrow.compute as pc

    type_ = times.type
    if not type_.tz or type_.tz in moments.UTC_NAMES:
        return times.view(pyarrow.timestamp(type_.unit))

    latest = pc.max(times.view("int64")).as_py() * NANOSECONDS[type_.unit]
    return pc.local_timestamp(times) if latest < END_OF_ZONE_RULES else None


def in_unit(times: pa.Array, type_: pa.DataType) -> pa.Array:
    """Rounds times down to a coarser unit. pyarrow would round those before 1970 up."""
    import pyarrow.compute as pc

    divisor = NANOSECONDS[type_.unit] // NANOSECONDS[times.type.unit]
    if divisor <= 1:
        return times.cast(type_)

    counts: Any = times.view(f"int{times.type.bit_width}")
    quotients = pc.divide(counts, divisor)
    is_rounded_up = pc.greater(pc.multiply(quotients, divisor), counts)
    floors = pc.subtract(quotients, is_rounded_up.cast("int64"))
    return floors.cast(f"int{type_.bit_width}").view(type_)
