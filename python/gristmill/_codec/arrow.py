"""Helpers for Arrow batches: type checks, IPC serialisation and concatenation."""

from __future__ import annotations

import functools
import importlib.util
from typing import TYPE_CHECKING, Any, Callable, Iterable, Iterator

from gristmill._codec.zones import with_common_zones

if TYPE_CHECKING:
    import pyarrow as pa

# Target bytes and maximum rows of a batch that is sent or stored.
BYTES = 2 << 20
ROWS = 1 << 16
# Unused values are not removed from a dictionary of up to this many bytes. Matches `SMALL` in
# engine/src/row/parquet/dictionary.rs.
SMALL_DICTIONARY = 64 << 10
# The maximum precision of a 128-bit decimal.
DECIMAL_DIGITS = 38


@functools.lru_cache(maxsize=1)
def is_installed() -> bool:
    return importlib.util.find_spec("pyarrow") is not None


def types_in(type_: pa.DataType) -> Iterator[pa.DataType]:
    """Yields a type and all types nested in it."""
    yield type_
    if hasattr(type_, "storage_type"):
        yield from types_in(type_.storage_type)
    elif hasattr(type_, "index_type"):
        yield from types_in(type_.value_type)
    else:
        for n in range(type_.num_fields):
            yield from types_in(type_.field(n).type)


def with_leaves(type_: pa.DataType, leaf: Callable[[pa.DataType], pa.DataType]) -> pa.DataType:
    """Applies `leaf` to each type within `type_` that is not a list, struct or map."""
    import pyarrow

    def converted(field: pa.Field) -> pa.Field:
        return field.with_type(with_leaves(field.type, leaf))

    name = name_of(type_)
    if name == "struct":
        return pyarrow.struct(list(map(converted, type_)))
    if name == "map":
        return pyarrow.map_(
            converted(type_.key_field), converted(type_.item_field), type_.keys_sorted
        )
    if name == "list":
        return pyarrow.list_(converted(type_.value_field))
    if name == "fixed_size_list":
        return pyarrow.list_(converted(type_.value_field), type_.list_size)
    if name == "large_list":
        return pyarrow.large_list(converted(type_.value_field))
    return leaf(type_)


def without_views(type_: pa.DataType) -> pa.DataType:
    """Replaces the views of text and of bytes within a type. pyarrow can do little with them."""
    import pyarrow

    plain = {"string_view": pyarrow.large_string(), "binary_view": pyarrow.large_binary()}
    return with_leaves(type_, lambda leaf: plain.get(name_of(leaf), leaf))


def name_of(type_: pa.DataType) -> str:
    if hasattr(type_, "storage_type"):
        return "extension"
    return without_parameters(str(type_))


def without_parameters(name: str) -> str:
    for bracket in "<[(":
        name = name.partition(bracket)[0]
    return name.rstrip("0123456789")


# Types that the program converts to the same Python values as pyarrow, unless they have nanoseconds
# or a time zone other than UTC.
SIMPLE = {
    "null",
    "bool",
    "int",
    "uint",
    "float",
    "double",
    "decimal",
    "date",
    "time",
    "timestamp",
    "duration",
    "struct",
    "dictionary",
}
SIMPLE |= {
    "string",
    "large_string",
    "string_view",
    "binary",
    "large_binary",
    "binary_view",
    "fixed_size_binary",
}
SIMPLE |= {"list", "large_list", "fixed_size_list", "map"}


@functools.lru_cache(maxsize=4096)
def is_storable(type_: pa.DataType) -> bool:
    """Whether the program can store a type, sort it, and write it in all formats."""

    def is_known(part: pa.DataType) -> bool:
        name = name_of(part)
        if name == "struct":
            names = [field.name for field in part]
            are_distinct = len(set(names)) == len(names)
            return bool(names) and are_distinct
        if name not in SIMPLE and name not in ("halffloat", "extension"):
            return False

        scale = getattr(part, "scale", 0)
        precision = getattr(part, "precision", 0)
        return 0 <= scale <= precision

    return all(map(is_known, types_in(type_)))


