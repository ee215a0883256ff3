"""The tables of saved calls, and the frames that read and write them.

A table maps arguments to the values of their calls. The program stores it, and knows nothing about
either (runners/src/python/saved). A value is a `Saved`, or just what the function has returned if
that is plain and nothing else has happened. Two more tables may go with it, which only
`listing.py` reads: one has the arguments, and one the errors. Checkpoints hold all these, so their
formats must stay compatible.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
import marshal
import struct
from typing import Any, Iterator, Mapping, NamedTuple, Sequence

from gristmill._calls import answers
from gristmill._calls.arguments import of_record
from gristmill._calls.attempts import BY_FUNCTION
from gristmill._calls.copies import unpacked
from gristmill._calls.outcomes import Files, Outcome
from gristmill._calls.row_results import FAILED
from gristmill._script.context import Tally
from gristmill._script.failures import Failure
from gristmill._script.values import PLAIN, shown
from gristmill._task import figures
from gristmill._task.frames import MARSHAL_VERSION, TICKET, Up
from gristmill._task.streams import Streams
from gristmill._task.tracebacks import reason_of
from gristmill._task.writer import Record

# The ticket of a call that a task or a helper makes, rather than an actor.
NO_TICKET = 0
# The program's answer for an argument without a free call.
MISSING = ...
# The values of `Table.context`.
FILE = "file"
POSITION = "position"
# How the counters of a function's calls begin, as in runners/src/python/calls/journal.rs. `MADE` is
# followed by a reason, and both by a colon and the function's name.
MADE = "gristmill calls made"
REUSED = "gristmill calls reused"
# Numbers the calls of a task in the order of their records.
NUMBERS = itertools.count()
# What a stored table holds. A value of `ERRORS` is a text or None for a later success, and the
# readable form of the argument.
CALLS = "calls"
ARGUMENTS = "arguments"
ERRORS = "errors"
# Maximum bytes of a value whose answer a running job shows.
MAX_SHOWN_BYTES = 256 << 10


class Table(NamedTuple):
    """What the calls of a table have in common."""

    # A digest of all that decides the function's results, besides its argument.
    function: str
    # What users know the function by. A function without options has no name.
    name: str
    version: str | None

    # The Dataset's method, and the column that it adds.
    method: str
    column: str | None
    # The fields of a row that make up an argument, or None for the whole record. `is_declared` says
    # whether they come from the option `reads`.
    fields: tuple[str, ...] | None
    is_declared: bool
    # What else the function was given: the columns of a frame that its records lack.
    settings: str = ""

    # What its calls have used besides their argument: `FILE` if they have called `input_file`, and
    # `POSITION` if they have drawn seeded random numbers.
    context: str = ""
    # For batches in which some records have failed (`partial.py`): the options that decided so.
    failed_with: str = ""
    # For `map`: whether its calls have changed their record. `with_column` would show that.
    changes_records: bool = False

    def with_context(self, argument: bytes, file: str | None, position: str) -> bytes:
        if not self.context or not argument:
            return argument
        context = (file, position if self.context == POSITION else "")
        return marshal.dumps((argument, context), MARSHAL_VERSION)


@functools.lru_cache(maxsize=256)
def description_of(table: Table, content: str = CALLS) -> str:
    if content == CALLS:
        return json.dumps(table._asdict())
    # No search finds a table without the identity of a function.
    of_calls = description_of(table)
    return json.dumps({"function": "", "name": table.name, "content": content, "of": of_calls})


def table_and_content(description: str) -> tuple[Table | None, str]:
    """The reverse of `description_of`."""
    members = json.loads(description)
    return table_of(members.get("of", description)), members.get("content", CALLS)


def table_of(description: str) -> Table | None:
    """Returns None for the table of a later release."""
    members = json.loads(description)
    if members.keys() != set(Table._fields):
        return None

    table = Table(**members)
    return table if table.fields is None else table._replace(fields=tuple(table.fields))


class Saved(NamedTuple):
    """The outcome of a call, and the fields of its table that say what the results look like."""

    results: list[bytes]
    tally: Tally
    method: str
    column: str | None
    fields: tuple[str, ...] | None


class Key(NamedTuple):
    """Says where to save a call. It travels with the record to whichever interpreter makes it."""

    # The fields of a `Table`.
    table: tuple[Any, ...]
    argument: bytes
    number: int
    file: str | None
    position: str
    # For a batch: its number of records, and `Table.failed_with` in case that some of them fail.
    records: int = 1
    failed_with: str = ""
    # For a batch whose rows are saved one by one: their arguments. The first has `number`.
    rows: tuple[bytes, ...] = ()
    # The readable form of the argument, or of each row. Empty if arguments are not kept.
    readable: tuple[bytes, ...] = ()

    def packed(self) -> bytes:
        return marshal.dumps(tuple(self))


def key_after_call(packed_key: bytes, record: Record) -> bytes:
    """The key under which to save a call that has left its record like this."""
    if not packed_key or type(record) in PLAIN:
        return packed_key

    key = Key(*marshal.loads(packed_key))
    table = Table(*key.table)
    if table.method != "map" or of_record(record, table.fields) == key.argument:
        return packed_key
    return key._replace(table=tuple(table._replace(changes_records=True))).packed()


def listed(items: Sequence[bytes]) -> bytes:
    lengths = struct.pack(f"<{len(items) + 1}I", len(items), *map(len, items))
    return lengths + b"".join(items)


def ask_about(streams: Streams, request: object) -> Any:
    """`request` is a `Request` of runners/src/python/saved/loans.rs."""
    answer = streams.ask(Up.TABLES, json.dumps(request).encode())
    return json.loads(answer) if answer else None


def take(streams: Streams, table_id: int, arguments: Sequence[bytes]) -> list[Any]:
    """Takes a saved value, or `MISSING`, for each of the first arguments: at least one, and about
    16 MiB at most.
    """
    answer = streams.ask(Up.TAKE, struct.pack("<Q", table_id), listed(arguments))
    values: list[Any] = marshal.loads(answer)
    return values


def write(
    streams: Streams,
    ticket: int,
    table: Table,
    arguments: Sequence[bytes],
    values: Sequence[Any],
    numbers: Sequence[int],
    files: Files = (),
    readable: Sequence[bytes] = (),
) -> None:
    if files:
        from gristmill._calls import opened

        values = opened.with_files(streams, ticket, files, values)

    # The arguments go first, so that whoever reads a call finds its argument.
    if readable:
        send(streams, ticket, description_of(table, ARGUMENTS), arguments, readable, numbers)
    send(streams, ticket, description_of(table), arguments, values, numbers)
    if readable and figures.wants_answer(table.function):
        show_answer(table, readable[-1], values[-1])


def send(
    streams: Streams,
    ticket: int,
    description: str,
    arguments: Sequence[bytes],
    values: Sequence[Any],
    numbers: Sequence[int],
) -> None:
    encoded = description.encode()
    packed_values = list(map(marshal.dumps, values, itertools.repeat(MARSHAL_VERSION)))
    streams.write(
        Up.SAVE,
        TICKET.pack(ticket),
        struct.pack("<I", len(encoded)),
        encoded,
        listed(arguments),
        listed(packed_values),
        struct.pack(f"<{len(numbers)}Q", *numbers),
    )


def show_answer(table: Table, readable: bytes, value: Any) -> None:
    """Loading a result runs the user's code, whose errors must not fail the call."""
    argument = answer = "..."
    with contextlib.suppress(Exception):
        if readable:
            argument = shown(answers.argument_of(table, readable))
        if len(marshal.dumps(value)) <= MAX_SHOWN_BYTES:
            answer = shown(answers.answer_of(table, value))
    figures.add_answer(table.function, argument, answer)


