"""The operator that passes the columns of totals to the program, which computes them.

The program's side is engine/src/totals. Error messages read the record from the local variable
`record`.
"""

from __future__ import annotations

from typing import Any, Iterable, Iterator

from gristmill._codec.cells import survive_round_trip
from gristmill._codec.nearest import as_rows
from gristmill._codec.tables import fields_of, missing_column
from gristmill._operators.base import Operator
from gristmill._operators.ends import packed_cells
from gristmill._task.frames import Up
from gristmill._task.output import Rows
from gristmill._task.views import View
from gristmill._task.writer import Record, Records, Table


class Cells(Rows):
    refusal = "totals cannot take"
    holds_records = False


class Totals(Operator):
    label = "combine"
    takes_tables = True

    def __init__(self, totals: dict[str, Any]) -> None:
        """`totals` is the JSON of `Totals` in engine/src/totals/mod.rs."""
        self.end = {"totals": totals}
        aggregated = (aggregate["column"] for aggregate in totals["aggregates"])
        names = dict.fromkeys([*totals["keys"], *aggregated])
        self.reads = [name for name in names if name is not None]
        self.required = [name for name in self.reads if name not in totals["optional"]]

    def begin(self) -> None:
        self.cells = Cells(self.task.streams, self.task.position, has_types=False)

    def write(self, records: Records) -> None:
        self.cells.write(self.pairs_of(records))

    def pairs_of(self, records: Records) -> Iterator[Record]:
        reads = self.reads
        for record in records:
            row = record if type(record) is dict else fields_of(record)
            try:
                cells = {name: row[name] for name in reads}
            except KeyError:
                cells = self.with_nulls(row)
            yield None, cells

    def with_nulls(self, row: dict[str, Any]) -> dict[str, Any]:
        for name in self.required:
            if name not in row:
                raise missing_column(name, row) from None
        return {name: row.get(name) for name in self.reads}

    def present_in(self, names: Iterable[str]) -> list[str]:
        present = set(names)
        return [name for name in self.reads if name in present]

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        names = self.present_in(batch.schema.names)
        if not set(names).issuperset(self.required):
            # Fall back to rows, which raise the error for the missing column.
            return self.write(as_rows(batch))

        self.cells.write_table(batch.select(names))

    def write_view(self, view: View) -> None:
        streams = self.task.streams
        names = self.present_in(view.columns)
        if not set(names).issuperset(self.required):
            return self.write(view.records(streams))

        view = View(view.source, view.numbers, {name: view.columns[name] for name in names})
        view = view.with_objects(streams)
        computed = view.computed_columns()
        # Arrow would change some cells, as it turns 1 into 1.0 beside a float.
        if not all(map(survive_round_trip, computed.values())):
            return self.write(view.records(streams))

        columns = {
            **view.columns,
            **{name: packed_cells(cells) for name, cells in computed.items()},
        }
        self.cells.flush()
        streams.write(Up.VIEW, view.encoded(columns, keys=None))

    def flush(self) -> None:
        self.cells.flush()
        self.out.flush()