@functools.lru_cache(maxsize=4096)
def is_simple(type_: pa.DataType) -> bool:
    for part in types_in(type_):
        if name_of(part) not in SIMPLE:
            return False

        unit = getattr(part, "unit", None)
        zone = getattr(part, "tz", None)
        if unit == "ns" or zone not in (None, "UTC"):
            return False
    return True


def passes(type_: pa.DataType, test: Any) -> bool:
    # Bypass the cache of `test` for extension types that are defined in Python, because they cannot
    # be hashed.
    is_hashable = type_.__hash__ is not None
    check = test if is_hashable else test.__wrapped__
    return bool(check(type_))


def all_types(schema: pa.Schema, test: Any) -> bool:
    return all(passes(type_, test) for type_ in schema.types)


def empty_batch(schema: pa.Schema) -> pa.RecordBatch:
    import pyarrow

    return pyarrow.RecordBatch.from_arrays(
        [pyarrow.nulls(0, type_) for type_ in schema.types], schema=schema
    )


def serialised(batch: pa.RecordBatch) -> pa.Buffer:
    """A batch as a stream in Arrow's IPC format."""
    import pyarrow

    sink = pyarrow.BufferOutputStream()
    with pyarrow.ipc.new_stream(sink, batch.schema) as stream:
        stream.write_batch(batch)
    return sink.getvalue()


def parsed(stream: pa.Buffer | memoryview | bytes) -> pa.RecordBatch:
    import pyarrow

    return pyarrow.ipc.open_stream(stream).read_next_batch()


def metadata_of(schema: pa.Schema) -> dict[bytes, bytes]:
    """The metadata entries that are valid UTF-8. The program stores metadata as text."""
    entries = {}
    for key, value in (schema.metadata or {}).items():
        text = key + b" " + value
        repaired = text.decode("utf-8", "replace").encode()
        if repaired == text:
            entries[key] = value
    return entries


def streams_of(batch: pa.RecordBatch, rows: int | None = None) -> Iterator[pa.Buffer]:
    """Splits a batch into IPC streams for the program, by default of `rows_per_stream` rows."""
    metadata = metadata_of(batch.schema)
    batch = batch.replace_schema_metadata(metadata or None)
    if len(batch) <= (rows or ROWS) and batch.get_total_buffer_size() <= BYTES:
        return iter([serialised(batch)])

    rows = rows or rows_per_stream(batch)
    # An empty batch still becomes one stream.
    starts = range(0, max(len(batch), 1), rows)
    slices = (batch.slice(start, rows) for start in starts)
    return (serialised(compact(piece)) for piece in slices)


def rows_per_stream(batch: pa.RecordBatch) -> int:
    """As many rows as have about `BYTES`, but at most `ROWS`."""
    if batch.get_total_buffer_size() <= BYTES:
        return ROWS

    size = 0
    for column in batch.columns:
        is_dictionary = hasattr(column, "indices")
        size += column.indices.nbytes if is_dictionary else column.nbytes

    fitting_rows = len(batch) * BYTES // (size + 1)
    return int(max(1, min(ROWS, fitting_rows)))


