"""`Dataset`, whose transformations extend a graph.

Its base classes define the actions, which run the graph as a job.
"""

from __future__ import annotations

import functools
import hashlib
import operator
import os
from dataclasses import replace
from functools import partial
from typing import (
    TYPE_CHECKING,
    Any,
    AsyncIterator,
    Callable,
    Coroutine,
    Generic,
    Iterable,
    Literal,
    Mapping,
    Protocol,
    Sequence,
    TypeVar,
    Union,
    overload,
)

from gristmill._client import argument_types, hints, spellings
from gristmill._client.paths import Paths, listed
from gristmill._client.session import LOCK
from gristmill._client.stored import of_values
from gristmill._client.user_tracebacks import without_our_frames
from gristmill._dataset import reprs
from gristmill._dataset.actions import Actions
from gristmill._dataset.arguments import (
    Names,
    Tabular,
    at_least,
    key_names,
    names_in,
    optional_capture,
    seed_or_random,
)
from gristmill._dataset.base import T
from gristmill._dataset.cast_types import cast_of
from gristmill._dataset.iteration import Iteration
from gristmill._dataset.joins import (
    How,
    JoinOptions,
    by_name,
    known_how,
    names_columns,
    takes_join_options,
)
from gristmill._dataset.keys_method import hidden_from_dict
from gristmill._dataset.known_columns import known_columns
from gristmill._dataset.options import Options, call_of, takes_options
from gristmill._dataset.splits import parts_of
from gristmill._dataset.totals import Wanted, aggregate_of, described, statistics_of
from gristmill._dataset.writers import Writers
from gristmill._operators import (
    batches,
    choosing,
    combine,
    each,
    groups,
    ordering,
    skipped,
    sums,
)
from gristmill._operators.base import Operator
from gristmill._operators.restoring import WithoutArrays
from gristmill._plan import explain, nodes
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import PAIRED, UNKEYED, Files
from gristmill._plan.nodes import Node

if TYPE_CHECKING:
    from typing_extensions import Unpack

K = TypeVar("K")
U = TypeVar("U")
V = TypeVar("V")
W = TypeVar("W")
In = TypeVar("In", contravariant=True)
Out = TypeVar("Out", covariant=True)

# The column that holds the results of a key function until `agg` has grouped the rows.
COMPUTED_KEY = "gristmill:key"


class Instance(Protocol[In, Out]):
    """An instance of a class that is built once, and then called."""

    def __call__(self, argument: In, /) -> Out: ...


# The other kinds of callables: a class whose instances are called, an async function, or an async
# generator.
Other = Union[type, Callable[[Any], Coroutine[Any, Any, Any]], Callable[[Any], AsyncIterator[Any]]]


