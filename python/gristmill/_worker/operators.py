"""The operators of Datasets. Neighbouring ones form a chain within a task, and each writes its records to the next.

The last writes pairs to an output of the task. A variable `record` here has the record for the message of an error.
"""

from __future__ import annotations

import copy
import functools
import math
import operator
import random
from fractions import Fraction
from itertools import chain, islice, starmap
from types import CoroutineType
from typing import Any, Callable, Iterable, Iterator, Sequence

from gristmill._worker.keys import check_order, compared_fields, refuse_own_equality
from gristmill._worker.ordering import first_of, greatest, least
from gristmill._worker.output import Pairs, field, is_hashable
from gristmill._worker.sharing import Shared
from gristmill._worker.shuffle import Shuffle
from gristmill._worker.steps import copies
from gristmill._worker.tables import as_arrow, is_table, records_of
from gristmill._worker.types import is_record, simpler
from gristmill._worker.values import PLAIN, shown, state
from gristmill._worker.warned import warn

Function = Callable[..., Any]
Records = Iterable[Any]
# Maximum number of keys whose values are combined in memory, before they are passed on.
MAX_KEYS = 200_000
MISSING = object()
NUMBERS = {int, float}
AWAIT = "an async function would never run; call it from a plain one, as in lambda record: asyncio.run(f(record))"


class Operator:
    """Has the methods of an output: `write` takes records, `hold` ends a frame, and `flush` the task."""

    def __init__(self, out: Any) -> None:
        self.out = out

    @property
    def n(self) -> int:
        return int(self.out.n)

    def hold(self, length: int) -> None:
        self.out.hold(length)

    def flush(self) -> None:
        self.out.flush()


class Each(Operator):
    """Passes records through one of the generators below."""

    def __init__(self, generator: Function, argument: Any, out: Any) -> None:
        self.generator, self.argument, self.out = generator, argument, out

    def write(self, records: Records) -> None:
        self.out.write(self.generator(self.argument, records))


def chained(operators: Sequence[Any], out: Any, is_first: bool) -> Any:
    """The first operator of a chain. Neighbouring generators are one stage, up to one that changes the number of records."""
    groups: list[Any] = []
    for one in operators:
        if getattr(one, "func", None) is not Each:
            groups.append(one)
        elif groups and type(groups[-1]) is list and groups[-1][-1][0] not in (filtered, flattened, of_batches, of_ranges):
            groups[-1].append(one.args)
        else:
            groups.append([one.args])
    calls = [n for n, group in enumerate(groups) if type(group) is list and any(callable(argument) for _, argument in group)]
    for n, group in reversed(list(enumerate(groups))):
        if n in calls:
            out = Shared(functools.partial(fused, group), out, is_first and n == calls[0], n + 1 == len(groups))
        else:
            out = Each(fused, group, out) if type(group) is list else group(out)
    return out


def fused(generators: Sequence[tuple[Function, Any]], records: Records) -> Records:
    for generator, argument in generators:
        records = generator(argument, records)
    return records


# Unlike Python's map and filter, a generator does not take a StopIteration of the function for the end of the records.


def mapped(function: Function, records: Records) -> Iterator[Any]:
    for record in records:
        yield function(record)


def filtered(function: Function, records: Records) -> Iterator[Any]:
    for record in records:
        if is_kept := function(record):
            if type(is_kept) is CoroutineType:
                is_kept.close()
                raise TypeError(AWAIT)
            yield record


def flattened(function: Function, records: Records) -> Iterator[Any]:
    for record in records:
        yield from function(record)


def keyed(function: Function, records: Records) -> Iterator[Any]:
    for record in records:
        yield function(record), record


def sort_keyed(function: Function, records: Records) -> Iterator[Any]:
    state.task.sorts = True
    for record in records:
        key = function(record)
        yield key if type(key) in PLAIN or is_hashable(key) else without_lists(key), record


def without_lists(key: Any) -> Any:
    return tuple(map(without_lists, key)) if isinstance(key, (list, tuple)) else key


def of_batches(function: Function, batches: Records) -> Iterator[Any]:
    for record in batches:
        made = function(record)
        if isinstance(made, (dict, str, bytes)):
            raise TypeError(f"the function of map_batches must return a list of records or a table, not {shown(made)}")
        yield from records_of(made)


def of_ranges(_: None, bounds: Records) -> Iterator[Any]:
    return chain.from_iterable(starmap(range, bounds))


def item_of(index: int, records: Records) -> Iterator[Any]:
    return map(operator.itemgetter(index), paired(None, records))


def with_count(_: None, records: Records) -> Iterator[Any]:
    for record in records:
        yield "sum", record
        yield "count", 1


