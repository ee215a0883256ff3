"""The operators of the jobs that look at the cells of key columns, for `_plan/inspection.py`.

Each task writes one small record with what it has seen.
"""

from __future__ import annotations

from typing import Any, Iterable, Iterator, Sequence

from gristmill._calls.function import as_pair
from gristmill._codec.key_kinds import kind_of
from gristmill._codec.nearest import as_list
from gristmill._codec.readings import Reading, parser_of
from gristmill._codec.tables import fields_of
from gristmill._operators.base import Each, Operator
from gristmill._task.writer import Record, Records, Table

# Maximum kinds of keys, and maximum different lists of categories, that a task reports.
MAX_KINDS = 16
MAX_DICTIONARIES = 1000
# Maximum texts of a column that are remembered, so that each is parsed only once.
MAX_SEEN = 10_000
TABLE_ROWS = 8192


class Fits:
    """The readings that fit all texts of a column so far."""

    def __init__(self, readings: Iterable[Reading]) -> None:
        self.parsers = {reading: parser_of(reading) for reading in readings}
        # Whether some text was no missing value.
        self.has_value = False
        self.seen: set[str] = set()

    def add(self, text: str | None) -> None:
        if text is None or text in self.seen or not self.parsers:
            return
        if len(self.seen) < MAX_SEEN:
            self.seen.add(text)

        for reading, parse in list(self.parsers.items()):
            try:
                self.has_value |= parse(text) is not None
            except ValueError:
                self.has_value = True
                del self.parsers[reading]


class Texts(Each):
    """Gives a list with each row's cells in these columns. A cell that is no text becomes None."""

    def __init__(self, names: Sequence[str]) -> None:
        self.names = names

    def apply(self, records: Records) -> Iterator[Record]:
        names = self.names
        for record in records:
            row = record if type(record) is dict else fields_of(record)
            yield [cell if type(cell) is str else None for cell in map(row.get, names)]


class Survey(Operator):
    def result(self) -> Any:
        raise NotImplementedError

    def flush(self) -> None:
        self.out.write([self.result()])
        self.out.flush()


class FittingReadings(Survey):
    """Follows `Texts`. Finds the layouts that fit each column, and whether it has a value."""

    def __init__(self, candidates: Sequence[Sequence[Reading]]) -> None:
        self.candidates = candidates

    def begin(self) -> None:
        self.columns = list(map(Fits, self.candidates))

    def write(self, records: Records) -> None:
        for texts in records:
            for fits, text in zip(self.columns, texts):
                fits.add(text)

    def result(self) -> Any:
        return [
            ([reading.layout for reading in fits.parsers], fits.has_value) for fits in self.columns
        ]


class KeyKinds(Survey):
    def __init__(self, name: str | None) -> None:
        """Looks at a column, or without a `name`, at the keys of pairs."""
        self.name = name
        self.kinds: set[str] = set()

    def write(self, records: Records) -> None:
        for record in records:
            if self.name is None:
                key, _ = as_pair(record)
            else:
                key = fields_of(record).get(self.name)
            if len(self.kinds) < MAX_KINDS:
                self.kinds.add(kind_of(key))

    def result(self) -> Any:
        return sorted(self.kinds - {"None"})


class Dictionaries(Survey):
    """Finds the different lists of ordered categories that a column has."""

    takes_tables = True
    batch_rows = TABLE_ROWS

    def __init__(self, name: str) -> None:
        self.name = name
        self.found: list[Any] = []

    def write(self, records: Records) -> None:
        # Rows have no categories.
        for _ in records:
            pass

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        if self.name not in batch.schema.names:
            return
        column = batch.column(self.name)
        if not getattr(column.type, "ordered", False):
            return
        if any(column.dictionary.equals(known) for known in reversed(self.found)):
            return

        if len(self.found) == MAX_DICTIONARIES:
            raise ValueError(
                f"the column {self.name!r} has more than {MAX_DICTIONARIES} different lists of "
                "ordered categories; give all its batches the same ones, or cast it to str"
            )
        # Copy it, because the batch may be borrowed.
        self.found.append(column.dictionary.take(list(range(len(column.dictionary)))))

    def result(self) -> Any:
        return [as_list(dictionary) for dictionary in self.found]
