"""Dataset operators that process one record at a time. Error messages read the record from the
local variable `record`.

They are generators, because Python's `map` and `filter` would mistake a function's StopIteration
for the end of the records.
"""

from __future__ import annotations

import operator
import random
from itertools import chain, compress, count, starmap
from types import GeneratorType
from typing import Any, Iterable, Iterator, Sequence

from gristmill._calls.awaiting import READY, awaited
from gristmill._calls.function import as_pair
from gristmill._codec.flat_results import COLLECTIONS, RECORD_TYPES, items_of, records_in
from gristmill._codec.keys import check_order, is_hashable
from gristmill._operators.base import Beginning, Each, Operator, fields_needed
from gristmill._operators.row_loop import call_on_rows, filter_rows
from gristmill._script.subscripts import Proof, proof_of
from gristmill._script.values import PLAIN
from gristmill._task.engine import EngineOperator
from gristmill._task.output import field
from gristmill._task.selections import Selection
from gristmill._task.views import View
from gristmill._task.writer import Record, Records, UserFunction

# Maximum number of keys that `Unseen` remembers.
MAX_SEEN = 200_000
# The characters that the name of a partition's folder cannot have.
SEPARATORS = frozenset("/\t\n\r")


class Read(Beginning):
    """Passes on the records of input files.

    If `is_parquet` is set, the files must be Parquet. Otherwise they must not be.
    """

    takes = "records"

    def __init__(self, is_parquet: bool, is_json: bool = False) -> None:
        self.is_parquet = is_parquet
        self.gives_tables = is_parquet
        self.gives_json = is_json

    def apply(self, records: Records) -> Records:
        return records


class Values(Beginning):
    gives_tables = True

    def apply(self, pairs: Records) -> Records:
        return map(operator.itemgetter(1), pairs)


class Sorted(Beginning):
    """Forwards the values of sorted pairs.

    A pair still has its key only if the key's class may define `__lt__`. Such keys are checked to
    be in the order that it defines.
    """

    gives_tables = True

    def __init__(self, descends: bool | list[bool]) -> None:
        self.descends = descends
        self.last = None

    def apply(self, pairs: Records) -> Iterator[Record]:
        for key, value in pairs:
            if key is not None:
                if self.last is not None:
                    check_order(self.last, key, self.descends)
                self.last = key
            yield value


class Calling(Each):
    may_share_results = True

    def __init__(self, function: UserFunction) -> None:
        self.function = function
        self.functions = (function,)


class RowOperator(Calling):
    """Base class of operators that call a function but output their input records, possibly with an
    added key or column.
    """

    takes_views = True
    calls = True

    def proof(self, others: Sequence[object] = ()) -> Proof:
        return proof_of(self.function, others=others)

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        reads = fields_needed(self.proof(), is_cautious)
        if later is None or reads is None:
            return None
        return later | reads


class Mapping(Calling):
    maps_rows = True

    def proof(self, others: Sequence[object] = ()) -> Proof:
        return proof_of(self.function, others=others)

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        return fields_needed(self.proof(), is_cautious)


class Map(Mapping):
    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        ready = READY
        for record in records:
            result = function(record)
            yield result if type(result) in ready else awaited(result)


class Filter(RowOperator):
    resizes = True
    may_share_results = False
    takes_selections = True

    def apply_to_selections(self, selections: Iterable[Selection]) -> Iterable[Selection]:
        return filter_rows(self, selections, self.function)

    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        ready = READY
        for record in records:
            is_kept = function(record)
            if not is_kept:
                continue
            if type(is_kept) in ready or awaited(is_kept):
                yield record


class FlatMap(Mapping):
    resizes = True

    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        collections = COLLECTIONS
        record_types = RECORD_TYPES
        for record in records:
            result = function(record)
            if type(result) in collections:
                yield from result
            elif type(result) is GeneratorType:
                for item in result:
                    if type(item) in record_types:
                        yield item
                    else:
                        yield from records_in(item)
            elif type(result) in READY:
                yield from items_of(result)
            else:
                yield from items_of(awaited(result, is_flat=True))


class MapValues(Calling):
    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        ready = READY
        for record in records:
            if type(record) is tuple and len(record) == 2:
                key, value = record
            else:
                key, value = as_pair(record)

            result = function(value)
            if type(result) not in ready:
                result = awaited(result)
            yield key, result


class Keyed(RowOperator):
    takes_selections = True

    def apply_to_selections(self, selections: Iterable[Selection]) -> Iterator[Selection]:
        for selection, keys in call_on_rows(self, selections, self.function, self.settled):
            yield selection.with_keys(keys)

    def settled(self, key: Any) -> Any:
        return key

    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        for record in records:
            yield function(record), record


