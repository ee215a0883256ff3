"""The operators that hold a function to the types it has declared, and that give a table the
columns of its plan.

Error messages read the record from the local variable `record`.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Callable, Iterator

from gristmill._calls.function import Function
from gristmill._codec import arrow, schemas
from gristmill._codec.batches import formatted
from gristmill._codec.cells import INT64
from gristmill._codec.declared_columns import (
    declared_cast,
    declared_column,
    has_map,
    with_dictionaries,
)
from gristmill._codec.nearest import as_list
from gristmill._codec.schemas import Columns
from gristmill._codec.tables import fields_of
from gristmill._operators.base import Operator
from gristmill._task.views import View
from gristmill._task.writer import Record, Records, Table

if TYPE_CHECKING:
    import pyarrow as pa

# Arrow's types that the writers infer from values of one Python type, and whose cells read back as
# the same values.
PYTHON_TYPES = {"string": str, "binary": bytes, "bool": bool, "double": float, "int64": int}
# Records that become one table.
ROWS = 8192


def operator_for(function: Function, returns: Columns) -> Operator:
    """The operator that follows a function whose results have these columns."""
    is_whole_row = function.column is None
    if function.is_batched:
        return DeclaredBatches(returns, is_whole_row)
    return DeclaredRows(returns) if is_whole_row else DeclaredCells(returns)


def declared_fields(columns: Columns) -> dict[str, pa.Field]:
    return {name: schemas.field_of(name, column) for name, column in columns.items()}


def converter_for(field: pa.Field) -> Callable[[Any], Any]:
    """A function that gives a value as it would be read from a column of this field."""
    python_type = PYTHON_TYPES.get(str(field.type))

    def convert(value: Any) -> Any:
        if value is None and field.nullable:
            return None
        if type(value) is python_type and (python_type is not int or value in INT64):
            return value

        (cell,) = as_list(declared_column(field, [value]))
        return with_dictionaries(field, cell, value)

    return convert


class Declared(Operator):
    plan_version = 11

    def __init__(self, columns: Columns, is_whole_row: bool) -> None:
        """`is_whole_row` means that the function makes all columns, and not just these."""
        self.columns = columns
        self.is_whole_row = is_whole_row

    def begin(self) -> None:
        self.fields = declared_fields(self.columns)
        self.converters = {name: converter_for(field) for name, field in self.fields.items()}

    def write(self, records: Records) -> None:
        self.out.write(self.converted(records))

    def converted(self, records: Records) -> Iterator[Record]:
        for record in records:
            row = fields_of(record)
            cells = {name: convert(row.get(name)) for name, convert in self.converters.items()}
            if self.is_whole_row:
                self.check_names(row)
                yield cells
            else:
                yield {**row, **cells}

    def check_names(self, names: Any) -> None:
        for name in names:
            if name not in self.columns:
                raise ValueError(
                    f"the function returned the column {name!r}, which returns does not declare; "
                    f"it declares {', '.join(map(repr, self.columns))}"
                )


class DeclaredRows(Declared):
    """Follows `map` or `flat_map`."""

    def __init__(self, columns: Columns) -> None:
        super().__init__(columns, is_whole_row=True)


class DeclaredCells(Declared):
    """Follows `with_column`. It gets the same rows as that function, so they may be narrow."""

    takes_views = True
    calls = True

    def __init__(self, columns: Columns) -> None:
        super().__init__(columns, is_whole_row=False)


class DeclaredBatches(Declared):
    """Follows a function over batches or groups."""

    takes_tables = True
    gives_tables = True

    def begin(self) -> None:
        super().begin()
        self.maps = {name for name, field in self.fields.items() if has_map(field.type)}
        # In an inferred table, each dictionary would get the keys of all others.
        self.keeps_rows = bool(self.maps)

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        import pyarrow

        if any(field.name in self.maps and not has_map(field.type) for field in batch.schema):
            # The function has returned dictionaries, and they stay so whatever their keys are.
            return self.write(formatted(batch, "list"))

        fields = dict(zip(batch.schema.names, batch.schema))
        arrays = dict(zip(batch.schema.names, batch.columns))
        if self.is_whole_row:
            self.check_names(arrays)

        for name, field in self.fields.items():
            arrays[name] = declared_cast(field, arrays.get(name, pyarrow.nulls(len(batch))))
            fields[name] = field.with_type(arrays[name].type)

        names = list(self.fields if self.is_whole_row else arrays)
        schema = pyarrow.schema([fields[name] for name in names], batch.schema.metadata)
        table = pyarrow.RecordBatch.from_arrays([arrays[name] for name in names], schema=schema)
        if self.out.takes_tables:
            self.out.write_table(table, is_borrowed)
        else:
            self.out.write(formatted(table, "list"))


class Conform(Operator):
    """Gives the tables at the end of a plan its columns, in their order and with their types."""

    takes_tables = True
    keeps_tables = True
    holds_records = True
    plan_version = 11

    def __init__(self, columns: Columns, is_ordered: bool) -> None:
        self.columns = columns
        self.is_ordered = is_ordered
        self.declared = schemas.declared_in(columns)
        self.rows: list[Record] = []
        self.has_written = False

    def write(self, records: Records) -> None:
        records = iter(records)
        while True:
            self.rows.extend(islice(records, ROWS - len(self.rows)))
            if len(self.rows) < ROWS:
                return
            self.send_rows()

    def send_rows(self) -> None:
        rows = self.rows
        self.rows = []
        if not rows:
            return

        try:
            dictionaries = [fields_of(row) for row in rows]
            batch = schemas.table_of(dictionaries, self.columns, is_ordered=self.is_ordered)
        except (TypeError, ValueError):
            if self.declared:
                raise
            # The action may accept what Arrow cannot hold, as `to_pandas` does.
            return self.out.write(rows)
        self.send(batch)

    def write_view(self, view: View) -> None:
        self.send_rows()
        if not arrow.is_installed() or self.is_conformed(view):
            self.has_written = True
            return self.out.write_view(view)

        self.send(view.to_arrow(self.task.streams, stacks=False, known=self.declared))

    def is_conformed(self, view: View) -> bool:
        """Whether the program would infer the declared types by itself, which is quicker."""
        if any(column.may_be_absent for column in self.columns.values()):
            return False

        for name, field in declared_fields(self.declared).items():
            cells = view.columns.get(name)
            has_value = isinstance(cells, list) and any(cell is not None for cell in cells)
            if not (has_value and field.nullable and str(field.type) in PYTHON_TYPES):
                return False
        return True

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        self.send_rows()
        self.send(batch)

    def send(self, batch: Table) -> None:
        self.has_written = True
        self.out.write_table(schemas.conformed(batch, self.columns, is_ordered=self.is_ordered))

    def flush(self) -> None:
        self.send_rows()
        if self.declared and not self.has_written:
            self.out.write_table(schemas.empty_batch(self.columns))
        self.out.flush()
