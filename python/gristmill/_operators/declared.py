"""The operators that hold a function to the types it has declared, and that give a table the
columns of its plan.

Error messages read the record from the local variable `record`.
"""

from __future__ import annotations

from itertools import islice
from typing import Iterable, Iterator

from gristmill._calls.function import Function
from gristmill._codec import arrow, schemas
from gristmill._codec.batches import formatted
from gristmill._codec.declared_results import PYTHON_TYPES, Returns, declared_fields
from gristmill._codec.rules import Rule
from gristmill._codec.schemas import Columns
from gristmill._codec.tables import Whole, fields_of
from gristmill._operators.base import Operator
from gristmill._operators.row_loop import add_column
from gristmill._task.engine import EngineOperator
from gristmill._task.selections import Selection
from gristmill._task.views import View
from gristmill._task.writer import Record, Records, Table

# Records that become one table.
ROWS = 8192


def operator_for(function: Function, returns: Columns) -> Operator:
    """The operator that follows a function whose results have these columns."""
    is_whole_row = function.column is None
    # Arguments are part of a task's fingerprint, so pass only those that are needed.
    rule = (function.rule,) if function.rule else ()
    if function.is_batched:
        return DeclaredBatches(returns, is_whole_row, *rule)
    return DeclaredRows(returns, *rule) if is_whole_row else DeclaredCells(returns, *rule)


class Declared(Operator):
    def __init__(self, columns: Columns, is_whole_row: bool, rule: Rule | None = None) -> None:
        """`is_whole_row` means that the function makes all columns, and not just these."""
        self.columns = columns
        self.is_whole_row = is_whole_row
        self.rule = rule

    def begin(self) -> None:
        self.returns = Returns(self.columns, self.is_whole_row, self.rule)

    def write(self, records: Records) -> None:
        self.out.write(self.converted(records))

    def converted(self, records: Records) -> Iterator[Record]:
        convert_row = self.returns.convert_row
        for record in records:
            yield convert_row(record)


class DeclaredRows(Declared):
    """Follows `map` or `flat_map`."""

    def __init__(self, columns: Columns, rule: Rule | None = None) -> None:
        super().__init__(columns, is_whole_row=True, rule=rule)


class DeclaredCells(Declared):
    """Follows `with_column`. It gets the same rows as that function, so they may be narrow."""

    takes_views = True
    takes_selections = True
    calls = True

    def __init__(self, columns: Columns, rule: Rule | None = None) -> None:
        super().__init__(columns, is_whole_row=False, rule=rule)

    def apply_to_selections(self, selections: Iterable[Selection]) -> Iterable[Selection]:
        (name,) = self.columns
        convert_row = self.returns.convert_row
        return add_column(self, selections, lambda row: convert_row(row)[name], name)


class DeclaredBatches(Declared):
    """Follows a function over batches or groups."""

    takes_tables = True
    gives_tables = True

    def begin(self) -> None:
        super().begin()
        # In an inferred table, each dictionary would get the keys of all others.
        self.keeps_rows = bool(self.returns.maps)

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        if self.returns.needs_rows(batch):
            return self.write(formatted(batch, "list"))

        table = self.returns.convert_table(batch)
        if self.out.takes_tables:
            self.out.write_table(table, is_borrowed)
        else:
            self.out.write(formatted(table, "list"))


class RequiredParts(Operator):
    """Checks the cells that a function over batches has returned, before they become a table."""

    def __init__(self, columns: Columns) -> None:
        self.columns = columns

    def begin(self) -> None:
        self.returns = Returns(self.columns, is_whole_row=False)
        self.keeps_tables = self.out.keeps_tables
        self.keeps_rows = self.out.keeps_rows

    def write(self, results: Records) -> None:
        self.out.write(self.checked(results))

    def checked(self, results: Records) -> Iterator[Record]:
        for result in results:
            if type(result) is Whole:
                self.returns.check_cells(result.table)
            yield result


class Conform(Operator):
    """Gives the tables at the end of a plan its columns, in their order and with their types."""

    takes_tables = True
    keeps_tables = True
    holds_records = True

    def __init__(self, columns: Columns, is_ordered: bool) -> None:
        self.columns = columns
        self.is_ordered = is_ordered
        self.declared = schemas.declared_in(columns)
        self.rows: list[Record] = []
        self.has_written = False

    def in_engine(self) -> EngineOperator | None:
        if any(column.may_be_absent or len(column.fields) > 1 for column in self.columns.values()):
            return None

        certain = {name: column for name, column in self.columns.items() if not column.is_padded}
        types = schemas.described(self.declared)
        template = schemas.described(certain)
        columns = {"names": list(self.columns), "is_ordered": self.is_ordered}
        return {"expect": {**columns, "types": types, "template": template}}

    def skip(self, rows: int) -> None:
        self.has_written = rows > 0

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

    def end_files(self, count: int) -> None:
        self.send_rows()
        self.out.end_files(count)

    def flush(self) -> None:
        self.send_rows()
        if self.declared and not self.has_written:
            self.out.write_table(schemas.empty_batch(self.columns))
        self.out.flush()