def with_one(_: None, records: Records) -> Iterator[Any]:
    for record in records:
        yield record, 1


def mapped_values(function: Function, records: Records) -> Iterator[Any]:
    for record in records:
        key, value = record if type(record) is tuple and len(record) == 2 else as_pair(record)
        yield key, function(value)


def paired(_: None, records: Records) -> Iterator[Any]:
    for record in records:
        yield record if type(record) is tuple and len(record) == 2 else as_pair(record)


def as_pair(record: Any) -> tuple[Any, Any]:
    if not isinstance(record, (tuple, list)) or len(record) != 2:
        raise TypeError(f"expected a pair of a key and a value, not {shown(record)}; add .map(lambda record: (key, value))")
    return record[0], record[1]


def values_of(_: None, pairs: Records) -> Iterator[Any]:
    return map(operator.itemgetter(1), pairs)


def unkeyed(_: None, records: Records) -> Iterator[Any]:
    for record in records:
        yield None, record


def as_lines(_: None, records: Records) -> Iterator[Any]:
    """Pairs that become the lines of a text: with a tab for a pair."""
    for record in records:
        is_pair = type(record) is tuple and len(record) == 2
        # A line of a job leaves None out, with its tab.
        yield tuple("" if field is None else field for field in record) if is_pair else (None, record)


def as_folders(column: str, records: Records) -> Iterator[Any]:
    """Pairs whose keys name the folders of their lines."""
    for record in paired(None, records):
        key, line = "__HIVE_DEFAULT_PARTITION__" if record[0] is None else field(record[0]), field(record[1])
        if not {"/", "\t", "\n", "\r"}.isdisjoint(key) or "\n" in line:
            raise ValueError("with partition_by, a key cannot have slashes, tabs or line ends, and a value no line feed; use write_json")
        yield f"{column}={key}", line


def partition_of(columns: Sequence[str], by: Sequence[str], record: Any) -> str:
    row = as_row(columns, record)
    return str([row.get(name) for name in by])


def as_rows(columns: Sequence[str] | None, records: Records) -> Iterator[Any]:
    for record in records:
        yield None, as_row(columns, record)


def as_row(columns: Sequence[str] | None, record: Any) -> Any:
    if type(record) is dict or is_record(record):
        fields = record if type(record) is dict else simpler(record)
        return {name: fields[name] for name in columns} if columns else fields
    cells = record if isinstance(record, tuple) or (isinstance(record, list) and len(columns or ()) > 1) else (record,)
    names = columns or (("key", "value") if len(cells) == 2 else ("value",))
    if len(cells) != len(names):
        raise ValueError(f"a record has {len(cells)} fields for the columns {list(names)}; name each of them in columns=[...]")
    return dict(zip(names, cells))


def frozen(record: Any) -> Any:
    """A key that is equal for equal records, also if these have dictionaries, lists or sets."""
    if type(record) in PLAIN:
        return record
    is_taken_apart = isinstance(record, (dict, list, tuple, set)) or hasattr(type(record), "__dataclass_fields__")
    if is_taken_apart and type(record).__module__ not in ("builtins", "collections"):
        refuse_own_equality(type(record))
    if isinstance(record, dict):
        return b"\0dict", frozenset((name, frozen(value)) for name, value in record.items())
    if isinstance(record, (list, tuple)):
        items = tuple(map(frozen, record))
        return (b"\0list", items) if isinstance(record, list) else items
    if hasattr(type(record), "__dataclass_fields__"):
        return b"\0" + type(record).__qualname__.encode(), tuple(map(frozen, compared_fields(record)))
    return frozenset(record) if isinstance(record, set) else bytes(record) if isinstance(record, bytearray) else record


def checked_format(is_parquet: bool, out: Any) -> Any:
    state.task.wants_parquet = is_parquet
    return out


def sampled(fraction: float, seed: int, out: Any) -> Each:
    draw = random.Random(f"{seed} {state.task.number}").random
    return Each(filtered, lambda _: draw() < fraction, out)


def shuffled(seed: int, out: Any) -> Each:
    draw = random.Random(f"shuffle {seed} {state.task.number}").random
    return Each(keyed, lambda _: draw(), out)


class Sorted(Operator):
    """Passes on the values of sorted pairs. These have kept their keys only if such a key may have an order of its own."""

    def __init__(self, descends: bool, out: Any) -> None:
        self.descends, self.last, self.out = descends, None, out

    def write(self, pairs: Records) -> None:
        self.out.write(self.values(pairs))

    def values(self, pairs: Records) -> Iterator[Any]:
        for key, value in pairs:
            if key is not None:
                if self.last is not None:
                    check_order(self.last, key, self.descends)
                self.last = key
            yield value


