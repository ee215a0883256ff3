"""A user function with its options, and how each Dataset method turns the function's return value
into results.
"""

from __future__ import annotations

import functools
from types import AsyncGeneratorType, GeneratorType
from typing import Any, Callable, Iterator, NamedTuple

from gristmill._codec.batches import formatted
from gristmill._codec.results import results_of_batch, results_of_group
from gristmill._codec.tables import fields_of, items_of
from gristmill._script.failures import UserError
from gristmill._script.subscripts import fields_read
from gristmill._script.values import shown
from gristmill._task.writer import Record, Records, UserFunction

# Turns a record and the function's return value into results. A tuple or a list is complete; an
# iterator may still raise.
ResultsOf = Callable[[Record, Any], Records]


class Function(NamedTuple):
    """A user function with its options.

    Plans store this tuple, so a new field must come last and have a default.
    """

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

    @property
    def is_batched(self) -> bool:
        return self.method in ("map_batches", "map_groups")

    @property
    def is_divisible(self) -> bool:
        """Whether a failed batch is split in half and retried."""
        return self.method == "map_batches"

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
        if self.method == "map_groups":
            return functools.partial(results_of_group, self.format)
        if self.is_batched:
            return functools.partial(results_of_batch, self.format, self.column)
        if self.column is None:
            return METHODS[self.method]

        def with_column(record: Record, value: Any) -> Records:
            row = {**fields_of(record), self.column: value}
            return (row,)

        return with_column

    def argument_of(self, record: Record) -> Any:
        if self.method == "map_values":
            _, value = as_pair(record)
            return value
        if not self.is_batched:
            return record

        # Convert only the columns that the function reads, to save time.
        if type(record) is not list and self.format != "list":
            reads = fields_read(self.call)
            if reads:
                names = [name for name in record.schema.names if name in reads]
                return formatted(record.select(names), self.format)
        return formatted(record, self.format)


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
