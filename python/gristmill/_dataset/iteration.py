"""The actions that feed records to a loop in the calling program, such as a training loop."""

from __future__ import annotations

import contextlib
from typing import Any, Callable, Generator, Iterator, Literal, Sequence

from gristmill._client.arrow_results import Results
from gristmill._client.sequence import StoredSequence
from gristmill._client.stored import Stored
from gristmill._client.user_tracebacks import items_without_our_frames, without_our_frames
from gristmill._codec.batches import lists_of
from gristmill._dataset.actions import arrow_sink, require_arrow
from gristmill._dataset.arguments import Tabular, at_least, known_format
from gristmill._dataset.base import Base, T, as_tables
from gristmill._operators.base import Operator
from gristmill._plan.actions import Action
from gristmill._plan.graph import UNKEYED
from gristmill._plan.nodes import Node


class Iteration(Base[T]):
    def _streamed(
        self, node: Node, sink: Operator, read: Callable[[Stored], Iterator[Any]], action: Action
    ) -> Generator[Any, None, None]:
        action.streams = True
        stored = self._run(action, sink, node=node)
        with contextlib.closing(stored):
            yield from read(stored)
        self._report(action)

    @without_our_frames
    def stream(self) -> Generator[T, None, None]:
        """Yields the records in order while the job runs. The job starts with the loop, pauses if
        the loop falls behind, and stops with it.

        If the job fails, the loop gets its exception after some records. With `in_process`, all
        records are computed first.

        Examples:
            >>> for square in gm.from_list(range(10**9)).map(lambda n: n * n).stream():
            ...     if square > 50:
            ...         break
            >>> square
            64
        """
        records = self._streamed(self._node, UNKEYED, Stored.values, self._action())
        return items_without_our_frames(records)

    @without_our_frames
    def iter_batches(
        self,
        size: int = 8192,
        *,
        format: Tabular | Literal["list"] = "pyarrow",
        drop_last: bool = False,
        stream: bool = False,
    ) -> Iterator[Any]:
        """The records in batches. By default all are computed first, and then read from disk one
        batch at a time.

        Args:
            size: The records in each batch but the last. A table also ends at 128 MiB.
            format: As for `map_batches`.
            drop_last: Whether to leave out a last batch with fewer records.
            stream: Whether batches arrive while the job runs, as with the method `stream`. Later
                ones may then have more columns or wider types.

        Examples:
            >>> rows = gm.from_list([{"n": 1}, {"n": 2}, {"n": 3}])
            >>> [batch["n"].tolist() for batch in rows.iter_batches(2, format="numpy")]
            [[1, 2], [3]]
        """

        def read(stored: Stored) -> Iterator[Any]:
            if format != "list":
                results = Results(stored, columns=())
                return results.batches(size, format, drop_last, stream)

            lists = lists_of(stored.values(), size)
            return (batch for batch in lists if len(batch) == size or not drop_last)

        size = at_least(1, size, "size")
        node = self._node
        sink: Operator = UNKEYED
        if known_format(format) != "list":
            require_arrow()
            node = as_tables(node)
            sink = arrow_sink(stacks=format == "numpy")

        if stream:
            batches: Iterator[Any] = self._streamed(node, sink, read, self._action())
        elif format == "list":
            batches = read(self._for_caller())
        else:
            batches = read(self._run(self._action(), sink, node=node))
        return items_without_our_frames(batches)

    @without_our_frames
    def to_sequence(self) -> Sequence[T]:
        """All records as a sequence on disk. A PyTorch `DataLoader` accepts it, with any sampler,
        and with forked or spawned workers.

        Pickling it does not copy the records. A copy works in other processes on this machine, as
        long as the original exists.

        Examples:
            >>> squares = gm.from_list(range(100)).map(lambda n: n * n).to_sequence()
            >>> len(squares), squares[7], squares[-2:]
            (100, 49, [9604, 9801])
        """
        stored = self._run(self._action(), UNKEYED)
        return StoredSequence(stored)
