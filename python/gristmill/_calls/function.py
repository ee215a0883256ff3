"""A user function with its options, and how each Dataset method turns the function's return value
into results.
"""

from __future__ import annotations

import math
import numbers
from types import AsyncGeneratorType, FunctionType, GeneratorType
from typing import Any, Callable, Collection, Iterator, NamedTuple, Sequence, Tuple, Union
from weakref import WeakKeyDictionary

from gristmill._calls import row_results
from gristmill._calls.responses import status_of
from gristmill._calls.retry_on import is_chosen
from gristmill._codec.array_columns import results_with_arrays
from gristmill._codec.batches import formatted
from gristmill._codec.declared_results import Returns
from gristmill._codec.flat_results import items_of
from gristmill._codec.results import results_of_batch, results_of_group
from gristmill._codec.rules import Rule
from gristmill._codec.schemas import Columns, as_received, formatted_with
from gristmill._codec.tables import FailedRow, fields_of, missing_column
from gristmill._script.failures import UserError
from gristmill._script.subscripts import Proof, proof_of
from gristmill._script.values import shown
from gristmill._task import figures, profile
from gristmill._task.writer import Record, Records, UserFunction

# Turns a record and the function's return value into results. A tuple or a list is complete; an
# iterator may still raise.
ResultsOf = Callable[[Record, Any], Records]
# Classes of exceptions and HTTP statuses, or a predicate.
RetryOn = Union[Tuple[Union[type, int], ...], Callable[[BaseException], object]]
# An amount of calls or of their cost, and the seconds in which a service allows it.
Rate = Tuple[float, float]
# The proof of each function over batches, from its first call in this interpreter.
FIRST_PROOFS: WeakKeyDictionary[FunctionType, Proof] = WeakKeyDictionary()


