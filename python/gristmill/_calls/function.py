"""A function with options, and what each method of a Dataset does with a function."""

from __future__ import annotations

from typing import Any, Callable, Iterator, NamedTuple

from gristmill._codec import arrow
from gristmill._codec.batches import formatted
from gristmill._codec.tables import Whole, is_table, records_of, settled
from gristmill._program.values import shown
from gristmill._task.writer import Record, Records, UserFunction


class Function(NamedTuple):
    """Plans store it, so a new field comes last, and has a default."""

    # One of `METHODS`, and for `map_batches` the format.
    method: str
    call: UserFunction
    format: str = "list"
    # For a class, the positional and the named arguments.
    arguments: tuple[tuple[Any, ...], dict[str, Any]] | None = None
    is_async: bool = False
    # Whether it runs in actors from the start.
    needs_actors: bool = False
    concurrency: int | None = None
    # Whether the user has chosen that concurrency, so that it holds for a whole cluster.
    is_bounded: bool = False
    interpreters: int | None = None
    retries: int = 0
    timeout: float | None = None
    skips: bool = False
    version: str | None = None

    @property
    def is_batched(self) -> bool:
        return self.method == "map_batches"

    @property
    def is_concurrent(self) -> bool:
        """Whether an actor calls it from an event loop. Otherwise the thread that has built it makes one call after the other."""
        return self.is_async or (self.concurrency or 0) > (self.interpreters or 1)

    def argument_of(self, record: Record) -> Any:
        return formatted(record, self.format) if self.is_batched else as_pair(record)[1] if self.method == "map_values" else record


def as_pair(record: Record) -> tuple[Any, Any]:
    if not isinstance(record, (tuple, list)) or len(record) != 2:
        raise TypeError(f"expected a pair of a key and a value, not {shown(record)}; add .map(lambda record: (key, value))")
    return record[0], record[1]


def of_batch(_: Record, made: Any) -> Records:
    made = arrow.of_arrays(made) if arrow.is_arrays(made) else made
    if isinstance(made, (dict, str, bytes)):
        raise TypeError(f"the function of map_batches must return a list of records or a table, not {shown(made)}")
    return (Whole(made),) if type(made) is list else (Whole(settled(made)),) if is_table(made) else iter(records_of(made))


# Turns a record and the function's return value into results. A tuple or a list is complete; an iterator may still raise.
METHODS: dict[str, Callable[[Record, Any], Records]] = {
    "map": lambda _, made: (made,),
    "filter": lambda record, made: (record,) if made else (),
    "flat_map": lambda _, made: made if type(made) in (list, tuple) else iter(made),
    "map_values": lambda record, made: ((record[0], made),),
    "map_batches": of_batch,
}
# The methods whose functions may be generators.
FLAT = ("flat_map", "map_batches")


def halves(batch: Record, first: int = 0) -> Iterator[tuple[Record, int]]:
    """The halves of a batch, each with the number of its first record. Halving finds the records that fail on their own."""
    half = len(batch) // 2
    return iter(((batch[:half], first), (batch[half:], first + half)) if half else ())
