"""Casts the columns of Arrow that the engine declines as a whole.

It takes dictionaries and lists apart, and offers their values to the engine again. What that still
declines is cast value by value, which also finds the value at fault.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable, NamedTuple

from gristmill._codec import arrow, moments, nested, tensors
from gristmill._codec.conversions import Target, converter
from gristmill._codec.moments import NANOSECONDS
from gristmill._codec.nearest import array_of, as_list

if TYPE_CHECKING:
    import pyarrow as pa

# The start of 2037, in nanoseconds. pyarrow may ignore summer time after that year.
END_OF_ZONE_RULES = 2_114_380_800 * 10**9


class ColumnCast(NamedTuple):
    """The cast of one column."""

    name: str
    is_strict: bool
    # Casts an array to a type, or returns None.
    by_engine: Callable[[pa.Array, pa.DataType], pa.Array | None]

    def apply(self, array: pa.Array, target: Target, type_: pa.DataType) -> pa.Array:
        """`type_` is the target as a type of Arrow."""
        import pyarrow

        if array.type == type_:
            return array
        if array.null_count == len(array):
            return pyarrow.nulls(len(array), type_)
        if tensors.is_tensor(array.type):
            array = tensors.as_lists(array)
        if arrow.name_of(array.type) == "dictionary":
            return self.apply(nested.taken(array.dictionary, array.indices), target, type_)

        if arrow.name_of(type_) == "dictionary":
            values = self.apply(array, target, type_.value_type)
            return as_categories(self.name, values, type_)
        if target.kind == "list" and arrow.name_of(array.type) in nested.LISTS:
            return self.cast_lists(array, target, type_)

        if target.kind == "date" and arrow.name_of(array.type) == "timestamp":
            array = local_times(array)
        result = self.by_engine(array, type_)
        return self.cast_each(array, target, type_) if result is None else result

    def cast_each(self, array: pa.Array, target: Target, type_: pa.DataType) -> pa.Array:
        import pyarrow

        if arrow.name_of(array.type) == "halffloat":
            array = array.cast("float32")
        if arrow.name_of(array.type) == "float" and target.kind in ("text", "decimal"):
            # Use the shortest digits, so that 0.1 does not become 0.10000000149011612.
            array = array.cast("string").cast("float64")

        convert = converter(self.name, target, self.is_strict)
        values = [convert(value) for value in as_list(array)]
        if target.kind == "float":
            return pyarrow.array(values, pyarrow.float64()).cast(type_)
        return array_of(values, type_)

    def cast_lists(self, lists: pa.Array, target: Target, type_: pa.DataType) -> pa.Array:
        import pyarrow
        import pyarrow.compute as pc

        if target.size is not None:
            has_size = pc.equal(pc.list_value_length(lists), target.size)
            if self.is_strict and has_size.false_count:
                # This raises the error for the first list of another size.
                misfit = lists.slice(has_size.index(False).as_py(), 1)
                return self.cast_each(misfit, target, type_)
            lists = with_only(lists, has_size)

        items = self.apply(lists.flatten(), target.item, type_.value_type)
        offsets = nested.offsets_of(nested.lengths_of(lists))
        if target.size is None:
            result = pyarrow.LargeListArray.from_arrays(offsets, items, mask=lists.is_null())
            return result.cast(type_)

        # `flatten` has left out the missing lists, which need room in a column of a fixed size.
        present = pyarrow.FixedSizeListArray.from_arrays(items, type=type_)
        if not lists.null_count:
            return present
        return nested.taken(present, ranks_of(lists.is_valid()))


def as_categories(name: str, values: pa.Array, type_: pa.DataType) -> pa.Array:
    import pyarrow

    try:
        return values.dictionary_encode().cast(type_)
    except pyarrow.ArrowException as error:
        raise ValueError(f"cannot cast the column {name!r} to {type_}: {error}") from None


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


def local_times(times: pa.Array) -> pa.Array:
    """What the clocks of the column's zone show, if pyarrow knows. The engine knows no zones."""
    import pyarrow
    import pyarrow.compute as pc

    type_ = times.type
    if not type_.tz or type_.tz in moments.UTC_NAMES:
        return times

    latest = pc.max(times.view("int64")).as_py() * NANOSECONDS[type_.unit]
    try:
        return pc.local_timestamp(times) if latest < END_OF_ZONE_RULES else times
    except pyarrow.ArrowException:
        return times
