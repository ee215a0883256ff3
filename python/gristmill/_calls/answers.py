"""Turns saved calls back into what their function has read and returned, for people to look at.

A call is found by the digest of its argument, so a checkpoint keeps a readable form of the argument
beside it. Checkpoints hold these forms, so they must stay compatible.
"""

from __future__ import annotations

import io
import marshal
import pickle
from collections import deque
from typing import TYPE_CHECKING, Any, Sequence

from gristmill._calls import arguments, row_results
from gristmill._calls.arguments import ABSENT, DIGESTED, NO_ROW, PICKLED
from gristmill._calls.copies import ARROW, WITH_NAMES, NamingUnpickler, packed, unpacked
from gristmill._codec import classes, libraries
from gristmill._codec.arrow import name_of
from gristmill._codec.nearest import as_rows
from gristmill._codec.tables import FailedRow, Whole
from gristmill._script.masking import masked
from gristmill._task.writer import Record

if TYPE_CHECKING:
    from gristmill._calls.tables import Table

# Stand for `map_batches` and `with_column` if the result of each row of a batch is saved by itself.
BY_ROWS = "rows of batches"
BY_CELLS = "cells of batches"
BATCH_METHODS = ("batches", "map_batches", "map_groups")
# Maximum bytes of an argument that is kept, and of bytes or an array in it. Images would otherwise
# make a checkpoint as large as its input. A row keeps its other cells if one is larger.
MAX_BYTES = 64 << 10
MAX_BINARY_BYTES = 2 << 10


def readable(table: Table, record: Record, argument: bytes) -> bytes:
    """The form in which an argument is kept. It is empty for a large one."""
    if not argument.startswith((DIGESTED, NO_ROW + DIGESTED)):
        return masked(argument)

    # Pickling runs the user's code, whose errors must not fail the call.
    try:
        data = in_full(table, record)
    except Exception:
        return b""
    return masked(data) if len(data) <= MAX_BYTES else b""


def in_full(table: Table, record: Record) -> bytes:
    if table.method not in BATCH_METHODS:
        value = without_large_cells(part_read(table, record))
        return NO_ROW + PICKLED + arguments.pickled(value)

    if type(record) is not list:
        return packed(record, is_batch=True) if record.nbytes <= MAX_BYTES else b""

    # Spare the pickling of a list whose first record shows that it is too large.
    first_cells = record[0].values() if type(record[0]) is dict else record[:1]
    return packed(record) if all(map(is_small, first_cells)) else b""


def readable_rows(table: Table, batch: Record, row_arguments: Sequence[bytes]) -> list[bytes]:
    if not any(argument.startswith((DIGESTED, NO_ROW)) for argument in row_arguments):
        return list(map(masked, row_arguments))

    if type(batch) is not list:
        names = [name for name in batch.schema.names if name in (table.fields or (name,))]
        names = [name for name in names if has_small_cells(batch[name])]
        batch = as_rows(batch.select(names)) if names else [{}] * len(batch)
    return [readable(table, row, argument) for row, argument in zip(batch, row_arguments)]


def has_small_cells(column: Any) -> bool:
    is_text = "string" in name_of(column.type)
    return is_text or bool(column.nbytes <= MAX_BINARY_BYTES * len(column))


def is_small(cell: Any) -> bool:
    if isinstance(cell, str):
        return len(cell) < MAX_BYTES
    if isinstance(cell, (bytes, bytearray)):
        return len(cell) < MAX_BINARY_BYTES
    size = cell.nbytes if hasattr(type(cell), "nbytes") else 0
    return type(size) is not int or size < MAX_BINARY_BYTES


def part_read(table: Table, record: Record) -> Any:
    if table.method == "map_values":
        return record[1]
    if table.fields is None or type(record) is not dict:
        return record
    return {name: record[name] for name in table.fields if name in record}


def without_large_cells(value: Any) -> Any:
    if type(value) is dict:
        return {name: cell for name, cell in value.items() if is_small(cell)}
    return value if is_small(value) else None


def argument_of(table: Table, data: bytes) -> Any:
    """The reverse of `readable`. A function over rows gets a dictionary of the fields it reads."""
    if not data:
        return None
    if data.startswith(NO_ROW):
        return decoded(data[len(NO_ROW) :])

    value = decoded(data)
    if table.fields is None or table.method in BATCH_METHODS:
        return value
    cells = (value,) if len(table.fields) == 1 else value
    return {name: cell for name, cell in zip(table.fields, cells) if cell is not ABSENT}


