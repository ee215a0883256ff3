"""The functions of random programs: they count, nap and fail by their record. Workers import this module."""

from __future__ import annotations

import time
import types
from typing import Any, Callable, Iterator, NamedTuple

import gristmill as gm
from operations import alone, swapped, twice, weight, weight_of

METHODS: dict[str, Callable[[Any], Any]] = {
    "map": swapped,
    "filter": lambda pair: weight_of(pair) % 3,
    "flat_map": twice,
    "map_values": alone,
    "map_batches": swapped,
}


class Function(NamedTuple):
    method: str
    # "plain", "generator", "class", "async", or "awaitable" for a plain function that returns a coroutine.
    style: str = "plain"
    options: tuple[tuple[str, Any], ...] = ()
    naps: bool = False
    # It fails at one in this many values, or never with 0.
    fails: int = 0
    # Whether it changes a list before it fails. Its records must then be its own.
    changes: bool = False

    def fails_at(self, value: Any) -> bool:
        return bool(self.fails) and weight(value) % self.fails == 1

    def of_record(self, name: str, record: Any) -> Any:
        value = record if self.method == "map_values" else record[1]
        gm.counter("calls", name)
        time.sleep(self.naps and (0.0005, 0.0005, 0.002, 0.008)[weight(value) % 4])
        if self.fails_at(value):
            # Neither the next attempt nor the list of skipped records may see this.
            if type(value) is list and self.changes:
                value.append("changed")
            raise ValueError(name)
        return METHODS[self.method](record)

    def built(self, name: str) -> Any:
        def plain(given: Any) -> Any:
            return [self.of_record(name, record) for record in given] if self.method == "map_batches" else self.of_record(name, given)

        def generator(given: Any) -> Iterator[Any]:
            if self.method == "flat_map":
                yield from twice(given)[:1]
            # What it has yielded must be taken back if it fails only now.
            yield from plain(given)[self.method == "flat_map" :]

        async def waiting(given: Any) -> Any:
            # Calls end in another order than they begin.
            for _ in range(1 + weight(given) % 4):
                await give_way()
            return plain(given)

        class Model:
            def __call__(self, given: Any) -> Any:
                return plain(given)

        return {"generator": generator, "class": Model, "async": waiting, "awaitable": lambda given: waiting(given)}.get(self.style, plain)


@types.coroutine
def give_way() -> Iterator[None]:
    yield
