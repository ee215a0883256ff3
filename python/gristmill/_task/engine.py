"""Has the program apply the operators of engine/src/operators to a table or a view."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any, Dict, Iterator

from gristmill._codec import arrow
from gristmill._task.frames import Up
from gristmill._task.streams import Bytes, Streams, as_json

if TYPE_CHECKING:
    import pyarrow as pa

# The JSON of `Operator` in engine/src/operators/mod.rs.
EngineOperator = Dict[str, Any]
# The length of an operation's JSON.
LENGTH = struct.Struct("<I")


class Declined(Exception):
    def __init__(self) -> None:
        super().__init__("a table has a column whose type this operation does not support")


def apply(
    streams: Streams, operator: EngineOperator, batch: pa.RecordBatch
) -> Iterator[pa.RecordBatch]:
    """Yields the result in batches of bounded size.

    Raises:
        Declined: The operator cannot handle a column or a cell of the table.
    """
    for stream in arrow.streams_of(batch):
        start = 0
        is_last = False
        while not is_last:
            operation = {"piece": {"operator": operator, "start": start}}
            answer = ask(streams, operation, memoryview(stream))
            if not answer:
                raise Declined

            result = arrow.parsed(answer)
            start += len(result)
            is_last = bool(answer[-1])
            yield result


def write_results(streams: Streams, operators: list[EngineOperator], view: bytes) -> bool:
    """Has the program write what the operators make of a view. Returns False if one declines."""
    return bool(ask(streams, {"output": {"operators": operators}}, view))


def ask(streams: Streams, operation: object, rows: Bytes) -> bytes:
    """Has the program apply `operation` to `rows`. See `Operation` in input/router.rs."""
    description = as_json(operation)
    return streams.ask(Up.OPERATE, LENGTH.pack(len(description)), description, rows)
