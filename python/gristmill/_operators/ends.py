"""The operators that end the chain of a Dataset with pairs, and that tables pass as they are."""

from __future__ import annotations

from typing import Any, Iterator, Sequence

from gristmill._codec.keys import is_hashable
from gristmill._codec.tables import as_row
from gristmill._operators.base import Each
from gristmill._task.writer import Record, Records, Table


class End(Each):
    takes_tables = keeps_tables = True

    def __init__(
        self,
        end: str | dict[str, Any],
        columns: Sequence[str] = (),
        keys: Sequence[str] = (),
        needs_keys: bool = True,
        keeps_rows: bool = True,
    ) -> None:
        """`columns` are the names for `as_row`, and `keys` those of the columns that are the key. `needs_keys`: each record has them."""
        self.end, self.columns, self.keys, self.needs_keys, self.keeps_rows = end, columns, keys, needs_keys, keeps_rows
        self.draws = self.shows_tasks = "shuffle" in end

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        if set(batch.schema.names).issuperset([*self.columns, *self.keys]):
            self.out.write_table(batch)
        else:
            # Its rows report the missing column.
            self.write(batch.to_pylist())


class Store(End):
    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            yield None, record


class ByColumns(End):
    def apply(self, records: Records) -> Iterator[Record]:
        columns, keys, needs_keys = self.columns, self.keys, self.needs_keys
        for record in records:
            row = record if type(record) is dict else as_row(columns, record)
            try:
                key = tuple(map(row.__getitem__ if needs_keys else row.get, keys))
            except KeyError as error:
                advice = "in JSON, read_json(columns=[...]) gives None for a missing field"
                raise KeyError(f"a record has no column {error}, but {', '.join(map(repr, row))}; {advice}") from None
            yield key if is_hashable(key) else as_tuples(key), record


def as_tuples(key: Any) -> Any:
    """As `write` in tags.rs turns nested values into a key."""
    if isinstance(key, dict):
        return tuple((name, as_tuples(key[name])) for name in sorted(key))
    return tuple(map(as_tuples, key)) if isinstance(key, (list, tuple)) else key


class AsRows(End):
    def apply(self, records: Records) -> Iterator[Record]:
        columns = self.columns
        for record in records:
            yield None, record if type(record) is dict and not columns else as_row(columns, record)
