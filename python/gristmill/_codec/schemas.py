"""What a plan knows about a Dataset's columns, and how a batch is given those columns.

A type is held as serialised Arrow, so that only the code that builds a table needs pyarrow.
"""

from __future__ import annotations

import binascii
import contextlib
import functools
from typing import TYPE_CHECKING, Any, Dict, Iterable, NamedTuple, Tuple

from gristmill._codec import arrow, libraries
from gristmill._codec.batches import formatted
from gristmill._codec.casts import typed_column
from gristmill._codec.cells import are_same
from gristmill._codec.declared_columns import declared_cast, declared_column
from gristmill._codec.inference import arrow_column
from gristmill._codec.nearest import as_list
from gristmill._codec.tables import as_dicts, columns_of

if TYPE_CHECKING:
    import pandas as pd
    import pyarrow as pa

# An empty stream in Arrow's IPC format, and the name of one of its fields.
StoredField = Tuple[bytes, str]
# In place of a stream, this precedes the name by which pyarrow knows the type of its only field.
# Plans with such types need not import pyarrow, which takes longer than a small job.
ALIAS = b"alias "
# The program gets a stream of up to this many bytes whole, instead of only its needed fields.
MAX_SENT_STREAM = 16 << 10

# Where the type of a column comes from, from the weakest to the strongest: it was inferred from
# Python's values, its cells are in a table of that type, or the user has declared it.
INFERRED, OF_TABLE, DECLARED = range(3)


class Column(NamedTuple):
    # The column's field in each of its inputs. Empty if the type is not known.
    fields: tuple[StoredField, ...] = ()
    origin: int = INFERRED
    # Whether some rows, or some files, may lack the column.
    may_be_absent: bool = False
    # Whether an outer join has added missing values.
    is_padded: bool = False

    def varies(self) -> bool:
        """Whether a batch may lack the column, or have it with another type."""
        if self.may_be_absent or len(self.fields) > 1:
            return True
        return bool(self.fields) and self.origin != OF_TABLE


Columns = Dict[str, Column]


def columns_in(schema: pa.Schema, origin: int) -> Columns:
    stream = serialised(schema)
    return {name: Column(((stream, name),), origin) for name in schema.names}


def serialised(schema: pa.Schema) -> bytes:
    stream: bytes = arrow.serialised(arrow.empty_batch(schema)).to_pybytes()
    return stream


@functools.lru_cache(maxsize=256)
def parsed(stream: bytes) -> pa.Schema:
    if not stream.startswith(ALIAS):
        return arrow.parsed(stream).schema

    import pyarrow

    alias = stream[len(ALIAS) :].decode()
    return pyarrow.schema([("", pyarrow.type_for_alias(alias))])


def column_of_alias(alias: str, origin: int) -> Column:
    return Column(((ALIAS + alias.encode(), ""),), origin)


def name_of_alias(field: StoredField) -> str:
    """What `arrow.name_of` calls its type. Empty unless the field has an alias."""
    stream, _ = field
    if not stream.startswith(ALIAS):
        return ""
    return arrow.without_parameters(stream[len(ALIAS) :].decode())


def described(columns: Columns) -> dict[str, Any]:
    """The types that are known, as the JSON of `Types` in engine/src/row/stored_field.rs."""
    fields = {}
    combined = {}
    for name, column in columns.items():
        if len(column.fields) == 1 and len(column.fields[0][0]) <= MAX_SENT_STREAM:
            fields[name] = column.fields[0]
        elif column.fields and arrow.is_installed() and field_of(name, column):
            combined[name] = column

    if combined:
        combined_stream = serialised(empty_batch(combined).schema)
        fields.update({name: (combined_stream, name) for name in combined})

    indexes: dict[bytes, int] = {}
    places: dict[str, tuple[int | None, str]] = {}
    for name, (stream, stored_name) in fields.items():
        if stream.startswith(ALIAS):
            places[name] = None, stream[len(ALIAS) :].decode()
        else:
            places[name] = indexes.setdefault(stream, len(indexes)), stored_name

    streams = [binascii.b2a_base64(stream, newline=False).decode() for stream in indexes]
    return {"streams": streams, "columns": places}


@functools.lru_cache(maxsize=16384)
def field_of(name: str, column: Column) -> pa.Field | None:
    """The field that holds the column's values in all inputs, or None if there is none."""
    import pyarrow

    fields = [parsed(stream).field(old_name).with_name(name) for stream, old_name in column.fields]
    empty_batches = [arrow.empty_batch(pyarrow.schema([field])) for field in fields]
    table = arrow.concatenated(empty_batches) if fields else None
    if table is None:
        return None

    field = table.schema.field(0)
    if column.may_be_absent or column.is_padded:
        return field.with_nullable(True)
    return field


def formatted_with(columns: Columns, batch: Any, format_: str) -> Any:
    """Like `formatted`, but the result has these columns whichever rows the batch holds."""
    if format_ == "list" or not columns:
        return formatted(batch, format_)
    if type(batch) is not list:
        return formatted(conformed(batch, columns), format_)

    # A frame is built from the rows directly, because it can hold objects that Arrow cannot.
    if format_ == "pandas":
        return conformed_frame(batch, columns)

    return formatted(table_of(batch, columns, stacks=format_ == "numpy"), format_)