def decoded(data: bytes) -> Any:
    if data.startswith(PICKLED):
        return plain(loaded(data[len(PICKLED) :]))
    if data.startswith(ARROW):
        return as_rows(unpacked(data))
    if data.startswith((pickle.PROTO, WITH_NAMES + pickle.PROTO)):
        return plain(loaded(data))
    return marshal.loads(data)


def answer_of(table: Table, value: Any) -> Any:
    """What the function has returned. For a batch, that is a list of records or of cells."""
    if type(value) is list:
        _files, value = value
    if type(value) is not tuple:
        return value
    if table.method in (BY_ROWS, BY_CELLS):
        return answer_of_row(table, value[0])

    packed_results, _tally, method, column, _fields = value
    results = list(map(loaded, packed_results))
    if method in BATCH_METHODS:
        records = [record for result in results for record in records_in(result)]
        return plain(records if column is None else [row[column] for row in records])
    if method == "filter":
        return bool(results)
    if method == "flat_map":
        return plain(results)
    if not results:
        return None
    if method == "map_values":
        return plain(results[0][1])
    return plain(results[0] if column is None else results[0][column])


def answer_of_row(table: Table, result: bytes) -> Any:
    kind = result[:1]
    value = loaded(result[1:])
    if kind == row_results.ARRAY:
        return value.tolist()[0]
    if kind == row_results.TABLE:
        (row,) = as_rows(value)
        return row["cell"] if table.method == BY_CELLS else row
    return plain(value)


def records_in(result: Record) -> list[Record]:
    if type(result) is FailedRow:
        return [record for inner in result.results for record in records_in(inner)]
    if type(result) is Whole:
        return list(libraries.returned_records(*result))
    return [result]


class StandIn:
    """Takes the place of a script's class, which the script that reads the calls may lack."""

    value: Any

    def __new__(cls, *items: Any) -> StandIn:
        """A named tuple passes its items, and an enum its value."""
        instance = super().__new__(cls)
        instance.value = items[0] if len(items) == 1 else items
        return instance

    def __class_getitem__(cls, _: object) -> type:
        return cls

    def __setitem__(self, key: Any, item: Any) -> None:
        """For a subclass of `dict`."""
        self.value = self.value or {}
        self.value[key] = item

    def extend(self, items: list[Any]) -> None:
        """For a subclass of `list`."""
        self.value = [*self.value, *items]

    def __setstate__(self, state: Any) -> None:
        # A class with slots has two dictionaries, and a model of pydantic nests its fields.
        if type(state) is tuple and len(state) == 2:
            state = {**(state[0] or {}), **(state[1] or {})}
        if type(state) is dict and "__dict__" in state:
            state = {**state["__dict__"], **(state.get("__pydantic_extra__") or {})}
        self.value = self.value or state


class Unpickler(NamingUnpickler):
    def find_class(self, module: str, name: str) -> Any:
        try:
            found = super().find_class(module, name)
        except (ImportError, AttributeError):
            return StandIn
        return (lambda _token: StandIn) if found is classes.class_of else found


def loaded(data: bytes) -> Any:
    if data.startswith(ARROW):
        return unpacked(data)
    start = len(WITH_NAMES) if data.startswith(WITH_NAMES) else 0
    return Unpickler(io.BytesIO(data[start:])).load()


def plain(value: Any, parents: tuple[int, ...] = ()) -> Any:
    """Replaces each `StandIn` by its fields, and by None where it refers back to a parent."""
    kind = type(value)
    if kind is StandIn:
        return None if id(value) in parents else plain(value.value, (*parents, id(value)))
    if isinstance(value, dict):
        return {hashable(key): plain(item, parents) for key, item in value.items()}
    if kind in (list, tuple, deque):
        return kind(plain(item, parents) for item in value)
    if kind in (set, frozenset):
        return kind(map(hashable, value))
    return value


def hashable(key: Any) -> Any:
    if type(key) is not StandIn:
        return tuple(map(hashable, key)) if type(key) is tuple else key
    return hashable(tuple(key.value.values()) if type(key.value) is dict else key.value)
