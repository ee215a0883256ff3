"""The operators of `explode`, `unnest` and `cast`, for a task that has an interpreter.

They work on Python's rows themselves, and pass tables to the engine, which keeps the types of all
other columns.

Error messages read the record from the local variable `record`.
"""

from __future__ import annotations

from itertools import groupby, islice, zip_longest
from typing import TYPE_CHECKING, Any, Iterable, Iterator, Mapping, Sequence

from gristmill._codec import arrow, conversions, nested, schemas
from gristmill._codec.cast_columns import ColumnCast
from gristmill._codec.cells import survive_round_trip
from gristmill._codec.conversions import Target
from gristmill._codec.nearest import as_rows
from gristmill._codec.schemas import Columns
from gristmill._codec.tables import Unsettled, fields_of
from gristmill._codec.types import is_missing, is_record
from gristmill._codec.values import copies
from gristmill._operators.base import Operator
from gristmill._operators.columns import Projection, require, with_empty_columns
from gristmill._operators.ends import End
from gristmill._operators.views import Open
from gristmill._script.user_warnings import note
from gristmill._script.values import IMMUTABLE, shown
from gristmill._task import engine
from gristmill._task.engine import EngineOperator
from gristmill._task.views import Row, View
from gristmill._task.writer import Record, Records, Table

if TYPE_CHECKING:
    import pyarrow as pa


class Reshaping(Operator):
    """It must follow an operator that takes views, so that JSON and CSV still arrive as rows."""

    takes_tables = True
    gives_tables = True

    # The columns that it changes, and the input's columns whose types are declared.
    names: Sequence[str]
    declared: Columns

    def rows_from(self, row: Row) -> Iterable[Row]:
        raise NotImplementedError

    def batches_from(self, batch: pa.RecordBatch) -> Iterable[pa.RecordBatch]:
        raise NotImplementedError

    def begin(self) -> None:
        self.keeps_rows = self.out.keeps_rows or not self.out.takes_tables
        self.keeps_tables = self.out.keeps_tables

    def write(self, records: Records) -> None:
        self.out.write(self.reshaped(records))

    def reshaped(self, records: Records) -> Iterator[Record]:
        for record in records:
            row = fields_of(record)
            require(self.names, row)
            yield from self.rows_from(row)

    def write_view(self, view: View) -> None:
        if len(view) == 0:
            view = with_empty_columns(view, self.names)
        elif self.leave_to_program(view):
            return

        streams = self.task.streams
        original = view.with_objects(streams)
        view, declared = self.prepared(original)

        # The cells that Arrow would change stay here, and the table gets their indexes instead.
        columns = dict(view.columns)
        objects = {}
        for name, cells in view.computed_columns().items():
            if self.keeps_rows and name not in declared and not survive_round_trip(cells):
                columns[name], objects[name] = self.set_aside(name, cells)

        batch = None
        if None not in objects.values():
            batch = self.table_of(View(view.source, view.numbers, columns), declared)

        if batch is None:
            self.write(original.records(streams))
        elif not objects:
            self.write_table(batch)
        else:
            self.write_with_objects(batch, objects)

    def leave_to_program(self, view: View) -> bool:
        """Has the program finish a view, if no function follows. Returns whether it did."""
        if not view.computed_columns().keys().isdisjoint(self.converted_names()):
            return False

        operators = [self.in_engine()]
        link = self.out
        while isinstance(link, (Open, Projection)):
            if isinstance(link, Projection):
                operators.append(link.in_engine())
            link = link.out

        known = list(filter(None, operators))
        return isinstance(link, End) and known == operators and link.write_results(known, view)

    def converted_names(self) -> Iterable[str]:
        """The columns whose new cells need a type that their values would not give them."""
        return self.declared

    def prepared(self, view: View) -> tuple[View, Columns]:
        """The view that becomes a table, and its columns whose types are declared."""
        return view, self.declared

    def set_aside(self, name: str, cells: list[Any]) -> tuple[list[Any], list[Any] | None]:
        """A column of indexes that stands for these cells, and the objects that it refers to.

        There are no objects if the rows must be reshaped one by one.
        """
        if name not in self.names:
            return list(range(len(cells))), cells

        if self.out.takes_tables:
            note(
                "turns whole rows into Python's values, and so loses their types, "
                f"because Arrow would change the column {name!r}"
            )
        return cells, None

    def table_of(self, view: View, declared: Columns) -> pa.RecordBatch | None:
        if not arrow.is_installed():
            return None

        try:
            return view.to_arrow(self.task.streams, stacks=False, known=declared)
        except (TypeError, ValueError):
            return None

    def write_with_objects(self, batch: Table, objects: Mapping[str, Any]) -> None:
        require(self.names, dict.fromkeys(batch.schema.names))
        pickers = {name: Picker(cells) for name, cells in objects.items()}
        for result in self.batches_from(batch):
            cells = {name: pick(result[name].to_pylist()) for name, pick in pickers.items()}
            if not self.out.takes_tables:
                self.out.write(Unsettled(result, cells).rows())
                continue

            for view in View.from_table(result, cells):
                self.out.write_view(view)

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        require(self.names, dict.fromkeys(batch.schema.names))
        for result in self.batches_from(batch):
            if self.out.takes_tables:
                self.out.write_table(result, is_borrowed)
            else:
                self.out.write(as_rows(result))