def as_received(columns: Columns, batch: Any, format_: str) -> Any:
    """A batch with the types in which a function has received it, so that they can be restored."""
    if type(batch) is not list:
        return conformed(batch, columns)
    if format_ == "list":
        return batch
    if format_ != "pandas":
        return table_of(batch, columns, stacks=format_ == "numpy")

    # The other columns of a frame may hold objects that Arrow cannot.
    declared = declared_in(columns)
    if not declared:
        return batch
    cells = [{name: row.get(name) for name in declared} for row in as_dicts(batch)]
    return table_of(cells, declared)


def declared_in(columns: Columns) -> Columns:
    return {name: column for name, column in columns.items() if column.origin == DECLARED}


def table_of(
    records: list[Any], columns: Columns, stacks: bool = False, is_ordered: bool = True
) -> pa.RecordBatch:
    """Like `as_arrow`, but the result has these columns."""
    import pyarrow

    arrays = {}
    for name, cells in columns_of(as_dicts(records)).items():
        arrays[name] = array_for(name, cells, columns, stacks)
    return conformed(pyarrow.RecordBatch.from_pydict(arrays), columns, len(records), is_ordered)


def array_for(name: str, cells: list[Any], columns: Columns, stacks: bool) -> pa.Array:
    """Builds a column, with its known type if it has one and no function has changed it."""
    column = columns.get(name, Column())
    field = field_of(name, column) if column.origin >= OF_TABLE else None
    if field is not None:
        with contextlib.suppress(ValueError):
            if column.origin == DECLARED:
                return declared_column(field, cells)

            array = typed_column(field, cells)
            if are_same(as_list(array), cells):
                return array
    return arrow_column(name, cells, stacks)


def conformed(
    batch: pa.RecordBatch, columns: Columns, length: int | None = None, is_ordered: bool = True
) -> pa.RecordBatch:
    """Adds the absent columns to a batch, and widens its types.

    `length` is needed if the batch may have no columns. `is_ordered` also sorts the columns.
    """
    import pyarrow

    fields = dict(zip(batch.schema.names, batch.schema))
    arrays = dict(zip(batch.schema.names, batch.columns))
    for name, column in columns.items():
        wanted = field_of(name, column)
        if name in arrays:
            if wanted is None or wanted.type == arrays[name].type:
                continue
            arrays[name] = widened(arrays[name], wanted, column.origin)
        elif column.may_be_absent:
            wanted = wanted or pyarrow.field(name, pyarrow.null())
            arrays[name] = pyarrow.nulls(len(batch) if length is None else length, wanted.type)
        else:
            continue

        fields[name] = wanted.with_type(arrays[name].type)

    names = in_order(arrays, columns) if is_ordered else list(arrays)
    schema = pyarrow.schema([fields[name] for name in names], batch.schema.metadata)
    if schema.equals(batch.schema):
        return batch
    return pyarrow.RecordBatch.from_arrays([arrays[name] for name in names], schema=schema)


def in_order(names: Iterable[str], columns: Columns) -> list[str]:
    """Sorts the known names. The others keep their positions."""
    present = dict.fromkeys(names)
    known = (name for name in columns if name in present)
    return [next(known) if name in columns else name for name in present]


def widened(array: pa.Array, wanted: pa.Field, origin: int) -> pa.Array:
    """Converts an array to a type that also holds the column's other values, if there is one."""
    import pyarrow

    if array.null_count == len(array):
        return pyarrow.nulls(len(array), wanted.type)

    if origin == DECLARED:
        try:
            return declared_cast(wanted, array)
        except (pyarrow.ArrowException, TypeError, ValueError):
            pass

    empty = arrow.empty_batch(pyarrow.schema([wanted]))
    batch = pyarrow.RecordBatch.from_arrays([array], [wanted.name])
    table = arrow.concatenated([empty, batch])
    return array if table is None else table.column(0).combine_chunks()


def conformed_frame(records: list[Any], columns: Columns) -> pd.DataFrame:
    """Like `table_of`, for pandas."""
    frame = formatted(records, "pandas")
    for name, column in columns.items():
        if name not in frame.columns:
            if not column.may_be_absent:
                continue
            frame[name] = None

        wanted = field_of(name, column) if arrow.is_installed() else None
        if column.origin == DECLARED:
            cells = [{name: row.get(name)} for row in as_dicts(records)]
            frame[name] = libraries.as_pandas(table_of(cells, {name: column}))[name]
        elif wanted is not None:
            frame[name] = widened_series(frame[name], wanted, column.origin)

    names = in_order(frame.columns, columns)
    return frame if names == list(frame.columns) else frame.reindex(columns=names)


def widened_series(series: pd.Series, wanted: pa.Field, origin: int) -> pd.Series:
    import pyarrow

    if series.dtype == object and series.isna().all():
        array = pyarrow.nulls(len(series), wanted.type)
    elif series.dtype.kind in "iuf":
        numbers = pyarrow.array(series, from_pandas=True)
        array = widened(numbers, wanted, origin)
        if array.type == numbers.type:
            return series
    else:
        return series

    batch = pyarrow.RecordBatch.from_arrays([array], [wanted.name])
    return libraries.as_pandas(batch)[wanted.name]


def empty_batch(columns: Columns) -> pa.RecordBatch:
    import pyarrow

    fields = []
    for name, column in columns.items():
        fields.append(field_of(name, column) or pyarrow.field(name, pyarrow.null()))
    return arrow.empty_batch(pyarrow.schema(fields))
