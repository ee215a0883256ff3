"""A selection is some rows of a view, with the columns that its functions read or have added.

A quick function is called on a selection in one loop, and gives a new column or the rows to keep.
"""

from __future__ import annotations

from itertools import compress
from typing import Any, Mapping, Sequence


class Selection:
    def __init__(
        self,
        numbers: Sequence[int],
        cells: Mapping[str, Sequence[Any]],
        keys: Sequence[Any] = (),
    ) -> None:
        """`numbers` are the rows' numbers in their source. A key function gives them `keys`."""
        self.numbers = numbers
        self.cells = cells
        self.keys = keys

    def __len__(self) -> int:
        return len(self.numbers)

    def row(self, index: int) -> dict[str, Any]:
        return {name: cells[index] for name, cells in self.cells.items()}

    def between(self, start: int, end: int) -> Selection:
        if end - start == len(self):
            return self

        cells = {name: cells[start:end] for name, cells in self.cells.items()}
        return Selection(self.numbers[start:end], cells, self.keys[start:end])

    def where(self, are_kept: Sequence[object]) -> Selection:
        cells = {name: list(compress(cells, are_kept)) for name, cells in self.cells.items()}
        return Selection(list(compress(self.numbers, are_kept)), cells)

    def with_cells(self, cells: Mapping[str, Sequence[Any]]) -> Selection:
        return Selection(self.numbers, cells)

    def with_column(self, name: str, cells: Sequence[Any]) -> Selection:
        return self.with_cells({**self.cells, name: cells})

    def with_keys(self, keys: Sequence[Any]) -> Selection:
        return Selection(self.numbers, self.cells, keys)
