"""The operators that need the number of each record in the whole Dataset.

They read stored records or Parquet files, which every job divides into the same tasks. A small job
first counts the records of each task. Each task then knows its first number, and waits for no
other.
"""

from __future__ import annotations

import random
from fractions import Fraction
from itertools import chain, compress, count, islice
from typing import Any, Iterator, Mapping, Sequence

from gristmill._codec.cells import INT64
from gristmill._codec.tables import fields_of
from gristmill._operators.base import Operator
from gristmill._operators.combine import Count
from gristmill._task.engine import EngineOperator
from gristmill._task.views import View
from gristmill._task.writer import Record, Records

# A split deals out this many consecutive records at a time. Another number would change its parts.
BLOCK = 4096


class CountTask(Count):
    """Writes the number of its task, with the number of that task's records."""

    uses_random_numbers = True
    depends_on_task_boundaries = True
    route = {"counts_by_task": True}

    def flush(self) -> None:
        self.out.write([(self.task.description.number, self.count)])
        self.out.flush()


class Numbering(Operator):
    takes_views = True
    # The planner and the program then keep the tasks and their numbers stable, as for `sample`.
    uses_random_numbers = True
    depends_on_task_boundaries = True

    # The records of each task, by its number.
    sizes: Mapping[int, int]

    def begin(self) -> None:
        task = self.task.description.number
        # The number of the task's next record, and of the next task's first record.
        self.number = sum(size for other, size in self.sizes.items() if other < task)
        self.end_number = self.number + self.sizes.get(task, 0)

    def flush(self) -> None:
        # A job that needs only its first records may end a task's input early.
        may_end_early = self.task.description.room is not None
        is_short = self.number < self.end_number and not may_end_early
        if is_short or self.number > self.end_number:
            raise RuntimeError("the input has changed since its records were counted; run again")
        self.out.flush()


class RowIndex(Numbering):
    def __init__(self, sizes: Mapping[int, int], name: str, offset: int) -> None:
        self.sizes = sizes
        self.name = name
        self.offset = offset
        self.label = f"with_row_index {name}"

    def in_engine(self) -> EngineOperator | None:
        if self.offset not in INT64:
            return None

        task_rows = [self.sizes.get(task, 0) for task in range(max(self.sizes, default=-1) + 1)]
        return {"row_index": {"name": self.name, "offset": self.offset, "task_rows": task_rows}}

    def skip(self, rows: int) -> None:
        self.number += rows

    def arranged(self, columns: Mapping[str, Any], is_strict: bool) -> dict[str, Any]:
        return self.with_index(columns, [])

    def with_index(self, columns: Mapping[str, Any], index: object) -> dict[str, Any]:
        if self.name in columns:
            raise taken_index(self.name)
        return {self.name: index, **columns}

    def write(self, records: Records) -> None:
        self.out.write(self.numbered(records))

    def numbered(self, records: Records) -> Iterator[Record]:
        for record in records:
            index = self.offset + self.number
            self.number += 1
            yield self.with_index(fields_of(record), index)

    def write_view(self, view: View) -> None:
        first = self.offset + self.number
        self.number += len(view)
        columns = self.with_index(view.columns, list(range(first, first + len(view))))
        self.out.write_view(View(view.source, view.numbers, columns))


def taken_index(name: str) -> ValueError:
    return ValueError(f"with_row_index would give a row two columns {name!r}; choose another name")


class SplitByNumber(Numbering):
    """Keeps one part of a random split. Each block of records gives each part its share."""

    label = "random_split"

    def __init__(
        self, sizes: Mapping[int, int], fractions: Sequence[float], part: int, seed: int
    ) -> None:
        self.sizes = sizes
        self.total = sum(sizes.values())
        self.shares = shares_of_rest(fractions)
        self.part = part
        self.seed = seed

    def begin(self) -> None:
        super().begin()
        first_block, skipped = divmod(self.number, BLOCK)
        blocks = map(self.choices_in, count(first_block))
        self.choices = islice(chain.from_iterable(blocks), skipped, None)

    def choices_in(self, block: int) -> list[bool]:
        """Whether each record of a block belongs to the part."""
        start = block * BLOCK
        if start >= self.total:
            return [False] * BLOCK

        end = min(start + BLOCK, self.total)
        sizes_before = sizes_of_parts(start, self.shares)
        sizes_after = sizes_of_parts(end, self.shares)
        choices = []
        for part, (before, after) in enumerate(zip(sizes_before, sizes_after)):
            choices += [part == self.part] * (after - before)

        # Unlike `shuffle`, `random` gives the same results in all versions of Python.
        draw = random.Random(f"{self.seed} {block}").random
        return sorted(choices, key=lambda _: draw())

    def write(self, records: Records) -> None:
        self.out.write(self.chosen(records))

    def chosen(self, records: Records) -> Iterator[Record]:
        for record, is_chosen in zip(records, self.choices):
            self.number += 1
            if is_chosen:
                yield record

    def write_view(self, view: View) -> None:
        self.number += len(view)
        positions = list(compress(range(len(view)), self.choices))
        self.out.write_view(view.with_rows(positions))


def shares_of_rest(fractions: Sequence[float]) -> list[Fraction]:
    """Each part's share of the records that the parts before it have left."""
    weights = [Fraction(str(fraction)) for fraction in fractions]
    rest = sum(weights)
    shares = []
    for weight in weights:
        shares.append(weight / rest if rest else weight)
        rest -= weight
    return shares


def sizes_of_parts(records: int, shares: Sequence[Fraction]) -> list[int]:
    """Divides records among the parts. With more records, no part is ever smaller."""
    sizes = []
    for share in shares:
        size = int(records * share + Fraction(1, 2))
        sizes.append(size)
        records -= size
    return sizes
