"""Has the program apply one of the operators of engine/src/operators to a table."""

from __future__ import annotations

import struct
from typing import TYPE_CHECKING, Any, Dict, Iterator

from gristmill._codec import arrow
from gristmill._task.frames import Up
from gristmill._task.streams import Streams, as_json

if TYPE_CHECKING:
    import pyarrow as pa

# The JSON of `Operator` in engine/src/operators/mod.rs.
EngineOperator = Dict[str, Any]
# The first row of the result that is wanted, and the length of the operator.
HEAD = struct.Struct("<QI")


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
    description = as_json(operator)
    for stream in arrow.streams_of(batch):
        start = 0
        is_last = False
        while not is_last:
            head = HEAD.pack(start, len(description))
            answer = streams.ask(Up.OPERATE, head, description, memoryview(stream))
            if not answer:
                raise Declined

            result = arrow.parsed(answer)
            start += len(result)
            is_last = bool(answer[-1])
            yield result
