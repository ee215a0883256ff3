"""`Dataset`: its transformations extend a graph, and its actions run that as a job."""

from __future__ import annotations

import functools
import hashlib
import operator
import os
import random
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import (
    TYPE_CHECKING,
    Any,
    AsyncIterator,
    Callable,
    Coroutine,
    Generic,
    Iterable,
    Iterator,
    Literal,
    Mapping,
    Sequence,
    TypeVar,
    Union,
    overload,
)

from gristmill._client import display, places
from gristmill._client.arrow_results import Results
from gristmill._client.errors import Calling, without_our_frames
from gristmill._client.paths import Path, Paths, listed, located
from gristmill._client.profile import Profile
from gristmill._client.session import LOCK
from gristmill._client.stored import Stored, of_values
from gristmill._codec import arrow, keys, ordering, tables
from gristmill._codec.batches import FORMATS
from gristmill._dataset import explain
from gristmill._dataset.actions import Action
from gristmill._dataset.captures import Given
from gristmill._dataset.graph import PAIRED, UNKEYED, VALUES, Files, Flow, Step, flows_of
from gristmill._dataset.keys_method import hidden_from_dict
from gristmill._dataset.options import Options, function_of
from gristmill._dataset.result import Detached, Result
from gristmill._operators import batches, columns, combine, each, ends, groups, limits, skipped, sums
from gristmill._operators.base import Operator
from gristmill._operators.chains import Call

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T", covariant=True)
K = TypeVar("K")
U = TypeVar("U")
V = TypeVar("V")
W = TypeVar("W")
Names = Union[str, Sequence[str], None]
Tabular = Literal["pyarrow", "pandas", "polars", "numpy"]
# A class whose instances are functions, or a function whose results are awaited.
Other = Union[type, Callable[[Any], Coroutine[Any, Any, Any]], Callable[[Any], AsyncIterator[Any]]]
Codec = Literal["gzip", "zstd", "bzip2", "deflate"]


def column_names(given: Sequence[str] | None) -> list[str]:
    if isinstance(given, str):
        raise TypeError(f"columns must be a list of names, not {given!r}")
    return tables.distinct_names(() if given is None else given)


def at_least(least: int, given: int, name: str) -> int:
    if operator.index(given) < least:
        raise ValueError(f"{name} must be at least {least}, not {given}")
    return operator.index(given)


