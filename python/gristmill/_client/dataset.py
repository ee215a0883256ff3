"""`Dataset`: its transformations extend a graph, and its actions run that as a job."""

from __future__ import annotations

import functools
import hashlib
import operator
import os
import random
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

from gristmill._client import display, explain, places
from gristmill._client.actions import Action
from gristmill._client.captures import Given
from gristmill._client.errors import Calling
from gristmill._client.graph import PAIRED, UNKEYED, VALUES, Files, Flow, Operator, Step, each
from gristmill._client.mappings import hidden_from_dict
from gristmill._client.options import Options, called_of
from gristmill._client.paths import Path, Paths, listed, located
from gristmill._client.profile import Profile
from gristmill._client.results import Results
from gristmill._client.session import LOCK
from gristmill._client.stored import Stored, of_values
from gristmill._client.writes import Detached, Result
from gristmill._worker import arrow, batches, operators, ordering, skipped, tables
from gristmill._worker.calls import Calls
from gristmill._worker.operators import End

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

    Transformations keep the order of records, except those by key, the joins and `distinct`. Their order is the same in
    each run over the same input, but no particular one.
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
        """The `bad_records` as dictionaries with the "record", its "file" if that is known, and the "error" as text."""
        return skipped_in(self._skipped)

    def explain(self) -> None:
        """Prints the steps that an action would run. The functions of one line run together, in the same tasks."""
        print(explain.explained(self._flow))

    def __repr__(self) -> str:
        source: object = self._flow
        while isinstance(source, Flow):
            source = source.source
        return f"<Dataset from {getattr(source, 'name', 'stored records')}; take(10) computes its first records>"

    def __reduce__(self) -> str:
        raise TypeError("it is a Dataset; collect it first, or join it")

    def _then(self, operator_: Operator, given: Given | None = None) -> Dataset[Any]:
        return Dataset(Flow(self._flow, (operator_,), given))

    def _apply(self, method: str, generator: Callable[..., Any], f: Any, options: Options) -> Dataset[Any]:
        given, called = Given(f, method, True), called_of(f, generator, options)
        return self._then(partial(Calls, called) if called else each(generator, f), given)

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

        `f` may be async, or a class whose instances are called. Such a class is built once in each of its interpreters, with `args` and
        `kwargs`, and its `close` is called at the end. The other options are `interpreters`, `concurrency`, `retries`, `timeout` and
        `on_error="skip"`. `filter`, `flat_map`, `map_values` and `map_batches` take the same.
        """
        return self._apply("map", operators.mapped, f, options)

    def filter(self, f: Callable[[T], object] | type, **options: Unpack[Options]) -> Dataset[T]:
        """The records for which `f` is true."""
        return self._apply("filter", operators.filtered, f, options)

    @overload
    def flat_map(self, f: Callable[[T], Iterable[U]], **options: Unpack[Options]) -> Dataset[U]: ...
    @overload
    def flat_map(self, f: Other, **options: Unpack[Options]) -> Dataset[Any]: ...
    def flat_map(self, f: Any, **options: Unpack[Options]) -> Dataset[Any]:
        """All that `f` returns or yields for each record."""
        return self._apply("flat_map", operators.flattened, f, options)

    @overload
    def map_values(
        self: Dataset[tuple[K, V]], f: Callable[[V], Coroutine[Any, Any, U]], **options: Unpack[Options]
    ) -> Dataset[tuple[K, U]]: ...
    @overload
    def map_values(self: Dataset[tuple[K, V]], f: Callable[[V], U], **options: Unpack[Options]) -> Dataset[tuple[K, U]]: ...
    @overload
    def map_values(self: Dataset[tuple[K, V]], f: type, **options: Unpack[Options]) -> Dataset[tuple[K, Any]]: ...
    def map_values(self, f: Any, **options: Unpack[Options]) -> Dataset[Any]:
        """Each pair with the result of `f` for its value."""
        return self._apply("map_values", operators.mapped_values, f, options)

    @overload
    def map_batches(
        self, f: Callable[[list[T]], Iterable[U]], *, size: int = ..., format: Literal["list"] = ..., **options: Unpack[Options]
    ) -> Dataset[U]: ...
    @overload
    def map_batches(self, f: Callable[[Any], Any], *, size: int = ..., format: Tabular, **options: Unpack[Options]) -> Dataset[Any]: ...
    @overload
    def map_batches(self, f: Other, *, size: int = ..., format: str = ..., **options: Unpack[Options]) -> Dataset[Any]: ...
    def map_batches(self, f: Any, *, size: int = 8192, format: str = "list", **options: Unpack[Options]) -> Dataset[Any]:
        """The records that `f` returns for batches of `size` records. The last one of a task may have fewer.

        A batch is a list, a RecordBatch of pyarrow, a DataFrame of pandas or Polars, or for "numpy" a dictionary of arrays. `f` may
        return any of these. The columns of a table keep their types until a function asks for rows.
        """
        given, called = Given(f, "map_batches", True), called_of(f, batches.of_batches, options, known_format(format))
        sized = partial(batches.Batches, at_least(1, size, "size"), batches.AS_IT_IS if called and format != "list" else format)
        calls = (partial(Calls, called), each(batches.of_batches, operators.same)) if called else (each(batches.of_batches, f),)
        return Dataset(Flow(self._flow, (sized, *calls), given))

    def sample(self, fraction: float, seed: int | None = None) -> Dataset[T]:
        """Each record with this probability. The same seed and input give the same records."""
        if not 0 <= fraction <= 1:
            raise ValueError(f"fraction must be from 0 to 1, not {fraction}")
        return self._then(partial(operators.sampled, fraction, chosen(seed)))

    @hidden_from_dict
    def keys(self: Dataset[tuple[K, Any]]) -> Dataset[K]:
        """The key of each pair."""
        return self._then(each(operators.item_of, 0))

    def values(self: Dataset[tuple[Any, V]]) -> Dataset[V]:
        """The value of each pair."""
        return self._then(each(operators.item_of, 1))

    def limit(self, n: int) -> Dataset[T]:
        """The first n records. Input beyond them is not read, unless it is shuffled."""
        enough = Flow(self._flow, (partial(operators.Head, at_least(0, n, "n")),), take=n)
        return Dataset(enough).repartition(1)._then(partial(operators.Limit, n))

    def _by_key(self, name: str, before: Operator, reduce: Callable[..., Any], given: Given | None = None) -> Dataset[Any]:
        return Dataset(Flow(Step(name, (Flow(self._flow, (before,), given),), reduce)))

    def group_by_key(self: Dataset[tuple[K, V]]) -> Dataset[tuple[K, list[V]]]:
        """Each key with its values in their order. Above 4 MiB they stay on disk, and each loop over them gets new copies."""
        return self._by_key("group_by_key", PAIRED, operators.group)

    def reduce_by_key(self: Dataset[tuple[K, V]], f: Callable[[V, V], V]) -> Dataset[tuple[K, V]]:
        """Each key with its values reduced by `f`, which must be associative."""
        return self._by_key("reduce_by_key", partial(operators.Combine, f), partial(operators.reduce_group, f), Given(f, "reduce_by_key"))

    def aggregate_by_key(self: Dataset[tuple[K, V]], zero: U, add: Callable[[U, V], U], merge: Callable[[U, U], U]) -> Dataset[tuple[K, U]]:
        """Each key with its values added to copies of `zero`, and these merged. Both functions may change their first argument."""
        added = Flow(self._flow, (partial(operators.Aggregate, zero, add),), Given(add, "aggregate_by_key"))
        return Dataset(
            Flow(Step("aggregate_by_key", (added,), partial(operators.reduce_group, merge)), (), Given(merge, "aggregate_by_key"))
        )

    def top_by_key(self: Dataset[tuple[K, V]], n: int, key: Callable[[V], Any] | None = None) -> Dataset[tuple[K, list[V]]]:
        """Each key with the list that `top` gives for its values."""
        add = partial(operators.Aggregate, [], partial(operators.with_value, at_least(0, n, "n"), key))
        best = self._by_key(
            "top_by_key", add, partial(operators.reduce_group, partial(operators.with_best, n)), optional(key, "top_by_key")
        )
        return best._then(each(operators.mapped_values, partial(operators.best_values, n)))

    def sum_by_key(self: Dataset[tuple[K, V]]) -> Dataset[tuple[K, V]]:
        """Each key with the sum of its values. A sum of floats is rounded only once, as by `math.fsum`."""
        return self._by_key("sum_by_key", partial(operators.Fold, "+"), operators.sum_group)

    def min_by_key(self: Dataset[tuple[K, V]]) -> Dataset[tuple[K, V]]:
        """Each key with the least of its values."""
        return self._by_key("min_by_key", partial(operators.Fold, "<"), partial(operators.reduce_group, ordering.least))

    def max_by_key(self: Dataset[tuple[K, V]]) -> Dataset[tuple[K, V]]:
        """Each key with the greatest of its values."""
        return self._by_key("max_by_key", partial(operators.Fold, ">"), partial(operators.reduce_group, ordering.greatest))

    def count_by_key(self: Dataset[tuple[K, Any]]) -> Dataset[tuple[K, int]]:
        """Each key with the number of its pairs."""
        return self._then(each(operators.mapped_values, operators.one)).sum_by_key()

    def count_by_value(self) -> Dataset[tuple[T, int]]:
        """Each distinct record with its number."""
        return self._then(each(operators.with_one))._by_key("count_by_value", partial(operators.Fold, "+"), operators.sum_group)

    def distinct(self, key: Callable[[T], Any] | Names = None) -> Dataset[T]:
        """The first of all records that are equal, or have the same `key`. That is a function, or the names of columns."""
        if not (key is None or callable(key)):
            keyed_ = Flow(self._flow, (by_columns(key),))
            return Dataset(Flow(Step("distinct", (keyed_,), descends=False, keeps_first=True), (VALUES,)))
        keyed = self._then(each(operators.keyed, key or operators.frozen), optional(key, "distinct"))
        return keyed._by_key("distinct", partial(operators.Combine, operators.first), operators.first_of_group)._then(VALUES)

    def sort_by(self, key: Callable[[T], Any] | Names = None, *, reverse: bool = False) -> Dataset[T]:
        """The records in the order of a function's results, or of some columns. Those with equal keys keep their order."""
        if key is None or callable(key):
            return self._sorted(each(operators.sort_keyed, key or operators.same), bool(reverse), optional(key, "sort_by"))
        return self._sorted(by_columns(key), bool(reverse))

    def _sorted(self, keyed: Operator, descends: bool = False, given: Given | None = None) -> Dataset[T]:
        step = Step("sort_by", (Flow(self._flow, (keyed,), given),), descends=descends)
        return Dataset(Flow(step, (partial(operators.Sorted, descends),)))

    def shuffle(self, seed: int | None = None) -> Dataset[T]:
        """All records in a random order. The same seed and input give the same order."""
        number = int.from_bytes(hashlib.blake2b(str(chosen(seed)).encode(), digest_size=8).digest(), "little")
        keyed = Flow(self._flow, (each(operators.stored, End({"shuffle": number})),))
        return Dataset(Flow(Step("shuffle", (keyed,), descends=False), (VALUES,)))

    def repartition(self, n: int) -> Dataset[T]:
        """The same records in n parts of even size. Each is a task for the next functions, and a file if they are written."""
        rows = Flow(self._flow, (each(operators.stored, End("rows")),))
        return Dataset(Flow(Step("repartition", (rows,), parts=at_least(1, n, "the number of parts")), (VALUES,)))

    def union(self, other: Dataset[U]) -> Dataset[T | U]:
        """The records of this Dataset, and then those of the other."""
        return Dataset(Flow(Step("union", (self._flow, dataset(other)._flow))))

    @functools.cached_property
    def _pairs(self) -> Flow:
        """One flow for all joins, so that it is computed once."""
        return Flow(self._flow, (PAIRED,))

    def _join(self, other: Dataset[Any], how: str) -> Dataset[Any]:
        return Dataset(Flow(Step("join" if how == "inner" else f"{how}_join", (self._pairs, dataset(other)._pairs), how=how)))

    def join(self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]) -> Dataset[tuple[K, tuple[V, W]]]:
        """The inner join: (key, (left, right)) for each value of a key here and each of its values in the other Dataset."""
        return self._join(other, "inner")

    def left_join(self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]) -> Dataset[tuple[K, tuple[V, W | None]]]:
        """Like `join`, and also the values of this Dataset without a match, with None."""
        return self._join(other, "left")

    def right_join(self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]) -> Dataset[tuple[K, tuple[V | None, W]]]:
        """Like `join`, and also the values of the other Dataset without a match, with None."""
        return self._join(other, "right")

    def full_join(self: Dataset[tuple[K, V]], other: Dataset[tuple[K, W]]) -> Dataset[tuple[K, tuple[V | None, W | None]]]:
        """Like `join`, and also the values of both Datasets without a match, with None."""
        return self._join(other, "full")

    def cache(self) -> Dataset[T]:
        """Marks this Dataset, and returns it. The first action that needs its records stores them, and later ones read them."""
        self._flow.is_cached = not isinstance(self._flow.source, Stored)
        return self

    # Actions.

    def _run(self, action: Action, *sink: Operator, output: list[str] | None = None, take: int | None = None) -> Stored:
        stored = action.run(self._flow, sink, output, take)
        self.counters, self.bad_records = action.counters(), action.bad_records()
        self.profile, self._skipped = action.profile, action.skipped()
        return stored

    def _results(self, *sink: Operator, given: Given | None = None, take: int | None = None) -> Iterator[Any]:
        return self._run(Action(given), *sink, UNKEYED, take=take).values()

    def __iter__(self) -> Iterator[T]:
        """The records. They are computed at once, and read from disk one after the other."""
        return self._results()

    def collect(self) -> list[T]:
        """All records."""
        return list(self._results())

    def take(self, n: int) -> list[T]:
        """The first n records. Input beyond them is not read, unless it is shuffled."""
        return list(islice(self._results(partial(operators.Head, at_least(0, n, "n")), take=n), n))

    def first(self) -> T:
        """The first record. Raises ValueError if there is none."""
        return not_empty(self.take(1), "first")[0]

    def show(self, n: int = 20) -> None:
        """Prints the first n records as a table, which Jupyter draws as HTML."""
        display.show(self.take(at_least(0, n, "n") + 1), n)

    def count(self) -> int:
        """The number of records."""
        return sum(self._results(operators.Count))

    def reduce(self: Dataset[U], f: Callable[[U, U], U]) -> U:
        """The records reduced by `f`, which must be associative. Raises ValueError if there are none."""
        result: U = self._reduce("reduce", f, Given(f, "reduce"))
        return result

    def _reduce(self, name: str, f: Callable[[Any, Any], Any], given: Given | None, *before: Operator) -> Any:
        results = not_empty(list(self._results(*before, partial(operators.Summary, partial(operators.reduced, f)), given=given)), name)
        with Calling():
            return functools.reduce(f, results)

    def _extreme(self, name: str, choose: Callable[[Any, Any], Any], key: Callable[[Any], Any] | None) -> Any:
        if key is None:
            return self._reduce(name, choose, None)
        return self._reduce(name, partial(operators.by_first, choose), Given(key, name), each(operators.keyed, key))[1]

    def min(self, key: Callable[[T], Any] | None = None) -> T:
        """The first of the least records, or of those with the least keys. A NaN wins. Raises ValueError if there are none."""
        least: T = self._extreme("min", ordering.least, key)
        return least

    def max(self, key: Callable[[T], Any] | None = None) -> T:
        """Like `min`, for the greatest."""
        greatest: T = self._extreme("max", ordering.greatest, key)
        return greatest

    def _sums(self, keyed: Operator) -> dict[Any, Any]:
        sums = self._then(keyed).sum_by_key()
        found = dict(sums.collect())
        self._reports_of(sums)
        return found

    def sum(self) -> T:
        """The sum of the records, as `sum_by_key` adds them. It is 0 if there are none."""
        total: T = self._sums(UNKEYED).get(None, 0)
        return total

    def mean(self) -> Any:
        """The sum of the records, divided by their number. Raises ValueError if there are none."""
        sums = not_empty(self._sums(each(operators.with_count)), "mean")
        return sums["sum"] / sums["count"]

    def top(self, n: int, key: Callable[[T], Any] | None = None) -> list[T]:
        """The n greatest records, or those with the greatest keys, in descending order. NaN is the greatest number."""
        largest = partial(ordering.largest, at_least(0, n, "n"), key)
        pairs = list(
            self._results(partial(operators.Summary, largest), each(operators.mapped, operator.itemgetter(1)), given=optional(key, "top"))
        )
        with Calling():
            return [record for _, record in largest([], pairs)]

    def _batches(self, columns: Sequence[str] | None) -> Results:
        if not arrow.is_installed():
            raise ModuleNotFoundError("batches of Arrow need pyarrow; install it", name="pyarrow")
        names = column_names(columns)
        return Results(self._run(Action(), each(operators.stored, End("stream", keeps_rows=False))), names)

    def to_arrow(self, columns: Sequence[str] | None = None) -> Any:
        """All records as a table of pyarrow, with the columns of `write_parquet`."""
        return self._batches(columns).table()

    def to_pandas(self, columns: Sequence[str] | None = None) -> Any:
        """All records as a data frame of pandas, with the columns of `write_parquet`. Integers beside None stay integers."""
        if arrow.is_installed():
            return self._batches(columns).frame()
        names = column_names(columns)
        return tables.as_frame([operators.as_row(names, record) for record in self], names or None)

    def iter_batches(self, size: int = 8192, *, format: Tabular | Literal["list"] = "pyarrow") -> Iterator[Any]:
        """The records in batches of `size`, as `map_batches` gives them. They are computed at once, and read from disk one by one."""
        size = at_least(1, size, "size")
        if known_format(format) != "list":
            return self._batches(None).batches(size, format)
        records = iter(self)
        return iter(lambda: list(islice(records, size)), [])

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
        names, action, folder = column_names(columns), Action(), listed(path)[0]
        by, data = column_names([partition_by] if isinstance(partition_by, str) else partition_by), self
        # With the records of a folder together, each folder gets few files.
        if by and format_:
            data, flags["partition_by"] = data._sorted(by_columns(by, names or getattr(schema, "names", ()), False)), by
        elif by:
            data, flags["split_by_key"] = data._then(each(operators.as_folders, *by)).sort_by(operator.itemgetter(0)), True
        data = data if parts is None else data.repartition(parts)
        if schema is not None:
            data, names = data._then(partial(batches.Cast, storable(schema), names)), []
        route = {"table": {"columns": names, "compress": flags["compress"]}}
        sink = each(operators.as_rows, End(route, names, keeps_rows=format_ != "parquet")) if format_ else each(operators.as_lines)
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

    def write_text(
        self,
        path: Path,
        *,
        parts: int | None = None,
        partition_by: str | None = None,
        overwrite: bool = False,
        compress: Codec | None = None,
    ) -> Result:
        """Writes a line for each record to a new folder: for a pair its key, a tab and its value.

        With `partition_by="NAME"`, the records must be pairs, and the values of each key go to a folder `NAME=key`.
        """
        if not isinstance(partition_by, (str, type(None))):
            raise TypeError(f"partition_by of write_text must be one name for the keys of pairs, not {partition_by!r}")
        return self._write(path, None, None, parts, partition_by, overwrite=overwrite, compress=compress)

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
        """Like `write_parquet`, as JSON Lines."""
        return self._write(path, "jsonl", columns, parts, partition_by, schema, overwrite=overwrite, compress=compress)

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
        """Like `write_parquet`, as CSV. `escape_formulas` puts ' before text that a spreadsheet would take for a formula."""
        flags = {"overwrite": overwrite, "compress": compress, "escape_formulas": escape_formulas}
        return self._write(path, "csv", columns, parts, partition_by, schema, **flags)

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
        """Writes a row for each record to a new folder.

        `columns` names the items of tuples, or chooses among the fields of dictionaries, dataclasses and named tuples.
        Without it, a pair has the columns `key` and `value`, and a single value the latter. `parts` is the number of files.
        `partition_by` names columns whose values become folders, as in `year=2026`; each has at most `parts` files.
        A `schema` of pyarrow chooses the columns and their types.
        """
        return self._write(path, "parquet", columns, parts, partition_by, schema, overwrite=overwrite, compress=compress)


def known_format(format_: str) -> str:
    if format_ not in batches.FORMATS:
        raise ValueError(f"format must be one of {', '.join(map(repr, batches.FORMATS))}, not {format_!r}")
    return format_


def by_columns(given: Names, columns: Sequence[str] = (), needs_keys: bool = True) -> Operator:
    names = [given] if isinstance(given, str) else given
    if not (isinstance(names, (list, tuple)) and names and all(isinstance(name, str) for name in names)):
        raise TypeError(f"a key must be a function, the name of a column, or a list of names, not {given!r}")
    return each(operators.by_columns, End({"keys": names}, columns, column_names(names), needs_keys))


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
        Flow(Files(kind, listed(paths), os.getcwd(), format_, settings), (partial(operators.checked_format, kind == "parquet"),))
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
    return Dataset(Flow(lists, (each(skipped.entries),)))


def dataset(given: Any) -> Dataset[Any]:
    if not isinstance(given, Dataset):
        raise TypeError(f"expected a Dataset, not {type(given).__name__}; from_list makes one")
    return given
