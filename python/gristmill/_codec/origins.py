"""Marks the columns of a batch that come from a Parquet file.

In rows, such a column has the values that the program gives it: times in UTC, cut to microseconds.
Any other column has pyarrow's values. The mark is an entry of the field's metadata, so that it
follows its column. It is removed before user code or an output gets the batch.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Callable

if TYPE_CHECKING:
    import pyarrow as pa

FROM_FILE = b"gristmill.from_file"


def is_from_file(field: pa.Field) -> bool:
    return FROM_FILE in (field.metadata or ())


def marked(batch: pa.RecordBatch, needs_mark: Callable[[pa.Field], bool]) -> pa.RecordBatch:
    """The batch with a mark on exactly the columns that need one."""
    import pyarrow

    fields = list(batch.schema)
    has_changed = False
    for index, field in enumerate(fields):
        if needs_mark(field) != is_from_file(field):
            fields[index] = toggled(field)
            has_changed = True

    if not has_changed:
        return batch
    schema = pyarrow.schema(fields, batch.schema.metadata)
    return type(batch).from_arrays(batch.columns, schema=schema)


def toggled(field: pa.Field) -> pa.Field:
    metadata = dict(field.metadata or {})
    if FROM_FILE in metadata:
        del metadata[FROM_FILE]
    else:
        metadata[FROM_FILE] = b""
    return field.with_metadata(metadata) if metadata else field.remove_metadata()


def unmarked(batch: pa.RecordBatch) -> pa.RecordBatch:
    return marked(batch, lambda _: False)


def file_columns(schema: pa.Schema) -> pa.Schema | None:
    """The marked fields of a schema, or None if it has none."""
    import pyarrow

    fields = list(filter(is_from_file, schema))
    return pyarrow.schema(fields) if fields else None


def is_column_of(schema: pa.Schema | None, field: pa.Field) -> bool:
    """Whether a column leaves a function with the name and the type with which it came in.

    It then counts as the same column.
    """
    if schema is None:
        return False
    index = schema.get_field_index(field.name)
    return index >= 0 and bool(schema.field(index).type == field.type)


def inherited(like: pa.Schema | None, batch: pa.RecordBatch) -> pa.RecordBatch:
    """Marks the columns of a function's result that were marked in `like`, its input."""
    from_file = None if like is None else file_columns(like)
    if from_file is None:
        return batch
    return marked(batch, lambda field: is_column_of(from_file, field))