class Function(NamedTuple):
    """A user function with its options."""

    # The name of the Dataset method that calls the function. `format` is the batch format, for
    # `map_batches`.
    method: str
    call: UserFunction
    format: str = "list"
    # For a class, the positional and keyword arguments of its constructor.
    arguments: tuple[tuple[Any, ...], dict[str, Any]] | None = None
    is_async: bool = False
    # Whether the function always runs in actors, and not just after a crash.
    needs_actors: bool = False
    concurrency: int | None = None
    # Whether the user set `concurrency` explicitly. The limit then applies to the whole cluster.
    is_bounded: bool = False
    interpreters: int | None = None
    retries: int = 0
    timeout: float | None = None
    skips: bool = False
    version: str | None = None
    # For `with_column`: the name of the column that receives the results.
    column: str | None = None
    # Whether later jobs reuse the instance of the class (the option `keep`).
    is_kept: bool = False
    # The columns that the user has declared for its argument. It gets no others.
    reads: tuple[str, ...] | None = None
    # The columns of its argument, if its records may lack some, or have other types.
    columns: Columns | None = None
    # Whether the user has declared that it keeps state between calls. None if nothing is declared.
    is_stateful: bool | None = None
    # The files and folders on which its results depend, as the user has named them.
    depends_on: tuple[str, ...] = ()
    # For a function over batches: whether a checkpoint saves each row's result by itself.
    saves_rows: bool = False
    # The limits of the whole job: on its attempts, and on the sum of `cost` of their arguments.
    rate: Rate | None = None
    cost: UserFunction | None = None
    cost_rate: Rate | None = None
    # Maximum seconds for which a `Retry-After` pauses all calls. With None only the refused
    # call waits.
    max_pause: float | None = None
    # The errors that are retried. None means all.
    retry_on: RetryOn | None = None
    # With `skips`: whether a failed record also gives a result, as if the call had returned None.
    gives_nulls: bool = False
    max_failures: float | None = None
    # The columns that the user has declared for its results.
    returns: Columns | None = None
    # The values that `returns` allows in a row of them.
    rule: Rule | None = None
    # The capabilities that its workers must have, and the GPUs of each of its interpreters.
    requires: tuple[str, ...] = ()
    gpus: float = 0
    # Whether a saved call holds only for an equal record of the same file, whatever it reads.
    is_pinned: bool = False

    @property
    def name(self) -> str:
        if isinstance(self.call, type):
            return self.call.__name__
        return profile.name_of(self.call)

    @property
    def callbacks(self) -> list[UserFunction]:
        """The user's other functions among its options."""
        return [option for option in (self.cost, self.retry_on) if callable(option)]

    @property
    def is_paced(self) -> bool:
        return bool(self.rate or self.cost_rate)

    @property
    def has_gate(self) -> bool:
        """Whether the dispatcher must admit even a first attempt, so that an actor makes it."""
        may_stop_early = self.max_failures is not None and not self.may_always_fail
        return self.is_paced or bool(self.max_pause) or may_stop_early

    @property
    def needs_its_task(self) -> bool:
        """Whether it must run on its task's worker, which keeps its limits, state or instances."""
        return bool(self.concurrency or self.has_gate or self.is_stateful or self.closes)

    @property
    def may_always_fail(self) -> bool:
        """Whether a job succeeds even if all calls fail."""
        return self.max_failures == 1

    @property
    def closes(self) -> bool:
        """Whether it is a class whose instances must be closed."""
        return bool(self.close_of(self.call))

    @property
    def buffers(self) -> bool:
        """Whether its calls are made for their effect, but may leave that to `close`.

        A checkpoint cannot save such a call, because the instance may never be closed. One with
        state is closed within its task, so that task can be saved.
        """
        return self.method == "foreach" and self.closes and not self.is_stateful

    def close_of(self, owner: object) -> UserFunction | None:
        """The method that closes an instance of its class, from that class or the instance."""
        if not self.arguments:
            return None

        names = ("aclose", "close") if self.is_async else ("close",)
        for name in names:
            close: UserFunction | None = getattr(owner, name, None)
            if close:
                return close
        return None

    @property
    def is_batched(self) -> bool:
        return self.method in ("map_batches", "map_groups")

    @property
    def is_divisible(self) -> bool:
        """Whether a failed batch is split in half and retried."""
        return self.method == "map_batches"

    def rows_in(self, record: Record) -> int:
        """The rows of a record or a batch that can fail by themselves."""
        return max(len(record), 1) if self.is_divisible else 1

    @property
    def is_concurrent(self) -> bool:
        """Whether an actor calls the function from an event loop.

        Otherwise the thread that built it makes one call at a time.
        """
        concurrency = self.concurrency or 0
        interpreters = self.interpreters or 1
        return self.is_async or concurrency > interpreters

    @property
    def results_of(self) -> ResultsOf:
        if self.is_batched:
            return self.results_of_batch
        if self.column is None:
            return METHODS[self.method]

        def with_column(record: Record, value: Any) -> Records:
            row = {**fields_of(record), self.column: value}
            return (row,)

        return with_column

    @property
    def checked_results_of(self) -> ResultsOf:
        """Like `results_of`, but it raises for results that do not fit `returns`."""
        results_of = self.results_of
        if self.returns is None:
            return results_of

        returns = Returns(self.returns, is_whole_row=self.column is None, rule=self.rule)

        def checked(record: Record, value: Any) -> Records:
            results = results_of(record, value)
            if self.saves_rows:
                returns.check_all(self.results_of_rows(record, list(results)))
                return results
            if type(results) in (list, tuple):
                return tuple(returns.checked(results))
            return returns.checked(results)

        return checked

    def results_of_batch(self, batch: Record, result: Any) -> Records:
        received = self.as_received(batch)
        if self.method == "map_groups":
            results = results_of_group(self.format, received, result)
        elif self.saves_rows:
            return row_results.split(self.format, self.column, received, result)
        else:
            results = results_of_batch(self.format, self.column, received, result)
        return results_with_arrays(self.format, batch, results)

    def results_of_rows(self, batch: Record, results: list[bytes]) -> Records:
        """With `saves_rows`: joins the packed result of each row into the batch's output."""
        return row_results.joined(self.format, self.column, self.as_received(batch), results)

    def as_received(self, batch: Record) -> Record:
        """A column that comes back gets the type with which the function received it."""
        if not self.columns or self.column is not None:
            return batch
        part, columns = self.part_read(batch) if type(batch) is list else (batch, self.columns)
        return as_received(columns, part, self.format)

    def results_of_failure(self, record: Record, row: int = 0) -> Records:
        """The results of a record that is listed as skipped, or of this row of a halved batch."""
        if self.saves_rows:
            return (row_results.FAILED,)
        if self.is_divisible:
            nulls = self.results_of(record, [None]) if self.gives_nulls else ()
            return (FailedRow(row, tuple(nulls)),)
        if not self.gives_nulls:
            return ()
        if self.method == "map_values":
            return self.results_of(as_pair(record), None)
        return self.results_of(record, None)

    def count_failure(self, error: BaseException) -> None:
        figures.count_failure(self.call, error, status_of(error))

    def count_retries(self, count: int) -> None:
        figures.count_retries(self.call, count)

    def is_retried(self, error: BaseException) -> bool:
        if self.retry_on is None:
            return True
        if callable(self.retry_on):
            return bool(self.retry_on(error))
        return is_chosen(error, self.retry_on)

    def cost_of(self, record: Record) -> float:
        if self.cost is None or self.cost_rate is None:
            return 0.0

        cost = self.cost(self.argument_of(record))
        if not (isinstance(cost, numbers.Real) and 0 <= float(cost) < math.inf):
            raise UserError(f"cost must return a number that is 0 or more, not {shown(cost)}")

        amount, seconds = self.cost_rate
        if float(cost) > amount:
            raise ValueError(
                f"the call costs {cost}, but cost_rate allows only {amount:g} in {seconds:g} s; "
                "make the record or the batch smaller"
            )
        return float(cost)

    def proof(self, others: Sequence[object] = ()) -> Proof:
        """Which columns of its argument the function reads, by its declaration or by its code."""
        if self.reads is not None:
            return Proof(frozenset(self.reads), obstacle="", is_literal=True)
        if self.is_pinned:
            return Proof(None, obstacle="several outputs share its calls", is_literal=False)

        proof = proof_of(self.call, self.arguments, is_batch=self.is_batched, others=others)
        if self.cost is None or proof.fields is None:
            return proof

        # `cost` gets the same argument.
        of_cost = proof_of(self.cost, is_batch=self.is_batched, others=[self.call, *others])
        if of_cost.fields is None:
            return of_cost._replace(obstacle=f"in its cost, {of_cost.obstacle}")
        is_literal = proof.is_literal and of_cost.is_literal
        return Proof(proof.fields | of_cost.fields, obstacle="", is_literal=is_literal)

    def argument_of(self, record: Record) -> Any:
        if self.is_batched:
            return self.batch_of(record)
        if self.reads is not None:
            return self.declared_row(record)
        if self.method == "map_values":
            _, value = as_pair(record)
            return value
        return record

    def declared_row(self, record: Record) -> dict[str, Any]:
        """The declared columns of a row. One that only other rows have is None."""
        row = fields_of(record)
        self.check_reads(row)
        return {name: row.get(name) for name in self.reads or ()}

    def check_reads(self, names: Collection[str]) -> None:
        for name in self.reads or ():
            if name not in names and name not in (self.columns or ()):
                raise missing_column(name, names)

    def fields_of_batch(self) -> frozenset[str] | None:
        """The columns of a batch that the function reads, as far as that is quickly proven."""
        if self.cost is not None or not isinstance(self.call, FunctionType):
            return self.proof().fields if self.is_divisible else None

        proof = FIRST_PROOFS.get(self.call)
        if proof is None:
            proof = FIRST_PROOFS[self.call] = self.proof()
        if proof.fields is None or proof.is_literal:
            return proof.fields

        # Another function may have rebound a name since. Groups are too many to prove it for each.
        return self.proof().fields if self.is_divisible else None

    def batch_of(self, batch: Record) -> Any:
        part, columns = self.part_read(batch)
        return formatted_with(columns, part, self.format)

    def part_read(self, batch: Record) -> tuple[Record, Columns]:
        """The part of a batch that the function reads, and what is known about its columns."""
        columns = self.columns or {}
        names: Collection[str] | None = self.reads
        if names is None and self.format != "list":
            # Convert only the columns that the function reads, to save time.
            names = sorted(self.fields_of_batch() or ()) or None
        if names is None:
            return batch, columns

        columns = {name: column for name, column in columns.items() if name in names}
        if type(batch) is not list:
            self.check_reads(batch.schema.names)
            batch = batch.select([name for name in names if name in batch.schema.names])
            if self.format == "list":
                batch = [self.declared_row(row) for row in formatted(batch, "list")]
        elif self.reads is not None:
            batch = [self.declared_row(record) for record in batch]
        elif all(type(record) is dict for record in batch):
            batch = [{name: row[name] for name in names if name in row} for row in batch]
        return batch, columns


