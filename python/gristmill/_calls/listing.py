"""Reads a share of all saved calls, each with its argument and its answer or error.

`runners/src/python/saved/listing.rs` is the other side.
"""

from __future__ import annotations

import json
import marshal
import struct
from collections import defaultdict
from typing import Any, Callable, Iterator, NamedTuple, Tuple

from gristmill._calls import answers, tables
from gristmill._calls.attempts import BY_FUNCTION
from gristmill._calls.tables import ARGUMENTS, ERRORS, Table
from gristmill._script.failures import UserError
from gristmill._task.frames import Up
from gristmill._task.streams import Streams

# The halves of an argument's digest, the task, the job, and the call's number.
Key = Tuple[int, ...]
HEAD = struct.Struct("<5QI")
DIGEST = slice(0, 2)
AGE = slice(3, 5)
SHARES = 8
SHARE_WIDTH = 2**64 // SHARES


class Share(NamedTuple):
    streams: Streams
    number: int

    def entries(self, table_id: int | None) -> Iterator[tuple[Key, Any]]:
        """In the order of their keys."""
        first = [self.number * SHARE_WIDTH, 0, 0, 0, 0]
        last = first[0] + SHARE_WIDTH - 1
        while table_id is not None:
            request = {"page": {"table": table_id, "first": first, "last": last}}
            page = memoryview(self.streams.ask(Up.TABLES, json.dumps(request).encode()))
            if not page:
                return

            end = 0
            while end < len(page):
                *key, length = HEAD.unpack_from(page, end)
                start = end + HEAD.size
                end = start + length
                yield tuple(key), marshal.loads(page[start:end])
            first = [*key[:-1], key[-1] + 1]


def calls_in(share: Share, name: str | None) -> Iterator[dict[str, Any]]:
    """The calls of the functions with this name, or of all that have options."""
    found = tables.ask_about(share.streams, {"named": name})
    if found is None:
        raise UserError("read_calls needs its checkpoint; run the action in the same place")

    # For each function and each of its tables: the ids of the calls, arguments and errors.
    functions: dict[str, dict[Table, dict[str, int]]] = defaultdict(lambda: defaultdict(dict))
    for table_id, description in found:
        table, content = tables.table_and_content(description)
        if table and table.name:
            functions[table.function][table][content] = table_id

    for ids in functions.values():
        yield from calls_of_function(share, ids)


def calls_of_function(share: Share, ids: dict[Table, dict[str, int]]) -> Iterator[dict[str, Any]]:
    """An argument has its latest error, unless one of its calls has succeeded."""
    errors: dict[Key, tuple[Key, Table, str | None, bytes]] = {}
    for table, ids_by_content in ids.items():
        for key, (reason, argument) in share.entries(ids_by_content.get(ERRORS)):
            if key[DIGEST] not in errors or errors[key[DIGEST]][0] < key[AGE]:
                errors[key[DIGEST]] = key[AGE], table, reason, argument

    for table, ids_by_content in ids.items():
        calls = share.entries(ids_by_content.get(tables.CALLS))
        kept_arguments = share.entries(ids_by_content.get(ARGUMENTS))
        for key, value, argument in with_arguments(calls, kept_arguments):
            errors.pop(key[DIGEST], None)
            answer = loaded_or_text(answers.answer_of, table, value)
            yield row_of(table, argument, answer, error_in(table, value))

    for _, table, reason, argument in errors.values():
        if reason is not None:
            yield row_of(table, argument, answer=None, error=reason)


def with_arguments(
    calls: Iterator[tuple[Key, Any]], kept_arguments: Iterator[tuple[Key, bytes]]
) -> Iterator[tuple[Key, Any, bytes]]:
    kept = next(kept_arguments, None)
    for key, value in calls:
        while kept and kept[0] < key:
            kept = next(kept_arguments, None)
        yield key, value, kept[1] if kept and kept[0] == key else b""


def error_in(table: Table, value: Any) -> str | None:
    """For a batch in which some rows have failed: the first of their errors."""
    if not table.failed_with:
        return None
    _, (_, skips), *_ = value[1] if type(value) is list else value
    reason: str = skips[0][0]
    return reason[len(BY_FUNCTION) :]


def loaded_or_text(load: Callable[[Table, Any], Any], table: Table, data: Any) -> Any:
    """Catches errors of unpickling, so that one bad value does not fail the listing."""
    try:
        return load(table, data)
    except Exception as error:
        return f"(cannot be loaded: {type(error).__name__}: {error})"


def row_of(table: Table, argument: bytes, answer: Any, error: str | None) -> dict[str, Any]:
    return {
        "function": table.name,
        "version": table.version,
        "argument": loaded_or_text(answers.argument_of, table, argument),
        "answer": answer,
        "error": error,
    }