class Dataset(Generic[T]):
    """Records that are computed when an action needs them. The `read_` functions and `from_list` make one.

    Transformations return a new Dataset and run nothing. They keep the order of records, except those by key, the joins and `distinct`.
    The order of these is the same in each run over the same input, but no particular one.

    A pair is a tuple of a key and a value. After an action, `counters`, `bad_records` and `profile` describe that action.

    Examples:
        >>> def words(line):
        ...     gm.counter("lines", "read")
        ...     return line.split()
        >>> counts = gm.from_list(["to be", "or not to be"]).flat_map(words).count_by_value()
        >>> sorted(counts)
        [('be', 2), ('not', 1), ('or', 1), ('to', 2)]
        >>> counts.counters, counts.bad_records
        ({'lines:read': 2}, 0)
    """

    def __init__(self, flow: Flow) -> None:
        self._flow = flow
        self.counters: Mapping[str, int] = {}
        """The sums of `counter` in the last action, by "GROUP:NAME". Those of the caches that it has read are included."""
        self.bad_records = 0
        """The number of records that were skipped in the last action, or in the caches that it has read."""
        self.profile = Profile()
        """Where the last action has spent its time."""
        self._skipped: list[tuple[str, object]] = []

    @property
    def skipped(self) -> Dataset[dict[str, Any]]:
        """The records that the last action has skipped, as dictionaries with the "record", its "file" if known, and the "error" as text.

        Examples:
            >>> numbers = gm.from_list(["1", "two"]).map(int, on_error="skip")
            >>> numbers.collect()
            [1]
            >>> [one["record"] for one in numbers.skipped]
            ['two']
        """
        return skipped_in(self._skipped)

    def explain(self) -> None:
        """Prints the steps that an action would run. The functions of one line run together, in the same tasks.

        Examples:
            >>> gm.from_list(["a b", "b"]).flat_map(str.split).count_by_value().explain()
            step 1-count_by_value
              stored records -> flat_map split -> combine
              shuffle -> count_by_value
        """
        print(explain.explained(self._flow))

    @without_our_frames
    def check(self, limit: int = 1000, *, allow: Literal["splits"] | None = None) -> None:
        """Looks for functions that give a right result for a small input and a wrong one for a large input.

        It runs each function over a sample in several ways. This finds functions that are random, keep state or depend on their batch,
        and a `reduce_by_key` or `aggregate_by_key` that is not associative. Side effects and paid calls happen in each run.

        Args:
            limit: The sample has the first `limit` records of each input. Only mistakes that show in it are found.
            allow: With "splits", it does not report functions whose result depends on where tasks and batches begin.

        Raises:
            CheckError: Names the first function at fault, and a few records that prove it.

        Examples:
            >>> degrees = gm.from_list([("Oslo", 1), ("Lima", 19), ("Oslo", 2), ("Oslo", 6)])
            >>> degrees.reduce_by_key(max).check()
            >>> degrees.reduce_by_key(lambda a, b: (a + b) / 2).check()
            Traceback (most recent call last):
            CheckError: the function of reduce_by_key (...) is not associative
        """
        from gristmill._dataset.check import check

        if allow not in ("splits", None):
            raise ValueError(f"allow must be 'splits' or None, not {allow!r}")
        check(self._flow, at_least(1, limit, "limit"), allow == "splits")

    def __repr__(self) -> str:
        source: object = self._flow
        while isinstance(source, Flow):
            source = source.source
        return f"<Dataset from {getattr(source, 'name', 'stored records')}; take(10) computes its first records>"

    def __reduce__(self) -> str:
        raise TypeError("it is a Dataset; collect it first, or join it")

    def _then(self, operator_: Operator, given: Given | None = None) -> Dataset[Any]:
        return Dataset(Flow(self._flow, (operator_,), given))

    def _apply(self, method: str, plain: type[each.Calling], f: Any, options: Options) -> Dataset[Any]:
        given, paid = Given(f, method, True), function_of(method, f, options)
        return self._then(Call(paid) if paid else plain(f), given)

    def _reports_of(self, other: Dataset[Any]) -> None:
        self.counters, self.bad_records, self.profile, self._skipped = other.counters, other.bad_records, other.profile, other._skipped

    # Transformations.

    @overload
    def map(self, f: Callable[[T], Coroutine[Any, Any, U]], **options: Unpack[Options]) -> Dataset[U]: ...
    @overload
    def map(self, f: Callable[[T], U], **options: Unpack[Options]) -> Dataset[U]: ...
    @overload
    def map(self, f: type, **options: Unpack[Options]) -> Dataset[Any]: ...
    def map(self, f: Any, **options: Unpack[Options]) -> Dataset[Any]:
        """The result of `f` for each record.

        Args:
            f: A function, an async function, or a class whose instances are called. Such a class is built once in each of its interpreters,
                and its `close` is called at the end.
            **options: For a slow, large or flaky function: see `Options`.

        Examples:
            >>> gm.from_list([1, 2, 3]).map(lambda n: n * n).collect()
            [1, 4, 9]
            >>> class Scale:
            ...     def __init__(self, factor):
            ...         self.factor = factor
            ...     def __call__(self, n):
            ...         return n * self.factor
            >>> gm.from_list([1, 2, 3]).map(Scale, args=[10]).collect()
            [10, 20, 30]
        """
        return self._apply("map", each.Map, f, options)

    def filter(self, f: Callable[[T], object] | type, **options: Unpack[Options]) -> Dataset[T]:
        """The records for which `f` is true.

        Args:
            f: A function or a class, as for `map`.
            **options: See `Options`.

        Examples:
            >>> gm.from_list(range(6)).filter(lambda n: n % 2 == 0).collect()
            [0, 2, 4]
        """
        return self._apply("filter", each.Filter, f, options)

    @overload
    def flat_map(self, f: Callable[[T], Iterable[U]], **options: Unpack[Options]) -> Dataset[U]: ...
    @overload
    def flat_map(self, f: Other, **options: Unpack[Options]) -> Dataset[Any]: ...
    def flat_map(self, f: Any, **options: Unpack[Options]) -> Dataset[Any]:
        """All that `f` returns or yields for each record.

        Args:
            f: A function or a class, as for `map`. It returns a list or another iterable, or is a generator.
            **options: See `Options`.

        Examples:
            >>> gm.from_list(["to be", "or"]).flat_map(str.split).collect()
            ['to', 'be', 'or']
        """
        return self._apply("flat_map", each.FlatMap, f, options)

    @overload
    def map_values(
        self: Dataset[tuple[K, V]], f: Callable[[V], Coroutine[Any, Any, U]], **options: Unpack[Options]
    ) -> Dataset[tuple[K, U]]: ...
    @overload
    def map_values(self: Dataset[tuple[K, V]], f: Callable[[V], U], **options: Unpack[Options]) -> Dataset[tuple[K, U]]: ...
    @overload
    def map_values(self: Dataset[tuple[K, V]], f: type, **options: Unpack[Options]) -> Dataset[tuple[K, Any]]: ...
    def map_values(self, f: Any, **options: Unpack[Options]) -> Dataset[Any]:
        """Each pair with the result of `f` for its value.

        Args:
            f: A function or a class, as for `map`.
            **options: See `Options`.

        Examples:
            >>> gm.from_list([("ann", "Oslo"), ("bo", "Lima")]).map_values(str.upper).collect()
            [('ann', 'OSLO'), ('bo', 'LIMA')]
        """
        return self._apply("map_values", each.MapValues, f, options)

    @overload
    def map_batches(
        self, f: Callable[[list[T]], Iterable[U]], *, size: int = ..., format: Literal["list"] = ..., **options: Unpack[Options]
    ) -> Dataset[U]: ...
    @overload
    def map_batches(self, f: Callable[[Any], Any], *, size: int = ..., format: Tabular, **options: Unpack[Options]) -> Dataset[Any]: ...
    @overload
    def map_batches(self, f: Other, *, size: int = ..., format: str = ..., **options: Unpack[Options]) -> Dataset[Any]: ...
    def map_batches(self, f: Any, *, size: int = 8192, format: str = "list", **options: Unpack[Options]) -> Dataset[Any]:
        """The records that `f` returns for batches of records. The columns of a table keep their types until a function asks for rows.

        Args:
            f: A function or a class, as for `map`. It may return a batch of any format, and of another length.
            size: The records in each batch. The last batch of a task may have fewer.
            format: "list", "pyarrow" for a RecordBatch, "pandas" or "polars" for a DataFrame, or "numpy" for a dictionary of arrays.
            **options: See `Options`.

        Examples:
            >>> gm.from_list([1, 2, 3], parts=1).map_batches(lambda batch: [sum(batch)], size=2).collect()
            [3, 3]
            >>> sales = gm.from_list([{"items": 2, "price": 5}])
            >>> sales.map_batches(lambda frame: frame.assign(total=frame["items"] * frame["price"]), format="pandas").collect()
            [{'items': 2, 'price': 5, 'total': 10}]
        """
        return self._in_batches(Given(f, "map_batches", True), size, format, options)

    def _in_batches(self, given: Given, size: int, format_: str, options: Options, column: str | None = None) -> Dataset[Any]:
        paid = function_of("map_batches", given.function, options, known_format(format_), column)
        sized = batches.Batches(at_least(1, size, "size"), format_ != "list" or column is not None, format_ == "numpy")
        call = Call(paid) if paid else batches.MapBatches(given.function, format_, column)
        return Dataset(Flow(self._flow, (sized, call, batches.Unpack()), given))

    def with_column(
        self,
        name: str,
        f: Callable[[Any], Any] | type,
        *,
        format: Tabular | Literal["list"] | None = None,
        size: int | None = None,
        **options: Unpack[Options],
    ) -> Dataset[dict[str, Any]]:
        """The rows with a column that `f` computes. It comes last, or replaces the column of that name. The others keep their types.

        Args:
            name: The name of the column.
            f: A function or a class, as for `map`. It gets a row, and returns its cell.
            format: With a format of `map_batches`, `f` gets a batch instead. It returns a list, an array or a Series of that length.
            size: The rows in each such batch, by default 8192.
            **options: See `Options`.

        Examples:
            >>> sales = gm.from_list([{"items": 2, "price": 5}])
            >>> sales.with_column("total", lambda row: row["items"] * row["price"]).collect()
            [{'items': 2, 'price': 5, 'total': 10}]
            >>> sales.with_column("price", lambda batch: batch["price"] * 1.5, format="numpy").collect()
            [{'items': 2, 'price': 7.5}]
        """
        (name,), given = names_in([name], "with_column"), Given(f, "with_column", True)
        if format is not None:
            return self._in_batches(given, 8192 if size is None else size, format, options, name)
        if size is not None:
            raise TypeError('size is for a function over batches; add a format, as in format="numpy"')
        paid = function_of("with_column", f, options, column=name)
        return self._then(Call(paid) if paid else columns.WithColumn(f, name), given)

    def select(self, *names: str | Sequence[str]) -> Dataset[dict[str, Any]]:
        """The rows with only these columns, in this order. Of Parquet files that it follows directly, no others are read.

        Args:
            *names: The columns, or a list of them.

        Examples:
            >>> gm.from_list([{"item": "rye", "sold": 9, "price": 5}]).select("sold", "item").collect()
            [{'sold': 9, 'item': 'rye'}]
        """
        own, flow = names_in(names, "select"), self._flow
        if isinstance(source := flow.source, Files) and flow.is_table and not (flow.is_cached or source.settings.get("columns")):
            return Dataset(replace(flow, source=replace(source, settings={**source.settings, "columns": own})))
        return self._then(columns.Select(own))

    def drop(self, *names: str | Sequence[str], strict: bool = True) -> Dataset[dict[str, Any]]:
        """The rows without these columns.

        Args:
            *names: The columns, or a list of them.
            strict: Whether a row that lacks one of them fails the job.

        Examples:
            >>> gm.from_list([{"item": "rye", "sold": 9, "price": 5}]).drop("price").collect()
            [{'item': 'rye', 'sold': 9}]
        """
        return self._then(columns.Drop(names_in(names, "drop"), strict))

    def rename(self, names: Mapping[str, str], *, strict: bool = True) -> Dataset[dict[str, Any]]:
        """The rows with other names for some columns. These keep their positions.

        Args:
            names: The new names by the old ones.
            strict: Whether a row that lacks one of the old names fails the job.

        Examples:
            >>> gm.from_list([{"item": "rye", "sold": 9}]).rename({"item": "grain"}).collect()
            [{'grain': 'rye', 'sold': 9}]
        """
        if not isinstance(names, Mapping):
            raise TypeError(f"rename takes a dictionary such as {{'old': 'new'}}, not {names!r}")
        return self._then(columns.Rename(dict(zip(names_in(list(names), "rename"), names_in(list(names.values()), "rename"))), strict))

    def sample(self, fraction: float, seed: int | None = None) -> Dataset[T]:
        """A random share of the records.

        Args:
            fraction: The probability of each record, from 0 to 1.
            seed: The same seed and input give the same records.

        Examples:
            >>> 50 < gm.from_list(range(1000)).sample(0.1, seed=7).count() < 150
            True
        """
        if not 0 <= fraction <= 1:
            raise ValueError(f"fraction must be from 0 to 1, not {fraction}")
        return self._then(each.Sample(fraction, chosen(seed)))

    @hidden_from_dict
    def keys(self: Dataset[tuple[K, Any]]) -> Dataset[K]:
        """The key of each pair.

        Examples:
            >>> gm.from_list([("ann", 5), ("bo", 2)]).keys().collect()
            ['ann', 'bo']
        """
        return self._then(each.Item(0))

    def values(self: Dataset[tuple[Any, V]]) -> Dataset[V]:
        """The value of each pair.

        Examples:
            >>> gm.from_list([("ann", 5), ("bo", 2)]).values().collect()
            [5, 2]
        """
        return self._then(each.Item(1))

    def limit(self, n: int) -> Dataset[T]:
        """The first records, as a Dataset. Input beyond them is not read, unless it is shuffled.

        Args:
            n: The number of records.

        Examples:
            >>> gm.from_list(range(100)).limit(3).map(str).collect()
            ['0', '1', '2']
        """
        enough = Flow(self._flow, (limits.Head(at_least(0, n, "n")),), take=n)
        return Dataset(enough).repartition(1)._then(limits.Limit(n))

    def _by_key(self, name: str, before: Operator, reduce: Callable[..., Any], given: Given | None = None) -> Dataset[Any]:
        return Dataset(Flow(Step(name, (Flow(self._flow, (before,), given),), groups.Reduce(reduce))))

    def group_by_key(self: Dataset[tuple[K, V]]) -> Dataset[tuple[K, list[V]]]:
        """Each key with the list of its values, in their order.

        Above 4 MiB the values stay on disk, and each loop over them gets new copies with the changes so far. For sums and the like, `sum_by_key` and
        `reduce_by_key` shuffle less.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).group_by_key())
            [('ann', [5, 1]), ('bo', [2])]
        """
        return self._by_key("group_by_key", PAIRED, groups.group)

    def reduce_by_key(self: Dataset[tuple[K, V]], f: Callable[[V, V], V]) -> Dataset[tuple[K, V]]:
        """Each key with its values reduced to one.

        Args:
            f: Makes one value of two. It must be associative, which `check` tests.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 3)]).reduce_by_key(lambda a, b: a * b))
            [('ann', 15), ('bo', 2)]
        """
        return self._by_key("reduce_by_key", combine.Combine(f), partial(groups.reduce_group, f), Given(f, "reduce_by_key"))

    def aggregate_by_key(self: Dataset[tuple[K, V]], zero: U, add: Callable[[U, V], U], merge: Callable[[U, U], U]) -> Dataset[tuple[K, U]]:
        """Each key with its values gathered in a result of another type. Both functions may change their first argument.

        Args:
            zero: The result without values. Each task begins with a copy of it for each key.
            add: Returns a result with one more value.
            merge: Returns one result for those of two tasks.

        Examples:
            >>> amounts = gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)])
            >>> sums = amounts.aggregate_by_key((0, 0), lambda own, n: (own[0] + n, own[1] + 1), lambda a, b: (a[0] + b[0], a[1] + b[1]))
            >>> sorted(sums.map_values(lambda own: own[0] / own[1]))
            [('ann', 3.0), ('bo', 2.0)]
        """
        added = Flow(self._flow, (combine.Aggregate(zero, add),), Given(add, "aggregate_by_key"))
        return Dataset(
            Flow(
                Step("aggregate_by_key", (added,), groups.Reduce(partial(groups.reduce_group, merge))), (), Given(merge, "aggregate_by_key")
            )
        )

    def top_by_key(self: Dataset[tuple[K, V]], n: int, key: Callable[[V], Any] | None = None) -> Dataset[tuple[K, list[V]]]:
        """Each key with a list of its greatest values, in descending order.

        Args:
            n: The most values of each key.
            key: Gives what is compared for a value. By default that is the value itself.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1), ("ann", 7)]).top_by_key(2))
            [('ann', [7, 5]), ('bo', [2])]
        """
        add = combine.Aggregate([], partial(combine.with_value, at_least(0, n, "n"), key))
        best = self._by_key("top_by_key", add, partial(groups.reduce_group, partial(combine.with_best, n)), optional(key, "top_by_key"))
        return best._then(each.MapValues(partial(combine.best_values, n)))

    def sum_by_key(self: Dataset[tuple[K, V]]) -> Dataset[tuple[K, V]]:
        """Each key with the sum of its values.

        A sum of floats is rounded only once, as by `math.fsum`. Tuples of numbers are added item by item. Numbers as text are refused.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).sum_by_key())
            [('ann', 6), ('bo', 2)]
            >>> gm.from_list([("ann", (5, 1)), ("ann", (1, 1))]).sum_by_key().map_values(lambda sums: sums[0] / sums[1]).collect()
            [('ann', 3.0)]
        """
        return self._by_key("sum_by_key", sums.Fold("+"), sums.sum_group)

    def _extreme_by_key(self, name: str, sign: str, choose: Callable[[Any, Any], Any], key: Callable[[Any], Any] | None) -> Dataset[Any]:
        if key is None:
            return self._by_key(name, sums.Fold(sign), partial(groups.reduce_group, choose))
        ranked, choose = self._then(each.KeyedValues(key), Given(key, name)), partial(combine.by_first, choose)
        chosen = ranked._by_key(name, combine.Combine(choose), partial(groups.reduce_group, choose))
        return chosen._then(each.MapValues(operator.itemgetter(1)))

    def min_by_key(self: Dataset[tuple[K, V]], key: Callable[[V], Any] | None = None) -> Dataset[tuple[K, V]]:
        """Each key with the least of its values, or the first of several. A NaN wins.

        Args:
            key: Gives what is compared for a value. By default that is the value itself.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).min_by_key())
            [('ann', 1), ('bo', 2)]
        """
        return self._extreme_by_key("min_by_key", "<", ordering.least, key)

    def max_by_key(self: Dataset[tuple[K, V]], key: Callable[[V], Any] | None = None) -> Dataset[tuple[K, V]]:
        """Each key with the greatest of its values, or the first of several. A NaN wins.

        Args:
            key: Gives what is compared for a value. By default that is the value itself.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).max_by_key())
            [('ann', 5), ('bo', 2)]
            >>> gm.from_list([("ann", "rye"), ("ann", "barley")]).max_by_key(key=len).collect()
            [('ann', 'barley')]
        """
        return self._extreme_by_key("max_by_key", ">", ordering.greatest, key)

    def count_by_key(self: Dataset[tuple[K, Any]]) -> Dataset[tuple[K, int]]:
        """Each key with the number of its pairs.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).count_by_key())
            [('ann', 2), ('bo', 1)]
        """
        return self._then(each.MapValues(combine.one)).sum_by_key()

    def count_by_value(self) -> Dataset[tuple[T, int]]:
        """Pairs of each distinct record and how often it occurs.

        Examples:
            >>> sorted(gm.from_list(["b", "a", "b"]).count_by_value())
            [('a', 1), ('b', 2)]
        """
        return self._then(each.WithOne())._by_key("count_by_value", sums.Fold("+"), sums.sum_group)

    def distinct(self, key: Callable[[T], Any] | Names = None) -> Dataset[T]:
        """The records without their duplicates. Of equal records, the first is kept.

        Args:
            key: What must be equal: the result of a function, a column, or a list of columns. By default the whole record.

        Examples:
            >>> sorted(gm.from_list([3, 1, 3]).distinct())
            [1, 3]
            >>> gm.from_list([{"id": 1, "text": "first"}, {"id": 1, "text": "second"}]).distinct("id").collect()
            [{'id': 1, 'text': 'first'}]
        """
        if not (key is None or callable(key)):
            keyed_ = Flow(self._flow, (by_columns(key),))
        else:
            keyed = self._then(each.Keyed(key or keys.frozen), optional(key, "distinct"))
            if not self._flow.is_table:
                return keyed._by_key("distinct", combine.First(), groups.first_of_group)._then(VALUES)
            keyed_ = keyed._then(each.Unseen())._flow
        return Dataset(Flow(Step("distinct", (keyed_,), descends=False, keeps_first=True), (VALUES,)))

    def sort_by(self, key: Callable[[T], Any] | Names = None, *, reverse: bool | Sequence[bool] = False) -> Dataset[T]:
        """The records in order. Those with equal keys keep their order, and NaN is the greatest number.

        Args:
            key: A function, a column, or a list of columns. By default the whole record. Columns are faster than a function.
            reverse: Whether the greatest comes first. With a list of columns, it may be a list with a direction for each.

        Examples:
            >>> gm.from_list(["rye", "barley", "oats"]).sort_by(len).collect()
            ['rye', 'oats', 'barley']
            >>> gm.from_list([{"sold": 9}, {"sold": 12}]).sort_by("sold", reverse=True).collect()
            [{'sold': 12}, {'sold': 9}]
        """
        if isinstance(reverse, (list, tuple)):
            if not isinstance(key, (list, tuple)) or len(key) != len(reverse):
                raise ValueError(f"reverse={reverse!r} needs a list with a column for each direction, not {key!r}")
            return self._sorted(by_columns(key), list(map(bool, reverse)))
        if key is None or callable(key):
            return self._sorted(each.SortKeyed(key or combine.same), bool(reverse), optional(key, "sort_by"))
        return self._sorted(by_columns(key), bool(reverse))

    def _sorted(self, keyed: Operator, descends: bool | list[bool] = False, given: Given | None = None) -> Dataset[T]:
        step = Step("sort_by", (Flow(self._flow, (keyed,), given),), descends=descends)
        return Dataset(Flow(step, (each.Sorted(descends),)))

    def shuffle(self, seed: int | None = None) -> Dataset[T]:
        """All records in a random order.

        Args:
            seed: The same seed and input give the same order.

        Examples:
            >>> mixed = gm.from_list(range(100)).shuffle(seed=7).collect()
            >>> mixed == list(range(100)), sorted(mixed) == list(range(100))
            (False, True)
        """
        number = int.from_bytes(hashlib.blake2b(str(chosen(seed)).encode(), digest_size=8).digest(), "little")
        keyed = Flow(self._flow, (ends.Store({"shuffle": number}),))
        return Dataset(Flow(Step("shuffle", (keyed,), descends=False), (VALUES,)))

    def repartition(self, n: int) -> Dataset[T]:
        """The same records in parts of even size. Each part is a task for the next functions, and a file if it is written.

        Args:
            n: The number of parts.

        Examples:
            >>> gm.from_list(range(6), parts=1).repartition(2).map_batches(lambda batch: [batch]).collect()
            [[0, 1, 2], [3, 4, 5]]
        """
        return self._in_parts(n, True)

    def _in_parts(self, n: int, keeps_rows: bool) -> Dataset[T]:
        rows = Flow(self._flow, (ends.Store("rows", (), (), True, keeps_rows),))
        return Dataset(Flow(Step("repartition", (rows,), parts=at_least(1, n, "the number of parts")), (VALUES,)))

    def union(self, other: Dataset[U]) -> Dataset[T | U]:
        """The records of this Dataset, and then those of another. Duplicates stay.

        Args:
            other: The second Dataset.

        Examples:
            >>> gm.from_list([1, 2]).union(gm.from_list([2, 3])).collect()
            [1, 2, 2, 3]
        """
        return Dataset(Flow(Step("union", (self._flow, dataset(other)._flow))))

    @functools.cached_property
    def _pairs(self) -> Flow:
        """One flow for all joins, so that it is computed once."""
        return Flow(self._flow, (PAIRED,))

    def _join(self, other: Dataset[Any], how: str) -> Dataset[Any]:
        return Dataset(Flow(Step("join" if how == "inner" else f"{how}_join", (self._pairs, dataset(other)._pairs), groups.Join(how), how)))

    def join(self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]) -> Dataset[tuple[K, tuple[V, W]]]:
        """The inner join of two Datasets of pairs: `(key, (left, right))` for each combination of values with the same key.

        Unlike in SQL, `None` matches `None`. If one side has at most 64 MiB, it is held in memory and nothing is sorted.

        Args:
            other: The pairs of the right side.

        Examples:
            >>> cities = gm.from_list([("ann", "Oslo"), ("bo", "Lima")])
            >>> amounts = gm.from_list([("ann", 5), ("ann", 1), ("cy", 7)])
            >>> sorted(cities.join(amounts))
            [('ann', ('Oslo', 1)), ('ann', ('Oslo', 5))]
        """
        return self._join(other, "inner")

    def left_join(self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]) -> Dataset[tuple[K, tuple[V, W | None]]]:
        """Like `join`, and also the values of this Dataset without a match, with `None`.

        Args:
            other: The pairs of the right side.

        Examples:
            >>> sorted(gm.from_list([("ann", "Oslo"), ("bo", "Lima")]).left_join(gm.from_list([("ann", 5), ("cy", 7)])))
            [('ann', ('Oslo', 5)), ('bo', ('Lima', None))]
        """
        return self._join(other, "left")

    def right_join(self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]) -> Dataset[tuple[K, tuple[V | None, W]]]:
        """Like `join`, and also the values of the other Dataset without a match, with `None`.

        Args:
            other: The pairs of the right side.

        Examples:
            >>> sorted(gm.from_list([("ann", "Oslo"), ("bo", "Lima")]).right_join(gm.from_list([("ann", 5), ("cy", 7)])))
            [('ann', ('Oslo', 5)), ('cy', (None, 7))]
        """
        return self._join(other, "right")

    def full_join(self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]) -> Dataset[tuple[K, tuple[V | None, W | None]]]:
        """Like `join`, and also the values of both Datasets without a match, with `None`.

        Args:
            other: The pairs of the right side.

        Examples:
            >>> sorted(gm.from_list([("ann", "Oslo"), ("bo", "Lima")]).full_join(gm.from_list([("ann", 5), ("cy", 7)])))
            [('ann', ('Oslo', 5)), ('bo', ('Lima', None)), ('cy', (None, 7))]
        """
        return self._join(other, "full")

    def cache(self) -> Dataset[T]:
        """Marks this Dataset, and returns it. The first action that needs its records stores them, and later ones read them.

        The records are files in `TMPDIR`, or in a cluster's store. They are deleted when no Dataset needs them any more.

        Examples:
            >>> squares = gm.from_list(range(4)).map(lambda n: n * n).cache()
            >>> squares.sum(), squares.max()
            (14, 9)
        """
        self._flow.is_cached = not isinstance(self._flow.source, Stored)
        return self

    # Actions.

    def _action(self, given: Given | None = None) -> Action:
        return Action(places.current(flow.made_within for flow in reversed(list(flows_of(self._flow)))), given)

    def _run(self, action: Action, *sink: Operator, output: list[str] | None = None, take: int | None = None) -> Stored:
        stored = action.run(self._flow, sink, output, take)
        self.counters, self.bad_records = action.counters(), action.bad_records()
        self.profile, self._skipped = action.profile, action.skipped()
        return stored

    def _results(self, *sink: Operator, given: Given | None = None, take: int | None = None) -> Iterator[Any]:
        return self._run(self._action(given), *sink, UNKEYED, take=take).values()

    @without_our_frames
    def __iter__(self) -> Iterator[T]:
        """The records. They are computed at once, and read from disk one after the other."""
        return self._results()

    @without_our_frames
    def collect(self) -> list[T]:
        """All records as a list. To read one after the other from disk instead, loop over the Dataset.

        Examples:
            >>> gm.from_list(range(3)).collect()
            [0, 1, 2]
        """
        return list(self._results())

    @without_our_frames
    def take(self, n: int) -> list[T]:
        """The first records as a list. Input beyond them is not read, unless it is shuffled.

        Args:
            n: The number of records.

        Examples:
            >>> gm.from_list(range(100)).take(2)
            [0, 1]
        """
        return list(islice(self._results(limits.Head(at_least(0, n, "n")), take=n), n))

    @without_our_frames
    def first(self) -> T:
        """The first record.

        Raises:
            ValueError: There are no records.

        Examples:
            >>> gm.from_list(["rye", "oats"]).first()
            'rye'
        """
        return not_empty(self.take(1), "first")[0]

    @without_our_frames
    def show(self, n: int = 20) -> None:
        """Prints the first records as a table, which Jupyter draws as HTML.

        Args:
            n: The number of records.

        Examples:
            >>> gm.from_list([{"item": "rye", "sold": 9}, {"item": "wheat", "sold": 12}]).show()
            item   sold
            -----  ----
            rye    9
            wheat  12
        """
        display.show(self.take(at_least(0, n, "n") + 1), n)

    @without_our_frames
    def count(self) -> int:
        """The number of records.

        Examples:
            >>> gm.from_list(["rye", "oats"]).count()
            2
        """
        return sum(self._results(combine.Count()))

    @without_our_frames
    def reduce(self: Dataset[U], f: Callable[[U, U], U]) -> U:
        """The records reduced to one.

        Args:
            f: Makes one record of two. It must be associative.

        Raises:
            ValueError: There are no records.

        Examples:
            >>> gm.from_list([{1}, {2}, {1, 3}]).reduce(set.union)
            {1, 2, 3}
        """
        result: U = self._reduce("reduce", f, Given(f, "reduce"))
        return result

    def _reduce(self, name: str, f: Callable[[Any, Any], Any], given: Given | None, *before: Operator) -> Any:
        results = not_empty(list(self._results(*before, combine.Summary(partial(combine.reduced, f)), given=given)), name)
        with Calling():
            return functools.reduce(f, results)

    def _extreme(self, name: str, choose: Callable[[Any, Any], Any], key: Callable[[Any], Any] | Names) -> Any:
        if key is None:
            return self._reduce(name, choose, None)
        function, before = ranking(key)
        return self._reduce(name, partial(combine.by_first, choose), Given(function, name), *before, each.Keyed(function))[1]

    @without_our_frames
    def min(self, key: Callable[[T], Any] | Names = None) -> T:
        """The least record, or the first of several. A NaN wins.

        Args:
            key: As for `top`.

        Raises:
            ValueError: There are no records.

        Examples:
            >>> gm.from_list(["barley", "rye"]).min(key=len)
            'rye'
        """
        least: T = self._extreme("min", ordering.least, key)
        return least

    @without_our_frames
    def max(self, key: Callable[[T], Any] | Names = None) -> T:
        """The greatest record, or the first of several. A NaN wins.

        Args:
            key: As for `top`.

        Raises:
            ValueError: There are no records.

        Examples:
            >>> gm.from_list(["barley", "rye"]).max(key=len)
            'barley'
        """
        greatest: T = self._extreme("max", ordering.greatest, key)
        return greatest

    def _sums(self, keyed: Operator) -> dict[Any, Any]:
        totals = self._then(keyed).sum_by_key()
        found = dict(totals._results())
        self._reports_of(totals)
        return found

    @without_our_frames
    def sum(self) -> T:
        """The sum of the records, as `sum_by_key` adds them. It is 0 if there are none.

        Examples:
            >>> gm.from_list([0.1] * 10).sum()
            1.0
        """
        total: T = self._sums(UNKEYED).get(None, 0)
        return total

    @without_our_frames
    def mean(self) -> Any:
        """The sum of the records, divided by their number.

        Raises:
            ValueError: There are no records.

        Examples:
            >>> gm.from_list([1, 2, 6]).mean()
            3.0
        """
        totals = not_empty(self._sums(each.WithCount()), "mean")
        return totals["sum"] / totals["count"]

    @without_our_frames
    def top(self, n: int, key: Callable[[T], Any] | Names = None) -> list[T]:
        """A list of the greatest records, in descending order. NaN is the greatest number.

        Args:
            n: The number of records.
            key: What is compared: the result of a function, a column, or a list of columns. By default the record itself. Rows with `None`
                in such a column are left out.

        Examples:
            >>> gm.from_list([("ann", 5), ("bo", 2), ("cy", 7)]).top(2, key=lambda pair: pair[1])
            [('cy', 7), ('ann', 5)]
        """
        function, before = (None, []) if key is None else ranking(key)
        largest = partial(ordering.largest, at_least(0, n, "n"), function)
        pairs = list(self._results(*before, combine.Summary(largest), each.Map(operator.itemgetter(1)), given=optional(function, "top")))
        with Calling():
            return [record for _, record in largest([], pairs)]

    def _batches(self, columns: Sequence[str] | None, stacks: bool = False) -> Results:
        if not arrow.is_installed():
            raise ModuleNotFoundError("batches of Arrow need pyarrow; install it", name="pyarrow")
        names = column_names(columns)
        return Results(self._run(self._action(), ends.Store("stream", (), (), True, False, stacks)), names)

    @without_our_frames
    def to_arrow(self, columns: Sequence[str] | None = None) -> Any:
        """All records as a table of pyarrow, in memory.

        Args:
            columns: As for `write_parquet`.

        Examples:
            >>> gm.from_list([("rye", 9), ("wheat", 12)]).to_arrow(["item", "sold"]).to_pydict()
            {'item': ['rye', 'wheat'], 'sold': [9, 12]}
        """
        return self._batches(columns).table()

    @without_our_frames
    def to_pandas(self, columns: Sequence[str] | None = None) -> Any:
        """All records as a data frame of pandas, in memory. Integers beside `None` stay integers.

        Args:
            columns: As for `write_parquet`.

        Examples:
            >>> gm.from_list([("rye", 9), ("wheat", 12)]).to_pandas(["item", "sold"])
                item  sold
            0    rye     9
            1  wheat    12
        """
        if arrow.is_installed():
            return self._batches(columns).frame()
        names = column_names(columns)
        return tables.as_frame([tables.as_row(names, record) for record in self], names or None)

    @without_our_frames
    def iter_batches(self, size: int = 8192, *, format: Tabular | Literal["list"] = "pyarrow") -> Iterator[Any]:
        """The records in batches, as for a training loop. They are computed at once, and read from disk one batch after the other.

        Args:
            size: The records in each batch but the last.
            format: As for `map_batches`.

        Examples:
            >>> [batch["n"].tolist() for batch in gm.from_list([{"n": 1}, {"n": 2}, {"n": 3}]).iter_batches(2, format="numpy")]
            [[1, 2], [3]]
        """
        size = at_least(1, size, "size")
        if known_format(format) != "list":
            return self._batches(None, format == "numpy").batches(size, format)
        records = iter(self)
        return iter(lambda: list(islice(records, size)), [])

    @without_our_frames
    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Lets DuckDB, Polars and pyarrow read the rows of `to_arrow`, one batch after the other. Each call is an action."""
        return self._batches(None).reader().__arrow_c_stream__(requested_schema)

    def _write(
        self,
        path: Path,
        format_: str | None,
        columns: Sequence[str] | None,
        parts: int | None,
        partition_by: Names,
        schema: Any = None,
        **flags: object,
    ) -> Result:
        names, action, folder = column_names(columns), self._action(), listed(path)[0]
        by, data = column_names([partition_by] if isinstance(partition_by, str) else partition_by), self
        keeps_rows = format_ != "parquet" or schema is not None
        # With the records of a folder together, each folder gets few files.
        if by and format_:
            data, flags["partition_by"] = data._sorted(by_columns(by, names or getattr(schema, "names", ()), False, keeps_rows)), by
        elif by:
            data, flags["split_by_key"] = data._then(each.AsFolders(*by)).sort_by(operator.itemgetter(0)), True
        data = data if parts is None else data._in_parts(parts, keeps_rows)
        if schema is not None:
            data, names = data._then(batches.Cast(storable(schema), names)), []
        route = {"table": {"columns": names, "compress": flags["compress"]}}
        sink = ends.AsRows(route, names, (), True, format_ != "parquet") if format_ else each.AsLines()
        own = folder if action.place._cluster else located(folder)
        data._run(
            action,
            sink,
            output=places.flags(output=own, output_format=format_, empty_column=names or getattr(schema, "names", None), **flags),
        )
        self._reports_of(data)
        if action.job and action.place._detaches:
            return Detached(action.place, action.job)
        return Result(written(folder, format_, bool(by)), self.counters, self.bad_records, self.profile, self._skipped, action.job)

    @without_our_frames
    def write_text(
        self,
        path: Path,
        *,
        parts: int | None = None,
        partition_by: str | None = None,
        overwrite: bool = False,
        compress: Codec | None = None,
    ) -> Result:
        r"""Writes a line for each record to a new folder: for a pair its key, a tab and its value.

        Args:
            path: As for `write_parquet`.
            parts: The number of files. By default each task writes one.
            partition_by: A name. The records must then be pairs, and the values of each key go to a folder `NAME=key`.
            overwrite: Whether to replace the output of an earlier job.
            compress: The codec of the files.

        Examples:
            >>> gm.from_list([("ann", 5), ("bo", 2)]).write_text("amounts").output.collect()
            ['ann\t5', 'bo\t2']
        """
        if not isinstance(partition_by, (str, type(None))):
            raise TypeError(f"partition_by of write_text must be one name for the keys of pairs, not {partition_by!r}")
        return self._write(path, None, None, parts, partition_by, overwrite=overwrite, compress=compress)

    @without_our_frames
    def write_json(
        self,
        path: Path,
        columns: Sequence[str] | None = None,
        *,
        schema: Any = None,
        parts: int | None = None,
        partition_by: Names = None,
        overwrite: bool = False,
        compress: Codec | None = None,
    ) -> Result:
        """Writes a line of JSON for each record to a new folder.

        Args:
            path: As for `write_parquet`.
            columns: As for `write_parquet`.
            schema: As for `write_parquet`.
            parts: The number of files. By default each task writes one.
            partition_by: As for `write_parquet`.
            overwrite: Whether to replace the output of an earlier job.
            compress: The codec of the files.

        Examples:
            >>> gm.from_list([("ann", 5)]).write_json("amounts", ["user", "amount"], compress="gzip").output.collect()
            [{'user': 'ann', 'amount': 5}]
        """
        return self._write(path, "jsonl", columns, parts, partition_by, schema, overwrite=overwrite, compress=compress)

    @without_our_frames
    def write_csv(
        self,
        path: Path,
        columns: Sequence[str] | None = None,
        *,
        schema: Any = None,
        parts: int | None = None,
        partition_by: Names = None,
        overwrite: bool = False,
        compress: Codec | None = None,
        escape_formulas: bool = False,
    ) -> Result:
        """Writes a row of CSV for each record to a new folder. Each file has a header.

        Args:
            path: As for `write_parquet`.
            columns: As for `write_parquet`.
            schema: As for `write_parquet`.
            parts: The number of files. By default each task writes one.
            partition_by: As for `write_parquet`.
            overwrite: Whether to replace the output of an earlier job.
            compress: The codec of the files.
            escape_formulas: Whether to put ' before text that a spreadsheet would take for a formula.

        Examples:
            >>> result = gm.from_list([("ann", 5), ("bo", 2)]).write_csv("amounts", ["user", "amount"], parts=1)
            >>> print(open("amounts/part-00000.csv").read(), end="")
            user,amount
            ann,5
            bo,2
        """
        flags = {"overwrite": overwrite, "compress": compress, "escape_formulas": escape_formulas}
        return self._write(path, "csv", columns, parts, partition_by, schema, **flags)

    @without_our_frames
    def write_parquet(
        self,
        path: Path,
        columns: Sequence[str] | None = None,
        *,
        schema: Any = None,
        parts: int | None = None,
        partition_by: Names = None,
        overwrite: bool = False,
        compress: Codec | None = None,
    ) -> Result:
        """Writes a row of Parquet for each record to a new folder. The folder appears when it is complete.

        Args:
            path: The folder, also as the URL of a bucket.
            columns: Names the items of tuples, or chooses among the fields of dictionaries, dataclasses and named tuples. Without it, a
                pair has the columns `key` and `value`, and a single value the column `value`.
            schema: A schema of pyarrow, which chooses the columns and their types. By default the values decide.
            parts: The number of files, or the most in each folder of `partition_by`. By default each task writes one.
            partition_by: Columns whose values become folders, as in `year=2026`.
            overwrite: Whether to replace the output of an earlier job.
            compress: "zstd" or "gzip" in place of Snappy.

        Examples:
            >>> sales = gm.from_list([{"item": "rye", "year": 2025}, {"item": "oats", "year": 2026}])
            >>> result = sales.write_parquet("sales", partition_by="year")
            >>> gm.read_parquet("sales/year=2026").collect()
            [{'item': 'oats', 'year': 2026}]
        """
        return self._write(path, "parquet", columns, parts, partition_by, schema, overwrite=overwrite, compress=compress)


def known_format(format_: str) -> str:
    if format_ not in FORMATS:
        raise ValueError(f"format must be one of {', '.join(map(repr, FORMATS))}, not {format_!r}")
    return format_


def names_in(given: Sequence[Any], method: str) -> list[str]:
    """The names of columns, also from a list that is the only argument."""
    names = given[0] if len(given) == 1 and isinstance(given[0], (list, tuple)) and method != "with_column" else given
    if not (names and all(isinstance(name, str) for name in names)):
        raise TypeError(f"{method} takes the names of columns, not {list(names)!r}")
    return column_names(names)


def key_names(given: Names) -> list[str]:
    names = [given] if isinstance(given, str) else given
    if not (isinstance(names, (list, tuple)) and names and all(isinstance(name, str) for name in names)):
        raise TypeError(f"a key must be a function, the name of a column, or a list of names, not {given!r}")
    return column_names(names)


def by_columns(given: Names, columns: Sequence[str] = (), needs_keys: bool = True, keeps_rows: bool = True) -> Operator:
    return ends.ByColumns({"keys": key_names(given)}, columns, key_names(given), needs_keys, keeps_rows)


def ranking(key: Callable[[Any], Any] | Names) -> tuple[Callable[[Any], Any], list[Operator]]:
    """The function for a key, and the operators that must come before it."""
    return (key, []) if callable(key) else (operator.itemgetter(*key_names(key)), [each.Complete(key_names(key))])


def storable(schema: Any) -> Any:
    import pyarrow

    schema = pyarrow.schema(schema).remove_metadata()
    if not (tables.distinct_names(schema.names) and arrow.all_types(schema, arrow.is_storable)):
        raise ValueError(f"a schema needs columns of types that Parquet has, unlike {schema.types}")
    return schema


def chosen(seed: int | None) -> int:
    return random.SystemRandom().getrandbits(64) if seed is None else seed


def not_empty(results: U, action: str) -> U:
    if not results:
        raise ValueError(f"{action} of an empty Dataset")
    return results


def optional(function: Any, method: str) -> Given | None:
    return None if function is None else Given(function, method)


def files(kind: str, paths: Paths, format_: str | None, **settings: Any) -> Dataset[Any]:
    return Dataset(
        Flow(Files(kind, listed(paths), os.getcwd(), format_, settings), (each.Read(kind == "parquet"),), is_table=kind == "parquet")
    )


def written(folder: Path, output_format: object, is_partitioned: bool = False) -> Dataset[Any]:
    """The Dataset that reads an output."""
    kind, format_ = {"jsonl": ("json", "json"), "csv": ("csv", "csv:,"), "parquet": ("parquet", None)}.get(
        str(output_format), ("text", "lines")
    )
    return files(kind, os.path.join(os.fsdecode(folder), ""), format_, is_output=not is_partitioned)


def skipped_in(folders: Sequence[tuple[str, object]]) -> Dataset[dict[str, Any]]:
    if not folders:
        with LOCK:
            return Dataset(Flow(of_values([], 1), (VALUES,)))
    lists = Files("json", [f"{folder.rstrip('/')}/{skipped.LIST}" for folder, _ in folders], os.getcwd(), "json", owner=folders)
    return Dataset(Flow(lists, (skipped.Skipped(),)))


def dataset(given: Any) -> Dataset[Any]:
    if not isinstance(given, Dataset):
        raise TypeError(f"expected a Dataset, not {type(given).__name__}; from_list makes one")
    return given
