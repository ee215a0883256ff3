"""Calls a function over batches only for the rows whose results a checkpoint lacks.

The function gives a result for each row (`row_results.py`). The task joins these with saved ones.
"""

from __future__ import annotations

from typing import Any, Iterator, NamedTuple

from gristmill._calls import row_results
from gristmill._calls.actors import Actors
from gristmill._calls.copies import packed, unpacked
from gristmill._calls.outcomes import Item, Outcome
from gristmill._calls.tables import MISSING
from gristmill._calls.window import Pending
from gristmill._script.context import Scope
from gristmill._task.writer import Record


class Found(NamedTuple):
    """A packed batch, and the saved result and counters of each row, or else `MISSING`."""

    batch: bytes
    values: list[Any]


def rows_at(batch: Record, indexes: list[int]) -> Record:
    if len(indexes) == len(batch):
        return batch
    if type(batch) is list:
        return [batch[index] for index in indexes]
    return batch.take(indexes) if indexes else batch.slice(0, 0)


class RowActors(Actors):
    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        # What is known about the batch of each pending item, by the item's `id`.
        self.found: dict[int, Found] = {}
        # The answer of `look_up` for the batch that is being added.
        self.looked_up: tuple[Outcome | None, bytes] = None, b""

    def write_record(self, record: Record) -> None:
        position = self.position_of_next()
        values: list[Any] = [MISSING] * len(record)
        if self.saved_calls:
            values = self.saved_calls.take_rows(record, position)

        found = Found(packed(record, is_batch=True), values)
        indexes = [index for index, value in enumerate(values) if value is MISSING]
        new_rows = rows_at(record, indexes)
        if not indexes:
            self.looked_up = Outcome([], ({}, []), rest=self.joined(found, iter(()))), b""
        elif self.saved_calls:
            self.looked_up = None, self.saved_calls.key_of_rows(new_rows, position)
        super().write_record(new_rows)
        self.rows_added += len(record) - len(new_rows)

        self.current.bytes += len(found.batch)
        self.current.bytes += sum(len(value[0]) for value in values if value is not MISSING)
        if indexes:
            self.found[id(self.current.items[-1])] = found

    def look_up(self, record: Record, position: str) -> tuple[Outcome | None, bytes]:
        return self.looked_up

    def computed(self, pending: Pending, item: Item) -> Iterator[Record]:
        return self.joined(self.found.pop(id(item)), super().computed(pending, item))

    def joined(self, found: Found, new_results: Iterator[bytes]) -> Iterator[Record]:
        # Receive all of them first, because the last may be followed by an error.
        new_results = iter(list(new_results))
        results = []
        counts = Scope(None)
        for value in found.values:
            if value is MISSING:
                results.append(next(new_results))
            else:
                result, row_counts = value
                results.append(result)
                counts.add((row_counts, []))
        self.task.scope.add(counts.take())

        function = self.user_function
        batch = unpacked(found.batch)
        if not function.gives_nulls:
            kept = [index for index, result in enumerate(results) if result != row_results.FAILED]
            batch = rows_at(batch, kept)
            results = [results[index] for index in kept]
        if results:
            yield from function.results_of_rows(batch, results)
