"""The actions that bring the records of a Dataset, or a summary of them, to the calling program."""

from __future__ import annotations

import functools
import operator
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, Callable, Iterator, Sequence, TypeVar, overload

from gristmill._client.arrow_results import Results
from gristmill._client.errors import hiding_key
from gristmill._client.record_table import RecordTable
from gristmill._client.user_tracebacks import CallingFunctions, without_our_frames
from gristmill._codec import arrow, tables
from gristmill._dataset.arguments import Names, at_least, column_names, key_names, optional_capture
from gristmill._dataset.base import Base, T, as_tables
from gristmill._dataset.known_columns import known_columns
from gristmill._dataset.totals import Wanted, aggregate_of, without_rows
from gristmill._operators import addition, batches, combine, each, ends, limits, ordering, sums
from gristmill._operators.base import Operator
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import UNKEYED
from gristmill._plan.nodes import Aggregate, ByKey, Node, Transform
from gristmill._plan.orders import Ranked
from gristmill._plan.schema import as_arrow_schema
from gristmill._script.garbage import paused_collector

if TYPE_CHECKING:
    import pandas as pd
    import pyarrow as pa

U = TypeVar("U")


class Actions(Base[T]):
    def _results(
        self,
        *sink: Operator,
        capture: FunctionCapture | None = None,
        take: int | None = None,
        ranked_by: Sequence[str] = (),
    ) -> Iterator[Any]:
        """With `ranked_by`, the sink gets pairs of the key of these columns and the row."""
        action = self._action(capture)
        node = self._node.then(Ranked((), names=ranked_by)) if ranked_by else self._node
        stored = self._run(action, *sink, UNKEYED, take=take, node=node)
        return stored.values()

    @without_our_frames
    def __iter__(self) -> Iterator[T]:
        """Computes all records first, then reads them from disk one at a time."""
        return self._for_caller().values()

    @without_our_frames
    def collect(self) -> list[T]:
        """All records as a list. To read them from disk one at a time instead, loop over the
        Dataset.

        Examples:
            >>> gm.from_list(range(3)).collect()
            [0, 1, 2]
        """
        lists = self._for_caller().lists()
        with paused_collector():
            return list(chain.from_iterable(lists))

    @without_our_frames
    def take(self, n: int) -> list[T]:
        """The first records as a list. Input beyond them is not read, unless it is shuffled.

        Args:
            n: The number of records.

        Examples:
            >>> gm.from_list(range(100)).take(2)
            [0, 1]
        """
        head = limits.Head(at_least(0, n, "n"))
        records = self._results(head, take=n)
        return list(islice(records, n))

    @without_our_frames
    def first(self) -> T:
        """The first record.

        Raises:
            ValueError: There are no records.

        Examples:
            >>> gm.from_list(["rye", "oats"]).first()
            'rye'
        """
        records = not_empty(self.take(1), "first")
        return records[0]

    @without_our_frames
    def show(self, n: int = 20) -> None:
        """Prints the first records as a table, which Jupyter draws as HTML, with images.

        Each column's type is under its name. Strings are quoted, `None` is `null`, and an absent
        field is blank. If the terminal is too narrow, the middle columns are left out.

        Args:
            n: The number of records.

        Examples:
            >>> gm.from_list([{"item": "rye", "sold": 9}, {"item": "wheat", "sold": 12}]).show()
            item     sold
            str      int
            -------  ----
            "rye"    9
            "wheat"  12
        """
        # One more record tells whether any are left out.
        records = self.take(at_least(0, n, "n") + 1)
        # Records tell more about their types than a sample of the input does.
        known = known_columns(self._node, tables_only=bool(records[:n]))
        types = known.table_types if records[:n] else known.types
        RecordTable(records, n, types).show()

    @without_our_frames
    def count(self) -> int:
        """The number of records.

        Examples:
            >>> gm.from_list(["rye", "oats"]).count()
            2
        """
        return sum(self._results(combine.Count()))

    @without_our_frames
    def reduce(self: Actions[U], f: Callable[[U, U], U]) -> U:
        """The records reduced to one.

        Args:
            f: Makes one record of two. It must be associative.

        Raises:
            ValueError: There are no records.

        Examples:
            >>> gm.from_list([{1}, {2}, {1, 3}]).reduce(set.union)
            {1, 2, 3}
        """
        result: U = self._reduce("reduce", f, FunctionCapture(f, "reduce"))
        return result

    def _reduce(
        self,
        name: str,
        f: Callable[[Any, Any], Any],
        capture: FunctionCapture | None,
        *before: Operator,
        ranked_by: Sequence[str] = (),
    ) -> Any:
        summary = combine.Summary(partial(combine.reduced, f))
        partial_results = self._results(*before, summary, capture=capture, ranked_by=ranked_by)
        results = not_empty(list(partial_results), name)
        with CallingFunctions():
            return functools.reduce(f, results)

    def _extreme(
        self, name: str, choose: Callable[[Any, Any], Any], key: Callable[[Any], Any] | Names
    ) -> Any:
        if key is None:
            return self._reduce(name, choose, capture=None)

        choose_pair = partial(combine.by_first, choose)
        if callable(key):
            _, record = self._reduce(name, choose_pair, FunctionCapture(key, name), each.Keyed(key))
        else:
            _, record = self._reduce(name, choose_pair, capture=None, ranked_by=key_names(key))
        return record

    @without_our_frames
    def min(self, key: Callable[[T], Any] | Names = None) -> T:
        """The smallest record, or the first of several equal ones. A NaN counts as the smallest.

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
        """The greatest record, or the first of several equal ones. A NaN counts as the greatest.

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

    def _sums(self, counts: bool) -> dict[Any, Any]:
        by_key = ByKey("sum_by_key", (sums.Summands(counts), sums.Fold("+")), sums.sum_group)
        with hiding_key(sums.SUM):
            stored = self._run(self._action(), UNKEYED, node=self._node.then(by_key))
        return dict(stored.values())

    def _totals(self, aggregate: Aggregate, node: Node | None = None) -> dict[str, Any]:
        """The totals of this Dataset, or of a `node` with the same records."""
        totals = (node or self._node).then(aggregate)
        rows = list(self._run(self._action(), UNKEYED, node=totals).values())
        return rows[0] if rows else without_rows(aggregate)

    def _total(self, function: str, column: str) -> Any:
        if not isinstance(column, str):
            raise TypeError(f"{function} takes the name of one column, not {column!r}")
        aggregate = aggregate_of([], {function: (column, function)})
        return self._totals(aggregate)[function]

    @without_our_frames
    def agg(self, /, **totals: Wanted) -> dict[str, Any]:
        """Totals of all rows, as a dictionary. `Grouped.agg` computes them for each group.

        Args:
            **totals: As for `Grouped.agg`.

        Examples:
            >>> sales = gm.from_list([{"sold": 9}, {"sold": None}, {"sold": 3}])
            >>> sales.agg(rows="count", mean=("sold", "mean"), most=("sold", "max"))
            {'rows': 3, 'mean': 6.0, 'most': 9}
        """
        return self._totals(aggregate_of([], totals))

    @overload
    def sum(self) -> T: ...
    @overload
    def sum(self, column: str) -> Any: ...
    @without_our_frames
    def sum(self, column: str | None = None) -> Any:
        """The sum of the records, as `sum_by_key` adds them. It is 0 if there are none.

        Args:
            column: Adds this column of rows instead, as `agg` does. `None` is left out, and is the
                result if nothing else remains.

        Examples:
            >>> gm.from_list([0.1] * 10).sum()
            1.0
            >>> gm.from_list([{"sold": 9}, {"sold": None}, {"sold": 3}]).sum("sold")
            12
        """
        if column is not None:
            return self._total("sum", column)
        return self._sums(counts=False).get(sums.SUM, 0)

    @without_our_frames
    def mean(self, column: str | None = None) -> Any:
        """The sum of the records, divided by their number.

        Args:
            column: As for `sum`.

        Raises:
            ValueError: There are no records, and no column is named.

        Examples:
            >>> gm.from_list([1, 2, 6]).mean()
            3.0
        """
        if column is not None:
            return self._total("mean", column)

        totals = not_empty(self._sums(counts=True), "mean")
        return addition.divided(totals[sums.SUM], totals[sums.COUNT])

    @without_our_frames
    def top(self, n: int, key: Callable[[T], Any] | Names = None) -> list[T]:
        """A list of the greatest records, in descending order. NaN is the greatest number.

        Args:
            n: The number of records.
            key: What is compared: the result of a function, a column, or a list of columns. By
                default the record itself. Columns have the order of `sort_by`, and rows with `None`
                in one of them are left out.

        Examples:
            >>> gm.from_list([("ann", 5), ("bo", 2), ("cy", 7)]).top(2, key=lambda pair: pair[1])
            [('cy', 7), ('ann', 5)]
        """
        names = names_of(key)
        function: Callable[[Any], Any] | None = key if callable(key) else None
        capture = optional_capture(function, "top")
        if names:
            function = operator.itemgetter(0)

        largest = partial(ordering.largest, at_least(0, n, "n"), function)
        drop_keys = each.Map(operator.itemgetter(1))
        sink = (combine.Summary(largest), drop_keys)
        candidates = list(self._results(*sink, capture=capture, ranked_by=names))
        with CallingFunctions():
            best = [record for _, record in largest([], candidates)]
        return [row for _, row in best] if names else best

    def _batches(self, columns: Sequence[str] | None) -> Results:
        require_arrow()
        names = column_names(columns)
        stored = self._run(self._action(), arrow_sink(), node=as_tables(self._node, names))
        return Results(stored, names)

    @without_our_frames
    def schema(self) -> pa.Schema:
        """The columns of `to_arrow` with their types, as a schema of pyarrow.

        If the columns come from files, or functions have declared them with `returns`, no function
        is called. Otherwise all records are computed; `limit(100).schema()` uses only 100.

        Examples:
            >>> gm.from_list([{"item": "rye", "sold": 9}]).schema()
            item: string
            sold: int64
        """
        require_arrow()
        known = as_arrow_schema(self._action().schema_of(self._node))
        if known is not None:
            return known

        examples = as_tables(self._node).then(Transform((batches.Examples(),)))
        stored = self._run(self._action(), arrow_sink(), node=examples)
        return Results(stored, columns=()).schema()

    @without_our_frames
    def to_arrow(self, columns: Sequence[str] | None = None) -> pa.Table:
        """All records as a table of pyarrow, in memory.

        Args:
            columns: As for `write_parquet`.

        Examples:
            >>> gm.from_list([("rye", 9), ("wheat", 12)]).to_arrow(["item", "sold"]).to_pydict()
            {'item': ['rye', 'wheat'], 'sold': [9, 12]}
        """
        return self._batches(columns).table()

    @without_our_frames
    def to_pandas(self, columns: Sequence[str] | None = None) -> pd.DataFrame:
        """All records as a pandas data frame, in memory. Integer columns that contain `None` stay
        integers.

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
        rows = [tables.as_row(names, record) for record in self]
        return tables.as_frame(rows, names or None)

    @without_our_frames
    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Lets DuckDB, Polars and pyarrow read the rows of `to_arrow` batch by batch.

        Each call runs an action.
        """
        reader = self._batches(columns=None).reader()
        return reader.__arrow_c_stream__(requested_schema)


def names_of(key: Callable[[Any], Any] | Names) -> list[str]:
    return [] if key is None or callable(key) else key_names(key)


def arrow_sink(stacks: bool | None = None) -> Operator:
    """The end of a chain whose result this program reads as Arrow batches."""
    # A plan stores only the positional arguments of an operator.
    columns = keys = ()
    needs_keys = True
    keeps_rows = False
    if stacks is None:
        return ends.Store("stream", columns, keys, needs_keys, keeps_rows)
    return ends.Store("stream", columns, keys, needs_keys, keeps_rows, stacks)


def not_empty(results: U, action: str) -> U:
    if not results:
        raise ValueError(f"{action} of an empty Dataset")
    return results


def require_arrow() -> None:
    if not arrow.is_installed():
        raise ModuleNotFoundError("Arrow batches need pyarrow; install it", name="pyarrow")