class Dataset(Actions[T], Iteration[T], Writers[T]):
    """Records that are computed when an action needs them. The `read_` functions and `from_list`
    create one.

    Transformations return a new Dataset and run nothing. They preserve the order of records, except
    for those by key, the joins and `distinct`. These produce an unspecified order that is the same
    in each run over the same input.

    A pair is a tuple of a key and a value. After an action, `counters`, `bad_records` and `profile`
    describe that action. Printing a Dataset shows the columns that are known without a call.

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

    @property
    def skipped(self) -> Dataset[dict[str, Any]]:
        """The records that the last action has skipped, as dictionaries with the "record", its
        "file" if known, and the "error" as text.

        Examples:
            >>> numbers = gm.from_list(["1", "two"]).map(int, on_error="skip")
            >>> numbers.collect()
            [1]
            >>> [entry["record"] for entry in numbers.skipped]
            ['two']
        """
        return skipped_in(self._skipped)

    @without_our_frames
    def explain(self) -> None:
        """Prints the steps that an action would run. The functions of one line run together, in the
        same tasks.

        Examples:
            >>> gm.from_list(["a b", "b"]).flat_map(str.split).count_by_value().explain()
            step 1-count_by_value
              stored records -> flat_map split -> combine
              shuffle -> count_by_value
        """
        print(explain.explained(self._node))

    @without_our_frames
    def check(self, limit: int = 1000, *, allow: Literal["splits"] | None = None) -> None:
        """Looks for functions that give a right result for a small input and a wrong one for a
        large input.

        It runs each function over a sample in several ways. This finds functions that are random,
        keep state or depend on their batch, and a `reduce_by_key` or `aggregate_by_key` that is not
        associative. Side effects and paid calls happen in each run.

        Args:
            limit: The sample has the first `limit` records of each input. Only mistakes that show
                in it are found.
            allow: With "splits", it does not report functions whose result depends on where tasks
                and batches begin.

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
        check(self._node, at_least(1, limit, "limit"), allows_splits=allow == "splits")

    def __repr__(self) -> str:
        return reprs.dataset_text(known_columns(self._node))

    def _repr_html_(self) -> str:
        return reprs.dataset_html(known_columns(self._node))

    @without_our_frames
    def __reduce__(self) -> str:
        raise TypeError("it is a Dataset; collect it first, or join it")

    # Type checkers would take any name for an attribute.
    if not TYPE_CHECKING:

        @without_our_frames
        def __getattr__(self, name):
            return hints.attribute_of(self, name, spellings.DATASET)

    def _then(self, operation: nodes.Operation) -> Dataset[Any]:
        return Dataset(self._node.then(operation))

    def _random(self, method: str, seed: int | None) -> Dataset[Any]:
        """Notes on a new Dataset whether other processes would draw other records."""
        if seed is None:
            self._node.unseeded_method = method
        return self

    def _transformed(
        self, operator_: Operator, capture: FunctionCapture | None = None
    ) -> Dataset[Any]:
        return self._then(nodes.Transform((operator_,), capture))

    @overload
    def map(
        self, f: type[Instance[T, Coroutine[Any, Any, U]]], **options: Unpack[Options]
    ) -> Dataset[U]: ...
    @overload
    def map(self, f: type[Instance[T, U]], **options: Unpack[Options]) -> Dataset[U]: ...
    @overload
    def map(
        self, f: Callable[[T], Coroutine[Any, Any, U]], **options: Unpack[Options]
    ) -> Dataset[U]: ...
    @overload
    def map(self, f: Callable[[T], U], **options: Unpack[Options]) -> Dataset[U]: ...
    @overload
    def map(self, f: type, **options: Unpack[Options]) -> Dataset[Any]: ...
    @without_our_frames
    @takes_options
    def map(self, f: Any, **options: Unpack[Options]) -> Dataset[Any]:
        """The result of `f` for each record.

        Args:
            f: A function, an async function, or a class whose instances are called. Such a class is
                built once in each of its interpreters, and its `close` is called at the end.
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
        return self._then(call_of("map", f, options))

    @without_our_frames
    @takes_options.without("returns")
    def filter(self, f: Callable[[T], object] | type, **options: Unpack[Options]) -> Dataset[T]:
        """The records for which `f` is true.

        Args:
            f: A function or a class, as for `map`.
            **options: See `Options`.

        Examples:
            >>> gm.from_list(range(6)).filter(lambda n: n % 2 == 0).collect()
            [0, 2, 4]
        """
        return self._then(call_of("filter", f, options))

    @overload
    def flat_map(
        self, f: type[Instance[T, Iterable[U]]], **options: Unpack[Options]
    ) -> Dataset[U]: ...
    @overload
    def flat_map(self, f: Callable[[T], Iterable[U]], **options: Unpack[Options]) -> Dataset[U]: ...
    @overload
    def flat_map(self, f: Other, **options: Unpack[Options]) -> Dataset[Any]: ...
    @without_our_frames
    @takes_options
    def flat_map(self, f: Any, **options: Unpack[Options]) -> Dataset[Any]:
        """All items that `f` returns or yields for each record.

        Args:
            f: A function or a class, as for `map`. It returns a list, a table or another iterable,
                or is a generator. A string is refused, and so is a dictionary without columns.
            **options: See `Options`.

        Examples:
            >>> gm.from_list(["to be", "or"]).flat_map(str.split).collect()
            ['to', 'be', 'or']
        """
        return self._then(call_of("flat_map", f, options))

    @overload
    def map_values(
        self: Dataset[tuple[K, V]],
        f: type[Instance[V, Coroutine[Any, Any, U]]],
        **options: Unpack[Options],
    ) -> Dataset[tuple[K, U]]: ...
    @overload
    def map_values(
        self: Dataset[tuple[K, V]], f: type[Instance[V, U]], **options: Unpack[Options]
    ) -> Dataset[tuple[K, U]]: ...
    @overload
    def map_values(
        self: Dataset[tuple[K, V]],
        f: Callable[[V], Coroutine[Any, Any, U]],
        **options: Unpack[Options],
    ) -> Dataset[tuple[K, U]]: ...
    @overload
    def map_values(
        self: Dataset[tuple[K, V]], f: Callable[[V], U], **options: Unpack[Options]
    ) -> Dataset[tuple[K, U]]: ...
    @overload
    def map_values(
        self: Dataset[tuple[K, V]], f: type, **options: Unpack[Options]
    ) -> Dataset[tuple[K, Any]]: ...
    @without_our_frames
    @takes_options.without("reads", "returns")
    def map_values(self, f: Any, **options: Unpack[Options]) -> Dataset[Any]:
        """Each pair with its value replaced by the result of `f`.

        Args:
            f: A function or a class, as for `map`.
            **options: See `Options`.

        Examples:
            >>> gm.from_list([("ann", "Oslo"), ("bo", "Lima")]).map_values(str.upper).collect()
            [('ann', 'OSLO'), ('bo', 'LIMA')]
        """
        return self._then(call_of("map_values", f, options))

    @overload
    def map_batches(
        self,
        f: Callable[[list[T]], Iterable[U]],
        *,
        size: int = ...,
        format: Literal["list"] = ...,
        **options: Unpack[Options],
    ) -> Dataset[U]: ...
    @overload
    def map_batches(
        self,
        f: Callable[[Any], Any],
        *,
        size: int = ...,
        format: Tabular,
        **options: Unpack[Options],
    ) -> Dataset[Any]: ...
    @overload
    def map_batches(
        self, f: Other, *, size: int = ..., format: str = ..., **options: Unpack[Options]
    ) -> Dataset[Any]: ...
    @without_our_frames
    @takes_options
    def map_batches(
        self, f: Any, *, size: int = 8192, format: str = "list", **options: Unpack[Options]
    ) -> Dataset[Any]:
        """The records that `f` returns for batches of records. The columns of a table keep their
        types until a function asks for rows.

        Args:
            f: A function or a class, as for `map`. It may return or yield batches of any format,
                and of another length.
            size: The records in each batch. The last batch of a task may have fewer.
            format: "list", "pyarrow" for a RecordBatch, "pandas" or "polars" for a DataFrame, or
                "numpy" for a dictionary of arrays.
            **options: See `Options`.

        Examples:
            >>> numbers = gm.from_list([1, 2, 3], parts=1)
            >>> numbers.map_batches(lambda batch: [sum(batch)], size=2).collect()
            [3, 3]
            >>> sales = gm.from_list([{"items": 2, "price": 5}])
            >>> def with_total(frame):
            ...     return frame.assign(total=frame["items"] * frame["price"])
            >>> sales.map_batches(with_total, format="pandas").collect()
            [{'items': 2, 'price': 5, 'total': 10}]
        """
        call = call_of("map_batches", f, options, format)
        return self._then(replace(call, size=at_least(1, size, "size")))

    @without_our_frames
    @takes_options
    def with_column(
        self,
        name: str,
        f: Callable[[Any], Any] | type,
        *,
        format: Tabular | Literal["list"] | None = None,
        size: int | None = None,
        **options: Unpack[Options],
    ) -> Dataset[dict[str, Any]]:
        """The rows with a column that `f` computes. It is appended, or replaces the column of that
        name. Other columns keep their types.

        Args:
            name: The name of the column.
            f: A function or a class, as for `map`. It gets a row, and returns its cell.
            format: With a format of `map_batches`, `f` gets a batch instead. It returns a list, an
                array or a Series of that length, or a table of one column. A Series of pandas is
                aligned by its index.
            size: The rows in each such batch, by default 8192.
            **options: See `Options`.

        Examples:
            >>> sales = gm.from_list([{"items": 2, "price": 5}])
            >>> sales.with_column("total", lambda row: row["items"] * row["price"]).collect()
            [{'items': 2, 'price': 5, 'total': 10}]
            >>> def raised_price(batch):
            ...     return batch["price"] * 1.5
            >>> sales.with_column("price", raised_price, format="numpy").collect()
            [{'items': 2, 'price': 7.5}]
        """
        (name,) = names_in([name], "with_column")
        call = call_of("with_column", f, options, format, name)
        if format is not None:
            size = batches.BATCH_ROWS if size is None else size
            return self._then(replace(call, size=at_least(1, size, "size")))

        if size is not None:
            raise TypeError(
                'size is for a function over batches; add a format, as in format="numpy"'
            )
        return self._then(call)

    @without_our_frames
    def select(self, *names: str | Sequence[str]) -> Dataset[dict[str, Any]]:
        """The rows with only these columns, in this order. Directly after `read_parquet`, the other
        columns are not read at all.

        Args:
            *names: The columns, or a list of them.

        Examples:
            >>> sales = gm.from_list([{"item": "rye", "sold": 9, "price": 5}])
            >>> sales.select("sold", "item").collect()
            [{'sold': 9, 'item': 'rye'}]
        """
        selected = names_in(names, "select")
        read = self._node.operation
        if isinstance(read, nodes.ReadFiles) and not self._node.is_cached:
            source = read.files
            if source.name == "parquet" and not source.settings.get("columns"):
                narrowed = replace(source, settings={**source.settings, "columns": selected})
                return Dataset(replace(self._node, operation=nodes.ReadFiles(narrowed)))
        return self._then(nodes.Select(selected))

    @without_our_frames
    def drop(self, *names: str | Sequence[str], strict: bool = True) -> Dataset[dict[str, Any]]:
        """The rows without these columns.

        Args:
            *names: The columns, or a list of them.
            strict: Whether a name that is not a column fails the job.

        Examples:
            >>> gm.from_list([{"item": "rye", "sold": 9, "price": 5}]).drop("price").collect()
            [{'item': 'rye', 'sold': 9}]
        """
        dropped = names_in(names, "drop")
        return self._then(nodes.Drop(dropped, strict))

    @without_our_frames
    def rename(self, names: Mapping[str, str], *, strict: bool = True) -> Dataset[dict[str, Any]]:
        """The rows with some columns renamed. The columns keep their positions.

        Args:
            names: The new names by the old ones.
            strict: Whether an old name that is not a column fails the job.

        Examples:
            >>> gm.from_list([{"item": "rye", "sold": 9}]).rename({"item": "grain"}).collect()
            [{'grain': 'rye', 'sold': 9}]
        """
        if not isinstance(names, Mapping):
            raise TypeError(f"rename takes a dictionary such as {{'old': 'new'}}, not {names!r}")

        old_names = names_in(list(names), "rename")
        new_names = names_in(list(names.values()), "rename")
        renames = dict(zip(old_names, new_names))
        return self._then(nodes.Rename(renames, strict))

    @without_our_frames
    def cast(self, types: Mapping[str, Any], *, strict: bool = True) -> Dataset[dict[str, Any]]:
        """The rows with some columns converted to other types. Text is parsed, and numbers are
        rounded to the nearest value of their new type. `None` stays `None`.

        Args:
            types: The new type of each column: `int`, `float`, `str`, `bool`, `bytes`, `date`,
                `time`, `datetime`, `timedelta`, a list such as `list[float]`, or pyarrow's type for
                such values, decimals or categories.
            strict: Whether a value that does not fit fails the job. Otherwise it becomes `None`.

        Examples:
            >>> sales = gm.from_list([{"sold": "9", "price": 5}, {"sold": "n/a", "price": 2}])
            >>> sales.cast({"sold": int, "price": float}, strict=False).collect()
            [{'sold': 9, 'price': 5.0}, {'sold': None, 'price': 2.0}]
        """
        return self._then(cast_of(types, strict))

    @without_our_frames
    def explode(
        self, *names: str | Sequence[str], keep_empty: bool = False
    ) -> Dataset[dict[str, Any]]:
        """A row for each item of a column of lists. The other cells are repeated.

        Args:
            *names: The columns, or a list of them. Several lists are read side by side, and the
                shorter ones are filled with `None`.
            keep_empty: Whether an empty or missing list gives a row with `None`, as in pandas. By
                default it gives no row, as in SQL.

        Examples:
            >>> posts = gm.from_list([{"id": 1, "tags": ["rye", "oats"]}, {"id": 2, "tags": []}])
            >>> posts.explode("tags").collect()
            [{'id': 1, 'tags': 'rye'}, {'id': 1, 'tags': 'oats'}]
        """
        return self._then(nodes.Explode(names_in(names, "explode"), bool(keep_empty)))

    @without_our_frames
    def unnest(
        self, *names: str | Sequence[str], separator: str | None = None
    ) -> Dataset[dict[str, Any]]:
        """The rows with a column of structs or dictionaries replaced by a column for each field.

        Args:
            *names: The columns, or a list of them.
            separator: With it, a new column is named after the old one, the separator and the
                field. By default it has the field's name, which no other column may have.

        Examples:
            >>> users = gm.from_list([{"id": 1, "home": {"city": "Oslo", "floor": 3}}])
            >>> users.unnest("home").collect()
            [{'id': 1, 'city': 'Oslo', 'floor': 3}]
            >>> users.unnest("home", separator="_").collect()
            [{'id': 1, 'home_city': 'Oslo', 'home_floor': 3}]
        """
        if not isinstance(separator, (str, type(None))):
            raise TypeError(f"separator must be a string, not {separator!r}")
        return self._then(nodes.Unnest(names_in(names, "unnest"), separator))

    @without_our_frames
    def with_row_index(self, name: str = "index", offset: int = 0) -> Dataset[dict[str, Any]]:
        """The rows with a new first column that numbers them in order, without gaps.

        An action first computes and stores all rows, even if it needs only a few.

        Args:
            name: The name of the column, which no other column may have.
            offset: The number of the first row.

        Examples:
            >>> gm.from_list([{"item": "rye"}, {"item": "oats"}]).with_row_index().collect()
            [{'index': 0, 'item': 'rye'}, {'index': 1, 'item': 'oats'}]
        """
        (name,) = names_in([[name]], "with_row_index")
        index = nodes.RowIndex(name, at_least(0, offset, "offset"))
        return self._then(nodes.Counted())._then(index)

    @without_our_frames
    def sample(self, fraction: float, seed: int | None = None) -> Dataset[T]:
        """A random share of the records.

        Args:
            fraction: The probability of each record, from 0 to 1.
            seed: The same seed and input give the same records.

        Examples:
            >>> 50 < gm.from_list(range(1000)).sample(0.1, seed=7).count() < 150
            True
        """
        argument_types.check_number("fraction", fraction)
        if not 0 <= fraction <= 1:
            raise ValueError(f"fraction must be from 0 to 1, not {fraction}")
        sampled = self._then(nodes.Sample(each.Sample(fraction, seed_or_random(seed))))
        return sampled._random("sample", seed)

    @without_our_frames
    def random_split(
        self,
        fractions: Sequence[float],
        seed: int | None = None,
        *,
        key: Callable[[T], Any] | Names = None,
    ) -> list[Dataset[T]]:
        """Disjoint random parts that together have all records, as for training and testing. Each
        part keeps the order of its records.

        Without a key, the sizes are exact up to rounding. The first action on any part then caches
        the records for all parts.

        Args:
            fractions: The share of each part. They add up to 1.
            seed: The same seed and records give the same parts.
            key: A column, a list of columns, or a function. Records with equal keys are in the same
                part, which depends only on the key, the seed and the fractions. The sizes are then
                approximate, and nothing is cached. A part can be split again with the same seed.

        Examples:
            >>> train, test = gm.from_list(range(10)).random_split([0.8, 0.2], seed=7)
            >>> train.count(), test.count()
            (8, 2)
        """
        split_key = key_of(key, "random_split")
        parts = parts_of(self._node, fractions, seed_or_random(seed), split_key)
        return [Dataset(part)._random("random_split", seed) for part in parts]

    @without_our_frames
    def shard(self, n: int, index: int) -> Dataset[T]:
        """One of `n` disjoint shards that together cover all records, as for distributed training.
        Later functions get only that shard.

        All processes must build the same Dataset before this call, so it is refused after a
        `sample`, `shuffle` or `random_split` without a seed.

        Args:
            n: The number of shares. Their sizes differ by at most one record for each task.
            index: From 0 to `n - 1`.

        Examples:
            >>> [gm.from_list(range(5), parts=1).shard(2, rank).collect() for rank in range(2)]
            [[0, 2, 4], [1, 3]]
        """
        shard_index = at_least(0, index, "index")
        shard_count = at_least(1, n, "n")
        if shard_index >= shard_count:
            raise ValueError(f"index must be less than n={n}, not {index}")

        method = self._node.unseeded_method
        if method and shard_count > 1:
            raise ValueError(
                f"the shards would overlap, because {method} differs in each process; give it the "
                f"same seed in all of them, as in {method}(seed=epoch), or call it after shard"
            )
        return self._then(nodes.Sample(each.Shard(shard_count, shard_index)))

    @hidden_from_dict
    def keys(self: Dataset[tuple[K, Any]]) -> Dataset[K]:
        """The key of each pair.

        Examples:
            >>> gm.from_list([("ann", 5), ("bo", 2)]).keys().collect()
            ['ann', 'bo']
        """
        return self._transformed(each.Item(0))

    @without_our_frames
    def values(self: Dataset[tuple[Any, V]]) -> Dataset[V]:
        """The value of each pair.

        Examples:
            >>> gm.from_list([("ann", 5), ("bo", 2)]).values().collect()
            [5, 2]
        """
        return self._transformed(each.Item(1))

    @without_our_frames
    def limit(self, n: int) -> Dataset[T]:
        """The first records, as a Dataset. Input beyond them is not read, unless it is shuffled.

        Args:
            n: The number of records.

        Examples:
            >>> gm.from_list(range(100)).limit(3).map(str).collect()
            ['0', '1', '2']
        """
        n = at_least(0, n, "n")
        return self._then(nodes.Head(n))._then(nodes.Limit(n))

    def _by_key(
        self,
        name: str,
        before: Operator,
        reduce: Callable[..., Any],
        capture: FunctionCapture | None = None,
    ) -> Dataset[Any]:
        return self._then(nodes.ByKey(name, (before,), reduce, capture))

    @without_our_frames
    def group_by(self, key: Callable[[T], Any] | Names) -> Grouped[T]:
        """The records in groups, for `Grouped.agg` or `Grouped.map_groups`.

        Args:
            key: What the records of a group have in common: a column, a list of columns, or the
                result of a function. `None` is a key too.

        Examples:
            >>> by_length = gm.from_list(["rye", "oats", "hay"]).group_by(len)
            >>> by_length.map_groups(lambda words: [" ".join(words)]).collect()
            ['rye hay', 'oats']
        """
        if callable(key):
            group_key = nodes.Key(FunctionCapture(key, "group_by"))
        else:
            group_key = nodes.Key(names=key_names(key))
        return Grouped(self._node, group_key)

    @without_our_frames
    def describe(self) -> Dataset[dict[str, Any]]:
        """A row with the statistics of each column. It is an action, and reads all rows at once.

        `count` is the number of cells that are not `None`. A column that has no numbers has no
        `mean` and no `std`. If the columns have different types, as text and numbers do, `min` and
        `max` are text.

        Examples:
            >>> sales = gm.from_list([{"sold": 9}, {"sold": None}, {"sold": 3}, {"sold": 6}])
            >>> sales.describe().show()
            column  count  nulls  mean   std    min  max
            str     int    int    float  float  int  int
            ------  -----  -----  -----  -----  ---  ---
            "sold"  3      1      6.0    3.0    3    9
        """
        node = self._node
        schema = self._action().schema_of(node)
        if not schema.is_closed:
            # A cache remembers which columns come from CSV, and their categories.
            node = Node(nodes.Require([]), (node,), is_cached=True)
            schema = self._schema_of_cache(node)
        if not schema.is_closed:
            node = Node(nodes.Transform((WithoutArrays(),)), (node,), is_cached=True)
            schema = self._schema_of_cache(node)

        names = list(schema.columns)
        totals = self._totals(statistics_of(names), node)
        with LOCK:
            rows = of_values(described(names, totals), parts=1)
        return Dataset(Node(nodes.ReadStored(rows)))

    def _schema_of_cache(self, node: Node) -> nodes.Schema:
        """Fills a node's cache, and finds the columns of its records."""
        self._run(self._action(), combine.Count(), UNKEYED, node=node)
        return self._action().schema_of(node)

    @without_our_frames
    def group_by_key(self: Dataset[tuple[K, V]]) -> Dataset[tuple[K, list[V]]]:
        """Each key with the list of its values, in input order.

        Above 4 MiB, a key's values stay on disk, and each loop over them loads fresh copies that
        include earlier changes. For sums and similar results, `sum_by_key` and `reduce_by_key`
        shuffle less data.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).group_by_key())
            [('ann', [5, 1]), ('bo', [2])]
        """
        return self._by_key("group_by_key", PAIRED, groups.group)

    @without_our_frames
    def reduce_by_key(self: Dataset[tuple[K, V]], f: Callable[[V, V], V]) -> Dataset[tuple[K, V]]:
        """Each key with its values reduced to one.

        Args:
            f: Makes one value of two. It must be associative, which `check` tests.

        Examples:
            >>> factors = gm.from_list([("ann", 5), ("bo", 2), ("ann", 3)])
            >>> sorted(factors.reduce_by_key(lambda a, b: a * b))
            [('ann', 15), ('bo', 2)]
        """
        return self._by_key(
            "reduce_by_key",
            combine.Combine(f),
            partial(groups.reduce_group, f),
            FunctionCapture(f, "reduce_by_key"),
        )

    @without_our_frames
    def aggregate_by_key(
        self: Dataset[tuple[K, V]], zero: U, add: Callable[[U, V], U], merge: Callable[[U, U], U]
    ) -> Dataset[tuple[K, U]]:
        """Each key with its values aggregated into a result of another type. Both functions may
        mutate their first argument.

        Args:
            zero: The result without values. Each task begins with a copy of it for each key.
            add: Returns a result with one more value.
            merge: Returns one result for those of two tasks.

        Examples:
            >>> amounts = gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)])
            >>> sums = amounts.aggregate_by_key(
            ...     (0, 0),
            ...     lambda total, n: (total[0] + n, total[1] + 1),
            ...     lambda a, b: (a[0] + b[0], a[1] + b[1]),
            ... )
            >>> sorted(sums.map_values(lambda total: total[0] / total[1]))
            [('ann', 3.0), ('bo', 2.0)]
        """
        name = "aggregate_by_key"
        before = (combine.Aggregate(zero, add),)
        reduce = partial(groups.reduce_group, merge)
        captures = (FunctionCapture(add, name), FunctionCapture(merge, name))
        return self._then(nodes.ByKey(name, before, reduce, *captures))

    @without_our_frames
    def top_by_key(
        self: Dataset[tuple[K, V]], n: int, key: Callable[[V], Any] | None = None
    ) -> Dataset[tuple[K, list[V]]]:
        """Each key with a list of its greatest values, in descending order.

        Args:
            n: The maximum number of values for each key.
            key: Gives what is compared for a value. By default that is the value itself.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1), ("ann", 7)]).top_by_key(2))
            [('ann', [7, 5]), ('bo', [2])]
        """
        add = partial(combine.with_value, at_least(0, n, "n"), key)
        merge = partial(combine.with_best, n)
        candidates = self._by_key(
            "top_by_key",
            combine.Aggregate([], add),
            partial(groups.reduce_group, merge),
            optional_capture(key, "top_by_key"),
        )
        choose_best = partial(combine.best_values, n)
        return candidates._transformed(each.MapValues(choose_best))

    @without_our_frames
    def sum_by_key(self: Dataset[tuple[K, V]]) -> Dataset[tuple[K, V]]:
        """Each key with the sum of its values.

        A sum of floats is rounded only once, as by `math.fsum`. Tuples and lists are added item by
        item. Arrays are added with 64 bits, and integers never wrap. Text is refused.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).sum_by_key())
            [('ann', 6), ('bo', 2)]
            >>> totals = gm.from_list([("ann", (5, 1)), ("ann", (1, 1))]).sum_by_key()
            >>> totals.map_values(lambda sums: sums[0] / sums[1]).collect()
            [('ann', 3.0)]
        """
        return self._by_key("sum_by_key", sums.Fold("+"), sums.sum_group)

    def _extreme_by_key(
        self,
        name: str,
        sign: str,
        choose: Callable[[Any, Any], Any],
        key: Callable[[Any], Any] | None,
    ) -> Dataset[Any]:
        if key is None:
            return self._by_key(name, sums.Fold(sign), partial(groups.reduce_group, choose))
        ranked = self._transformed(each.KeyedValues(key), FunctionCapture(key, name))
        choose = partial(combine.by_first, choose)
        chosen = ranked._by_key(name, combine.Combine(choose), partial(groups.reduce_group, choose))
        drop_rank = operator.itemgetter(1)
        return chosen._transformed(each.MapValues(drop_rank))

    @without_our_frames
    def min_by_key(
        self: Dataset[tuple[K, V]], key: Callable[[V], Any] | None = None
    ) -> Dataset[tuple[K, V]]:
        """Each key with its smallest value, or the first of several equal ones. A NaN counts as the
        smallest.

        Args:
            key: Gives what is compared for a value. By default that is the value itself.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).min_by_key())
            [('ann', 1), ('bo', 2)]
        """
        return self._extreme_by_key("min_by_key", "<", ordering.least, key)

    @without_our_frames
    def max_by_key(
        self: Dataset[tuple[K, V]], key: Callable[[V], Any] | None = None
    ) -> Dataset[tuple[K, V]]:
        """Each key with its greatest value, or the first of several equal ones. A NaN counts as the
        greatest.

        Args:
            key: Gives what is compared for a value. By default that is the value itself.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).max_by_key())
            [('ann', 5), ('bo', 2)]
            >>> gm.from_list([("ann", "rye"), ("ann", "barley")]).max_by_key(key=len).collect()
            [('ann', 'barley')]
        """
        return self._extreme_by_key("max_by_key", ">", ordering.greatest, key)

    @without_our_frames
    def count_by_key(self: Dataset[tuple[K, Any]]) -> Dataset[tuple[K, int]]:
        """Each key with the number of its pairs.

        Examples:
            >>> sorted(gm.from_list([("ann", 5), ("bo", 2), ("ann", 1)]).count_by_key())
            [('ann', 2), ('bo', 1)]
        """
        ones = self._transformed(each.MapValues(combine.one))
        return ones.sum_by_key()

    @without_our_frames
    def count_by_value(self) -> Dataset[tuple[T, int]]:
        """Pairs of each distinct record and how often it occurs.

        Examples:
            >>> sorted(gm.from_list(["b", "a", "b"]).count_by_value())
            [('a', 1), ('b', 2)]
        """
        ones = self._transformed(each.WithOne())
        return ones._by_key("count_by_value", sums.Fold("+"), sums.sum_group)

    @without_our_frames
    def distinct(self, key: Callable[[T], Any] | Names = None) -> Dataset[T]:
        """The records without their duplicates. Of equal records, the first is kept.

        Args:
            key: What must be equal: the result of a function, a column, or a list of columns. By
                default the whole record.

        Examples:
            >>> sorted(gm.from_list([3, 1, 3]).distinct())
            [1, 3]
            >>> rows = gm.from_list([{"id": 1, "text": "first"}, {"id": 1, "text": "second"}])
            >>> rows.distinct("id").collect()
            [{'id': 1, 'text': 'first'}]
        """
        return self._then(nodes.Distinct(key_of(key, "distinct")))

    @without_our_frames
    def sort_by(
        self, key: Callable[[T], Any] | Names = None, *, reverse: bool | Sequence[bool] = False
    ) -> Dataset[T]:
        """The records in sorted order. The sort is stable, and NaN is the greatest number.

        Ordered categories keep their order. A column of CSV without a declared type is ordered as
        numbers or as dates if all its cells are such.

        Args:
            key: A function, a column, or a list of columns. By default the whole record. Columns
                are faster than a function.
            reverse: Whether the greatest comes first. With a list of columns, it may be a list with
                a direction for each.

        Examples:
            >>> gm.from_list(["rye", "barley", "oats"]).sort_by(len).collect()
            ['rye', 'oats', 'barley']
            >>> gm.from_list([{"sold": 9}, {"sold": 12}]).sort_by("sold", reverse=True).collect()
            [{'sold': 12}, {'sold': 9}]
        """
        descends: bool | list[bool]
        if not isinstance(reverse, (list, tuple)):
            descends = bool(reverse)
        elif isinstance(key, (list, tuple)) and len(key) == len(reverse):
            descends = list(map(bool, reverse))
        else:
            raise ValueError(
                f"reverse={reverse!r} needs a list with a column for each direction, not {key!r}"
            )

        return self._then(nodes.Sort(key_of(key, "sort_by"), descends))

    @without_our_frames
    def shuffle(self, seed: int | None = None) -> Dataset[T]:
        """All records in a random order, which is the same in each action. For another order in
        each epoch, call `shuffle(epoch)` in the loop.

        Args:
            seed: The same seed and input give the same order.

        Examples:
            >>> mixed = gm.from_list(range(100)).shuffle(seed=7).collect()
            >>> mixed == list(range(100)), sorted(mixed) == list(range(100))
            (False, True)
        """
        seed_bytes = str(seed_or_random(seed)).encode()
        digest = hashlib.blake2b(seed_bytes, digest_size=8).digest()
        shuffled = self._then(nodes.Shuffle(int.from_bytes(digest, "little")))
        return shuffled._random("shuffle", seed)

    @without_our_frames
    def repartition(self, n: int) -> Dataset[T]:
        """The same records in parts of even size. Each part is a task for the next functions, and a
        file if it is written.

        Args:
            n: The number of parts.

        Examples:
            >>> halves = gm.from_list(range(6), parts=1).repartition(2)
            >>> halves.map_batches(lambda batch: [batch]).collect()
            [[0, 1, 2], [3, 4, 5]]
        """
        parts = at_least(1, n, "the number of parts")
        return self._then(nodes.Repartition(parts))

    @without_our_frames
    def union(self, other: Dataset[U]) -> Dataset[T | U]:
        """The records of this Dataset, and then those of another. Duplicates stay.

        Args:
            other: The second Dataset.

        Examples:
            >>> gm.from_list([1, 2]).union(gm.from_list([2, 3])).collect()
            [1, 2, 2, 3]
        """
        return Dataset(Node(nodes.Union(), (self._node, dataset(other)._node)))

    @functools.cached_property
    def _pairs(self) -> Node:
        """This Dataset as pairs.

        It is cached so that all joins share one node, which is then computed only once.
        """
        return self._node.then(nodes.Transform((PAIRED,)))

    def _join(self, other: Dataset[Any], how: str, on: Names, options: JoinOptions) -> Dataset[Any]:
        if on is None and not names_columns(options):
            pairs = (self._pairs, dataset(other)._pairs)
            return Dataset(Node(nodes.JoinPairs(how), pairs))

        sides = (self._node, dataset(other)._node)
        return Dataset(Node(by_name(how, on, options), sides))

    def _semi_join(
        self, other: Dataset[Any], how: str, on: Names, options: JoinOptions
    ) -> Dataset[Any]:
        is_anti = how == "anti"
        if on is None and not names_columns(options):
            counts = dataset(other).count_by_key()
            pairs = self._join(counts, "left" if is_anti else "inner", on, options)
            return pairs._transformed(choosing.LeftPairs(not is_anti))

        join = by_name(how, on, options)
        keys = dataset(other).select(join.right_keys)
        operation = nodes.SemiJoin(join.left_keys, join.right_keys, is_anti)
        return Dataset(Node(operation, (self._node, keys._node)))

    @overload
    def join(
        self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]
    ) -> Dataset[tuple[K, tuple[V, W]]]: ...
    @overload
    def join(
        self,
        other: Dataset[Any],
        on: Names = ...,
        *,
        how: Literal["semi", "anti"],
        **options: Unpack[JoinOptions],
    ) -> Dataset[T]: ...
    @overload
    def join(
        self: Dataset[tuple[K, Any]], other: Dataset[tuple[K, Any]], *, how: How
    ) -> Dataset[tuple[K, Any]]: ...
    @overload
    def join(
        self,
        other: Dataset[Any],
        on: Names = ...,
        *,
        how: Literal["inner", "left", "right", "full"] = ...,
        **options: Unpack[JoinOptions],
    ) -> Dataset[dict[str, Any]]: ...
    @without_our_frames
    @takes_join_options
    def join(
        self,
        other: Dataset[Any],
        on: Names = None,
        *,
        how: How = "inner",
        **options: Unpack[JoinOptions],
    ) -> Dataset[Any]:
        """The inner join of two Datasets: one record for each combination of a left and a right
        record with the same key.

        With `on`, it joins rows into flat rows with the columns of both, and a `None` key matches
        nothing. Without `on`, it joins pairs into `(key, (left, right))`, and `None` matches
        `None`. If one side has at most 64 MiB, it is held in memory and nothing is sorted.

        Keys whose types can never match are refused. But a column of CSV without a declared type
        is read as the other side's type.

        Args:
            other: The right side.
            on: The key: a column of both sides, or a list of such columns. The result has each of
                them once.
            how: "semi" gives the left records that have a match, and "anti" those that have none.
                Each comes once, and unchanged. "left", "right" and "full" are `left_join`,
                `right_join` and `full_join`.
            **options: See `JoinOptions`.

        Examples:
            >>> users = gm.from_list(
            ...     [{"user": "ann", "city": "Oslo"}, {"user": "bo", "city": "Lima"}]
            ... )
            >>> gm.from_list([{"user": "ann", "amount": 5}]).join(users, on="user").collect()
            [{'user': 'ann', 'amount': 5, 'city': 'Oslo'}]
            >>> cities = gm.from_list([("ann", "Oslo"), ("bo", "Lima")])
            >>> sorted(cities.join(gm.from_list([("ann", 5), ("ann", 1), ("cy", 7)])))
            [('ann', ('Oslo', 1)), ('ann', ('Oslo', 5))]
            >>> users.join(gm.from_list([{"user": "ann"}]), on="user", how="anti").collect()
            [{'user': 'bo', 'city': 'Lima'}]
        """
        if known_how(how) in ("semi", "anti"):
            return self._semi_join(other, how, on, options)
        return self._join(other, how, on, options)

    @overload
    def left_join(
        self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]
    ) -> Dataset[tuple[K, tuple[V, W | None]]]: ...
    @overload
    def left_join(
        self, other: Dataset[Any], on: Names = ..., **options: Unpack[JoinOptions]
    ) -> Dataset[dict[str, Any]]: ...
    @without_our_frames
    @takes_join_options
    def left_join(
        self, other: Dataset[Any], on: Names = None, **options: Unpack[JoinOptions]
    ) -> Dataset[Any]:
        """Like `join`, but also keeps the unmatched records of this Dataset, with `None` for the
        other side's value or columns.

        Args:
            other: The right side.
            on: As for `join`.
            **options: See `JoinOptions`.

        Examples:
            >>> cities = gm.from_list([("ann", "Oslo"), ("bo", "Lima")])
            >>> sorted(cities.left_join(gm.from_list([("ann", 5), ("cy", 7)])))
            [('ann', ('Oslo', 5)), ('bo', ('Lima', None))]
        """
        return self._join(other, "left", on, options)

    @overload
    def right_join(
        self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]
    ) -> Dataset[tuple[K, tuple[V | None, W]]]: ...
    @overload
    def right_join(
        self, other: Dataset[Any], on: Names = ..., **options: Unpack[JoinOptions]
    ) -> Dataset[dict[str, Any]]: ...
    @without_our_frames
    @takes_join_options
    def right_join(
        self, other: Dataset[Any], on: Names = None, **options: Unpack[JoinOptions]
    ) -> Dataset[Any]:
        """Like `join`, but also keeps the unmatched records of the other Dataset, filled with
        `None` as in `left_join`.

        Args:
            other: The right side.
            on: As for `join`.
            **options: See `JoinOptions`.

        Examples:
            >>> cities = gm.from_list([("ann", "Oslo"), ("bo", "Lima")])
            >>> sorted(cities.right_join(gm.from_list([("ann", 5), ("cy", 7)])))
            [('ann', ('Oslo', 5)), ('cy', (None, 7))]
        """
        return self._join(other, "right", on, options)

    @overload
    def full_join(
        self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]
    ) -> Dataset[tuple[K, tuple[V | None, W | None]]]: ...
    @overload
    def full_join(
        self, other: Dataset[Any], on: Names = ..., **options: Unpack[JoinOptions]
    ) -> Dataset[dict[str, Any]]: ...
    @without_our_frames
    @takes_join_options
    def full_join(
        self, other: Dataset[Any], on: Names = None, **options: Unpack[JoinOptions]
    ) -> Dataset[Any]:
        """Like `join`, but also keeps the unmatched records of both Datasets, filled with `None` as
        in `left_join`.

        Args:
            other: The right side.
            on: As for `join`.
            **options: See `JoinOptions`.

        Examples:
            >>> cities = gm.from_list([("ann", "Oslo"), ("bo", "Lima")])
            >>> sorted(cities.full_join(gm.from_list([("ann", 5), ("cy", 7)])))
            [('ann', ('Oslo', 5)), ('bo', ('Lima', None)), ('cy', (None, 7))]
        """
        return self._join(other, "full", on, options)

    @without_our_frames
    def cache(self) -> Dataset[T]:
        """Marks this Dataset for caching, and returns it. The first action that needs its records
        stores them, and later actions read them.

        The records are files in `TMPDIR`, or in a cluster's store. They are deleted when no Dataset
        needs them any more.

        Examples:
            >>> squares = gm.from_list(range(4)).map(lambda n: n * n).cache()
            >>> squares.sum(), squares.max()
            (14, 9)
        """
        self._node.is_cached = not isinstance(self._node.operation, nodes.ReadStored)
        return self


