"""The operators that end a Dataset's chain.

They turn records into pairs, and forward tables and views unchanged.
"""

from __future__ import annotations

import re
from typing import Any, Iterable, Iterator, Sequence

from gristmill._codec.cells import as_numbers, packable, survive_round_trip
from gristmill._codec.keys import as_tuples, class_with_custom_order, encode_key, is_hashable
from gristmill._codec.nearest import as_rows
from gristmill._codec.objects import dump_objects
from gristmill._codec.tables import as_row, missing_column
from gristmill._codec.tags import with_tags, with_tags_of_cells
from gristmill._codec.types import UnsupportedValue
from gristmill._operators.base import Each
from gristmill._script.user_warnings import note
from gristmill._script.values import PLAIN
from gristmill._task import engine
from gristmill._task.engine import EngineOperator
from gristmill._task.frames import Up
from gristmill._task.views import View
from gristmill._task.writer import Record, Records, Table

# The ends whose records only later tasks read, or the caller as Python's values.
WITH_OBJECTS = ("batches", "rows", "side", "keys", "order", "groups", "shuffle", "values")
SURROGATE = re.compile("[\ud800-\udfff]")


class End(Each):
    takes_tables = True
    keeps_tables = True

    def __init__(
        self,
        end: str | dict[str, Any],
        columns: Sequence[str] = (),
        keys: Sequence[str] = (),
        needs_keys: bool = True,
        keeps_rows: bool = True,
        stacks: bool = False,
    ) -> None:
        """`columns` names the items of tuples. `keys` names the key columns; with `needs_keys`, a
        record that lacks one fails.

        With `stacks`, arrays that all have the same shape become fixed-size lists.
        """
        self.stacks = stacks
        self.end = end
        self.columns = columns
        self.keys = keys
        self.needs_keys = needs_keys
        self.keeps_rows = keeps_rows
        self.uses_random_numbers = "shuffle" in end
        self.depends_on_task_boundaries = self.uses_random_numbers
        if not needs_keys:
            self.route = {"allows_absent_keys": True}

        kind = end if isinstance(end, str) else next(iter(end))
        self.stores_objects = keeps_rows and kind in WITH_OBJECTS

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        if not self.has_needed_columns(batch.schema.names):
            # Fall back to rows, which raise the error for the missing column.
            return self.write(as_rows(batch))
        if not self.task.received:
            return self.out.write_table(batch)

        self.out.flush()
        for head, stream in self.task.received.payloads_of(batch):
            self.task.streams.write(Up.BATCH, head, stream)

    def write_view(self, view: View) -> None:
        streams = self.task.streams
        view = view.with_objects(streams, names=self.keys if self.stores_objects else None)

        columns: dict[str, object] = {}
        for name, column in view.columns.items():
            if isinstance(column, int):
                columns[name] = column
            else:
                columns[name] = self.column_of(name, column)

        keys = view.keys
        if keys:
            keys = self.keys_of(keys)

        lacks_cells = None in columns.values() or not self.has_needed_columns(columns)
        lacks_keys = bool(view.keys) and not keys
        if lacks_cells or lacks_keys:
            return self.write(view.records(streams))

        self.out.flush()
        streams.write(Up.VIEW, view.encoded(columns, keys))

    def write_results(self, operators: list[EngineOperator], view: View) -> bool:
        """Writes what operators of the engine make of a view, unless they or Arrow would not do."""
        computed = view.computed_columns()
        if self.columns or not all(map(survive_round_trip, computed.values())):
            return False

        columns = {**view.columns, **{name: packed_cells(computed[name]) for name in computed}}
        self.out.flush()
        return engine.write_results(self.task.streams, operators, view.encoded(columns))

    def has_needed_columns(self, names: Iterable[str]) -> bool:
        needed = {*self.columns, *self.keys}
        return needed.issubset(names)

    def column_of(self, name: str, cells: list[Any]) -> object:
        """Encodes a column that a function has produced.

        If the values will be read back into Python, and a round trip through Arrow would change
        them, they are stored as objects. Returns None if that is not possible.
        """
        if not self.keeps_rows:
            numbers = as_numbers(cells, self.stacks)
            if numbers:
                return tuple(numbers)

        is_read_back = self.keeps_rows or self.end == "stream"
        if is_read_back and not survive_round_trip(cells):
            if self.stores_objects and name not in self.keys:
                return dump_objects(cells)

            if self.stores_objects or self.end == "stream":
                note(
                    "stores whole rows as Python's values, and so loses their types, "
                    f"because Arrow would change the column {name!r}"
                )
            return None

        try:
            return packed_cells(cells)
        except (UnsupportedValue, RecursionError):
            return None

    def keys_of(self, keys: list[Any]) -> list[Any] | None:
        """Encodes the keys of a view.

        Returns None if a key has a custom `__lt__`, because `Sorted` can check that order only for
        pairs.
        """
        if PLAIN.issuperset(map(type, keys)):
            return keys
        tagged = with_tags(keys, {tuple})
        if tagged:
            return tagged

        if any(map(class_with_custom_order, keys)):
            return None
        return [encode_key(key, self.sorts) for key in keys]


def packed_cells(cells: list[Any]) -> object:
    """A new column as `output/views.rs` reads it."""
    if set(map(type, cells)) == {str}:
        # Marshalling each text would take five times as long.
        joined = "\0".join(cells)
        is_valid = joined.isascii() or not SURROGATE.search(joined)
        if is_valid and joined.count("\0") == len(cells) - 1:
            return joined
    return with_tags_of_cells(cells) or packable(cells)


class WithKeys(End):
    """Ends a chain whose records already have keys: pairs, or views with keys."""

    def __init__(self, sorts: bool) -> None:
        super().__init__("rows")
        self.sorts = sorts

    def apply(self, pairs: Records) -> Records:
        return pairs


class Store(End):
    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            yield None, record


class ForCaller(Store):
    """Ends the chain of an action that returns records. The caller builds the rows of a batch."""

    # Arrays that a function over batches returns must stay arrays.
    keeps_tables = False

    def __init__(self) -> None:
        super().__init__("values")


class ByColumns(End):
    def apply(self, records: Records) -> Iterator[Record]:
        columns = self.columns
        keys = self.keys
        needs_keys = self.needs_keys
        for record in records:
            row = record if type(record) is dict else as_row(columns, record)
            try:
                cell_of = row.__getitem__ if needs_keys else row.get
                key = tuple(map(cell_of, keys))
            except KeyError as error:
                raise missing_column(error.args[0], row) from None
            if not is_hashable(key):
                key = as_tuples(key)
            yield key, record


class AsRows(End):
    def apply(self, records: Records) -> Iterator[Record]:
        columns = self.columns
        for record in records:
            if type(record) is dict and not columns:
                yield None, record
            else:
                yield None, as_row(columns, record)