class Batches(Operator):
    """Writes lists of `size` records, or batches of pyarrow, each as one record."""

    def __init__(self, size: int, takes_arrow: bool, out: Any) -> None:
        self.size, self.takes_arrow, self.out = size, takes_arrow, out
        self.batch: list[Any] = []

    def write(self, records: Records) -> None:
        if is_table(records):
            whole: Any = records
            for start in range(0, len(whole), self.size):
                self.call(whole.slice(start, self.size))
            return
        records = iter(records)
        while True:
            self.batch.extend(islice(records, self.size - len(self.batch)))
            if len(self.batch) < self.size:
                return
            self.send()

    def send(self) -> None:
        batch, self.batch = self.batch, []
        self.call(as_arrow(batch) if self.takes_arrow else batch)

    def call(self, batch: Any) -> None:
        task = state.task
        name, task.name = task.name, "" if task.has_files else task.name
        self.out.write([batch])
        # The function may use the same objects for its next batch.
        self.out.hold(0)
        task.name = name

    def flush(self) -> None:
        if self.batch:
            self.send()
        self.out.flush()


def own(value: Any) -> Any:
    """A copy for a function that may change its first argument, as `a += b` does. Other records may share the value."""
    return value if type(value) is tuple and set(map(type, value)) <= PLAIN else next(copies(value, 2))


class Combine(Operator):
    """Reduces the values of each key within a task, before the shuffle."""

    def __init__(self, function: Function, out: Any) -> None:
        self.function, self.out = function, out
        # The values of the keys that have had one, and the results of those with more.
        self.firsts: dict[Any, Any] = {}
        self.values: dict[Any, Any] = {}

    def write(self, records: Records) -> None:
        function, firsts, values = self.function, self.firsts, self.values
        for record in records:
            key, value = record if type(record) is tuple and len(record) == 2 else as_pair(record)
            before = values.get(key, MISSING)
            if before is not MISSING:
                values[key] = function(before, value)
            elif key in firsts:
                values[key] = function(own(firsts.pop(key)), value)
            else:
                firsts[key] = value
                if len(firsts) + len(values) > MAX_KEYS:
                    self.send()

    def send(self) -> None:
        for pairs in (self.values, self.firsts):
            self.out.write(pairs.items())
            pairs.clear()

    def flush(self) -> None:
        self.send()
        self.out.flush()


class Aggregate(Combine):
    """Adds the values of each key to a copy of `zero` within a task, before the shuffle."""

    def __init__(self, zero: Any, function: Function, out: Any) -> None:
        super().__init__(function, out)
        self.zero = zero

    def write(self, records: Records) -> None:
        function, values = self.function, self.values
        for record in records:
            key, value = record if type(record) is tuple and len(record) == 2 else as_pair(record)
            before = values.get(key, MISSING)
            values[key] = function(copy.deepcopy(self.zero) if before is MISSING else before, value)
            if len(values) > MAX_KEYS:
                self.send()


def with_value(n: int, key: Function | None, best: list[Any], value: Any) -> list[Any]:
    return with_best(n, best, [(key(value) if key else value, value)])


def with_best(n: int, best: list[Any], more: list[Any]) -> list[Any]:
    """Pairs of a key and a value, among which are the n best of both lists."""
    best += more
    return first_of(n, best) if len(best) > 2 * n + 8 else best


def best_values(n: int, best: list[Any]) -> list[Any]:
    return [value for _, value in first_of(n, best)]


def as_number(value: Any) -> Any:
    """Truth values and the scalars of NumPy as Python's numbers: their own sums saturate, wrap or round."""
    is_scalar = getattr(value, "shape", None) == () and getattr(getattr(value, "dtype", None), "kind", "O") in "biuf"
    value = simpler(value) if is_scalar else value
    return int(value) if type(value) is bool else value


def check_summand(value: Any) -> None:
    """`+` joins sequences, which Python's `sum` refuses to add."""
    if isinstance(value, tuple) and len(value) > 1 and all(isinstance(item, (int, float)) for item in value):
        advice = "to add their items, write reduce_by_key(lambda a, b: tuple(x + y for x, y in zip(a, b)))"
        raise TypeError(f"sum_by_key would join tuples such as {shown(value)}; {advice}")
    if isinstance(value, (str, bytes)) and is_number(value):
        raise TypeError(f"sum_by_key would join text such as {shown(value)}; convert it first, as in map_values(float)")


def is_number(text: str | bytes) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


