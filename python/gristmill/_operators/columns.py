"""The operators that add, select and rename columns.

Error messages read the record from the local variable `record`.
"""

from __future__ import annotations

from typing import Any, Iterable, Iterator, Mapping, Sequence

from gristmill._calls.awaiting import READY, awaited
from gristmill._codec.tables import fields_of, missing_column
from gristmill._operators.base import Operator
from gristmill._operators.each import RowOperator
from gristmill._operators.row_loop import add_column
from gristmill._task.engine import EngineOperator
from gristmill._task.selections import Selection
from gristmill._task.views import Columns, View
from gristmill._task.writer import Record, Records, UserFunction

# A row, or the columns of a view.
Named = Mapping[str, Any]


class WithColumn(RowOperator):
    takes_selections = True

    def __init__(self, function: UserFunction, name: str) -> None:
        super().__init__(function)
        self.name = name

    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        name = self.name
        ready = READY
        for record in records:
            cell = function(record)
            row = record.copy() if type(record) is dict else {**fields_of(record)}
            row[name] = cell if type(cell) in ready else awaited(cell)
            yield row

    def apply_to_selections(self, selections: Iterable[Selection]) -> Iterable[Selection]:
        return add_column(self, selections, self.function, self.name)

    def arranged(self, columns: Named, is_strict: bool) -> dict[str, Any]:
        return {**columns, self.name: []}

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        if not later:
            return super().needs(later, is_cautious)
        return super().needs(later - {self.name}, is_cautious)


class Projection(Operator):
    """Base class of operators that only rearrange columns.

    `arranged` handles both a row and the columns of a view.
    """

    takes_views = True
    takes_selections = True

    def apply_to_selections(self, selections: Iterable[Selection]) -> Iterator[Selection]:
        for selection in selections:
            yield selection.with_cells(self.arranged(selection.cells, is_strict=False))

    def write(self, records: Records) -> None:
        self.out.write(self.apply(records))

    def apply(self, records: Records) -> Iterator[Record]:
        cursor = None
        if self.cursor and self.cursor.is_narrow:
            cursor = self.cursor

        for record in records:
            row = record if type(record) is dict else fields_of(record)

            # A narrow row has only the columns that functions read, so do not check it for missing
            # columns. `Open` has already checked the columns of its table.
            source = None
            if cursor:
                source, _ = cursor.place()
            is_strict = not source
            yield self.arranged(row, is_strict)

    def write_view(self, view: View) -> None:
        # Skip the check of an empty view: no function was called for it, so columns may be missing.
        columns = self.arranged(view.columns, is_strict=len(view) > 0)
        self.out.write_view(View(view.source, view.numbers, columns))


def require(names: Iterable[str], columns: Named, advice: str = "") -> None:
    for name in names:
        if name not in columns:
            raise missing_column(name, columns, advice)


def with_empty_columns(view: View, names: Iterable[str]) -> View:
    """Adds an empty column for each name that the view lacks. The view must have no rows."""
    absent: Columns = {name: [] for name in names if name not in view.columns}
    return View(view.source, view.numbers, {**view.columns, **absent})


class Fill(Operator):
    """Adds None for each of these columns that a row, or a file, lacks."""

    takes_views = True
    takes_selections = True

    def __init__(self, names: Sequence[str]) -> None:
        self.names = names

    def apply_to_selections(self, selections: Iterable[Selection]) -> Iterator[Selection]:
        for selection in selections:
            nulls = {name: [None] * len(selection) for name in self.absent_from(selection.cells)}
            yield selection.with_cells({**selection.cells, **nulls})

    def write(self, records: Records) -> None:
        self.out.write(self.apply(records))

    def apply(self, records: Records) -> Iterator[Record]:
        names = set(self.names)
        for record in records:
            if type(record) is dict and not record.keys() >= names:
                record = {**record, **dict.fromkeys(self.absent_from(record))}
            yield record

    def in_engine(self) -> EngineOperator:
        return {"fill": {"names": list(self.names)}}

    def absent_from(self, columns: Named) -> list[str]:
        return [name for name in self.names if name not in columns]

    def arranged(self, columns: Named, is_strict: bool) -> dict[str, Any]:
        return {**columns, **{name: [] for name in self.absent_from(columns)}}

    def write_view(self, view: View) -> None:
        nulls = {name: [None] * len(view) for name in self.absent_from(view.columns)}
        self.out.write_view(View(view.source, view.numbers, {**view.columns, **nulls}))


class Select(Projection):
    def __init__(self, names: Sequence[str]) -> None:
        self.names = names
        self.label = f"select {', '.join(names)}"

    def in_engine(self) -> EngineOperator:
        return {"select": {"names": list(dict.fromkeys(self.names))}}

    def arranged(self, columns: Named, is_strict: bool) -> dict[str, Any]:
        if is_strict:
            require(self.names, columns)
        return {name: columns[name] for name in self.names if name in columns}

    def write_view(self, view: View) -> None:
        if len(view) == 0:
            view = with_empty_columns(view, self.names)
        super().write_view(view)

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        return set(self.names) if later is None else later.intersection(self.names)


class Drop(Projection):
    def __init__(self, names: Sequence[str], is_strict: bool) -> None:
        self.names = dict.fromkeys(names)
        self.is_strict = is_strict
        self.label = f"drop {', '.join(names)}"

    def in_engine(self) -> EngineOperator:
        return {"drop": {"names": list(self.names), "is_strict": bool(self.is_strict)}}

    def arranged(self, columns: Named, is_strict: bool) -> dict[str, Any]:
        if is_strict and self.is_strict:
            require(self.names, columns, "to allow that, add strict=False")
        return {name: column for name, column in columns.items() if name not in self.names}


class Rename(Projection):
    label = "rename"

    def __init__(self, names: dict[str, str], is_strict: bool) -> None:
        self.names = names
        self.is_strict = is_strict

    def in_engine(self) -> EngineOperator:
        return {"rename": {"names": self.names, "is_strict": bool(self.is_strict)}}

    def arranged(self, columns: Named, is_strict: bool) -> dict[str, Any]:
        if is_strict and self.is_strict:
            require(self.names, columns, "to allow that, add strict=False")
        renamed = {self.names.get(name, name): column for name, column in columns.items()}
        if len(renamed) < len(columns):
            kept_names = set(columns).difference(self.names)
            taken = next(
                new for old, new in self.names.items() if old in columns and new in kept_names
            )
            raise ValueError(
                f"rename would give a record two columns {taken!r}; drop or rename the other one"
            )
        return renamed

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        if not later:
            return later
        return later | {old for old, new in self.names.items() if new in later}
