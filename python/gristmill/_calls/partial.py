"""Batches in which only some rows have failed.

Such a batch is saved with a `FailedRow` in the place of each of these. A later run reuses the
results between them, and calls the function again for each failed row, as a batch of its own.
"""

from __future__ import annotations

import contextlib
from typing import Iterator, Sequence

from gristmill._calls import arguments
from gristmill._calls.attempts import skipped_in
from gristmill._calls.copies import packed, unpacked
from gristmill._calls.outcomes import Outcome
from gristmill._codec.batches import formatted
from gristmill._codec.tables import FailedRow
from gristmill._script.context import Skip
from gristmill._task.figures import rows_in_result
from gristmill._task.writer import Record


def stretches(batch: Record, outcome: Outcome, adds_column: bool) -> list[Outcome | int] | None:
    """Divides a batch's outcome into those of its good stretches, and the index of each failed row.

    Returns None if the place of the failed rows is not known.
    """
    counts, skips = outcome.tally
    results = list(map(unpacked, outcome.results))
    if FailedRow not in map(type, results):
        results = list(with_failed_rows(batch, results, skips, adds_column))
        if not results:
            return None

    stretch = Outcome([], (counts, []))
    found: list[Outcome | int] = [stretch]
    for result in results:
        if type(result) is FailedRow:
            found.append(result.row)
            continue

        if found[-1] is not stretch:
            stretch = Outcome([], ({}, []))
            found.append(stretch)
        stretch.results.append(packed(result))
    return found


def with_failed_rows(
    batch: Record, results: list[Record], skips: list[Skip], adds_column: bool
) -> Iterator[Record]:
    """Adds a `FailedRow` for each skip to the results that an earlier release has saved.

    Yields nothing unless the function has given one result for each row. With `adds_column`, a
    failed row may have one too, with a null.
    """
    failed = indexes_of(batch, skips)
    result_rows = sum(map(rows_in_result, results))
    has_nulls = adds_column and result_rows == len(batch)
    if len(failed) != len(skips) or not (has_nulls or result_rows + len(failed) == len(batch)):
        return

    starts: dict[int, list[Record]] = {}
    row = 0
    for result in results:
        while row in failed and not has_nulls:
            row += 1
        starts.setdefault(row, []).append(result)
        row += rows_in_result(result)

    for row in sorted({*starts, *failed}):
        if row in failed:
            yield FailedRow(row, ())
        else:
            yield from starts[row]


def indexes_of(batch: Record, skips: Sequence[Skip]) -> set[int]:
    """The indexes of the rows that equal a skipped record."""
    skipped = set()
    for _, content, _ in skips:
        # A record may not be kept, or its class may be gone.
        with contextlib.suppress(Exception):
            _, record = skipped_in(content.encode("ascii", "replace"))
            skipped.add(arguments.encoded(record))

    rows = enumerate(formatted(batch, "list"))
    return {index for index, row in rows if arguments.encoded(row) in skipped}
