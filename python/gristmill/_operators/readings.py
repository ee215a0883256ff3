"""The operators that give rows keys or hidden columns by the meaning of their cells.

`_codec/readings.py` reads the cells. Error messages read the record from the local variable
`record`.
"""

from __future__ import annotations

from typing import Any, Iterator, Sequence

from gristmill._codec.keys import as_tuples, is_hashable
from gristmill._codec.readings import Read, Reading, reader_of
from gristmill._codec.tables import fields_of, missing_column
from gristmill._operators.columns import Named
from gristmill._operators.each import RowOperator
from gristmill._script.subscripts import Proof
from gristmill._task.views import Row
from gristmill._task.writer import Record, Records


class CellOperator(RowOperator):
    """Reads the columns `reads`. It calls no function of the user."""

    reads: Sequence[str]

    def proof(self, others: Sequence[object] = ()) -> Proof:
        return Proof(frozenset(self.reads), obstacle="", is_literal=True)


class KeyedByMeaning(CellOperator):
    """Pairs each row with the key of some columns, for a sort."""

    sorts = True

    def __init__(
        self, names: Sequence[str], readings: dict[str, Reading], needs_keys: bool
    ) -> None:
        """With `needs_keys`, a row that lacks one of the columns fails."""
        self.reads = names
        self.readings = readings
        self.needs_keys = needs_keys

    def begin(self) -> None:
        self.readers = []
        for position, name in enumerate(self.reads):
            if name in self.readings:
                self.readers.append((position, self.reader_for(self.readings[name])))

    def reader_for(self, reading: Reading) -> Read:
        return reader_of(reading)

    def cells_of(self, record: Record) -> list[Any]:
        row = record if type(record) is dict else fields_of(record)
        try:
            cells = list(map(row.__getitem__ if self.needs_keys else row.get, self.reads))
        except KeyError as error:
            raise missing_column(error.args[0], row) from None

        for position, read in self.readers:
            cells[position] = read(cells[position])
        return cells

    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            key = tuple(self.cells_of(record))
            yield (key if is_hashable(key) else as_tuples(key)), record


class GroupedByMeaning(KeyedByMeaning):
    """Keeps cells with one meaning apart, such as "1" and "1.0"."""

    sorts = False

    def reader_for(self, reading: Reading) -> Read:
        read = reader_of(reading)
        return lambda cell: (read(cell), cell)


class RankedByMeaning(KeyedByMeaning):
    """Gives keys that Python can compare, and drops the rows that have None in theirs."""

    takes_views = False
    resizes = True

    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            cells = self.cells_of(record)
            if any(cell is None for cell in cells):
                continue

            # As in a sort, text that has no other meaning comes after numbers.
            for position, _ in self.readers:
                cells[position] = (type(cells[position]) is str, cells[position])
            yield (cells[0] if len(cells) == 1 else cells), record


class DerivedColumn(CellOperator):
    """Sets the column `name` of each row."""

    name: str

    def cell_for(self, row: Row) -> Any:
        raise NotImplementedError

    def apply(self, records: Records) -> Iterator[Record]:
        name = self.name
        cell_for = self.cell_for
        for record in records:
            row = {**record} if type(record) is dict else {**fields_of(record)}
            row[name] = cell_for(row)
            yield row

    def arranged(self, columns: Named, is_strict: bool) -> dict[str, Any]:
        return {**columns, self.name: []}

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        return None if later is None else (later - {self.name}).union(self.reads)


class Meaning(DerivedColumn):
    def __init__(self, name: str, source: str, reading: Reading) -> None:
        self.name = name
        self.source = source
        self.reads = [source]
        self.reading = reading

    def begin(self) -> None:
        self.read = reader_of(self.reading)

    def cell_for(self, row: Row) -> Any:
        return self.read(row.get(self.source))


class MatchingKey(Meaning):
    """The key of a join. A text without a meaning matches nothing."""

    def cell_for(self, row: Row) -> Any:
        meaning = self.read(row.get(self.source))
        return None if type(meaning) is str else meaning


class Candidate(Meaning):
    """A value for `min` or `max` that sorts by its cell's meaning. `Winner` restores the cell."""

    def cell_for(self, row: Row) -> Any:
        cell = row.get(self.source)
        meaning = self.read(cell)
        if meaning is None or ranks_suffice(self.reading):
            return meaning
        return meaning, cell


def ranks_suffice(reading: Reading) -> bool:
    """Whether a cell can be restored from its meaning. Unlike pairs, ranks can stay in a table."""
    return bool(reading.categories) and not reading.is_lenient


class Winner(DerivedColumn):
    def __init__(self, name: str, reading: Reading) -> None:
        self.name = name
        self.reads = [name]
        self.categories = reading.categories if ranks_suffice(reading) else ()

    def cell_for(self, row: Row) -> Any:
        candidate = row[self.name]
        if candidate is None:
            return None
        return self.categories[candidate] if self.categories else candidate[1]


class SharedKey(DerivedColumn):
    """After a right or a full join whose sides have the key `name` with different types: gives each
    row its key. The right side's is in the column `right`.
    """

    def __init__(self, name: str, right: str, is_full: bool) -> None:
        self.name = name
        self.right = right
        self.reads = [name, right]
        self.is_full = is_full

    def cell_for(self, row: Row) -> Any:
        if not self.is_full:
            return row.get(self.right)

        # Only text can hold the keys of both sides.
        key = row.get(self.name)
        if key is None:
            key = row.get(self.right)
        return None if key is None else str(key)
