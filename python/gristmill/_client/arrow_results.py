"""The result of a job as batches of Arrow. Those that the job has stored are mapped into memory, and not copied."""

from __future__ import annotations

import os
import struct
from itertools import chain, groupby
from typing import Any, Iterator, Sequence

from gristmill._client.stored import Stored
from gristmill._codec import arrow, libraries, tags
from gristmill._codec.batches import Rebatcher, formatted
from gristmill._codec.tables import as_arrow, as_frame, as_row
from gristmill._codec.values import unpickled

# As in code/src/python/output/outlet.rs: the length and the kind of a frame, and the bytes that its start is aligned to.
HEAD, ALIGNMENT = struct.Struct("<Qc"), 64
UNFIT = "a column has types that do not fit together; convert its values to one type, or use collect"


class Results:
    def __init__(self, stored: Stored, columns: Sequence[str]) -> None:
        self.stored, self.columns = stored, list(columns)

    def pieces(self) -> Iterator[Any]:
        """Batches, and lists of rows."""
        import pyarrow

        folder = self.stored.on(None)
        for name in sorted(filter(self.stored.sizes.get, self.stored.sizes)):
            with pyarrow.memory_map(os.path.join(folder, name)) as file:
                part, at = file.read_buffer(), 0
            while at < part.size:
                length, kind = HEAD.unpack_from(part, at)
                content, at = part.slice(at + ALIGNMENT, length), at + ALIGNMENT + length + -length % ALIGNMENT
                if kind == b"W":
                    yield [as_row(self.columns, value) for value in unpickled(tags.loads(content.to_pybytes(), 2)[1::2])]
                else:
                    yield arrow.parsed(content).select(self.columns) if self.columns else arrow.parsed(content)

    def whole(self) -> Any:
        """All of it as a table if it has batches that fit together, and otherwise as a list of rows."""
        pieces = list(self.pieces())
        pieces = list(filter(len, pieces)) or pieces[:1]
        if not all(type(piece) is list for piece in pieces):
            runs = ([as_arrow(list(chain(*run)))] if kind is list else list(run) for kind, run in groupby(pieces, type))
            if (table := arrow.concatenated(chain.from_iterable(runs))) is not None:
                return table
        return [row for piece in pieces for row in formatted(piece, "list")]

    def table(self) -> Any:
        import pyarrow

        whole = self.whole()
        if type(whole) is not list:
            return whole
        return pyarrow.Table.from_batches([as_arrow(whole)]) if whole else pyarrow.table({name: [] for name in self.columns})

    def frame(self) -> Any:
        whole = self.whole()
        return as_frame(whole, self.columns or None) if type(whole) is list else libraries.as_pandas(whole)

    def reader(self, stacks: bool = False) -> Any:
        """All batches with one schema. Finding it takes a pass over them, which reads only the rows that are no batches yet."""
        import pyarrow

        def batches() -> Iterator[Any]:
            return (as_arrow(piece, stacks) if type(piece) is list else piece for piece in self.pieces())

        schemas = {batch.schema.serialize().to_pybytes(): batch.schema for batch in batches() if len(batch)}
        empty = [*map(arrow.empty_batch, schemas.values())] or [next(batches(), pyarrow.record_batch({name: [] for name in self.columns}))]
        common = arrow.concatenated(empty)
        if common is None:
            raise TypeError(UNFIT)

        def widened(batch: Any) -> Any:
            if (both := arrow.concatenated([arrow.empty_batch(common.schema), batch])) is None:
                raise TypeError(UNFIT)
            return filter(len, both.to_batches())

        same = ([batch] if batch.schema.equals(common.schema) else widened(batch) for batch in batches() if len(batch))
        return pyarrow.RecordBatchReader.from_batches(common.schema, chain.from_iterable(same))

    def batches(self, size: int, format_: str) -> Iterator[Any]:
        sized = Rebatcher(size)
        for batch in self.reader(format_ == "numpy"):
            yield from (formatted(own, format_) for own in sized.add(batch, False))
        yield from (formatted(own, format_) for own in sized.take())
