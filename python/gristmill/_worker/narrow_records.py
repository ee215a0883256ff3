"""Gives an error of a job file the whole record, if its `map` gets only the fields that it reads.

The program holds each block of JSON until no record of it can fail any more.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from typing import NamedTuple, Sequence

from gristmill._operators.views import MAX_OPEN_BYTES
from gristmill._task.task import Task
from gristmill._task.views import Source


class Block(NamedTuple):
    number: int
    source: Source
    # Its offset in the task's input, and the offset of each record within it.
    start: int
    offsets: Sequence[int]


class NarrowRecords:
    def __init__(self, task: Task) -> None:
        self.task = task
        self.blocks: deque[Block] = deque()
        task.openings.append(self)

    def open(self, number: int, source: Source) -> None:
        """Call it before the records of the current frame are written."""
        position = self.task.position
        self.blocks.append(Block(number, source, position.bytes_before, position.offsets or ()))

    def close_finished(self) -> None:
        if sum(block.source.size for block in self.blocks) > MAX_OPEN_BYTES:
            for window in reversed(self.task.windows):
                window.drain()
        if all(window.is_idle() for window in self.task.windows):
            self.blocks.clear()

    def oldest(self) -> int | None:
        return self.blocks[0].number if self.blocks else None

    def restore_whole_row(self, error: BaseException) -> None:
        position = self.task.position
        record = position.current
        offset = position.offset()
        earlier_blocks = [block for block in self.blocks if block.start <= offset]
        if type(record) is not dict or not earlier_blocks:
            return

        # Records on the same line have the same offset, so their fields must tell them apart.
        block = earlier_blocks[-1]
        first = bisect_left(block.offsets, offset - block.start)
        end = bisect_left(block.offsets, offset - block.start + 1)
        for whole in block.source.whole_rows(self.task.streams)[first:end]:
            if end - first == 1 or has_fields_of(record, whole):
                position.current = whole
                return


def has_fields_of(narrow: dict[str, object], whole: object) -> bool:
    return type(whole) is dict and all(whole.get(name) == cell for name, cell in narrow.items())
