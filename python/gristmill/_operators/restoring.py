"""The operators that convert the cells of rows for a later step.

Error messages read the record from the local variable `record`.
"""

from __future__ import annotations

from typing import Any, Iterator, Sequence

from gristmill._codec import frames
from gristmill._codec.cells import is_array
from gristmill._codec.types import built_in_equivalent, is_record
from gristmill._operators.base import Each, Operator
from gristmill._task.writer import Record, Records, Table

TABLE_ROWS = 8192


class FrameRows(Operator):
    """Turns the stored columns of a data frame into the rows that it had."""

    takes_tables = True
    batch_rows = TABLE_ROWS

    def __init__(self, converted: Sequence[str]) -> None:
        self.converted = converted

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        self.out.write(frames.rows_of(batch, self.converted))


class WithoutArrays(Each):
    """Replaces the arrays and scalars of NumPy, so that the program can read a stored row."""

    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            yield without_arrays(record)


def without_arrays(value: Any) -> Any:
    if is_array(value) or is_record(value):
        value = built_in_equivalent(value)
    if type(value) is dict:
        return {name: without_arrays(item) for name, item in value.items()}
    if type(value) is list or type(value) is tuple:
        return type(value)(map(without_arrays, value))
    return value