def save_error(
    streams: Streams,
    ticket: int,
    packed_key: bytes,
    error: Failure | BaseException | str,
    rows: range | None = None,
) -> None:
    """Notes that a call has failed for good, or these rows of it. That affects no later job."""
    if not packed_key:
        return

    if isinstance(error, BaseException):
        error = reason_of(error)
    elif not isinstance(error, str):
        error = error.get("place", {}).get("reason") or error["what"]
    key = Key(*marshal.loads(packed_key))
    failed_rows = (rows or range(len(key.rows))) if key.rows else [0]
    write_errors(streams, ticket, key, dict.fromkeys(failed_rows, error))


def write_errors(
    streams: Streams, ticket: int, key: Key, reasons: Mapping[int, str | None]
) -> None:
    """`reasons` has the error of each failed row of a batch whose rows are saved, or else one."""
    table = Table(*key.table)
    if not (table.name and reasons):
        return

    # Use the argument of the call that may succeed later, which then hides the error.
    if table.method == "foreach":
        table = table._replace(context=FILE)
    all_arguments = key.rows or (key.argument,)
    arguments = [table.with_context(all_arguments[row], key.file, "") for row in reasons]
    values = [
        (reason, key.readable[row] if reason and key.readable else b"")
        for row, reason in reasons.items()
    ]
    numbers = [key.number + row for row in reasons]
    send(streams, ticket, description_of(table, ERRORS), arguments, values, numbers)


