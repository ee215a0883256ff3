"""Holds a function's results to the types that it has declared with `returns`.

The call itself checks them, so that a misfit is retried, skipped and not saved like any other
failure. An operator converts them later, so a checkpoint holds what the function has returned.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Callable, Collection, Iterable, Iterator

from gristmill._codec import arrow, libraries, schemas
from gristmill._codec.cells import INT64
from gristmill._codec.declared_columns import (
    container_of,
    declared_cast,
    declared_column,
    has_map,
    has_marks,
    is_required,
    unmarked,
    with_dictionaries,
)
from gristmill._codec.nearest import as_list, as_rows
from gristmill._codec.rules import Rule, check_for
from gristmill._codec.schemas import Columns
from gristmill._codec.tables import FailedRow, Unsettled, Whole, fields_of

if TYPE_CHECKING:
    import pyarrow as pa

Converter = Callable[[Any], Any]
# Arrow's types that the writers infer from values of one Python type, and whose cells read back as
# the same values.
PYTHON_TYPES = {"string": str, "binary": bytes, "bool": bool, "double": float, "int64": int}
# The key of a schema's metadata that holds the same schema with the marks of required fields.
MARKED = b"marked"


def columns_returned_as(marked: pa.Schema) -> Columns:
    """The columns of a function's results. Only `Returns` sees which fields are required."""
    import pyarrow

    if not has_marks(pyarrow.struct(marked)):
        return schemas.columns_in(marked, schemas.DECLARED)

    metadata = {MARKED: schemas.serialised(marked)}
    return schemas.columns_in(pyarrow.schema(map(unmarked, marked), metadata), schemas.DECLARED)


def marked_fields(columns: Columns) -> dict[str, pa.Field]:
    """The fields of these columns that are required, or that have a required part."""
    import pyarrow

    fields = {}
    for name, column in columns.items():
        stream, _ = column.fields[0]
        metadata = schemas.parsed(stream).metadata or {}
        if MARKED in metadata:
            field = schemas.parsed(metadata[MARKED]).field(name)
            if has_marks(pyarrow.struct([field])):
                fields[name] = field
    return fields


def declared_fields(columns: Columns) -> dict[str, pa.Field]:
    return {name: schemas.field_of(name, column) for name, column in columns.items()}


def is_exact(value: Any, python_type: type | None) -> bool:
    return type(value) is python_type and (python_type is not int or value in INT64)


def converter_for(field: pa.Field) -> Converter:
    """A function that gives a value as it would be read from a column of this field.

    Arrow takes long for one value, so it gets only those that are not plainly of that type.
    """
    python_type = PYTHON_TYPES.get(str(field.type))
    kind = arrow.name_of(field.type)
    parts = [field.type.field(n) for n in range(field.type.num_fields)]
    part_types = {part.name: PYTHON_TYPES.get(str(part.type)) for part in parts}

    def by_arrow(value: Any) -> Any:
        if value is None and field.nullable:
            return None
        (cell,) = as_list(declared_column(field, [value]))
        return with_dictionaries(field, cell, value)

    def convert_scalar(value: Any) -> Any:
        if type(value) is python_type and (python_type is not int or value in INT64):
            return value
        return by_arrow(value)

    def convert_list(value: Any) -> Any:
        (item_type,) = part_types.values()
        if type(value) is list and all(is_exact(item, item_type) for item in value):
            return list(value)
        return by_arrow(value)

    def convert_struct(value: Any) -> Any:
        cells = container_of(field, value)
        if type(cells) is not dict or cells.keys() != part_types.keys():
            return by_arrow(value)
        if all(is_exact(cells[name], part_type) for name, part_type in part_types.items()):
            return {name: cells[name] for name in part_types}
        return by_arrow(value)

    return {"list": convert_list, "struct": convert_struct}.get(kind, convert_scalar)


