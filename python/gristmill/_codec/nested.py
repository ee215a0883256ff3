"""The columns that `explode` and `unnest` give, and tools for pyarrow's lists."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Mapping, Sequence

from gristmill._codec import arrow, tensors

if TYPE_CHECKING:
    import pyarrow as pa

LISTS = ("list", "large_list", "fixed_size_list")


def holds_lists(field: pa.Field) -> bool:
    type_ = getattr(field.type, "storage_type", field.type)
    return arrow.name_of(type_) in (*LISTS, "null")


def item_field(field: pa.Field) -> pa.Field:
    """The column that a column of lists becomes."""
    if not holds_lists(field):
        raise TypeError(f"explode needs lists, but the column {field.name!r} has {field.type}")
    if arrow.name_of(field.type) == "null":
        return field

    list_type = getattr(field.type, "storage_type", field.type)
    if tensors.is_tensor(field.type):
        list_type = tensors.lists_type(field.type)
    return list_type.value_field.with_name(field.name).with_nullable(True)


def struct_fields(field: pa.Field, separator: str | None) -> list[pa.Field]:
    """The columns that a column of structs becomes."""
    if arrow.name_of(field.type) not in ("struct", "null"):
        raise TypeError(
            f"unnest needs structs or dictionaries, but the column {field.name!r} has {field.type}"
        )

    fields = []
    for index in range(field.type.num_fields):
        child = field.type.field(index)
        name = name_of_field(field.name, child.name, separator)
        fields.append(child.with_name(name).with_nullable(True))
    return fields


def name_of_field(column: str, field: str, separator: str | None) -> str:
    return field if separator is None else f"{column}{separator}{field}"


def add_columns(columns: dict[str, Any], new_columns: Mapping[str, Any]) -> None:
    for name, column in new_columns.items():
        if name in columns:
            raise ValueError(
                f"unnest would give a row two columns {name!r}; "
                'to begin new names with that of their column, add separator="_"'
            )
        columns[name] = column


def with_plain_lists(batch: pa.RecordBatch, names: Sequence[str]) -> pa.RecordBatch:
    """Converts these columns to lists, if they have extension types such as tensors."""
    for name in names:
        index = batch.schema.get_field_index(name)
        item_field(batch.schema.field(index))
        lists = as_lists(batch[index])
        if lists.type != batch[index].type:
            batch = batch.set_column(index, name, lists)
    return batch


def as_lists(array: pa.Array) -> pa.Array:
    if tensors.is_tensor(array.type):
        return tensors.as_lists(array)
    return getattr(array, "storage", array)


def lengths_of(lists: pa.Array) -> pa.Array:
    import pyarrow.compute as pc

    return pc.list_value_length(lists).cast("int64").fill_null(0)


def offsets_of(lengths: pa.Array) -> pa.Array:
    """Where each list begins, and where the last one ends."""
    import pyarrow
    import pyarrow.compute as pc

    zero = pyarrow.array([0], lengths.type)
    return pyarrow.concat_arrays([zero, pc.cumulative_sum(lengths)])


def taken(array: pa.Array, indexes: pa.Array) -> pa.Array:
    """Like `take`, which pyarrow lacks for views of text and of bytes."""
    import pyarrow

    try:
        return array.take(indexes)
    except pyarrow.ArrowNotImplementedError:
        plain = array.cast(arrow.without_views(array.type))
        return plain.take(indexes).cast(array.type)