def reasons_in(outcome: Outcome) -> Iterator[str]:
    _, skips = outcome.tally
    return (reason[len(BY_FUNCTION) :] for reason, _, _ in skips)


def save(
    streams: Streams,
    ticket: int,
    packed_key: bytes,
    outcome: Outcome,
    context: str,
    files: Files = (),
) -> None:
    """Saves an outcome, or only its error if its call has failed for all of its records.

    `ticket` is the id of an actor's call. For `context`, see `Table`.
    """
    if not packed_key:
        return
    if outcome.failure is not None:
        return save_error(streams, ticket, packed_key, outcome.failure)

    key = Key(*marshal.loads(packed_key))
    table = Table(*key.table)
    table = table._replace(context=context or table.context)
    if context and not outcome.tally[1]:
        # An error lacks the context, so this call's own argument would not hide it.
        write_errors(streams, ticket, key, dict.fromkeys(range(len(key.rows) or 1)))
    if table.method == "foreach" and not context:
        # It is called for its effect, which an equal record of another file must have too.
        table = table._replace(context=FILE)

    if key.rows:
        return save_rows(streams, ticket, table, key, outcome, files)

    _, skips = outcome.tally
    if skips:
        if len(skips) >= key.records:
            return write_errors(streams, ticket, key, {0: next(reasons_in(outcome))})
        table = table._replace(failed_with=key.failed_with)

    argument = table.with_context(key.argument, key.file, key.position)
    value = Saved(outcome.results, outcome.tally, table.method, table.column, table.fields)
    write(streams, ticket, table, [argument], [tuple(value)], [key.number], files, key.readable)


def save_rows(
    streams: Streams, ticket: int, table: Table, key: Key, outcome: Outcome, files: Files
) -> None:
    """The value of a row is its result, and counters. The first row gets all of the call's."""
    counts, _ = outcome.tally
    arguments = []
    values: list[tuple[bytes, dict[str, int]]] = []
    saved_rows = []
    failed_rows = []
    results = map(unpacked, outcome.results)
    for row, (argument, result) in enumerate(zip(key.rows, results)):
        if result == FAILED:
            failed_rows.append(row)
        elif argument:
            arguments.append(table.with_context(argument, key.file, key.position))
            values.append((result, {} if values else counts))
            saved_rows.append(row)

    write_errors(streams, ticket, key, dict(zip(failed_rows, reasons_in(outcome))))
    if values:
        numbers = [key.number + row for row in saved_rows]
        readable = [key.readable[row] for row in saved_rows] if key.readable else []
        write(streams, ticket, table, arguments, values, numbers, files, readable)
