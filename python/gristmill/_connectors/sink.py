"""A user's `Sink`, and the operator that gives it the batches of a task.

The receipts are the job's output, so committing that output decides which task attempts are
published.
"""

from __future__ import annotations

import abc
import contextvars
import queue
import threading
from types import CoroutineType
from typing import Any, Iterator, NamedTuple

from gristmill._codec import arrow
from gristmill._codec.batches import formatted
from gristmill._operators.batches import Batches
from gristmill._script.failures import UserError
from gristmill._task.writer import Record, Table

# Seconds that `write` may take to clean up after its task has failed.
GRACE = 10


class Sink(abc.ABC):
    """A destination for `Dataset.write_to` that receives either every record exactly once or no
    records.

    A task may run several times, even concurrently. So `write` only stages its records under a new
    name, and `commit` publishes one successful attempt of each task.

    Examples:
        >>> class Total(gm.Sink):
        ...     def write(self, batches):
        ...         return sum(map(sum, batches))
        ...     def commit(self, receipts):
        ...         return receipts
        >>> gm.from_list([1, 2, 3, 4], parts=2).write_to(Total())
        [3, 7]
    """

    @abc.abstractmethod
    def write(self, batches: Iterator[Any]) -> Any:
        """Stages the records of one task attempt, and returns a picklable receipt. Each task has
        its own copy of the sink.

        Args:
            batches: At least one. It must take all of them. If the task fails meanwhile, the
                iterator raises an exception.

        Examples:
            >>> def write(self, batches):
            ...     with tempfile.NamedTemporaryFile("w", dir=self.staging, delete=False) as file:
            ...         for lines in batches:
            ...             file.writelines(lines)
            ...     return file.name
        """

    def remove(self, batches: Iterator[Any]) -> Any:
        """Like `write`, for rows that the destination must lose. Only `write_to` with `mirror`
        calls it, before any `write`. Its receipts come first.

        Args:
            batches: The rows, as they were written.

        Examples:
            >>> def remove(self, batches):
            ...     for rows in batches:
            ...         self.client().delete(ids=[row["id"] for row in rows])
        """
        raise NotImplementedError

    @abc.abstractmethod
    def commit(self, receipts: list[Any]) -> Any:
        """Publishes the staged records. Your program calls it once, after all tasks have succeeded.
        `write_to` returns its result.

        Args:
            receipts: One for each task that had records, in the order of these. What other attempts
                have staged must be dropped.

        Examples:
            >>> def commit(self, receipts):
            ...     Path(self.index).write_text(json.dumps(receipts))
        """

    def abort(self) -> None:  # noqa: B027
        """Drops everything that was staged. Your program calls it instead of `commit` if the job
        fails or is interrupted.

        Examples:
            >>> def abort(self):
            ...     shutil.rmtree(self.staging)
        """


class TaskFailed(BaseException):
    """Raised from the batch iterator inside `write` if the task fails.

    The sink's own `except Exception` does not catch it.
    """


class Returned(NamedTuple):
    receipt: Record = None
    error: BaseException | None = None


class ToSink(Batches):
    """Runs `write` or `remove` in its own thread, because a chain pushes records but a sink pulls.

    The two threads take turns.
    """

    is_external = True

    def __init__(self, sink: Sink, method: str, size: int, format_: str) -> None:
        super().__init__(size, takes_tables=format_ != "list", stacks=format_ == "numpy")
        self.sink = sink
        self.method = method
        self.format = format_

    def begin(self) -> None:
        super().begin()
        context = contextvars.copy_context()
        self.thread = threading.Thread(target=context.run, args=(self.run,), daemon=True)

        # `offers` goes to the sink's thread: a batch, None at the end, or `TaskFailed`. `answers`
        # comes back: None to request the next batch, or `Returned` when `write` ends.
        self.offers: queue.SimpleQueue[Record] = queue.SimpleQueue()
        self.answers: queue.SimpleQueue[Returned | None] = queue.SimpleQueue()

    def run(self) -> None:
        try:
            receipt = getattr(self.sink, self.method)(self.batches())
            if isinstance(receipt, CoroutineType):
                import asyncio

                # Use a separate event loop. `write` blocks its loop while it waits for a batch, so
                # it cannot share the loop of `awaited`.
                receipt = asyncio.run(receipt)
            self.answers.put(Returned(receipt))
        except BaseException as error:
            self.answers.put(Returned(error=error))

    def batches(self) -> Iterator[Record]:
        while True:
            self.answers.put(None)
            batch = self.offers.get()
            if batch is None:
                return
            if batch is TaskFailed:
                raise TaskFailed
            yield batch

    def write_table(self, batch: Table, is_borrowed: bool = False) -> None:
        """Copies a borrowed batch, because the sink may keep it."""
        if is_borrowed:
            batch = arrow.parsed(arrow.serialised(batch))
        super().write_table(batch)

    def call(self, batch: Record) -> None:
        has_started = self.thread.ident is not None
        if not has_started:
            self.thread.start()
            self.task.cleanups.callback(self.stop)
            self.wait(may_return=False)
        self.offers.put(formatted(batch, self.format))
        self.wait(may_return=False)

    def wait(self, may_return: bool) -> Record:
        """Waits until `write` asks for a batch, or returns its receipt."""
        answer = self.answers.get()
        if answer is None:
            return None

        if answer.error is not None:
            raise answer.error
        if not may_return:
            raise UserError(
                f"{type(self.sink).__name__}.{self.method} must loop over all of its batches, "
                "and then return one receipt"
            )
        return answer.receipt

    def flush(self) -> None:
        super().flush()
        if self.has_called:
            self.offers.put(None)
            receipt = self.wait(may_return=True)
            self.out.write([receipt])
            self.out.flush()

    def stop(self) -> None:
        self.offers.put(TaskFailed)
        self.thread.join(GRACE)
