"""Helpers for Arrow batches: type checks, IPC serialisation and concatenation."""

from __future__ import annotations

import functools
import importlib.util
from typing import TYPE_CHECKING, Any, Iterable, Iterator

if TYPE_CHECKING:
    import pyarrow as pa

# Target bytes and maximum rows of a batch that is sent or stored.
BYTES = 2 << 20
ROWS = 1 << 16
# Unused values are not removed from a dictionary of up to this many bytes. Matches `SMALL` in
# engine/src/row/parquet/dictionary.rs.
SMALL_DICTIONARY = 64 << 10
# A metadata key that tells the program to let pyarrow convert this batch to rows. See `OWN_ROWS` in
# engine/src/row/parquet/metadata.rs.
OWN_ROWS = b"gristmill.own_rows"


@functools.lru_cache(maxsize=1)
def is_installed() -> bool:
    return importlib.util.find_spec("pyarrow") is not None


def types_in(of: pa.DataType) -> Iterator[pa.DataType]:
    """Yields a type and all types nested in it."""
    yield of
    inner = (
        [of.storage_type]
        if hasattr(of, "storage_type")
        else [of.value_type]
        if hasattr(of, "index_type")
        else []
    )
    for one in inner or (of.field(n).type for n in range(of.num_fields)):
        yield from types_in(one)


def name_of(of: pa.DataType) -> str:
    return (
        "extension"
        if hasattr(of, "storage_type")
        else str(of).partition("<")[0].partition("[")[0].partition("(")[0].rstrip("0123456789")
    )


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
def is_storable(of: pa.DataType) -> bool:
    """Whether the program can store a type, sort it, and write it in all formats."""

    def is_known(one: pa.DataType) -> bool:
        name = name_of(one)
        if name == "struct":
            return bool(0 < one.num_fields == len({field.name for field in one}))
        return (name in SIMPLE or name in ("halffloat", "extension")) and 0 <= getattr(
            one, "scale", 0
        ) <= getattr(one, "precision", 0)

    return all(map(is_known, types_in(of)))


@functools.lru_cache(maxsize=4096)
def is_simple(of: pa.DataType) -> bool:
    return all(
        name_of(one) in SIMPLE
        and getattr(one, "unit", None) != "ns"
        and getattr(one, "tz", None) in (None, "UTC")
        for one in types_in(of)
    )


def all_types(schema: pa.Schema, test: Any) -> bool:
    # Bypass the cache of `test` for extension types that are defined in Python, because they cannot
    # be hashed.
    return all((test if of.__hash__ else test.__wrapped__)(of) for of in schema.types)


def empty_batch(schema: pa.Schema) -> pa.RecordBatch:
    import pyarrow

    return pyarrow.RecordBatch.from_arrays(
        [pyarrow.nulls(0, of) for of in schema.types], schema=schema
    )


def serialised(batch: pa.RecordBatch) -> pa.Buffer:
    """A batch as a stream in Arrow's IPC format."""
    import pyarrow

    with pyarrow.ipc.new_stream(sink := pyarrow.BufferOutputStream(), batch.schema) as stream:
        stream.write_batch(batch)
    return sink.getvalue()


def parsed(stream: pa.Buffer | memoryview | bytes) -> pa.RecordBatch:
    import pyarrow

    batch = pyarrow.ipc.open_stream(stream).read_next_batch()
    return (
        batch.replace_schema_metadata(metadata_of(batch.schema) or None)
        if OWN_ROWS in (batch.schema.metadata or ())
        else batch
    )


def metadata_of(schema: pa.Schema) -> dict[bytes, bytes]:
    """The metadata entries that are valid UTF-8, without `OWN_ROWS`.

    The program stores metadata as text.
    """
    own = (schema.metadata or {}).items()
    return {
        key: value
        for key, value in own
        if key != OWN_ROWS
        and (both := key + b" " + value).decode("utf-8", "replace").encode() == both
    }