class Picker:
    """Looks up objects by ascending indexes. A later function may mutate a cell, so each row that
    repeats an index gets a copy.
    """

    def __init__(self, objects: list[Any]) -> None:
        self.objects = objects

    def __call__(self, indexes: list[int | None]) -> list[Any]:
        cells: list[Any] = []
        runs = [(index, len(list(run))) for index, run in groupby(indexes)]
        for index, count in runs[:-1]:
            cells += copies(self.object_at(index), count)

        # The next batch may repeat the last index, and needs the original.
        for index, count in runs[-1:]:
            cells += islice(copies(self.object_at(index), count + 1), count)
        return cells

    def object_at(self, index: int | None) -> Any:
        return None if index is None else self.objects[index]


class Explode(Reshaping):
    # Its rows share their other cells.
    may_share_results = True

    def __init__(self, declared: Columns, names: list[str], keeps_empty: bool) -> None:
        self.declared = declared
        self.names = names
        self.keeps_empty = keeps_empty
        self.label = f"explode {', '.join(names)}"

    def rows_from(self, row: Row) -> Iterator[Row]:
        lists = [items_in(name, row[name]) for name in self.names]
        new_cells = list(zip_longest(*lists))
        blanks = dict.fromkeys(self.names)
        others = {**row, **blanks}
        if not new_cells and self.keeps_empty:
            yield others

        # A later function may mutate a row, so rows must not share a list or a dictionary.
        rows: Iterable[Row]
        if IMMUTABLE.issuperset(map(type, others.values())):
            rows = (others.copy() for _ in new_cells)
        else:
            rows = copies(others, len(new_cells))

        for new_row, cells in zip(rows, new_cells):
            new_row.update(zip(self.names, cells))
            yield new_row

    def set_aside(self, name: str, cells: list[Any]) -> tuple[list[Any], list[Any] | None]:
        if name not in self.names:
            return super().set_aside(name, cells)

        items: list[Any] = []
        indexes = []
        for cell in cells:
            start = len(items)
            try:
                items.extend(items_in(name, cell))
            except TypeError:
                # The rows raise it again, with the record at fault.
                return cells, None
            indexes.append(list(range(start, len(items))))
        return indexes, items

    def in_engine(self) -> EngineOperator:
        return {"explode": {"names": self.names, "keeps_empty": bool(self.keeps_empty)}}

    def batches_from(self, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        plain = nested.with_plain_lists(batch, self.names)
        return engine.apply(self.task.streams, self.in_engine(), plain)


def items_in(name: str, cell: Any) -> Iterable[Any]:
    if isinstance(cell, (list, tuple)):
        return cell
    if cell is None or is_missing(cell):
        return ()
    if conversions.is_array(cell):
        return cell.tolist() if cell.ndim == 1 else cell  # type: ignore[no-any-return]
    raise TypeError(f"explode needs lists, but the column {name!r} has {shown(cell)}")


class Unnest(Reshaping):
    def __init__(
        self, declared: Columns, fields: Mapping[str, list[str]], separator: str | None
    ) -> None:
        """`fields` has each column to unnest, with the fields that every row must get."""
        self.declared = declared
        self.fields = fields
        self.names = list(fields)
        self.separator = separator
        self.label = f"unnest {', '.join(fields)}"

    def rows_from(self, row: Row) -> list[Row]:
        new_row: Row = {}
        for name, cell in row.items():
            cells = self.cells_in(name, cell) if name in self.fields else {name: cell}
            nested.add_columns(new_row, cells)
        return [new_row]

    def cells_in(self, name: str, struct: Any) -> Row:
        cells = dict.fromkeys(self.fields[name])
        if is_record(struct):
            cells.update(fields_of(struct))
        elif struct is not None and not is_missing(struct):
            raise TypeError(
                f"unnest needs structs or dictionaries, but the column {name!r} has {shown(struct)}"
            )
        return {
            nested.name_of_field(name, field, self.separator): cell for field, cell in cells.items()
        }

    def in_engine(self) -> EngineOperator:
        settings = {"names": self.names, "separator": self.separator, "certain_fields": self.fields}
        return {"unnest": settings}

    def batches_from(self, batch: pa.RecordBatch) -> Iterator[pa.RecordBatch]:
        # The engine would only decline a wrong type or a repeated name, without a reason.
        new_names: Row = {}
        for field in batch.schema:
            is_struct = field.name in self.fields
            fields = nested.struct_fields(field, self.separator) if is_struct else [field]
            nested.add_columns(new_names, {child.name: None for child in fields})
        return engine.apply(self.task.streams, self.in_engine(), batch)


class CastColumns(Reshaping):
    def __init__(
        self, declared: Columns, targets: dict[str, Target], columns: Columns, is_strict: bool
    ) -> None:
        """`columns` has the targets as Arrow's types, as far as the caller knows them."""
        self.declared = declared
        self.targets = targets
        self.names = list(targets)
        self.columns = columns
        self.is_strict = is_strict
        self.label = f"cast {', '.join(targets)}"

    def begin(self) -> None:
        super().begin()
        self.converters = {
            name: conversions.converter(name, target, self.is_strict)
            for name, target in self.targets.items()
        }

    def rows_from(self, row: Row) -> list[Row]:
        new_row = dict(row)
        for name, convert in self.converters.items():
            new_row[name] = convert(row[name])
        return [new_row]

    def converted_names(self) -> Iterable[str]:
        return [*self.declared, *self.names]

    def has_types(self) -> bool:
        return all(column.fields for column in self.columns.values())

    def in_engine(self) -> EngineOperator | None:
        return self.cast_to(self.columns) if self.has_types() else None

    def cast_to(self, columns: Columns) -> EngineOperator:
        return {"cast": {"types": schemas.described(columns), "is_strict": bool(self.is_strict)}}

    def by_engine(self, array: pa.Array, type_: pa.DataType) -> pa.Array | None:
        import pyarrow

        target = schemas.columns_in(pyarrow.schema([("cells", type_)]), schemas.DECLARED)
        batch = pyarrow.RecordBatch.from_arrays([array], ["cells"])
        try:
            results = list(engine.apply(self.task.streams, self.cast_to(target), batch))
        except engine.Declined:
            return None
        return pyarrow.concat_arrays([result[0] for result in results])

    def write_view(self, view: View) -> None:
        if self.has_types():
            super().write_view(view)
        else:
            self.write(view.records(self.task.streams))

    def prepared(self, view: View) -> tuple[View, Columns]:
        # Cast the results of a function first, because Arrow may not hold them as they are.
        columns = dict(view.columns)
        for name, cells in view.computed_columns().items():
            if name in self.converters:
                columns[name] = list(map(self.converters[name], cells))

        return View(view.source, view.numbers, columns), {**self.declared, **self.columns}

    def batches_from(self, batch: pa.RecordBatch) -> list[pa.RecordBatch]:
        for name, target in self.targets.items():
            index = batch.schema.get_field_index(name)
            new_field = schemas.field_of(name, self.columns[name])
            assert new_field is not None, "a declared column has a type"

            cast = ColumnCast(name, self.is_strict, self.by_engine)
            cells = cast.apply(batch[index], target, new_field.type)
            batch = batch.set_column(index, new_field, cells)
        return [batch]
