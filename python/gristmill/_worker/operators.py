"""The operators of Datasets. Neighbouring ones form a chain within a task, and each writes its records to the next.

The last writes pairs to an output of the task. A variable `record` here has the record for the message of an error.
"""

from __future__ import annotations

import copy
import functools
import math
import operator
import random
from datetime import timedelta
from decimal import Decimal
from fractions import Fraction
from itertools import chain, islice, starmap
from numbers import Number
from types import CoroutineType
from typing import Any, Callable, Iterable, Iterator, NamedTuple, Sequence

from gristmill._worker.keys import check_order, compared_fields, refuse_own_equality
from gristmill._worker.ordering import first_of, greatest, least
from gristmill._worker.output import Pairs, field, is_hashable
from gristmill._worker.shuffle import Shuffle
from gristmill._worker.steps import copies
from gristmill._worker.tags import IMMUTABLE
from gristmill._worker.types import is_record, simpler
from gristmill._worker.user_warnings import warn
from gristmill._worker.values import PLAIN, shown, state

Function = Callable[..., Any]
Records = Iterable[Any]
# Maximum number of keys whose values are combined in memory, before they are passed on.
MAX_KEYS = 200_000
MISSING = object()
NUMBERS = {int, float}
ADDED = NUMBERS | {Decimal, timedelta}
AWAIT = "its result would never be awaited; give the async function itself to map, filter, flat_map, map_values or map_batches"


class Operator:
    """Has the methods of an output: `write` takes records, `hold` ends a frame, and `flush` the task."""

    # Whether it also has `write_table`, and whether the rows of such a table may be asked for later.
    takes_tables = keeps_rows = False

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


def of_ranges(_: None, bounds: Records) -> Iterator[Any]:
    return chain.from_iterable(ranges(bounds))


def ranges(bounds: Records) -> Iterator[Any]:
    """The numbers of a range are the records of the task's progress."""
    for numbers in starmap(range, bounds):
        state.left, state.task.count = iter(numbers), len(numbers)
        yield state.left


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


def keyed_values(function: Function, records: Records) -> Iterator[Any]:
    for key, value in paired(None, records):
        yield key, (function(value), value)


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


class End(NamedTuple):
    """The argument of a generator that ends a chain, and that tables pass as they are."""

    # As `End` in code/src/python/plan/route.rs.
    route: Any
    # The names for `as_row`, and those of the columns that are the key.
    columns: Sequence[str] = ()
    keys: Sequence[str] = ()
    # Whether a record must have these keys, and whether a table must give exactly its own rows later.
    needs_keys: bool = True
    keeps_rows: bool = True


def stored(_: End, records: Records) -> Iterator[Any]:
    return unkeyed(None, records)


def by_columns(end: End, records: Records) -> Iterator[Any]:
    for record in records:
        row = record if type(record) is dict else as_row(end.columns, record)
        try:
            key = tuple(map(row.__getitem__ if end.needs_keys else row.get, end.keys))
        except KeyError as error:
            advice = "in JSON, read_json(columns=[...]) gives None for a missing field"
            raise KeyError(f"a record has no column {error}, but {', '.join(map(repr, row))}; {advice}") from None
        yield key if is_hashable(key) else as_tuples(key), record


def as_tuples(key: Any) -> Any:
    """As `write` in tags.rs turns nested values into a key."""
    if isinstance(key, dict):
        return tuple((name, as_tuples(key[name])) for name in sorted(key))
    return tuple(map(as_tuples, key)) if isinstance(key, (list, tuple)) else key


def as_rows(end: End, records: Records) -> Iterator[Any]:
    columns = end.columns
    for record in records:
        yield None, record if type(record) is dict and not columns else as_row(columns, record)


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


def with_path(_: None, contents: Records) -> Iterator[Any]:
    for content in contents:
        yield {"path": state.task.name, "bytes": content}


def checked_format(is_parquet: bool, out: Any) -> Any:
    state.task.wants_parquet = is_parquet
    return out


def sampled(fraction: float, seed: int, out: Any) -> Each:
    draw = random.Random(f"{seed} {state.task.number}").random
    return Each(filtered, lambda _: draw() < fraction, out)


class Sorted(Operator):
    """Passes on the values of sorted pairs. These have kept their keys only if such a key may have an order of its own."""

    def __init__(self, descends: bool, out: Any) -> None:
        self.descends, self.last, self.out = descends, None, out
        self.takes_tables, self.keeps_rows = getattr(out, "takes_tables", False), getattr(out, "keeps_rows", False)

    def write_table(self, batch: Any) -> None:
        self.out.write_table(batch)

    def write(self, pairs: Records) -> None:
        self.out.write(self.values(pairs))

    def values(self, pairs: Records) -> Iterator[Any]:
        for key, value in pairs:
            if key is not None:
                if self.last is not None:
                    check_order(self.last, key, self.descends)
                self.last = key
            yield value


