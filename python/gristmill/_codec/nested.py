"""Takes the lists and the structs of an Arrow batch apart, for `explode` and `unnest`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Iterator, Mapping, Sequence

from gristmill._codec import arrow, tensors

if TYPE_CHECKING:
    import pyarrow as pa

LISTS = ("list", "large_list", "fixed_size_list")
# Maximum bytes that the repeated cells of an exploded batch take, unless it has only one row.
MAX_REPEATED_BYTES = 32 << 20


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


def unnested(batch: pa.RecordBatch, names: Sequence[str], separator: str | None) -> pa.RecordBatch:
    columns: dict[str, tuple[pa.Field, pa.Array]] = {}
    for field, array in zip(batch.schema, batch.columns):
        if field.name not in names:
            add_columns(columns, {field.name: (field, array)})
            continue

        fields = struct_fields(field, separator)
        arrays = array.flatten() if fields else []
        add_columns(columns, {child.name: (child, cells) for child, cells in zip(fields, arrays)})

    if not columns:
        return batch.select([])
    return batch_of(list(columns.values()), batch.schema)


def batch_of(columns: list[tuple[pa.Field, pa.Array]], like: pa.Schema) -> pa.RecordBatch:
    import pyarrow

    schema = pyarrow.schema([field for field, _ in columns], like.metadata)
    return pyarrow.RecordBatch.from_arrays([array for _, array in columns], schema=schema)


def exploded(
    batch: pa.RecordBatch, names: Sequence[str], keeps_empty: bool
) -> Iterator[pa.RecordBatch]:
    """Yields a row for each item. Several lists are read side by side, and padded with nulls."""
    import pyarrow.compute as pc

    fields = {name: item_field(batch.schema.field(name)) for name in names}
    lists = {name: as_lists(batch[name]) for name in names}
    # The number of new rows for each row.
    counts = pc.max_element_wise(int(keeps_empty), *map(lengths_of, lists.values()))

    others = [array for name, array in zip(batch.schema.names, batch.columns) if name not in names]
    max_repeats = max(1, MAX_REPEATED_BYTES // (1 + sum(map(repeated_bytes, others))))
    max_count = pc.max(counts).as_py() or 0
    if max_count > max_repeats and len(batch) > 1:
        middle = len(batch) // 2
        yield from exploded(batch.slice(0, middle), names, keeps_empty)
        yield from exploded(batch.slice(middle), names, keeps_empty)
        return

    offsets = offsets_of(counts)
    parents = parents_of(offsets)
    items = {name: padded_items(lists[name], offsets, parents) for name in names}
    step = max_repeats * len(batch) or 1
    # A batch without new rows still gives the output its columns.
    for start in range(0, max(len(parents), 1), step):
        columns = []
        for field, array in zip(batch.schema, batch.columns):
            if field.name in names:
                columns.append((fields[field.name], items[field.name].slice(start, step)))
            else:
                columns.append((field, taken(array, parents.slice(start, step))))
        yield batch_of(columns, batch.schema)


def as_lists(array: pa.Array) -> pa.Array:
    import pyarrow

    if arrow.name_of(array.type) == "null":
        return pyarrow.nulls(len(array), pyarrow.list_(pyarrow.null()))
    if tensors.is_tensor(array.type):
        return tensors.as_lists(array)
    return getattr(array, "storage", array)


def lengths_of(lists: pa.Array) -> pa.Array:
    import pyarrow.compute as pc

    return pc.list_value_length(lists).cast("int64").fill_null(0)


def repeated_bytes(array: pa.Array) -> int:
    """The bytes that another copy of each cell takes. Copies share a dictionary."""
    return int(getattr(array, "indices", array).nbytes)


def offsets_of(lengths: pa.Array) -> pa.Array:
    """Where each list begins, and where the last one ends."""
    import pyarrow
    import pyarrow.compute as pc

    zero = pyarrow.array([0], lengths.type)
    return pyarrow.concat_arrays([zero, pc.cumulative_sum(lengths)])


def parents_of(offsets: pa.Array) -> pa.Array:
    """For each new row, the row that it comes from. `offsets` has the first new row of each."""
    import pyarrow
    import pyarrow.compute as pc

    new_rows = pyarrow.nulls(offsets[-1].as_py())
    return pc.list_parent_indices(pyarrow.LargeListArray.from_arrays(offsets, new_rows))


def padded_items(lists: pa.Array, offsets: pa.Array, parents: pa.Array) -> pa.Array:
    """The item of each new row, or null beyond the end of its list."""
    import pyarrow
    import pyarrow.compute as pc

    items = lists.flatten()
    if len(items) == len(parents):
        return items

    numbers = offsets_of(pyarrow.repeat(1, len(parents))).slice(0, len(parents))
    positions = pc.subtract(numbers, offsets.take(parents))
    lengths = lengths_of(lists)
    indexes = pc.add(offsets_of(lengths).take(parents), positions)
    is_within = pc.less(positions, lengths.take(parents))
    return taken(items, pc.if_else(is_within, indexes, None))


def taken(array: pa.Array, indexes: pa.Array) -> pa.Array:
    """Like `take`, which pyarrow lacks for views of text and of bytes."""
    import pyarrow

    try:
        return array.take(indexes)
    except pyarrow.ArrowNotImplementedError:
        plain = array.cast(arrow.without_views(array.type))
        return plain.take(indexes).cast(array.type)