class Fold(Pairs):
    """Like `Combine` for sums, minima and maxima, but leaves integers and floats to the program (fold.rs)."""

    def __init__(self, kind: str, out: Any) -> None:
        super().__init__(out.streams, isinstance(out, Shuffle))
        self.are_hashed = False
        self.head = (kind + ("S" if self.is_shuffled else "W")).encode()
        self.adds, self.others = kind == "+", Combine(operator.add if kind == "+" else least if kind == "<" else greatest, out)

    def write(self, records: Records) -> None:
        items, most = self.items, self.most
        for record in records:
            items += record if type(record) is tuple and len(record) == 2 else as_pair(record)
            if len(items) > most:
                self.send()
                most = self.most

    def send(self) -> None:
        items = self.items
        if not set(map(type, items[1::2])) <= NUMBERS:
            pairs = list(zip(items[::2], map(as_number, items[1::2]) if self.adds else items[1::2]))
            items[:] = chain.from_iterable(pair for pair in pairs if type(pair[1]) in NUMBERS)
            others = [pair for pair in pairs if type(pair[1]) not in NUMBERS]
            joined = [value for _, value in others if isinstance(value, (str, bytes, tuple, list))] if self.adds else []
            for value in joined:
                check_summand(value)
            for kind in set(map(type, joined)):
                warn(f"sum_by_key joins values of type {kind.__name__}; if you mean that, write reduce_by_key(operator.add)")
            self.others.write(others)
        super().send()

    def emit(self, payload: bytes) -> None:
        self.streams.write("U", self.head, payload)

    def hold(self, length: int) -> None:
        """Numbers and keys cannot change, so they wait for a full frame."""

    def flush(self) -> None:
        self.send()
        self.others.flush()


class Summary(Operator):
    """Writes one record for a task with records: the state that `step(state, records)` has left, from an empty list."""

    def __init__(self, step: Function, out: Any) -> None:
        self.step, self.out = step, out
        self.state: list[Any] = []

    def write(self, records: Records) -> None:
        self.state = self.step(self.state, records)

    def flush(self) -> None:
        self.out.write(self.state)
        self.out.flush()


def counted(before: list[int], records: Records) -> list[int]:
    return [sum(before) + sum(1 for _ in records)]


def reduced(function: Function, before: list[Any], records: Records) -> list[Any]:
    value = before[0] if before else MISSING
    for record in records:
        value = own(record) if value is MISSING else function(value, record)
    return [] if value is MISSING else [value]


class Head(Operator):
    """Passes on the first n records of a task, or fewer if earlier tasks have had some."""

    def __init__(self, n: int, out: Any) -> None:
        self.out = out
        if state.task.room is None:
            state.task.room = n

    def write(self, records: Records) -> None:
        self.out.write(state.task.taken(list(islice(records, state.task.room))))


class Limit(Operator):
    """Passes on the first n records."""

    def __init__(self, n: int, out: Any) -> None:
        self.room, self.out = n, out

    def write(self, records: Records) -> None:
        taken = list(islice(records, self.room))
        self.room -= len(taken)
        self.out.write(taken)


def by_first(choose: Function, a: tuple[Any, Any], b: tuple[Any, Any]) -> tuple[Any, Any]:
    return a if choose(a[0], b[0]) is a[0] else b


def same(record: Any) -> Any:
    return record


def first(one: Any, other: Any) -> Any:
    return one


def one(_: Any) -> int:
    return 1


# The reduce functions of steps. They give pairs.


def group(key: Any, values: Sequence[Any]) -> tuple[Any, Any]:
    return key, values


def first_of_group(key: Any, values: Sequence[Any]) -> tuple[None, Any]:
    return None, values[0]


def reduce_group(function: Function, key: Any, values: Sequence[Any]) -> tuple[Any, Any]:
    return key, functools.reduce(function, values)


def sum_group(key: Any, values: Sequence[Any]) -> tuple[Any, Any]:
    kinds = set(map(type, values))
    if not kinds <= NUMBERS:
        return key, functools.reduce(operator.add, values)
    if float not in kinds:
        return key, sum(values)
    # The partial sums are exact, so this is the nearest float to the true sum, in any order of the values.
    try:
        are_floats = int not in kinds or max(map(abs, values)) <= 2**53
        return key, math.fsum(values) if are_floats else extreme_sum(values)
    except (OverflowError, ValueError):
        return key, extreme_sum(values)


def extreme_sum(values: Sequence[Any]) -> float:
    """The sum of numbers with infinities, NaN or integers that no float holds, or with partial sums beyond the range of floats."""
    special = [x for x in values if type(x) is float and not math.isfinite(x)]
    total = sum(special or map(Fraction, values))
    try:
        return float(total)
    except OverflowError:
        return math.inf if total > 0 else -math.inf