def own(value: Any) -> Any:
    """A copy for a function that may change its first argument, as `a += b` does. Other records may share the value."""
    is_fixed = type(value) in IMMUTABLE or (type(value) is tuple and IMMUTABLE.issuperset(map(type, value)))
    return value if is_fixed else next(copies(value, 2))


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
    if type(value) in ADDED:
        return value
    is_scalar = getattr(value, "shape", None) == () and getattr(getattr(value, "dtype", None), "kind", "O") in "biuf"
    value = simpler(value) if is_scalar else value
    return int(value) if type(value) is bool else value


def check_summand(value: Any) -> None:
    """`+` joins sequences, which Python's `sum` refuses to add."""
    if isinstance(value, (str, bytes)) and is_number(value):
        raise TypeError(f"sum_by_key would join text such as {shown(value)}; convert it first, as in map_values(float)")


def is_numbers(value: Any) -> bool:
    """Whether a value is a tuple whose items are added one by one."""
    return isinstance(value, tuple) and len(value) > 1 and all(isinstance(as_number(item), (Number, timedelta)) for item in value)


def added(a: tuple[Any, ...], b: tuple[Any, ...]) -> tuple[Any, ...]:
    return tuple(map(operator.add, *same_length([a, b])))


def same_length(tuples: Sequence[Any]) -> Sequence[Any]:
    if len(set(map(len, tuples))) > 1:
        raise ValueError(f"sum_by_key adds the items of tuples, but these differ in their lengths: {sorted(set(map(len, tuples)))}")
    return tuples


def is_number(text: str | bytes) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


class Fold(Pairs):
    """Like `Combine` for sums, minima and maxima, but leaves integers, floats and tuples of these to the program (fold.rs)."""

    def __init__(self, kind: str, out: Any) -> None:
        super().__init__(out.streams, isinstance(out, Shuffle))
        self.are_hashed = False
        self.head = (kind + ("S" if self.is_shuffled else "W")).encode()
        self.adds, self.others = kind == "+", Combine(operator.add if kind == "+" else least if kind == "<" else greatest, out)
        self.tuples = Combine(added, out)

    def write(self, records: Records) -> None:
        items, most = self.items, self.most
        for record in records:
            items += record if type(record) is tuple and len(record) == 2 else as_pair(record)
            if len(items) > most:
                self.send()
                most = self.most

    def send(self) -> None:
        items = self.items
        values = items[1::2]
        kinds = set(map(type, values))
        if kinds == {Decimal}:
            self.others.write(zip(items[::2], values))
            items.clear()
        elif not (kinds <= NUMBERS or (self.adds and kinds == {tuple} and are_folded(values))):
            items[:] = chain.from_iterable(self.folded(zip(items[::2], map(as_number, values) if self.adds else values)))
        super().send()

    def folded(self, pairs: Records) -> list[tuple[Any, Any]]:
        """The pairs that the program folds. The others are combined here."""
        folded: list[Any] = []
        tuples: list[Any] = []
        others: list[Any] = []
        for pair in pairs:
            if type(pair[1]) in NUMBERS:
                folded.append(pair)
            elif self.adds and is_numbers(pair[1]):
                numbers = tuple(map(as_number, pair[1]))
                (folded if are_folded([numbers]) else tuples).append((pair[0], numbers))
            else:
                others.append(pair)
        joined = [value for _, value in others if isinstance(value, (str, bytes, tuple, list))] if self.adds else []
        for value in joined:
            check_summand(value)
        for kind in set(map(type, joined)):
            warn(f"sum_by_key joins values of type {kind.__name__}; if you mean that, write reduce_by_key(operator.add)")
        self.tuples.write(tuples)
        self.others.write(others)
        return folded

    def emit(self, payload: bytes) -> None:
        self.streams.write("U", self.head, payload)

    def hold(self, length: int) -> None:
        """Numbers and keys cannot change, so they wait for a full frame."""

    def flush(self) -> None:
        self.send()
        self.tuples.send()
        self.others.flush()


def are_folded(tuples: Sequence[tuple[Any, ...]]) -> bool:
    return min(map(len, tuples)) > 1 and NUMBERS.issuperset(map(type, chain.from_iterable(tuples)))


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


class Count(Operator):
    """Writes the number of a task's records."""

    takes_tables = True
    count = 0

    def write(self, records: Records) -> None:
        self.count += sum(1 for _ in records)

    def write_table(self, batch: Any, _: bool = False) -> None:
        self.count += len(batch)

    def flush(self) -> None:
        self.out.write([self.count])
        self.out.flush()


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
    if len(values) == 1 and type(values[0]) is Decimal:
        return key, values[0]
    kinds = set(map(type, values))
    if tuple in kinds and any(map(is_numbers, values)):
        if odd := [value for value in values if not is_numbers(value)]:
            raise TypeError(f"sum_by_key cannot add {shown(odd[0])} to a tuple of numbers")
        return key, tuple(sum_group(key, items)[1] for items in zip(*same_length(values)))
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