def streams_of(batch: pa.RecordBatch) -> Iterator[pa.Buffer]:
    """Splits a batch into IPC streams of about `BYTES` and at most `ROWS` rows, for the program."""
    batch = batch.replace_schema_metadata(
        {
            **metadata_of(batch.schema),
            **({} if all_types(batch.schema, is_simple) else {OWN_ROWS: b""}),
        }
        or None
    )
    if len(batch) <= ROWS and batch.get_total_buffer_size() <= BYTES:
        return iter([serialised(batch)])

    size = sum(
        (column.indices if hasattr(column, "indices") else column).nbytes
        for column in batch.columns
    )
    rows = max(1, min(ROWS, len(batch) * BYTES // (size + 1)))
    return (
        serialised(compact(batch.slice(start, rows))) for start in range(0, len(batch) or 1, rows)
    )


def compact(batch: pa.RecordBatch) -> pa.RecordBatch:
    """Drops unreferenced data from a slice.

    A sliced view column retains all its text, and a sliced dictionary all its values.
    """
    import pyarrow
    import pyarrow.compute

    def own(array: pa.Array) -> pa.Array:
        name = name_of(array.type)
        if name in ("string_view", "binary_view"):
            return array.cast(
                pyarrow.large_string() if name == "string_view" else pyarrow.large_binary()
            ).cast(array.type)

        if (
            name != "dictionary"
            or array.type.ordered
            or array.dictionary.nbytes <= SMALL_DICTIONARY
        ):
            return array

        used = array.indices.drop_null().unique().sort()
        indices = pyarrow.compute.index_in(array.indices, used).cast(array.type.index_type)
        return pyarrow.DictionaryArray.from_arrays(indices, array.dictionary.take(used))

    return pyarrow.RecordBatch.from_arrays(list(map(own, batch.columns)), schema=batch.schema)


def combined(batches: list[pa.RecordBatch]) -> pa.RecordBatch | None:
    """Merges batches into one. Returns None if no common types can hold all their values."""
    table = concatenated(batches) if len(batches) > 1 else None
    try:
        whole, *more = batches if table is None else table.combine_chunks().to_batches()
    except ValueError:
        # The merged dictionary would overflow its index type.
        return None
    return None if more else whole


def concatenated(batches: Iterable[pa.RecordBatch]) -> pa.Table | None:
    """One table with the columns of all batches, in types that hold all values.

    None if there are no such types.
    """
    import pyarrow

    own = list(batches)
    try:
        if all(batch.schema.equals(own[0].schema) for batch in own):
            return pyarrow.Table.from_batches(own)
        tables = with_common_decimals(
            with_plain_types([pyarrow.Table.from_batches([batch]) for batch in own])
        )
        return pyarrow.concat_tables(tables, promote_options="permissive")
    except (pyarrow.ArrowException, TypeError):
        return None


def with_plain_types(tables: list[pa.Table]) -> list[pa.Table]:
    """Where a column's type differs between tables, decodes dictionaries and converts zones to UTC.

    The writers do the same. pyarrow would refuse to concatenate such columns.
    """
    import pyarrow

    types: dict[str, set[str]] = {}
    for field in (
        field for table in tables for field in table.schema if name_of(field.type) != "null"
    ):
        types.setdefault(field.name, set()).add(str(field.type))

    def plain(table: pa.Table) -> pa.Table:
        for at, (name, of) in enumerate(zip(table.schema.names, table.schema.types)):
            if len(types.get(name, ())) > 1 and (
                name_of(of) == "dictionary" or getattr(of, "tz", None)
            ):
                own = (
                    of.value_type
                    if name_of(of) == "dictionary"
                    else pyarrow.timestamp(of.unit, "UTC")
                )
                table = table.set_column(at, name, table.column(at).cast(own))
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
    for field in (
        field
        for table in tables
        for field in table.schema
        if name_of(field.type) in ("decimal", "int", "uint")
    ):
        types.setdefault(field.name, set()).add(field.type)

    places = {
        name: max(getattr(of, "scale", -1) for of in own)
        for name, own in types.items()
        if len(own) > 1
    }

    def widened(table: pa.Table) -> pa.Table:
        for at, field in enumerate(table.schema):
            if (
                places.get(field.name, -1) >= 0
                and field.type in types[field.name]
                and "decimal256" not in str(types[field.name])
            ):
                table = table.set_column(
                    at,
                    field.name,
                    table.column(at).cast(pyarrow.decimal128(38, places[field.name])),
                )
        return table

    try:
        return list(map(widened, tables))
    except pyarrow.ArrowException:
        return tables