class Returns:
    """Its methods raise a ValueError or a TypeError for a result that does not fit."""

    def __init__(self, columns: Columns, is_whole_row: bool, rule: Rule | None = None) -> None:
        """`is_whole_row` means that the function makes all columns, and not just these."""
        self.is_whole_row = is_whole_row
        self.check_values = check_for(rule) if rule else None
        self.fields = declared_fields(columns)
        self.marked = marked_fields(columns)
        self.required = [name for name, field in self.marked.items() if is_required(field)]
        self.maps = {name for name, field in self.fields.items() if has_map(field.type)}
        self.converters = {
            name: converter_for(self.marked.get(name, field)) for name, field in self.fields.items()
        }

    def convert_row(self, record: Any) -> dict[str, Any]:
        row = fields_of(record)
        cells = {name: convert(row.get(name)) for name, convert in self.converters.items()}
        if self.is_whole_row:
            self.check_names(row)
        if self.check_values:
            self.check_values(record)
        return cells if self.is_whole_row else {**row, **cells}

    def check_names(self, names: Collection[str]) -> None:
        for name in names:
            if name not in self.fields:
                raise ValueError(
                    f"the function returned the column {name!r}, which returns does not declare; "
                    f"it declares {', '.join(map(repr, self.fields))}"
                )

        for name in self.required:
            if name not in names:
                raise ValueError(
                    f"the function returned no column {name!r}, which returns requires"
                )

    def needs_rows(self, batch: pa.RecordBatch) -> bool:
        """Whether the function has returned dictionaries, which stay so whatever their keys are."""
        return any(field.name in self.maps and not has_map(field.type) for field in batch.schema)

    def convert_table(self, batch: pa.RecordBatch) -> pa.RecordBatch:
        import pyarrow

        fields = dict(zip(batch.schema.names, batch.schema))
        arrays = dict(zip(batch.schema.names, batch.columns))
        if self.is_whole_row:
            self.check_names(arrays if len(batch) else [*arrays, *self.required])

        for name, field in self.fields.items():
            array = arrays.get(name, pyarrow.nulls(len(batch)))
            may_lack_parts = name in self.marked and array.type != field.type
            arrays[name] = declared_cast(self.marked[name] if may_lack_parts else field, array)
            fields[name] = field.with_type(arrays[name].type)

        if self.check_values:
            returned = [name for name in self.fields if name in batch.schema.names]
            for row in as_rows(batch.select(returned)):
                self.check_values(row)

        names = list(self.fields if self.is_whole_row else arrays)
        schema = pyarrow.schema([fields[name] for name in names], batch.schema.metadata)
        return pyarrow.RecordBatch.from_arrays([arrays[name] for name in names], schema=schema)

    def check_cells(self, table: Any) -> None:
        """Checks values before they enter Arrow, which fills an absent field with None."""
        if type(table) is not Unsettled:
            return
        for name, field in self.marked.items():
            if name in table.cells and has_marks(field.type):
                declared_column(field, table.cells[name])

    def check(self, result: Any) -> None:
        """Checks a record, or what a function over batches gives in place of records."""
        if type(result) is FailedRow:
            return
        if type(result) is not Whole:
            self.convert_row(result)
            return

        table, like = result
        self.check_cells(table)
        batches = None
        if type(table) is not list:
            batches = libraries.batches_of(table, keeps_rows=bool(self.maps), like=like)

        if batches is None:
            return self.check_all(libraries.returned_records(table, like))
        for batch in batches:
            if self.needs_rows(batch):
                self.check_all(as_rows(batch))
            else:
                self.convert_table(batch)

    def check_all(self, results: Iterable[Any]) -> None:
        for result in results:
            self.check(result)

    def fit(self, results: Iterable[Any]) -> bool:
        try:
            self.check_all(results)
        except Exception:
            # A validator may raise anything.
            return False
        return True

    def checked(self, results: Iterable[Any]) -> Iterator[Any]:
        for result in results:
            if type(result) is Whole and hasattr(type(result.table), "read_next_batch"):
                # A reader gives its batches only once.
                result = result._replace(table=result.table.read_all())
            self.check(result)
            yield result