def as_pair(record: Record) -> tuple[Any, Any]:
    if not isinstance(record, (tuple, list)) or len(record) != 2:
        raise TypeError(
            f"expected a pair of a key and a value, not {shown(record)}; add .map(lambda record: "
            "(key, value))"
        )
    return record[0], record[1]


def results_of_flat_map(_: Record, value: Any) -> Any:
    if type(value) in (list, tuple):
        return value
    return iter(items_of(value))


def results_of_foreach(_: Record, value: Any) -> Records:
    if isinstance(value, (GeneratorType, AsyncGeneratorType)):
        raise UserError(
            "the function of foreach is a generator, which would never run; remove its yield"
        )
    return ()


METHODS: dict[str, ResultsOf] = {
    "map": lambda _, value: (value,),
    "filter": lambda record, value: (record,) if value else (),
    "flat_map": results_of_flat_map,
    "map_values": lambda record, value: ((record[0], value),),
    "foreach": results_of_foreach,
}
# The methods whose functions may be generators.
FLAT = ("flat_map", "map_batches", "map_groups")


def halves(batch: Record, first: int = 0) -> Iterator[tuple[Record, int]]:
    """The two halves of a batch, each with the index of its first record.

    Repeated halving isolates the records that fail.
    """
    middle = len(batch) // 2
    if not middle:
        return iter(())

    front = (batch[:middle], first)
    back = (batch[middle:], first + middle)
    return iter([front, back])