def compact(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Drops unreferenced data from a slice.

    A sliced view column retains all its text, and a sliced dictionary all its values.
    """
    import pyarrow
    import pyarrow.compute

    def compact_column(array: pa.Array) -> pa.Array:
        name = name_of(array.type)
        if name in ("string_view", "binary_view"):
            return array.cast(without_views(array.type)).cast(array.type)

        if name != "dictionary" or array.type.ordered:
            return array
        if array.dictionary.nbytes <= SMALL_DICTIONARY:
            return array

        used = array.indices.drop_null().unique().sort()
        positions = pyarrow.compute.index_in(array.indices, used)
        indices = positions.cast(array.type.index_type)
        dictionary = array.dictionary.take(used)
        return pyarrow.DictionaryArray.from_arrays(indices, dictionary)

    columns = [compact_column(column) for column in batch.columns]
    return pyarrow.RecordBatch.from_arrays(columns, schema=batch.schema)


def copied(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Gives a slice buffers of its own.

    Otherwise a function would see other rows in the `values` of a list, and these rows would be
    part of the key of its saved call.
    """
    import pyarrow

    columns = [pyarrow.concat_arrays([column]) for column in batch.columns]
    return pyarrow.RecordBatch.from_arrays(columns, schema=batch.schema)


def combined(batches: list[pa.RecordBatch]) -> pa.RecordBatch | None:
    """Merges batches into one. Returns None if no common types can hold all their values."""
    if len(batches) == 1:
        return batches[0]

    table = concatenated(batches) if batches else None
    if table is None:
        return None
    try:
        merged = table.combine_chunks().to_batches()
    except ValueError:
        # The merged dictionary would overflow its index type.
        return None
    return merged[0] if len(merged) == 1 else None


def concatenated(batches: Iterable[pa.RecordBatch]) -> pa.Table | None:
    """One table with the columns of all batches, in types that hold all values.

    None if there are no such types.
    """
    import pyarrow

    batches = list(batches)
    try:
        if all(batch.schema.equals(batches[0].schema) for batch in batches):
            return pyarrow.Table.from_batches(batches)

        tables = [pyarrow.Table.from_batches([batch]) for batch in batches]
        tables = with_common_zones(tables)
        tables = with_plain_types(tables)
        tables = with_common_decimals(tables)
        return pyarrow.concat_tables(tables, promote_options="permissive")
    except (pyarrow.ArrowException, TypeError):
        return None


def with_plain_types(tables: list[pa.Table]) -> list[pa.Table]:
    """Where a column's type differs between tables, decodes dictionaries and views, and converts
    zones to UTC.

    The writers do the same. pyarrow would refuse to concatenate such columns.
    """
    import pyarrow

    types: dict[str, set[str]] = {}
    for table in tables:
        for field in table.schema:
            if name_of(field.type) != "null":
                types.setdefault(field.name, set()).add(str(field.type))

    mixed_names = {name for name, column_types in types.items() if len(column_types) > 1}

    def plain(table: pa.Table) -> pa.Table:
        for index, field in enumerate(table.schema):
            if field.name not in mixed_names:
                continue

            type_ = field.type
            if name_of(type_) == "dictionary":
                target = type_.value_type
            elif getattr(type_, "tz", None):
                target = pyarrow.timestamp(type_.unit, "UTC")
            else:
                target = without_views(type_)
            if target == type_:
                continue

            column = table.column(index).cast(target)
            table = table.set_column(index, field.name, column)
        return table

    return list(map(plain, tables))


def with_common_decimals(tables: list[pa.Table]) -> list[pa.Table]:
    """Casts columns that mix decimal types, or decimals and integers, to 38 digits and the largest
    scale, as the writers do.

    pyarrow would pick 256 bits, which few other libraries support, or too few digits for the
    integers.
    """
    import pyarrow

    types: dict[str, set[pa.DataType]] = {}
    for table in tables:
        for field in table.schema:
            if name_of(field.type) in ("decimal", "int", "uint"):
                types.setdefault(field.name, set()).add(field.type)

    largest_scales = {}
    for name, column_types in types.items():
        scales = [type_.scale for type_ in column_types if hasattr(type_, "scale")]
        if len(column_types) > 1 and scales:
            largest_scales[name] = max(scales)

    def widened(table: pa.Table) -> pa.Table:
        for index, field in enumerate(table.schema):
            scale = largest_scales.get(field.name)
            if scale is None or scale < 0:
                continue

            column_types = types[field.name]
            has_256_bits = "decimal256" in str(column_types)
            if has_256_bits or field.type not in column_types:
                continue

            target = pyarrow.decimal128(DECIMAL_DIGITS, scale)
            column = table.column(index).cast(target)
            table = table.set_column(index, field.name, column)
        return table

    try:
        return list(map(widened, tables))
    except pyarrow.ArrowException:
        return tables