class Grouped(Generic[T]):
    """The rows of a Dataset, grouped by key. `Dataset.group_by` creates one.

    Examples:
        >>> by_city = gm.from_list([{"city": "Oslo"}, {"city": "Oslo"}]).group_by("city")
        >>> by_city.map_groups(lambda rows: [len(rows)]).collect()
        [2]
    """

    def __init__(self, rows: Node, key: nodes.Key) -> None:
        self._rows = rows
        self._key = key

    # Type checkers would take any name for an attribute.
    if not TYPE_CHECKING:

        @without_our_frames
        def __getattr__(self, name):
            return hints.attribute_of(self, name, spellings.GROUPED)

    @without_our_frames
    def agg(self, /, **totals: Wanted) -> Dataset[dict[str, Any]]:
        """A row for each group, in key order, with the key columns and these totals. A key that a
        function has computed is in the column `key`.

        The program computes the totals itself, and a group need not fit in memory. Sums are exact
        until they are rounded once, so they are the same wherever the job runs.

        Args:
            **totals: For each new column, `"count"` to count rows, or a pair of a column and a
                function. `count`, `count_distinct`, `sum`, `mean`, `std`, `min` and `max` leave out
                `None`. `first`, `last` and `list` keep it, and follow the order of the rows.

        Examples:
            >>> sales = gm.from_list([
            ...     {"city": "Oslo", "sold": 9},
            ...     {"city": "Lima", "sold": 2},
            ...     {"city": "Oslo", "sold": 3},
            ... ])
            >>> sales.group_by("city").agg(n="count", mean=("sold", "mean")).show()
            city    n    mean
            str     int  float
            ------  ---  -----
            "Lima"  1    2.0
            "Oslo"  2    6.0
        """
        rows = self._rows
        key = self._key
        if key.capture is None:
            return Dataset(rows.then(aggregate_of(key.names or [], totals)))

        # The rows may have a column "key" of their own, which a total reads.
        aggregate = replace(aggregate_of(["key"], totals), keys=[COMPUTED_KEY])
        call = call_of("with_column", key.capture.function, Options(), column=COMPUTED_KEY)
        call.capture.date_back_to(key.capture)
        keyed: Dataset[Any] = Dataset(rows.then(call))
        return keyed._then(aggregate).rename({COMPUTED_KEY: "key"})

    @overload
    def map_groups(
        self,
        f: Callable[[list[T]], Iterable[U]],
        *,
        format: Literal["list"] = ...,
        **options: Unpack[Options],
    ) -> Dataset[U]: ...
    @overload
    def map_groups(
        self, f: Callable[[Any], Any], *, format: Tabular, **options: Unpack[Options]
    ) -> Dataset[Any]: ...
    @overload
    def map_groups(
        self, f: Other, *, format: str = ..., **options: Unpack[Options]
    ) -> Dataset[Any]: ...
    @without_our_frames
    @takes_options
    def map_groups(
        self, f: Any, *, format: str = "list", **options: Unpack[Options]
    ) -> Dataset[Any]:
        """The records that `f` returns for each group, in key order. Each group keeps the order of
        its rows, and must fit in memory.

        Args:
            f: As for `map_batches`, with a group for a batch. It may also return one record, such
                as a tuple, a dictionary of scalars or a Series with text labels. With
                `on_error="skip"`, a group is skipped as a whole.
            format: As for `map_batches`.
            **options: See `Options`.

        Examples:
            >>> sales = gm.from_list([
            ...     {"city": "Oslo", "sold": 9},
            ...     {"city": "Lima", "sold": 2},
            ...     {"city": "Oslo", "sold": 3},
            ... ])
            >>> def with_share(frame):
            ...     return frame.assign(share=frame.sold / frame.sold.sum())
            >>> sales.group_by("city").map_groups(with_share, format="pandas").show()
            city    sold  share
            str     int   float
            ------  ----  -----
            "Lima"  2     1.0
            "Oslo"  9     0.75
            "Oslo"  3     0.25
        """
        call = call_of("map_groups", f, options, format)
        keyed = self._rows.then(nodes.GroupKeys(self._key))
        return Dataset(keyed.then(nodes.MapGroups(call)))


def key_of(key: Callable[[Any], Any] | Names, method: str) -> nodes.Key:
    if key is None or callable(key):
        return nodes.Key(optional_capture(key, method))
    return nodes.Key(names=key_names(key))


def files(kind: str, paths: Paths, format_: str | None, **settings: Any) -> Dataset[Any]:
    source = Files(kind, listed(paths), os.getcwd(), format_, settings)
    return Dataset(Node(nodes.ReadFiles(source)))


def skipped_in(lists: Sequence[tuple[str, object]]) -> Dataset[dict[str, Any]]:
    if not lists:
        with LOCK:
            empty = of_values([], parts=1)

        # To skip nothing is no accident, so this may replace the list of an earlier job.
        empty.intake = "records"
        return Dataset(Node(nodes.ReadStored(empty)))

    paths = [path for path, _ in lists]
    source = Files("json", paths, os.getcwd(), format="json", owner=lists)
    return Dataset(Node(nodes.ReadFiles(source, skipped.Skipped())))


def dataset(value: Any) -> Dataset[Any]:
    if not isinstance(value, Dataset):
        raise TypeError(f"expected a Dataset, not {type(value).__name__}; from_list makes one")
    return value
