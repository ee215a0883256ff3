"""Saves each call with the files that it has used, and passes over calls whose files have changed.

The value of such a call is a list of its `Entry`s and its usual value. A block of entries is the
`settings` of a table of its own, because the calls of a table are handed out only once in a job.
"""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any, Sequence

from gristmill._calls import tables
from gristmill._calls.outcomes import Files
from gristmill._calls.tables import MISSING, Table
from gristmill._checkpoint import observing
from gristmill._checkpoint.observing import BLOCK
from gristmill._script.context import Scope
from gristmill._task.frames import Up
from gristmill._task.streams import Streams

if TYPE_CHECKING:
    from gristmill._checkpoint.file_states import Entry

# Maximum entries whose check is remembered.
MAX_CHECKED = 100_000


def files_of(calls: Sequence[object], scope: Scope, version: str | None = None) -> Files:
    """The files of the call of these functions that has just ended in `scope`."""
    if version is not None or not observing.observer:
        return ()
    return observing.observer.files_of_call(calls, scope)


def table_of_block(name: str, entries: str = "") -> Table:
    return Table(name, "", None, BLOCK, None, None, is_declared=False, settings=entries)


def with_files(streams: Streams, ticket: int, files: Files, values: Sequence[Any]) -> list[Any]:
    """The values to save. Saves the blocks that they may refer to."""
    assert observing.observer, "only an observer finds files"
    for name, entries in observing.observer.take_blocks():
        table = table_of_block(name, entries)
        tables.write(streams, ticket, table, [b"\0"], [None], [next(tables.NUMBERS)])
    return [[files, value] for value in values]


def take(streams: Streams, table_id: int, arguments: Sequence[bytes]) -> tuple[list[Any], int]:
    """Like `tables.take`, but only calls whose files are unchanged. Also counts the others."""
    values = tables.take(streams, table_id, arguments)
    if list not in map(type, values):
        return values, 0

    stale_count = 0
    indexes = stale_among(streams, values, range(len(values)))
    while indexes:
        taken = tables.take(streams, table_id, [arguments[index] for index in indexes])
        stale_count += len(taken)
        for index, value in zip(indexes, taken):
            values[index] = value
        indexes = stale_among(streams, values, indexes[: len(taken)]) + indexes[len(taken) :]
    return values, stale_count


def stale_among(streams: Streams, values: list[Any], indexes: Sequence[int]) -> list[int]:
    """Takes the files off these values. Returns the indexes of the stale ones."""
    stale = []
    for index in indexes:
        if type(values[index]) is list:
            files, values[index] = values[index]
            if not all(is_current(streams, entry) for entry in files):
                values[index] = MISSING
                stale.append(index)
    return stale


def is_current(streams: Streams, entry: Entry) -> bool:
    observer = observing.observer
    assert observer, "a job with a checkpoint observes files"
    checked = observer.checked
    if entry not in checked:
        if len(checked) >= MAX_CHECKED:
            checked.clear()

        kind, _, _ = entry
        if kind == BLOCK:
            checked[entry] = is_block_current(streams, entry)
        else:
            checked[entry] = observer.reuses(entry)
            if not checked[entry]:
                note_change(streams, entry)
    return checked[entry]


def is_block_current(streams: Streams, block: Entry) -> bool:
    """Each block refers to the one before it, so follow them in a loop."""
    assert observing.observer
    checked = observing.observer.checked
    blocks = [block]
    result = True
    for _, name, _ in blocks:
        entries = entries_of_block(streams, name)
        earlier = [entry for entry in entries if entry[0] == BLOCK and entry not in checked]
        others = [entry for entry in entries if entry not in earlier]
        if not entries or not all(is_current(streams, entry) for entry in others):
            result = False
            break
        blocks += earlier

    checked.update(dict.fromkeys(blocks[: None if result else 1], result))
    return result


def entries_of_block(streams: Streams, name: str) -> list[Entry]:
    """Empty if the block is lost."""
    answer = tables.ask_about(streams, {"like": tables.description_of(table_of_block(name))})
    for _, description in answer["tables"] if answer else ():
        table = tables.table_of(description)
        if table:
            return list(map(tuple, json.loads(table.settings)))
    return []


def note_change(streams: Streams, entry: Entry) -> None:
    from gristmill._checkpoint.file_states import shown

    assert observing.observer
    if not observing.observer.has_noted_change:
        observing.observer.has_noted_change = True
        text = f"the checkpoint is out of date for calls that have used the file {shown(entry[1])}"
        streams.write(Up.NOTE, text.encode("utf-8", "replace"))