class Unseen(Operator):
    """Drops pairs whose key this task has already seen.

    Wraps each key in a tuple, because the key None marks an empty batch.
    """

    takes_views = True
    calls = True

    def begin(self) -> None:
        self.seen: set[Any] = set()

    def write(self, pairs: Records) -> None:
        self.out.write(self.apply(pairs))

    def apply(self, pairs: Records) -> Iterator[Record]:
        seen = self.seen
        for key, record in pairs:
            if key not in seen:
                if len(seen) == MAX_SEEN:
                    seen.clear()
                seen.add(key)
                yield (key,), record


class Complete(Each):
    """Drops the rows that have None in any of these columns."""

    resizes = True

    def __init__(self, names: list[str]) -> None:
        self.names = names

    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            if None not in [record[name] for name in self.names]:
                yield record


class SortKeyed(Keyed):
    sorts = True

    def settled(self, key: Any) -> Any:
        return key if is_hashable(key) else without_lists(key)

    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        for record in records:
            key = function(record)
            yield key if type(key) in PLAIN else self.settled(key), record


def without_lists(key: Any) -> Any:
    if isinstance(key, (list, tuple)):
        return tuple(map(without_lists, key))
    return key


class KeyedValues(Calling):
    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        for record in records:
            key, value = as_pair(record)
            yield key, (function(value), value)


class Ranges(Each):
    """Expands ranges into their numbers. The task's progress counts the numbers."""

    resizes = True

    def apply(self, bounds: Records) -> Records:
        ranges = starmap(range, bounds)
        return chain.from_iterable(map(self.tracked, ranges))

    def tracked(self, numbers: range) -> Records:
        position = self.task.position
        position.count = 0
        position.originals = None
        return position.track(numbers)


class Paired(Each):
    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            if type(record) is tuple and len(record) == 2:
                yield record
            else:
                yield as_pair(record)


class Item(Paired):
    def __init__(self, index: int) -> None:
        self.index = index

    def apply(self, records: Records) -> Iterator[Record]:
        pairs = super().apply(records)
        return map(operator.itemgetter(self.index), pairs)


class WithOne(Each):
    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            yield record, 1


class WithPath(Each):
    needs_file = True

    def apply(self, contents: Records) -> Iterator[Record]:
        for content in contents:
            yield {"path": self.task.scope.file, "bytes": content}


class Unkeyed(Each):
    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            yield None, record


class AsLines(Each):
    """Converts records to pairs for text output.

    A record that is already a pair is written as key, tab and value.
    """

    def apply(self, records: Records) -> Iterator[Record]:
        for record in records:
            if type(record) is tuple and len(record) == 2:
                # The line writer would omit a None field and its tab, so use "" instead.
                yield tuple("" if item is None else item for item in record)
            else:
                yield None, record


class AsFolders(Each):
    """Converts pairs to (folder name, line), for `write_text` with `partition_by`."""

    def __init__(self, column: str) -> None:
        self.column = column

    def apply(self, records: Records) -> Iterator[Record]:
        for record in map(as_pair, records):
            key, value = record
            folder = "__HIVE_DEFAULT_PARTITION__" if key is None else field(key)
            line = field(value)
            is_valid_folder = SEPARATORS.isdisjoint(folder)
            if not is_valid_folder or "\n" in line:
                raise ValueError(
                    "with partition_by, a key cannot have slashes, tabs or line ends, "
                    "and a value cannot have line feeds; use write_json"
                )
            yield f"{self.column}={folder}", line


class Sample(Operator):
    uses_random_numbers = True
    depends_on_task_boundaries = True
    takes_views = True
    label = "sample"

    def __init__(self, fraction: float, seed: int) -> None:
        self.fraction = fraction
        self.seed = seed

    def begin(self) -> None:
        generator = random.Random(f"{self.seed} {self.task.description.number}")
        self.draw = generator.random

    def in_engine(self) -> EngineOperator:
        return {"sample": {"fraction": float(self.fraction), "seed": f"{self.seed}"}}

    def skip(self, rows: int) -> None:
        for _ in range(rows):
            self.draw()

    def write(self, records: Records) -> None:
        draw = self.draw
        fraction = self.fraction
        self.out.write(record for record in records if draw() < fraction)

    def write_view(self, view: View) -> None:
        draw = self.draw
        fraction = self.fraction
        kept = [n for n in range(len(view)) if draw() < fraction]
        self.out.write_view(view.with_rows(kept))


class Shard(Operator):
    """Passes on every nth record.

    The count starts at the task's number, so that small tasks do not all go to one shard.
    """

    uses_random_numbers = True
    depends_on_task_boundaries = True
    takes_views = True
    label = "shard"

    def __init__(self, n: int, index: int) -> None:
        self.n = n
        self.index = index

    def begin(self) -> None:
        numbers = count(self.task.description.number)
        self.turns = (number % self.n == self.index for number in numbers)

    def write(self, records: Records) -> None:
        self.out.write(compress(records, self.turns))

    def write_view(self, view: View) -> None:
        row_numbers = range(len(view))
        kept = list(compress(row_numbers, self.turns))
        self.out.write_view(view.with_rows(kept))
